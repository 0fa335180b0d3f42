//! `device_power`: powers devices on or off, or resets them, through their BMCs.

use super::action;
use super::action::action_params::{self, BATCH, BUSY, FORCE, RULE, STOP_AFTER_FAILURES};
use super::shared_params::DEVICES;
use crate::Job;
use crate::framework::params::{Strings, params};
use tiebeam_core::job::declaration::Declaration;

params! { struct Args<'a> {
    devices: Strings<'a> = DEVICES;
    /// the power action: on, off, soft_off, reset or cycle
    to: &'a str = mandatory(Line).with_choices(&["on", "off", "soft_off", "reset", "cycle"]);
    batch: Option<&'a str> = BATCH;
    stop_after_failures: Option<i64> = STOP_AFTER_FAILURES;
    busy: Option<bool> = BUSY;
    force: Option<bool> = FORCE;
    rule: Option<&'a str> = RULE;
}}

pub(crate) static JOB: Job = Job {
    declaration: Declaration {
        name: "device_power",
        group: "devices",
        summary: "Power devices on or off, reset or cycle them through their BMCs",
        description: "`off` cuts the power immediately, and `soft_off` shuts the system down. \
            These two and `on` succeed once the BMC reports the requested power state. \
            `reset` and `cycle` succeed once probes have seen the machine go down and come \
            back. The rules of `device_reboot` apply. Returns `{device: {result, by, …}}`.",
        params: Args::PARAMS,
        examples: &[r#"{"devices": "n0300", "to": "on"}"#],
        scope: Some(|state, caller, params| {
            action_params::action_permit_scope("device_power", state, caller, params)
        }),
        ..action_params::DECLARATION
    },
    run: |run| Box::pin(action::run_device_action(run)),
};
