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
        summary: "Switch devices on or off, reset or cycle them by their BMCs",
        description: "`off` cuts the power at once, and `soft_off` shuts the system down. Both, \
                      and `on`, are ok once the BMC reports the wanted power. `reset` and `cycle` \
                      are ok once the machine was seen down and up again. The rules are those of \
                      device_reboot. Returns `{device: {result, by, …}}`.",
        params: &[
            DEVICES,
            Param::mandatory("to", ParamType::Line, "on, off, soft_off, reset or cycle"),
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
