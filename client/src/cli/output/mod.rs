//! Terminal output: tables, colours, progress, prompts, errors and exit statuses.
//!
//! This is the lowest folder of the command line. It imports none of the others.

pub mod child_jobs;
pub mod cli_error;
pub mod config_diff;
pub mod ctrl_c_handler;
pub mod exit_status;
pub mod job_status;
pub mod list_formats;
pub mod local_time;
pub mod progress_bar;
pub mod prompt;
pub mod screen;
