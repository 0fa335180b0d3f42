//! The harness of the suites: real nodes as processes, and clients that see the wire as it is.
//!
//! Owns starting and stopping of `tiebeamd` on loopback addresses ([`TestNode`]), plain HTTP over
//! TLS or the unix socket ([`Wire`]), and the list of what could not be run ([`need()`]). It
//! asserts hard: a test that cannot be prepared panics with what to do about it. It must not touch
//! a process that it did not start. Called by the modules of `tests/main.rs` only.

pub mod cluster;
pub mod crash;
pub mod failover;
pub mod net;
pub mod node;
pub mod os_user;
pub mod prerequisites;
pub mod program;
pub mod raw_connection;
pub mod scaling;
pub mod sim;
pub mod tls;
pub mod transcript;
pub mod wire;

pub use node::{Options, TestNode, gauge, options_allowing_sleep};
pub use prerequisites::need;
pub use program::{ProgramOutput, client_program, run, run_within, tiebeamd_program};
pub use wire::{Login, Reply, Wire};
