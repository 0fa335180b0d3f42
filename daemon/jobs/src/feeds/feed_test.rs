//! `feed_test`: sends one message in a feed's real form.

use super::entry;
use crate::{Job, JobError};
use serde_json::Value;
use tiebeam_core::declaration::{Declaration, ExecutionMode, no_locks};
use tiebeam_proto::Kind;

pub(crate) static JOB: Job = Job {
    declaration: Declaration {
        name: "feed_test",
        kind: Kind::Act,
        way: ExecutionMode::Long,
        summary: "Send a test message through a feed",
        description: "Fails with the receiver's answer. The feed's cursor stays.",
        locks: no_locks,
        ..entry::DECLARATION
    },
    run: |run| {
        Box::pin(async move {
            run.cluster()
                .test_feed(entry::name(run.params()).to_owned())
                .await
                .map_err(JobError::Failed)
                .and(Ok(Value::Null))
        })
    },
};
