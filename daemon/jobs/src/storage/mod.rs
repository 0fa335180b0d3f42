//! The jobs of the group `storage`: data volumes, which hold databases, and remote volumes, which
//! hold database backups and firmware images to load.

pub mod data_volume_jobs;
pub mod remote_volume_jobs;
pub mod volume_redundancy;
