//! `tiebeamd join` on the new node. `dial` connects to the cluster, and `enroll` sets up the data
//! directory from the response.
//!
//! The token leaves the node only after the other end has shown a certificate of the authority
//! whose fingerprint the token carries.

pub mod dial;
pub mod enroll;
