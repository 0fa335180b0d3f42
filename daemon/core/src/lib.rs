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

pub mod access_permits;
pub mod api_tokens;
pub mod apply;
pub mod apply_effects;
pub mod bucket_files;
pub mod change_propagation;
pub mod config_path;
pub mod config_sections;
pub mod config_size_limit;
pub mod config_transaction;
pub mod config_tree;
pub mod config_validation;
pub mod credential_expiry;
pub mod database_failover;
pub mod deferred_jobs;
pub mod device_action_state;
pub mod feature_level;
pub mod feed_cursor;
pub mod file_digest;
#[cfg(any(test, feature = "fixture"))]
pub mod fixture;
pub mod general_settings;
pub mod idempotency_keys;
pub mod initial_state;
pub mod job_call_validation;
pub mod job_declaration;
pub mod job_scheduling;
pub mod job_submission_options;
pub mod live_job;
pub mod membership;
pub mod node_anomaly_notices;
pub mod node_audit_events;
pub mod path_lock;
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
pub mod tree_diff;
pub mod unconfirmed_changes;
pub mod user_name_reuse;

pub use apply_effects::{ApplyResult, RaftApplyEffect};
pub use config_path::ConfigPath;
pub use config_tree::ConfigTree;
pub use live_job::Job;
pub use raft_proposal::{Body, Proposal};
pub use replicated_state::State;
