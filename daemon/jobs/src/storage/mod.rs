//! The jobs of the group `storage`: remote volumes, from which firmware images are loaded.

pub mod remote_volume;
