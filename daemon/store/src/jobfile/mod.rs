//! Job files: records as human-readable YAML.
//!
//! This module has two parts. Rendering produces the text of any archived job from the history,
//! whether or not a file exists (`render_job`). The projection is a low-priority thread that
//! maintains the files of the newest jobs and the daily `chain.jsonl` under `<data>/jobs/`. Both
//! are derived data. A deleted file can be rendered again, and verification detects an edited one.
//! A client that waits for a job never waits for its file.

mod bounds;
mod chain_file;
mod folder;
mod projection;
mod proof_chain;
mod render;

pub use folder::JobFileLimits;
pub use projection::{JobFileMetrics, JobFileProjection, ProjectionOptions};
pub use render::{render_job, render_record, render_unarchived};
