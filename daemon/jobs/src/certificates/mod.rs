//! Jobs about certificates and keys.

pub mod cert_info;
pub mod cert_rotate;
pub mod cert_update;
pub mod cluster_key_rotate;
mod rotation;
