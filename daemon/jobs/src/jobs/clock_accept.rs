//! `clock_accept`: marks the master's wall clock as correct, although it has jumped or disagrees
//! with the other voters.

use crate::{Job, JobError, Run};
use serde_json::{Value, json};
use tiebeam_core::job::declaration::Declaration;
use tiebeam_core::raft_proposal::PlannedStateWrite;

pub(crate) static JOB: Job = Job {
    declaration: Declaration {
        name: "clock_accept",
        group: "jobs",
        summary: "Accept the master's wall clock as correct",
        description: "The master's wall clock is suspect if it differs by more than 60 s from the \
            median of the voters' clocks or, with fewer than 3 voters, if it jumped by that \
            much while the daemon was running. Certificates are not renewed while it is \
            suspect. Run this job if that clock is correct and the others are wrong, or if \
            the jump was intended. The clock is then trusted until it moves by another 60 s, \
            or until it becomes correct and then deviates again. `/health` reports which \
            node's clock is suspect. To accept another node's clock, make that node the \
            master first, although it is better to correct the clock. Returns `{node, \
            off_s}`.",
        params: &[],
        examples: &[r#"{}"#],
        ..Declaration::MODIFY
    },
    run: |run| Box::pin(clock_accept(run)),
};

async fn clock_accept(run: Run) -> Result<Value, JobError> {
    let (node, _) = run.cluster().master_and_term();
    let Some(off_us) = run.clock().suspect_offset_us() else {
        let text = format!("the wall clock of the master, node {node}, is not suspect");
        return Err(JobError::Failed(text));
    };
    run.add_state_write(PlannedStateWrite::ClockAccept { node, off_us });
    Ok(json!({"node": node, "off_s": off_us / 1_000_000}))
}
