//! Builds a timeline from the records of the history: rows and summary sentences.
//!
//! The records come in the order of the chain. [`order`] puts them in the order in which things
//! happened, `rows` says each in a line, [`outages`] joins what belongs to one failure of a node,
//! and [`answers`] says first what was asked for. Nothing is guessed: what "followed" something is
//! bound to it by the records. All of it is pure, so whoever has records can use it.

pub mod answers;
mod changes;
pub mod order;
pub mod outages;
mod record_view;
pub mod rows;
mod tally;

pub use changes::{narrow, narrowed};
pub use order::{Placed, in_order};
pub use record_view::Seen;
pub use rows::{Row, rows};
pub use tally::Tally;

use std::collections::BTreeMap;

/// The names of nodes by their ids.
pub type Names = BTreeMap<u32, String>;

/// A node as people call it.
pub fn name_of(names: &Names, node: u32) -> String {
    names.get(&node).cloned().unwrap_or_else(|| format!("node {node}"))
}
