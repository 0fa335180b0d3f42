//! TLS certificates. `served_certificate` activates them, and `renewal` replaces them before they
//! expire.

pub mod ca_keys;
pub mod key_report;
pub mod renewal;
pub mod served_certificate;
