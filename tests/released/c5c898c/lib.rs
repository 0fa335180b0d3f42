//! Code that a user wrote against release c5c898c. It must compile with every later version.
//!
//! Never edit these files: `tests/checks/released.rs` pins them. If they stop compiling, the change
//! breaks users of `tiebeam` or `tiebeam_proto`. Add a new type or function beside the old one.
//!
//! Nothing here runs. Two modules are ordinary programs. The others use every public item outside
//! `tiebeam::cli`:
//!
//! | item | use |
//! |---|---|
//! | struct without private fields | a literal with typed fields |
//! | enum | a match without a wildcard, unless the enum is open; each variant with typed fields |
//! | struct that callers cannot name | a typed read of each field, so it may get more fields |
//! | function | a function pointer, or a call if it is generic, `const` or `async` |
//! | constant, alias, re-export | a typed constant |
//! | trait implementation | a bound in a `where` clause |

// No later lint or deprecation may force an edit.
#![allow(warnings, unknown_lints, unused, deprecated, missing_docs, future_incompatible)]
#![allow(clippy::all, clippy::pedantic, clippy::nursery, clippy::restriction)]

mod client;
mod client_modules;
mod program_async;
mod program_blocking;
mod proto_calls;
mod proto_codecs;
mod proto_records;
mod proto_timeline;

/// Stands for any value of the type.
fn value<T>() -> T {
    unreachable!("this crate is only compiled")
}

/// Requires that a future can move between threads, as `tokio::spawn` does.
fn send<F: Future + Send>(future: F) -> F {
    future
}
