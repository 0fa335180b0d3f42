//! Tiebeam's pure core: the replicated State and the logic that operates on it.
//!
//! [`State`] is what all nodes have in common; [`State::apply`] changes it, one raft entry
//! ([`raft_proposal::Proposal`]) at a time, and answers with an [`apply_effects::ApplyResult`] for
//! the proposer and [`apply_effects::RaftApplyEffect`]s for the daemon. Here are also the
//! configuration tree, locks and scheduler, rights, idempotency keys and snapshots.
//!
//! This crate deliberately has no clocks, randomness, files, threads, async, hash maps or job
//! catalogue. Time, ids and random values arrive inside entries. The crate's `clippy.toml` enforces
//! this. Apply panics on a broken invariant, so that the node stops rather than diverges.

pub mod access;
pub mod apply;
pub mod apply_effects;
pub mod bucket_files;
pub mod ca_rotation;
pub mod change_propagation;
pub mod config;
pub mod database_failover;
pub mod device_action_state;
pub mod feature_level;
pub mod feed_cursor;
pub mod file_digest;
#[cfg(any(test, feature = "fixture"))]
pub mod fixture;
pub mod freezes;
pub mod initial_state;
pub mod job;
pub mod kept_secrets;
pub mod leases;
pub mod membership;
pub mod node_anomaly_notices;
pub mod node_audit_events;
pub mod open_problems;
pub mod plugins;
pub mod public_url;
pub mod raft_proposal;
pub mod recovery;
pub mod replicated_state;
pub mod rollouts;
pub mod saved_plan_targets;
pub mod saved_plans;
pub mod schedules;
pub mod signed_history_checkpoints;
pub mod state_snapshot;
pub mod templates;
pub mod unconfirmed_changes;

pub use apply_effects::{ApplyResult, RaftApplyEffect};
pub use config::path::ConfigPath;
pub use config::tree::ConfigTree;
pub use job::live::Job;
pub use raft_proposal::{Body, Proposal};
pub use replicated_state::State;
