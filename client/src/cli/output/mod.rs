//! Terminal output: tables, colours, progress, prompts, errors and exit statuses.
//!
//! This module is the lowest layer of the command line. It imports none of its sibling modules.

pub mod child_jobs;
pub mod cli_error;
pub mod config_diff;
pub mod ctrl_c_handler;
pub mod device_results;
pub mod exit_status;
pub(crate) mod job_info;
pub mod job_status;
pub mod list_formats;
pub mod local_time;
pub mod output_settings;
pub mod program_output;
pub mod progress_bar;
pub mod prompt;
pub mod sizes_and_transfer_bar;
mod table_layout;
