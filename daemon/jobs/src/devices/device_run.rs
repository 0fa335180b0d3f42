//! `device_run`: runs a site-defined program, such as a reimage script, for each selected device.

use super::action;
use super::action::action_params::{self, BATCH, BUSY, FORCE, STOP_AFTER_FAILURES};
use super::shared_params::DEVICES;
use crate::Job;
use tiebeam_core::job_declaration::{JobDeclaration, Param, ParamType};

pub(crate) static JOB: Job = Job {
    declaration: JobDeclaration {
        name: "device_run",
        group: "devices",
        summary: "Run a program for devices, such as a reimage, loan or return",
        description: "The program must have been defined by `device_define` with `acts: true`. \
            Exit status 0 means success. Returns `{device: {result, by, output}}`.",
        params: &[
            DEVICES,
            Param::mandatory("program", ParamType::Line, "the name of the program"),
            BATCH,
            STOP_AFTER_FAILURES,
            BUSY,
            FORCE,
        ],
        examples: &[r#"{"devices": "n0017", "program": "reimage"}"#],
        scope: Some(|state, caller, params| {
            action_params::action_permit_scope("device_run", state, caller, params)
        }),
        ..action_params::DECLARATION
    },
    run: |run| Box::pin(action::run_device_action(run)),
};
