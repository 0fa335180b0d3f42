//! `device_run`: runs a site's program for devices.

use super::act;
use super::act::params::{self, BATCH, BUSY, FORCE, STOP_AFTER_FAILURES};
use super::params::DEVICES;
use crate::Job;
use tiebeam_core::declaration::{Declaration, Param, ParamType};

pub(crate) static JOB: Job = Job {
    declaration: Declaration {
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
            params::action_scope("device_run", state, caller, params)
        }),
        ..params::DECLARATION
    },
    run: |run| Box::pin(act::run_device_action(run)),
};
