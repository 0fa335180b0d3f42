//! `device_reboot`: restarts devices, escalating from the gentlest method.

use super::action;
use super::action::action_params::{self, BATCH, BUSY, FORCE, STOP_AFTER_FAILURES};
use super::shared_params::DEVICES;
use crate::Job;
use tiebeam_core::job_declaration::{JobDeclaration, Param, ParamType};

pub(crate) static JOB: Job = Job {
    declaration: JobDeclaration {
        name: "device_reboot",
        group: "devices",
        summary: "Restart devices by ssh, escalating to reset, cycle or outlets",
        description: "Succeeds once probes have seen the machine go down and come back. A device \
            is declined if it is held, is in use or was restarted too often. With several \
            devices, each gets its own child job. Cluster nodes are restarted last, and \
            never so that the cluster loses its majority. A dry run reports what would be \
            tried. Returns `{device: {result, by, down_after_s, up_after_s, attempts}}`.",
        params: &[
            DEVICES,
            Param::optional(
                "ladder",
                ParamType::Lines,
                "the escalation steps to try, from ssh, reset, cycle, outlet, program:NAME and \
                    tell",
            ),
            Param::optional(
                "drain",
                ParamType::Bool,
                "drain it in Slurm or vCenter first, and wait for its jobs or VMs (default: false)",
            ),
            Param::optional(
                "drain_s",
                ParamType::Int,
                "seconds that a drain may take (default: 14 days)",
            )
            .with_range(1, action_params::DURATION_MAX_S.cast_signed()),
            Param::optional(
                "resume",
                ParamType::Bool,
                "resume the machine in Slurm or vCenter once it is up (default: false)",
            ),
            BATCH,
            STOP_AFTER_FAILURES,
            BUSY,
            FORCE,
            Param::optional(
                "boot",
                ParamType::Line,
                "`network` boots once by PXE, which may reinstall the machine",
            )
            .with_choices(&["network"]),
            Param::optional(
                "boot_mode",
                ParamType::Line,
                "with `boot`: uefi or legacy (default: unchanged by Redfish, uefi by IPMI)",
            )
            .with_choices(&["uefi", "legacy"]),
        ],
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
