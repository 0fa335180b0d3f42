//! Pure rules for devices: machines that the cluster manages, and that need not run the daemon.
//!
//! The [`registry`] holds each device's [`device_config`]; [`select`] and [`hostlist`] choose among the
//! devices. Jobs send an [`probe_protocol`] to the probe, the
//! process that talks to devices. The probe answers with a [`check_result`] for each [`check`]; [`state`]
//! and [`table`] draw the conclusions, and [`advice`] names what to do.
//!
//! An [`act`] is one request that changes something. The `escalation` chooses among such requests by
//! a [`machine_status`] of the machine, and the [`restart_watch`] says whether the machine has
//! restarted.
//!
//! This crate does no I/O. It is on the request path: it returns errors and never panics.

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
