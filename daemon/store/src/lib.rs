//! Storage for a node's files other than the raft log: the history, job files, outputs of commands,
//! and small files that must survive a power cut.
//!
//! This crate writes, looks up and verifies data, but makes no policy decisions. The replicated
//! state machine, on which this crate does not depend, decides which data is archived, dropped or
//! referenced.

pub mod blobs;
pub mod bucket_mirror_directory;
pub mod file_store;
pub mod history;
pub mod incoming_file;
pub mod job_yaml;
pub mod keyed_concurrency_limiter;
pub mod pacing;

pub use tiebeam_os::{crash_point, durable_file};
