//! The rules for PostgreSQL databases. The crate does no I/O, so jobs, daemon, agent and simulation
//! share it.
//!
//! An instance is one PostgreSQL server of a database. Each node derives an
//! [`agent_protocol::PostgresInstanceSpec`] from State and the [`database_config`], and sends it to
//! the instance's agent. The agent follows [`agent_rules`] and responds with a status. On the
//! master, [`failover_controller`] turns these statuses into the steps of
//! [`tiebeam_core::database_failover`], and [`database_health`] evaluates them for users.

pub mod agent_protocol;
pub mod agent_rules;
pub mod backup_catalog;
pub mod backup_upgrade_node_requests;
pub mod config;
pub mod failover_controller;
pub mod health;
pub mod node_requests;
pub mod node_suspension_and_reserves;
pub mod problems;
pub mod server_parameters;
pub mod size_units;
pub mod wal_archive_state;
