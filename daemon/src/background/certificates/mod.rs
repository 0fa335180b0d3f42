//! TLS certificates. `serving` activates them, and `renewal` replaces them before they expire.

pub mod renewal;
pub mod serving;
