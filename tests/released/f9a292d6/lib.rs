//! Code that a user wrote against release f9a292d6. It must compile with every later version.
//!
//! Never edit these files: `tests/checks/released.rs` pins them. If they stop compiling, the change
//! breaks users of `tiebeam`, `tiebeam_proto`, `tiebeam_history` or `tiebeam_inventory`. Add a new
//! type or function beside the old one.
//!
//! Nothing here runs. The modules use every item outside `tiebeam::cli` that became public after
//! 6808c253, in the ways that `tests/released/c5c898c/lib.rs` lists. No trait is new, and the new
//! methods of the older traits are called. `tiebeam_inventory` has no new item.
//!
//! The text files list what the release offers to scripts. A system test reads them.

// No later lint or deprecation may force an edit.
#![allow(warnings, unknown_lints, unused, deprecated, missing_docs, future_incompatible)]
#![allow(clippy::all, clippy::pedantic, clippy::nursery, clippy::restriction)]

mod client;
mod history;
mod proto;

/// Stands for any value of the type.
fn value<T>() -> T {
    unreachable!("this crate is only compiled")
}

/// Requires that a future can move between threads, as `tokio::spawn` does.
fn send<F: Future + Send>(future: F) -> F {
    future
}
