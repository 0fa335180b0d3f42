//! Tiebeam's pure core: the replicated State and the logic that operates on it.
//!
//! [`State`] is what all nodes have in common; [`State::apply`] changes it, one raft entry
//! ([`proposal::Proposal`]) at a time, and answers with an [`effect::ApplyResult`] for the proposer
//! and [`effect::Effect`]s for the daemon. Here are also the configuration tree, locks and
//! scheduler, rights, idempotency keys and snapshots.
//!
//! This crate deliberately has no clocks, randomness, files, threads, async, hash maps or job
//! catalogue. Time, ids and random values arrive inside entries. The crate's `clippy.toml` enforces
//! this. Apply panics on a broken invariant, so that the node stops rather than diverges.

pub mod account;
pub mod act;
pub mod apply;
pub mod commit_wait;
pub mod config_transaction;
pub mod declaration;
pub mod deferred;
pub mod diff;
pub mod effect;
pub mod expiry;
pub mod feed_cursor;
#[cfg(any(test, feature = "fixture"))]
pub mod fixture;
pub mod genesis;
pub mod job;
pub mod level;
pub mod lock;
pub mod member;
pub mod node_notice;
pub mod observation;
pub mod path;
pub mod permit;
pub mod proposal;
pub mod request_ids;
pub mod schedule;
pub mod schema;
pub mod section;
pub mod settings;
pub mod size_limit;
pub mod snapshot;
pub mod state;
pub mod tree;
pub mod validate_call;

pub use effect::{ApplyResult, Effect};
pub use job::Job;
pub use path::Path;
pub use proposal::{Body, Proposal};
pub use state::State;
pub use tree::Tree;
