//! Jobs that read and change the configuration.
//! `rollback_rules` decides which values a rollback restores, and `rollback_writes` writes them.

pub mod config_blame;
pub mod config_change;
pub mod config_delete;
pub mod config_diff;
pub mod config_get;
pub mod config_log;
pub mod config_merge;
pub mod config_move;
pub mod config_promote;
pub mod config_rollback;
pub mod config_schema_set;
pub mod config_set;
pub mod config_undo;
pub mod config_wait;
pub mod confirm_and_revert;
pub mod general_settings;
pub mod lock_holders;
pub mod locks;
mod promotion;
mod restored_secrets;
mod rollback_rules;
mod rollback_writes;
pub mod settings_list;
mod value_search;
pub(crate) mod waiting_changes;
