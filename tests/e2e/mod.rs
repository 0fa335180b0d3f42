//! Real processes: a node of its own for every test, seen through the wire by the clients that
//! people have. Each module holds a part of the contract; nothing here looks inside the daemon.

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
pub(crate) mod reserve;
mod restart;
mod retention;
pub(crate) mod security;
mod settings;
mod smoke;
mod supervision;
pub(crate) mod terminal;
mod transcripts;
mod unix_socket;
