//! Request handlers for clients, peers and joining nodes.
//!
//! `clients` is the daemon's side of the front's seam, `methods` the table of methods; `members`
//! answers the other nodes, `forward` passes a call on to the master, `joining` lets a new node in,
//! `alone` answers what a member can without a master.

pub mod clients;
mod console;
pub mod forward;
pub mod images;
pub mod joining;
pub mod methods;
pub mod no_master;
pub mod peers;
