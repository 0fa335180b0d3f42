//! Jobs about the history.

mod about;
pub mod history_verify;
mod of_job;
mod of_node;
mod of_path;
mod of_user;
mod period;
mod question;
pub mod reader;
mod running;
pub mod what_happened;
