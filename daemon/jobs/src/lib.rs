//! The built-in jobs and the small API that they use. Each job has one file, in its group's
//! directory.
//!
//! A job is a static [`Job`]. It consists of a declaration (the only source of help, schema,
//! rights, locks and secrets) and one async function that receives only a [`Run`]. Job
//! functions access files, clocks and the network only through the
//! [`environment_traits::JobEnvironment`]. To add a job, write its file and list it in [`JOBS`].
//! The tests of this crate check everything else.
//!
//! Jobs of every group may use `node_selector` to choose nodes and `node_batches` to work on many
//! nodes. `future_job_names` lists the names of future jobs. Groups are meant to be independent of
//! each other, although `firmware` and `storage` build on `devices`.

mod app_config_writes;
mod backup_store_lookup;
mod catalogue;
mod certificates;
mod cluster;
mod config_path_permits;
mod configuration;
mod data_volume_access;
mod database;
mod database_handle;
mod database_switchover;
mod devices;
pub mod environment_traits;
pub mod error;
mod feeds;
mod files;
mod firmware;
pub mod future_job_names;
mod history;
pub mod job_affected_resources;
pub mod job_context;
mod job_definition;
mod job_execution;
mod job_summary;
mod jobs;
mod leavers;
mod node_batches;
pub mod node_facts;
mod node_selector;
mod nodes;
mod params;
mod plugin_job_definitions;
mod plugin_job_execution;
mod plugins;
pub mod saved_plan_records;
pub mod schedules;
mod secret_warnings;
mod storage;
pub mod template_changes;
pub mod templates;
mod users;

pub use catalogue::{
    JOBS, available_jobs, declared_rights, definition_for_scheduled_job, find_available_job,
    find_job, find_public_or_internal_job, rights_with_permit_scope,
};
pub use cluster::node_add::NODE_JOIN;
pub use environment_traits::{JobEnvironment, JobOsCommandRequest};
pub use error::JobError;
pub use feeds::feed_config as feed;
pub use files::file_put::FILE_UPLOAD;
pub use files::precondition::FilePrecondition;
pub use firmware::live_rows as live_firmware_rows;
pub use history::reader;
pub use job_context::Run;
pub use job_definition::{Job, JobFn};
pub use job_execution::run_job_and_build_commit_plan;
pub use users::api_tokens::job_creates_credentials;
pub use users::user_init::USER_INIT;

#[cfg(test)]
mod tests;
