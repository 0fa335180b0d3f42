//! Tests that run in one thread, with simulated clocks, networks, disks and machines.

mod acts;
mod change_control;
mod clusters;
mod databases;
mod last_admin;
mod leases;
mod planted_faults;
mod voter_losses;

/// The simulations spend much of their time in the allocator.
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;
