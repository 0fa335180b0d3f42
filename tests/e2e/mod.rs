//! End-to-end tests with real processes. Each test starts its own node and uses it as a black box,
//! through ordinary clients. Each module covers one area of the public contract.

pub(crate) mod certificates;
mod change_lifecycle;
mod client_quirks;
mod clients;
mod cluster;
pub(crate) mod command_line;
pub(crate) mod commands;
mod completion;
mod daemon_cli;
mod damaged;
mod draining;
mod endpoints;
mod events;
mod evidence;
mod jobs;
mod joining;
mod kwargs;
mod last_admin;
mod offline;
mod passwords;
mod readme;
mod reads;
mod released_c5c898c;
pub(crate) mod released_data;
mod released_dd872d7;
pub(crate) mod reserve;
mod restart;
mod retention;
mod rust_client;
pub(crate) mod security;
mod settings;
mod smoke;
mod supervision;
pub(crate) mod terminal;
mod transcripts;
mod unix_socket;
