//! Request handlers for clients, peers and joining nodes.
//!
//! `clients` implements the front's service, and `methods` is the table of methods. `peers` answers
//! the other nodes, `forward` passes a call to the master, `joining` admits a new node, and
//! `no_master` answers `what_happened` while there is no master.

pub mod clients;
mod console;
pub mod forward;
pub mod images;
pub mod joining;
pub mod methods;
pub mod no_master;
pub mod peers;
