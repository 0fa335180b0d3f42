//! `schedule_pause`, `schedule_resume` and `schedule_remove`. None of these jobs stops a scheduled
//! job that has already started.

use super::schedule_config::{self, accessible_schedule_path};
use crate::framework::params::params;
use crate::{Job, JobError, Run};
use serde_json::{Value, json};
use tiebeam_core::job::declaration::Declaration;
use tiebeam_core::schedules::REVOKED_TOKEN;

pub(crate) static PAUSE: Job = Job {
    declaration: Declaration {
        name: "schedule_pause",
        summary: "Start no runs of a schedule until it is resumed",
        description: "A run that has begun goes on. Only the owner and `exaadm` can pause it.",
        ..schedule_config::MODIFY
    },
    run: |run| Box::pin(set_paused(run, true)),
};

params! { struct Args<'a> {
    name: &'a str = schedule_config::NAME;
    /// become its owner, so that it runs with your rights (default: false)
    take_over: bool = optional(Bool);
}}

pub(crate) static RESUME: Job = Job {
    declaration: Declaration {
        name: "schedule_resume",
        summary: "Resume a paused schedule",
        description: "The schedule counts from now, and makes up for no missed run.",
        params: Args::PARAMS,
        ..schedule_config::MODIFY
    },
    run: |run| Box::pin(set_paused(run, false)),
};

pub(crate) static REMOVE: Job = Job {
    declaration: Declaration {
        name: "schedule_remove",
        summary: "Remove a schedule",
        description: "A run that has begun goes on. Only the owner and `exaadm` can remove it.",
        ..schedule_config::MODIFY
    },
    run: |run| Box::pin(schedule_remove(run)),
};

async fn set_paused(run: Run, is_paused: bool) -> Result<Value, JobError> {
    let args = Args::read(run.params());
    let at = accessible_schedule_path(&run, is_paused && !args.take_over)?;
    run.set_config(&at.child("paused"), json!(is_paused))?;
    if !run.has_api_token && run.has_config_path(&at.child(REVOKED_TOKEN)) {
        run.remove_config(&at.child(REVOKED_TOKEN))?;
    }
    if args.take_over {
        schedule_config::give_to_caller(&run, &at)?;
    }
    Ok(Value::Null)
}

async fn schedule_remove(run: Run) -> Result<Value, JobError> {
    run.remove_config(&accessible_schedule_path(&run, false)?)?;
    Ok(Value::Null)
}
