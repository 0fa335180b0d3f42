//! `lock_list`: lists the jobs that hold or wait for locks.

use crate::{Job, JobError, Run};
use serde_json::{Value, json};
use tiebeam_core::State;
use tiebeam_core::job::declaration::Declaration;

pub(crate) static JOB: Job = Job {
    declaration: Declaration {
        name: "lock_list",
        group: "jobs",
        summary: "Show who holds or waits for which locks",
        description: "Returns a list of `{job, name, user, locks, state, since}` in job order. \
            `state` is `running`, `waiting` or `in_doubt`. `in_doubt` means that the job \
            ended as `indeterminate`. Such a job holds its locks until the node reports that \
            its commands have ended, or until `lock_release` releases them. Its row has \
            `commands` in place of `name` and `user`.",
        ..Declaration::READ
    },
    run: |run| Box::pin(lock_list(run)),
};

async fn lock_list(run: Run) -> Result<Value, JobError> {
    let state = run.state();
    let mut lines: Vec<(u64, Value)> = live_lock_rows(&state);
    lines.extend(state.locks_in_doubt().map(|(sequence, doubt)| {
        let locks: Vec<String> = doubt.locks.iter().map(ToString::to_string).collect();
        let open: Vec<Value> =
            doubt.commands.iter().map(|(key, node)| json!({"name": key, "node": node})).collect();
        let line = json!({"job": doubt.job, "locks": locks, "state": "in_doubt",
            "since": doubt.since, "commands": open});
        (*sequence, line)
    }));
    lines.sort_by_key(|(sequence, _)| *sequence);
    Ok(lines.into_iter().map(|(_, line)| line).collect())
}

fn live_lock_rows(state: &State) -> Vec<(u64, Value)> {
    let line = |sequence: u64, status: &str| {
        let job = state.jobs.get(&sequence).filter(|job| !job.locks.is_empty())?;
        let stages = &job.record.stages;
        let line = json!({
            "job": job.record.job,
            "name": job.record.name,
            "user": job.record.user,
            "locks": job.record.scheduling.locks,
            "state": status,
            "since": if status == "waiting" { stages.submitted } else { stages.scheduled },
        });
        Some((sequence, line))
    };
    let waiting = state.waiting.iter().filter_map(|sequence| line(*sequence, "waiting"));
    waiting.chain(state.running.iter().filter_map(|sequence| line(*sequence, "running"))).collect()
}
