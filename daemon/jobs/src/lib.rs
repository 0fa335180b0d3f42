//! The built-in jobs and the small API that they use. Each job has one file, in its group's
//! directory.
//!
//! A job is a static [`Job`]. It consists of a declaration (the only source of help, schema,
//! rights, locks and secrets) and one async function that receives only a [`Run`]. Job
//! functions access files, clocks and the network only through the
//! [`JobEnvironment`]. To add a job, write its file and list it in [`JOBS`].
//! The tests of this crate check everything else.
//!
//! Every group may use `framework` and `shared`. `tests/checks/tidy/folders.rs` has the few groups
//! that may import another.

mod catalogue;
mod certificates;
mod cluster;
mod configuration;
mod database;
mod definition;
mod devices;
mod feeds;
mod files;
mod firmware;
pub mod framework;
mod history;
mod jobs;
mod nodes;
mod plugins;
pub mod schedules;
pub mod shared;
mod storage;
pub mod templates;
mod users;

pub use catalogue::{
    JOBS, available_jobs, declared_rights, definition_for_scheduled_job, find_available_job,
    find_job, find_public_or_internal_job, rights_with_permit_scope,
};
pub use cluster::node_add::NODE_JOIN;
pub use configuration::config_promote::resolve as resolve_promotion;
pub use configuration::locks;
use configuration::waiting_changes::may_see as may_know_of_change;
pub use database::backup_schedule_jobs::backup_schedules;
pub(crate) use definition::paths_of_definition;
use definition::team::obstacles as obstacles_to_definition;
pub use devices::failed_selector;
pub use feeds::feed_config as feed;
pub use files::file_put::FILE_UPLOAD;
pub use files::precondition::FilePrecondition;
pub(crate) use firmware::firmware_update::permits_for_whole_update;
pub use firmware::live_rows as live_firmware_rows;
pub use framework::context::Run;
pub use framework::definition::{Job, JobFn};
pub use framework::environment::{CommandRequest, JobEnvironment};
pub use framework::error::JobError;
pub use framework::execution::run_job_and_build_commit_plan;
pub use history::{reader, uses};
pub use shared::closest_permit::denial_hint;
pub use shared::config_path_permits::paths_of_read_permits;
pub use shared::old_secrets::{Redactor, has_withheld_part};
pub use shared::teams::team_of;
pub use shared::token_rule::job_creates_credentials;
pub use users::second_factor_jobs::ENROL as USER_TOTP_ENROL;
pub use users::user_init::USER_INIT;

#[cfg(test)]
mod tests;
