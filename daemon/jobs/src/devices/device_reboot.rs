//! `device_reboot`: restarts devices, escalating from the gentlest method.

use super::act;
use super::act::params::{self, BATCH, BUSY, FORCE, STOP_AFTER_FAILURES};
use super::params::DEVICES;
use crate::Job;
use tiebeam_core::declaration::{Declaration, Param, ParamType};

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
            Param::optional(
                "ladder",
                ParamType::Lines,
                "of ssh, reset, cycle, outlet, program:NAME, tell",
            ),
            Param::optional(
                "drain",
                ParamType::Bool,
                "drain in Slurm first, and wait for the jobs; false",
            ),
            Param::optional("drain_s", ParamType::Int, "seconds that a drain may take; 14 days"),
            Param::optional(
                "resume",
                ParamType::Bool,
                "resume in Slurm once the machine is up; false",
            ),
            BATCH,
            STOP_AFTER_FAILURES,
            BUSY,
            FORCE,
        ],
        examples: &[
            r#"{"devices": "n0017"}"#,
            r#"{"devices": "group:compute", "drain": true, "resume": true, "batch": "5%"}"#,
        ],
        scope: Some(|state, caller, params| {
            params::action_scope("device_reboot", state, caller, params)
        }),
        ..params::DECLARATION
    },
    run: |run| Box::pin(act::run_device_action(run)),
};
