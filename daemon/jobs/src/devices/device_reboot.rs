//! `device_reboot`: restarts devices, as gently as works.

use super::act;
use super::act::call::{self, BATCH, BUSY, FORCE, STOP_AFTER_FAILURES};
use super::given::DEVICES;
use crate::Job;
use tiebeam_core::declaration::{Declaration, Param, Type};

pub(crate) static JOB: Job = Job {
    declaration: Declaration {
        name: "device_reboot",
        group: "devices",
        summary: "Restart devices: by ssh, else by reset, cycle or outlets",
        description: "Ok once the machine was seen down and up again. A device that is held, in \
                      use or restarted too often is declined. Several devices are a job each; \
                      members go last and never take the majority away. A dry run tells what \
                      would be tried. Returns `{device: {result, by, down_after_s, up_after_s, \
                      attempts}}`.",
        params: &[
            DEVICES,
            Param::may("ladder", Type::Lines, "of ssh, reset, cycle, outlet, program:NAME, tell"),
            Param::may("drain", Type::Bool, "drain in Slurm first, and wait for the jobs; false"),
            Param::may("drain_s", Type::Int, "seconds that a drain may take; 14 days"),
            Param::may("resume", Type::Bool, "resume in Slurm once the machine is up; false"),
            BATCH,
            STOP_AFTER_FAILURES,
            BUSY,
            FORCE,
        ],
        examples: &[
            r#"{"devices": "n0017"}"#,
            r#"{"devices": "group:compute", "drain": true, "resume": true, "batch": "5%"}"#,
        ],
        scope: Some(|state, caller, params| call::scope("device_reboot", state, caller, params)),
        ..call::DECLARATION
    },
    run: |run| Box::pin(act::run(run)),
};
