//! Tests that need root, outside software or more than ten seconds. Only the full tier runs them.

mod aged_fixtures;
mod crash;
mod devices;
mod failover;
mod faults;
pub(crate) mod incidents;
mod manual;
mod systemd;
