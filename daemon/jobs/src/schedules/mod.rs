//! The jobs that manage cron schedules. [`due_runs`] computes which scheduled jobs the master must
//! submit.

pub(crate) mod cron_pattern;
pub mod due_runs;
pub(crate) mod pause_and_remove;
pub(crate) mod schedule_add;
pub(crate) mod schedule_config;
pub(crate) mod schedule_list;
pub(crate) mod schedule_times;
