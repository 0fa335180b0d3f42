//! Builds a timeline from the records of the history: rows and summary sentences.
//!
//! The input records are in chain order. [`order`] sorts them chronologically, `rows` formats each
//! as one line, [`outages`] groups the events of one node failure, and [`answers`] writes the
//! summary that comes first. Events are related only where the records link them, never by
//! guessing. All of this is pure, so any caller with records can use it.

pub mod answers;
mod change_formatting;
pub mod order;
pub mod outages;
mod record_view;
mod row_counts;
pub mod rows;

pub use change_formatting::{narrow_change_to_path, narrow_changes_to_path};
pub use order::{Placed, in_order};
pub use record_view::Seen;
pub use row_counts::TimelineRowCounts;
pub use rows::{Row, rows};

use std::collections::BTreeMap;

/// The names of nodes by their ids.
pub type Names = BTreeMap<u32, String>;

/// The name of a node, or `node <id>` if the name is unknown.
pub fn name_of(names: &Names, node: u32) -> String {
    names.get(&node).cloned().unwrap_or_else(|| format!("node {node}"))
}
