//! Code that jobs of several groups use.

pub mod affected_resources;
pub(crate) mod app_config_writes;
pub mod approvals;
pub(crate) mod authority;
pub(crate) mod backup_store_lookup;
pub(crate) mod change_paths;
pub(crate) mod config_path_permits;
pub(crate) mod data_volume_access;
pub(crate) mod database_handle;
pub(crate) mod database_switchover;
pub mod free_permits;
pub mod future_job_names;
pub(crate) mod job_summary;
pub(crate) mod key_warnings;
pub(crate) mod leavers;
pub(crate) mod node_batches;
pub mod node_facts;
pub(crate) mod node_selector;
pub mod plan_state;
pub(crate) mod plugin_job_definitions;
pub(crate) mod plugin_job_execution;
pub mod saved_plan_records;
pub(crate) mod secret_warnings;
pub mod sign_on;
pub mod template_changes;
pub(crate) mod token_rule;
