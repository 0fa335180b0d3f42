//! The one test binary of the workspace's suites: a suite is a module here.
//!
//! One binary links once and runs side by side; `tidy` fails if a file of tests is forgotten.

mod acts;
mod commands;
mod crash;
mod docs;
#[path = "../e2e/mod.rs"]
mod e2e;
mod failover;
mod last_admin;
mod manual;
mod readme;
mod security;
mod simulation;
mod systemd;
mod tidy;
