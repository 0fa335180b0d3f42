//! Code that a user wrote against release 6808c253. It must compile with every later version.
//!
//! Never edit these files: `tests/checks/released.rs` pins them. If they stop compiling, the change
//! breaks users of `tiebeam`, `tiebeam_proto`, `tiebeam_history` or `tiebeam_inventory`. Add a new
//! type or function beside the old one.
//!
//! Nothing here runs. It uses every item outside `tiebeam::cli` that became public after 9cf14916,
//! in the ways that `tests/released/c5c898c/lib.rs` lists. `tiebeam_proto::phrases` is left out,
//! because it is hidden from the documentation.
//!
//! The text files list what the release offers to scripts. A system test reads them.

// No later lint or deprecation may force an edit.
#![allow(warnings, unknown_lints, unused, deprecated, missing_docs, future_incompatible)]
#![allow(clippy::all, clippy::pedantic, clippy::nursery, clippy::restriction)]

use serde_json::Value;
use tiebeam_history::timeline::source::{TimelineError, TimelineLiveStateSource};
use tiebeam_history::timeline::{self, Subject, TimelineQuery};

const _: fn(&TimelineQuery<'_>, Option<&Subject>) -> Result<Value, TimelineError> =
    timeline::periods;

// tiebeam_history::timeline::Subject
fn subject_fields(this: Subject) {
    let _: Option<u32> = this.node;
}

// tiebeam_history::timeline::source::TimelineLiveStateSource
fn timeline_live_state_source_calls(this: &dyn TimelineLiveStateSource, about: &Subject) {
    let _: Vec<String> = this.describe_state(about);
}
