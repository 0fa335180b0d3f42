//! End-to-end tests with real processes. Each test starts its own node and uses it as a black box,
//! through ordinary clients. Each module covers one area of the public contract.

mod aged_fixtures;
pub(crate) mod certificates;
mod change_lifecycle;
mod client_quirks;
mod clients;
mod cluster;
pub(crate) mod command_line;
pub(crate) mod commands;
mod completion;
mod crash;
mod daemon_cli;
mod damaged;
mod devices;
mod draining;
mod endpoints;
mod events;
mod evidence;
mod failover;
mod faults;
pub(crate) mod incidents;
mod jobs;
mod joining;
mod kwargs;
mod last_admin;
mod manual;
mod offline;
mod passwords;
mod readme;
mod reads;
mod released_6808c253;
mod released_9cf14916;
mod released_c3dd9765;
mod released_c5c898c;
pub(crate) mod released_data;
mod released_dd872d7;
mod released_e5d9fc90;
mod released_f9a292d6;
pub(crate) mod reserve;
mod restart;
mod retention;
mod rust_client;
mod rust_service;
pub(crate) mod security;
mod settings;
mod smoke;
mod supervision;
mod systemd;
pub(crate) mod terminal;
mod transcripts;
mod unix_socket;

use std::path::{Path, PathBuf};

/// The repository whose pages are run. The group `upgrade` names that of the last release.
fn manual_root() -> PathBuf {
    let checkout = || Path::new(env!("CARGO_MANIFEST_DIR")).join("..");
    std::env::var_os("TIEBEAM_MANUAL").map_or_else(checkout, PathBuf::from)
}
