//! `history_checkpoint`: makes the raft voters sign the newest hash in the job history's hash
//! chain.

use crate::{Job, JobError, Run};
use serde_json::{Value, json};
use tiebeam_core::feature_level;
use tiebeam_core::job::declaration::{Declaration, ExecutionMode};

pub(crate) static JOB: Job = Job {
    declaration: Declaration {
        name: "history_checkpoint",
        group: "history",
        summary: "Have the voters sign the history as it is now",
        description: "Returns `{checkpoint, signatures}`. Each voter computes the newest link of \
            the history from its own disk, and signs it with its node key. A majority must \
            sign. Keep the result outside the cluster: `tiebeam verify --known` then finds \
            every later change of the records, even one by root.",
        groups: &["root", "exaadm", "auditor"],
        execution: ExecutionMode::Long,
        deadline_s: Some(3600),
        since_level: feature_level::CHECKPOINTS,
        ..Declaration::READ
    },
    run: |run| Box::pin(history_checkpoint(run)),
};

async fn history_checkpoint(run: Run) -> Result<Value, JobError> {
    Ok(json!(run.history().make_checkpoint().await?))
}
