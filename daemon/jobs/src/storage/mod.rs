//! The jobs of the group `storage`: data volumes for databases, and remote volumes, from which
//! firmware images are loaded.

pub mod data_volume;
pub mod remote_volume;
pub mod volume_redundancy;
