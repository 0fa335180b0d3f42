//! `tiebeamd join`, the new node's side: `dial` is the connection that it makes, `enter` what it
//! does with the answer.
//!
//! The token leaves the node only after the other end has shown a certificate of the authority
//! whose fingerprint the token carries.

pub mod dial;
pub mod enroll;
