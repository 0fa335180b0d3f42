//! `lock_release`: releases the locks that a job still holds after ending as indeterminate.

use crate::framework::error::invalid_param;
use crate::framework::params::params;
use crate::{Job, JobError, Run};
use serde_json::{Value, json};
use tiebeam_core::job::declaration::Declaration;
use tiebeam_core::raft_proposal::PlannedStateWrite;

params! { struct Args<'a> {
    /// the job that holds the locks, as listed by lock_list
    job_id: &'a str = mandatory(JobId);
    /// how you know that none of the job's commands is still running
    reason: &'a str = mandatory(Line);
}}

pub(crate) static JOB: Job = Job {
    declaration: Declaration {
        name: "lock_release",
        group: "jobs",
        summary: "Release the locks that a job left in doubt",
        description: "A job that ended as `indeterminate` keeps its locks, because one of its \
            commands may still be running. Check `lock_list` and `job_info` first. If you \
            know that none is running (for example, the node was reinstalled or the process \
            is gone), release the locks and give a reason, which is kept in the record. \
            Returns the locks. A job that held no locks is released too, and commands of the \
            job that end later are no longer recorded.",
        params: Args::PARAMS,
        examples: &[r#"{"job_id": "11.89", "reason": "n12 was reinstalled, ticket 4711"}"#],
        precheck: |params| {
            let reason = Args::read(params).reason;
            if reason.trim().is_empty() {
                return Err(invalid_param("reason", "`reason` must say why"));
            }
            Ok(())
        },
        ..Declaration::MODIFY
    },
    run: |run| Box::pin(lock_release(run)),
};

async fn lock_release(run: Run) -> Result<Value, JobError> {
    let job = Args::read(run.params()).job_id;
    let state = run.state();
    let Some(doubt) = state.doubts.values().find(|doubt| doubt.job == job) else {
        let text = format!("the job {job} is not in doubt; lock_list shows those that hold locks");
        return Err(JobError::Failed(text));
    };
    let locks: Vec<String> = doubt.locks.iter().map(ToString::to_string).collect();
    run.add_state_write(PlannedStateWrite::LockRelease { job: job.to_owned() });
    Ok(json!({"job": job, "locks": locks}))
}
