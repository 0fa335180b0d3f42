//! Pure rules for devices: machines that the cluster manages, and that need not run the daemon.
//!
//! The [`registry`] holds each device's [`device_config`], and [`select`] and [`hostlist`] choose
//! among the devices. Jobs use the [`probe_protocol`] to query the probe, which is the process that
//! talks to devices. The probe returns a [`check_result`] for each [`check`]. [`state`] and
//! [`table`] evaluate these results, and [`advice`] suggests an action.
//!
//! An [`act`] is one request that changes a device. The `escalation` chooses the request from the
//! [`machine_status`], and [`restart_watch`] detects whether the machine has restarted.
//!
//! This crate does no I/O. It runs on the request path, so it returns errors and never panics.

pub mod act;
pub mod address;
pub mod advice;
pub mod check;
pub mod check_result;
pub mod condition;
pub mod device_config;
mod escalation;
pub mod escalation_step;
pub mod firmware;
pub mod hold;
pub mod machine_status;
mod outlet;
pub mod pdu;
pub mod probe_protocol;
pub mod program;
pub mod registry;
pub mod restart_watch;
pub mod select;
pub mod slurm;
pub mod state;
pub mod table;
mod validate;
pub mod vcenter;

pub use tiebeam_inventory::{self as inventory, hostlist};
