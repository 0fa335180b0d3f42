//! `history_verify`: verifies the stored history against its hash chain.

use crate::{Job, JobError, Run};
use serde_json::Value;
use tiebeam_core::job::declaration::{Declaration, ExecutionMode};

pub(crate) static JOB: Job = Job {
    declaration: Declaration {
        name: "history_verify",
        group: "history",
        summary: "Verify the stored history against its hash chain",
        description: "Reads every record that the master stores and compares its hash with the \
            chain that the cluster agreed on. It reports each record that was changed, \
            removed or inserted, and needs no key. `ok` is false if anything is wrong. \
            Records that this node is still fetching from other nodes do not count as \
            errors: `complete` is then false, and `missing` says which records are missing \
            and why. With millions of records, the job can take minutes. `tiebeamd check` \
            does the same offline.",
        execution: ExecutionMode::Long,
        deadline_s: Some(3600),
        ..Declaration::READ
    },
    run: |run| Box::pin(history_verify(run)),
};

async fn history_verify(run: Run) -> Result<Value, JobError> {
    run.history().verify_history().await
}
