//! The jobs on buckets and their files.

pub(crate) mod bucket_jobs;
pub(crate) mod bucketfs_jobs;
pub(crate) mod file_delete;
pub(crate) mod file_get_and_list;
pub(crate) mod file_put;
pub(crate) mod precondition;
mod shared_params;
