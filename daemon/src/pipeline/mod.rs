//! The life of a job on the master: admission and proposal (`submit`), scheduling, running and the
//! committed stamp (`conductor`), the outside that job functions ask for (`world`), commands
//! (`command`) and parts that are jobs of their own (`part`), what commands print while they run
//! (`live`), and on every node the commands it is to run (`agent`). `devices` brings surveys and
//! acts to a probe.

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
