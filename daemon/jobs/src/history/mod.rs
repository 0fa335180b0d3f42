//! Jobs about the history.

pub mod history_checkpoint;
pub mod history_verify;
mod live_condition;
mod live_job_summary;
mod live_state;
pub mod reader;
mod timeline_job_details;
mod timeline_source;
pub mod uses;
pub mod what_happened;
