//! Tests that run in one thread, with simulated clocks, networks, disks and machines.

mod acts;
mod change_control;
mod clusters;
mod databases;
mod last_admin;
mod voter_losses;
