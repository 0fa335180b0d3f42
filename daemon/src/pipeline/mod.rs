//! The job pipeline. `submit` admits a call, `scheduler` runs the job on the master, and
//! `job_environment` gives the job access to commands, child jobs and devices. `command_agent` runs
//! the commands on every node.

pub mod admission_limits;
mod base_revision_check;
pub(crate) mod child_job;
pub mod command_agent;
pub mod daemon_restart_request;
pub mod database_requests;
pub mod device_request_deadline;
mod file_access;
pub mod firmware_image_requests;
pub mod job_environment;
pub mod job_function;
pub mod leadership_transfer;
pub mod live_output;
mod node_command;
mod plan_call;
pub mod plugin_command;
pub mod probe_dispatch;
mod proposal_outcome;
mod propose_job_entries;
pub mod result_for_caller;
pub mod scheduled_run;
pub mod scheduler;
mod secrets_access;
pub mod submit;
mod template_command;
mod wait_for_job_stop_or_key;
