//! Job files: records as YAML, for people.
//!
//! It owns two things. Rendering: the text of any archived job, from the history, whether or not
//! there is a file ([`of_job`]). And the projection: a thread of low priority that keeps files of
//! the newest jobs and a day's `chain.jsonl` under `<data>/jobs/`. Neither is truth: what is
//! deleted here is rendered again, what is edited here is found by the check. Nobody who waits
//! for a job waits for a file.

mod bounds;
mod chain_file;
mod folder;
mod projection;
mod proof_chain;
mod render;

pub use folder::JobFileLimits;
pub use projection::{JobFileMetrics, JobFileProjection, ProjectionOptions};
pub use render::{render_job, render_record, render_unarchived};
