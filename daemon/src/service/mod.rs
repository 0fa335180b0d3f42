//! Request handlers for clients, peers and joining nodes.
//!
//! `client_service` implements the API server's `DaemonApiService` trait, and `rpc_methods` is the
//! table of RPC methods. `peer_handler` serves the other nodes, `forward_to_master` passes a call
//! to the master, `joining` admits a new node, and `masterless_reads` answers `what_happened` and
//! `history_export` while there is no master.

mod buckets;
pub mod client_service;
mod console_sessions;
mod consul_backend;
pub mod firmware_image_server;
pub mod forward_to_master;
pub mod joining;
mod login;
pub mod masterless_reads;
mod peer_file_requests;
pub mod peer_handler;
mod peer_requests;
pub mod rpc_methods;
