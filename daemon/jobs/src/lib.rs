//! The built-in jobs and the small API that they use. Each job has one file, in its group's
//! directory.
//!
//! A job is a static [`Job`]. It consists of a declaration (the only source of help, schema,
//! rights, locks and secrets) and one async function that receives only a [`run::Run`]. Job
//! functions access files, clocks and the network only through the [`world::World`]. To add a job,
//! write its file and list it in [`JOBS`]. The tests of this crate check everything else.
//!
//! Jobs of every group may use `node_selector` to choose nodes and `batch` to work on many nodes.
//! `reserved` lists the names of future jobs. Groups are meant to be independent of each other,
//! although `firmware` and `storage` build on `devices`.

mod batch;
mod catalogue;
mod certificates;
mod cluster;
mod configuration;
mod database;
mod devices;
pub mod error;
mod feeds;
mod firmware;
mod history;
mod job;
mod jobs;
mod node_selector;
mod nodes;
pub mod reserved;
pub mod run;
mod storage;
mod users;
pub mod world;

pub use catalogue::{
    JOBS, declared_rights, find_at_level, find_job, find_job_or_internal, jobs_at_level,
    scoped_rights,
};
pub use cluster::node_add::NODE_JOIN;
pub use error::JobError;
pub use feeds::feed_config as feed;
pub use history::reader;
pub use job::{Job, JobFn};
pub use run::Run;
pub use users::user_init::USER_INIT;
pub use world::{CommandRequest, World};

#[cfg(test)]
mod tests;
