//! `device_power`: powers devices on or off, or resets them, through their BMCs.

use super::action;
use super::action::action_params::{self, BATCH, BUSY, FORCE, STOP_AFTER_FAILURES};
use super::shared_params::DEVICES;
use crate::Job;
use tiebeam_core::job_declaration::{JobDeclaration, Param, ParamType};

pub(crate) static JOB: Job = Job {
    declaration: JobDeclaration {
        name: "device_power",
        group: "devices",
        summary: "Power devices on or off, reset or cycle them through their BMCs",
        description: "`off` cuts the power immediately, and `soft_off` shuts the system down. \
            These two and `on` succeed once the BMC reports the requested power state. \
            `reset` and `cycle` succeed once probes have seen the machine go down and come \
            back. The rules of `device_reboot` apply. Returns `{device: {result, by, …}}`.",
        params: &[
            DEVICES,
            Param::mandatory(
                "to",
                ParamType::Line,
                "the power action: on, off, soft_off, reset or cycle",
            )
            .with_choices(&["on", "off", "soft_off", "reset", "cycle"]),
            BATCH,
            STOP_AFTER_FAILURES,
            BUSY,
            FORCE,
        ],
        examples: &[r#"{"devices": "n0300", "to": "on"}"#],
        scope: Some(|state, caller, params| {
            action_params::action_permit_scope("device_power", state, caller, params)
        }),
        ..action_params::DECLARATION
    },
    run: |run| Box::pin(action::run_device_action(run)),
};
