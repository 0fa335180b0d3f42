//! `device_run`: runs a site-defined program, such as a reimage script, for each selected device.

use super::action;
use super::action::action_params::{self, BATCH, BUSY, FORCE, RULE, STOP_AFTER_FAILURES};
use super::shared_params::DEVICES;
use crate::Job;
use crate::framework::params::{Strings, params};
use tiebeam_core::job::declaration::{Declaration, Params};

params! { struct Args<'a> {
    devices: Strings<'a> = DEVICES;
    /// the name of the program
    program: &'a str = mandatory(Line);
    /// the values for the program's `params`, such as {version: "2.4"}
    with: Option<&'a Params> = optional(Dict).with_string_only_pointers(&[""]);
    batch: Option<&'a str> = BATCH;
    stop_after_failures: Option<i64> = STOP_AFTER_FAILURES;
    busy: Option<bool> = BUSY;
    force: Option<bool> = FORCE;
    rule: Option<&'a str> = RULE;
}}

pub(crate) static JOB: Job = Job {
    declaration: Declaration {
        name: "device_run",
        group: "devices",
        summary: "Run a program for devices, such as a reimage, loan or return",
        description: "The program must have been defined by `device_define` with `acts: true`, \
            or with `reads: lines` to follow a log. Exit status 0 means success. \
            Returns `{device: {result, by, output}}`. A program that reads lines returns \
            `command` in place of `output`: the name under which `job_output` has its lines.",
        params: Args::PARAMS,
        examples: &[r#"{"devices": "n0017", "program": "reimage"}"#],
        scope: Some(|state, caller, params| {
            action_params::action_permit_scope("device_run", state, caller, params)
        }),
        ..action_params::DECLARATION
    },
    run: |run| Box::pin(action::run_device_action(run)),
};
