//! The job pipeline. `submit` admits a call, `scheduler` runs the job on the master, and
//! `job_world` gives the job access to commands, child jobs and devices. `agent` runs the commands
//! on every node.

pub mod admission_limits;
pub mod agent;
mod base_revision;
pub(crate) mod child_job;
mod command;
pub mod devices;
pub mod execute;
pub mod image_requests;
mod job_entries;
pub mod job_result;
pub mod job_world;
pub mod live_output;
mod proposal_outcome;
pub mod request_deadline;
pub mod restart;
pub mod scheduler;
pub mod submit;
mod waits;
