//! The probe: `tiebeamd device`, the process in which a member talks to devices.
//!
//! Answers of foreign firmware and hundreds of child processes stay away from raft this way. For
//! surveys a member keeps one probe (`serve`), so all callers share its `limits` and its `cache`.
//! For an `act` the exec shim starts a probe of its own. Secrets arrive on standard input only.
//!
//! `survey` divides a request among the devices, and `checks` gets the cells of one device from
//! `ping`, `net`, `ssh`, `bmc` and `program`. `slurm` asks the scheduler. A `power_cycle` goes by
//! `bmc` or `snmp`, and nothing is sent after the [`deadline`].
//!
//! This crate is on the request path: whatever a device answers costs one cell, never a panic.

mod act;
mod bmc;
mod cache;
mod checks;
mod credential;
pub mod deadline;
pub mod http_client;
mod image_import;
mod limits;
mod net;
mod ping;
mod power_cycle;
mod program;
mod report;
mod serve;
mod slurm;
mod snmp;
mod ssh;
mod subprocess;
mod survey;
mod survey_context;
mod vcenter;

pub use bmc::PAUSE_AFTER_DENIAL;

use rustix::process::{DumpableBehavior, set_dumpable_behavior};
use std::process::ExitCode;

/// The first argument that makes `tiebeamd` a probe.
pub const SUBCOMMAND: &str = "device";
/// The second argument of a probe that answers surveys until its input ends.
pub const SURVEY: &str = "survey";
/// The second argument of a probe that does one act.
pub const ACT: &str = "act";
/// The second argument of a probe that brings images in.
pub const LOAD: &str = "load";
/// The variables that a probe and the programs that it calls get from the daemon.
pub const INHERITED_ENV: [&str; 5] =
    ["HOME", "PATH", "SLURM_CONF", "SSH_AUTH_SOCK", "SSL_CERT_FILE"];

/// Threads that poll names up: a resolver that hangs must not use up the machine.
const DNS_THREADS_MAX: usize = 128;

/// The whole program. The working directory is the probe's own, for the files that ssh needs.
pub fn main() -> ExitCode {
    // Passwords are in memory.
    let _ = set_dumpable_behavior(DumpableBehavior::NotDumpable);
    let mut builder = tokio::runtime::Builder::new_current_thread();
    let runtime = match builder.max_blocking_threads(DNS_THREADS_MAX).enable_all().build() {
        Ok(runtime) => runtime,
        Err(error) => {
            eprintln!("tiebeamd: the probe cannot start: {error}");
            return ExitCode::from(tiebeam_devices::act::NOT_SENT);
        }
    };
    let code = match std::env::args().nth(2).as_deref() {
        Some(SURVEY) => runtime.block_on(serve::serve()),
        Some(ACT) => runtime.block_on(act::main()),
        Some(LOAD) => runtime.block_on(image_import::main()),
        _ => {
            eprintln!("tiebeamd: the daemon starts this itself; see `tiebeam devices --help`");
            ExitCode::from(2)
        }
    };
    runtime.shutdown_background();
    code
}
