//! The job pipeline. `submit` admits a call, `scheduler` runs the job on the master, and `world`
//! gives it commands, child jobs and devices. `agent` runs the commands on every node.

pub mod agent;
mod base_revision;
pub(crate) mod child_job;
mod command;
pub mod devices;
pub mod execute;
pub mod image_requests;
pub mod limits;
pub mod live_output;
mod proposal_outcome;
mod recorded;
pub mod request_deadline;
pub mod restart;
pub mod result;
pub mod scheduler;
pub mod submit;
mod waits;
pub mod world;
