//! Job files: records as human-readable YAML.
//!
//! This module has two parts. Rendering produces the text of any archived job from the history,
//! whether or not a file exists (`render_job_yaml`). A low-priority writer thread maintains the
//! files of the newest jobs and the daily `chain.jsonl` under `<data>/jobs/`. Both are derived
//! data. A deleted file can be rendered again, and verification detects an edited file. A client
//! that waits for a job never waits for its file.

mod backlog;
mod checkpoint_file;
mod day_directories;
mod digest_chain_file;
mod hash_chain_file;
mod render;
mod required_file_range;
mod unsynced;
mod writer;
mod writer_thread;

pub use day_directories::JobYamlRetentionLimits;
pub use render::{render_job_yaml, render_record_yaml};
pub use writer::{JobFileWriterOptions, JobYamlWriterMetrics};
pub use writer_thread::JobFileWriterThread;
