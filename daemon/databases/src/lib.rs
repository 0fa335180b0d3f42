//! The rules for PostgreSQL databases. The crate does no I/O, so jobs, daemon, agent and simulation
//! share it.
//!
//! An instance is one PostgreSQL server of a database. Each node derives an
//! [`agent_protocol::PostgresInstanceSpec`] from State and the [`config`], and sends it to the
//! instance's agent. The agent follows [`agent_rules`] and responds with a status. On the master,
//! [`failover_controller`] turns these statuses into the steps of
//! [`tiebeam_core::database_failover`], and [`health`] evaluates them for users.
//!
//! PostgreSQL starts as a standby, and only an election makes a primary: after a crash, a boot and
//! `db_start` alike. Each instance leaves its primary, replays its WAL and reports its position.
//! The reports of the last primary, or of the whole quorum, decide. The winner is promoted to the
//! timeline that has the epoch's number, and takes writes once a standby has confirmed its
//! position.
//!
//! There is one start as a primary. A winner that must lower a limit such as `max_connections`
//! restarts before it takes writes, because a standby cannot lower one.

pub mod access_rules;
pub mod agent_protocol;
pub mod agent_rules;
pub mod archive_history;
pub mod backup_catalog;
pub mod backup_upgrade_node_requests;
pub mod config;
#[cfg(test)]
mod disk_property;
pub mod disk_space;
pub mod failover_controller;
pub mod health;
pub mod import;
pub mod node_requests;
pub mod node_suspension_and_reserves;
mod parameter_text;
pub mod problems;
#[cfg(test)]
mod restore_property;
pub mod server_parameters;
pub mod size_units;
pub mod wal_archive_state;
