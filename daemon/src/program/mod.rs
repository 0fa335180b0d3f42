//! One entry for each way to call `tiebeamd`: `run`, `dev`, `init`, `join`, `check`, `backup`,
//! `restore` and `recover`.
//!
//! `startup` puts a running node together, `damaged` is what a node with damaged files serves,
//! `offline_state` reads the State of a stopped node, `offline` has the words of the commands that
//! need no daemon.

pub mod backup;
pub mod check;
pub mod damaged;
pub mod dev;
pub mod error;
pub mod init;
pub mod join;
pub mod node_args;
pub mod offline;
pub mod offline_state;
pub mod recover;
pub mod restore;
pub mod run;
pub mod startup;
mod tasks;
