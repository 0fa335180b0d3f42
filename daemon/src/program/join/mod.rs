//! The new node's side of `tiebeamd join`. `pinned_https` connects to the cluster, and `enroll`
//! sets up the data directory from the response.
//!
//! The token is sent only after the server has presented a certificate from the CA whose
//! fingerprint is in the token.

pub mod enroll;
pub mod pinned_https;
