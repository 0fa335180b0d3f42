//! Test harness with real node processes and clients that expose the wire protocol.
//!
//! [`TestNode`] starts and stops `tiebeamd` on loopback addresses, [`Wire`] speaks HTTP over TLS or
//! the unix socket, and [`need()`] records skipped tests. A failed setup panics with advice on how
//! to fix it. The harness must not touch a process that it did not start. Only the modules of
//! `tests/main.rs` call it.

pub mod cluster;
pub mod crash;
pub mod disk_use;
pub mod failover;
mod final_record;
pub mod net;
pub mod node;
pub mod os_user;
pub mod prerequisites;
pub mod program;
pub mod raw_connection;
pub mod scaling;
pub mod tls;
pub mod transcript;
pub mod wire;

pub use node::{Options, TestNode, gauge, options_allowing_sleep};
pub use prerequisites::need;
pub use program::{ProgramOutput, client_program, run, run_within, tiebeamd_program};
pub use wire::{Login, Reply, Wire};
