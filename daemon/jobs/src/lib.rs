//! The built-in jobs, one file each in the folder of their group, and the small API that they use.
//!
//! A job is a static [`Job`]: a declaration (the one source of help, schema, rights, locks and
//! secrets) and one async function that sees only a [`run::Run`]. Job functions touch no file,
//! clock or network; they ask the [`world::World`]. To add a job, write its file and name it in
//! [`JOBS`]; the tests of this crate check everything else.
//!
//! Jobs of every group may use `node_selector` (which nodes are meant) and `batch` (doing something on
//! many nodes); `reserved` has the names of later jobs. A group knows no other group.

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
