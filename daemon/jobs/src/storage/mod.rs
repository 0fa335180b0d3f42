//! The jobs of the group `storage`: data volumes, which hold databases, and remote volumes, which
//! hold database backups and firmware images to load.

pub mod data_volume;
pub mod remote_volume;
pub mod volume_redundancy;
