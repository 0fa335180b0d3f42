//! The group `schedules`: jobs that run by a cron pattern. [`due_runs`] tells the master which runs
//! to start.

pub(crate) mod cron_pattern;
pub mod due_runs;
pub(crate) mod pause_and_remove;
pub(crate) mod schedule_add;
pub(crate) mod schedule_config;
pub(crate) mod schedule_list;
pub(crate) mod schedule_times;
