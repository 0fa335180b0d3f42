//! The probe: `tiebeamd device`, the process in which a member talks to devices.
//!
//! A separate process isolates raft from untrusted firmware responses and from hundreds of child
//! processes. A node runs one long-lived probe for read-only requests, so all callers share its
//! concurrency limits and its result cache. For each device action, the exec shim starts a separate
//! probe. Secrets are passed only on standard input.
//!
//! `parallel_device_poll` splits a read-only request by device, and `device_checker` collects the
//! check results of one device by ping, TCP, ssh, BMC and site programs. `slurm` queries the
//! scheduler. A power cycle uses the BMC or SNMP. Nothing is sent after the [`action_deadline`].
//!
//! This crate is on the request path. A bad response from a device may fail one check, but must
//! never cause a panic.

pub mod action_deadline;
mod action_progress_output;
mod bmc;
mod concurrency_limits;
mod credential_lookup;
mod device_action;
mod device_checker;
pub mod http_client;
mod image_import;
mod live_output;
mod net;
mod parallel_device_poll;
mod ping;
mod poll_context;
mod power_cycle;
mod request_loop;
mod result_cache;
mod site_program;
mod slurm;
mod snmp_outlet;
mod ssh;
pub mod subprocess;
mod vcenter;

pub use bmc::PAUSE_AFTER_DENIAL;

// These parsers are public for the mutation test.
pub use image_import::catalog_xml::for_each_root_child;
pub use slurm::parse_sinfo;

use rustix::process::{DumpableBehavior, set_dumpable_behavior};
use std::process::ExitCode;

/// The subcommand that runs `tiebeamd` as the probe, the process that talks to devices.
pub const SUBCOMMAND: &str = "device";
/// The second command-line argument of a probe that answers read-only requests until its input
/// ends.
pub const SURVEY: &str = "survey";
/// The second command-line argument of a probe that performs one device action.
pub const ACT: &str = "act";
/// The second command-line argument of a probe that imports firmware images.
pub const LOAD: &str = "load";
/// The environment variables that a probe and its child programs inherit from the daemon.
pub const INHERITED_ENV: [&str; 5] =
    ["HOME", "PATH", "SLURM_CONF", "SSH_AUTH_SOCK", "SSL_CERT_FILE"];

/// Maximum number of threads for name lookups, so that a hanging resolver cannot exhaust the
/// machine.
const DNS_THREADS_MAX: usize = 128;

/// The probe's entry point. The probe has its own working directory, for the files that ssh needs.
pub fn main() -> ExitCode {
    // Disable core dumps, because the process holds passwords in memory.
    let _ = set_dumpable_behavior(DumpableBehavior::NotDumpable);
    let mut builder = tokio::runtime::Builder::new_current_thread();
    let runtime = match builder.max_blocking_threads(DNS_THREADS_MAX).enable_all().build() {
        Ok(runtime) => runtime,
        Err(error) => {
            eprintln!("tiebeamd: the probe cannot start: {error}");
            return ExitCode::from(tiebeam_devices::probe_action_request::NOT_SENT);
        }
    };
    let code = match std::env::args().nth(2).as_deref() {
        Some(SURVEY) => runtime.block_on(request_loop::serve_stdin_requests()),
        Some(ACT) => runtime.block_on(device_action::main()),
        Some(LOAD) => runtime.block_on(image_import::main()),
        _ => {
            eprintln!("tiebeamd: the daemon starts this itself; see `tiebeam devices --help`");
            ExitCode::from(2)
        }
    };
    runtime.shutdown_background();
    code
}
