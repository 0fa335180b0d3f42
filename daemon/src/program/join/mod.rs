//! The new node's side of `tiebeamd join`. `pinned_https` connects to the cluster, and
//! `join_command` sends the join request and sets up the data directory from the response.
//!
//! The join token contains the fingerprint of the cluster's CA. The token is sent only after the
//! server has presented a certificate from that CA.

pub mod join_command;
pub mod pinned_https;
