//! The subcommands of `tiebeamd`: `run`, `dev`, `init`, `join`, `check`, `export`, `backup`,
//! `restore` and `recover`.
//!
//! `startup` assembles a running node, `damaged_mode` is the service of a node with corrupt files,
//! and `offline_state` reads the State of a stopped node. `offline_commands` has the arguments and
//! output of the commands that need no daemon.

mod background_tasks;
pub mod backup;
mod bucketfs_listener;
pub mod daemon_run_error;
pub mod damaged_mode;
pub mod data_dir_check;
pub mod dev;
pub mod init;
pub mod join;
pub mod new_node_args;
pub mod offline_commands;
pub mod offline_state;
pub mod recover;
mod recovery_report;
pub mod restore;
pub mod run;
pub mod startup;
pub mod support_bundle_export;
