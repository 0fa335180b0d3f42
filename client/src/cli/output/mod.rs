//! Terminal output: tables, colours, progress, prompts, errors and exit statuses.
//!
//! This is the lowest folder of the command line. It imports none of the others.

pub mod child_jobs;
pub mod diff;
pub mod exit;
pub mod failure;
pub mod interrupt;
pub mod job_status;
pub mod listing;
pub mod progress;
pub mod prompt;
pub mod screen;
pub mod times;
