//! Jobs about the history.

pub mod history_verify;
mod job_report;
mod live_jobs;
mod node_report;
mod path_report;
mod period;
pub mod reader;
mod request;
mod subject;
mod user_report;
pub mod what_happened;
