//! The jobs of the group `database`. They change a database's configuration through the child job
//! `db_set`. They then wait until the node agents and the master's failover controller have brought
//! the instances into that state.

mod access;
pub mod backup_delete_and_expiry;
mod backup_lookup;
mod backup_params;
pub mod backup_progress_and_abort;
pub mod backup_schedule_jobs;
mod data_directory_replacement;
mod database_lookup;
pub mod db_backup_list;
pub mod db_backup_start;
pub mod db_configure;
pub mod db_create;
mod db_create_checks;
pub mod db_delete;
pub mod db_failover;
pub mod db_import;
pub mod db_info;
pub mod db_list;
pub mod db_reset;
pub mod db_restart;
pub mod db_restore;
pub mod db_set;
pub mod db_start;
pub mod db_state;
pub mod db_stop;
pub mod db_switchover;
mod hold;
mod major_upgrade;
mod node_capacity_checks;
pub mod node_change_jobs;
mod node_change_plan;
mod parameter_checks;
mod rolling_restart;
