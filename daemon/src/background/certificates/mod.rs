//! The certificates in use: `serving` puts them into force, `renewal` gets new ones in time.

pub mod renewal;
pub mod serving;
