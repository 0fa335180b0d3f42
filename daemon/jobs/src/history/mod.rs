//! Jobs about the history.

mod config_path_timeline;
mod database_timeline;
mod file_timeline;
pub mod history_verify;
mod job_timeline;
mod live_job_summary;
mod node_timeline;
pub mod reader;
mod timeline_job_details;
mod timeline_scan;
mod timeline_subject;
mod user_timeline;
pub mod what_happened;
mod what_happened_context;
