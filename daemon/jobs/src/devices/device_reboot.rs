//! `device_reboot`: restarts devices, escalating from the gentlest method.

use super::action;
use super::action::action_params::{self, BATCH, BUSY, FORCE, RULE, STOP_AFTER_FAILURES};
use super::shared_params::DEVICES;
use crate::Job;
use crate::framework::params::{Strings, params};
use tiebeam_core::job::declaration::Declaration;

params! { struct Args<'a> {
    devices: Strings<'a> = DEVICES;
    /// the escalation steps to try, from ssh, shutdown, reset, cycle, outlet, program:NAME and tell
    ladder: Option<Strings<'a>> = optional(Lines);
    /// drain it in Slurm or vCenter first, and wait for its jobs or VMs (default: false)
    drain: Option<bool> = optional(Bool);
    /// seconds that a drain may take (default: 14 days)
    drain_s: Option<i64> = optional(Int).with_range(1, action_params::DURATION_MAX_S.cast_signed());
    /// resume the machine in Slurm or vCenter once it is up (default: false)
    resume: Option<bool> = optional(Bool);
    batch: Option<&'a str> = BATCH;
    stop_after_failures: Option<i64> = STOP_AFTER_FAILURES;
    busy: Option<bool> = BUSY;
    force: Option<bool> = FORCE;
    rule: Option<&'a str> = RULE;
    /// `network` boots once by PXE, which may reinstall the machine
    boot: Option<&'a str> = optional(Line).with_choices(&["network"]);
    /// with `boot`: uefi or legacy (default: unchanged by Redfish, uefi by IPMI)
    boot_mode: Option<&'a str> = optional(Line).with_choices(&["uefi", "legacy"]);
    /// checks of device_status that must pass after the restart
    require: Option<Strings<'a>> = optional(Lines);
}}

pub(crate) static JOB: Job = Job {
    declaration: Declaration {
        name: "device_reboot",
        group: "devices",
        summary: "Restart devices by ssh, escalating to shutdown, reset, cycle or outlets",
        description: "Succeeds once probes have seen the machine go down and come back, and \
            each of its own checks that passed before passes again. A device \
            is declined if it is held, is in use or was restarted too often. With several \
            devices, each gets its own child job, a tenth of them at once, and machines that a \
            person has put aside are left alone. Cluster nodes are restarted last, and \
            never so that the cluster loses its majority. A dry run reports what would be \
            tried. Returns `{device: {result, by, down_after_s, up_after_s, attempts}}`.",
        params: Args::PARAMS,
        examples: &[
            r#"{"devices": "n0017"}"#,
            r#"{"devices": "group:compute", "drain": true, "resume": true, "batch": "5%"}"#,
        ],
        scope: Some(|state, caller, params| {
            action_params::action_permit_scope("device_reboot", state, caller, params)
        }),
        ..action_params::DECLARATION
    },
    run: |run| Box::pin(action::run_device_action(run)),
};
