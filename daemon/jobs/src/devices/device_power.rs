//! `device_power`: switches devices by their BMCs.

use super::act;
use super::act::params::{self, BATCH, BUSY, FORCE, STOP_AFTER_FAILURES};
use super::params::DEVICES;
use crate::Job;
use tiebeam_core::declaration::{Declaration, Param, ParamType};

pub(crate) static JOB: Job = Job {
    declaration: Declaration {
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
            ),
            BATCH,
            STOP_AFTER_FAILURES,
            BUSY,
            FORCE,
        ],
        examples: &[r#"{"devices": "n0300", "to": "on"}"#],
        scope: Some(|state, caller, params| {
            params::action_scope("device_power", state, caller, params)
        }),
        ..params::DECLARATION
    },
    run: |run| Box::pin(act::run_device_action(run)),
};
