//! The life of a job on the master: admission and proposal (`submit`), scheduling, running and the
//! committed stamp (`conductor`), the outside that job functions ask for (`world`), commands
//! (`command`) and parts that are jobs of their own (`part`), what commands print while they run
//! (`live`), and on every node the commands it is to run (`agent`). `devices` brings surveys and
//! acts to a probe.

pub mod agent;
mod command;
pub mod conductor;
pub mod devices;
pub mod errand;
pub mod execute;
pub mod expiry;
pub mod limits;
pub mod live;
pub mod owed;
mod part;
mod preview;
mod recorded;
pub mod restart;
pub mod result;
pub mod submit;
mod told;
mod waits;
pub mod world;
