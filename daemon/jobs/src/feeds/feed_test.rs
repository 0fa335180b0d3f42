//! `feed_test`: sends one test message in the feed's configured format.

use super::feed_config;
use crate::{Job, JobError};
use serde_json::Value;
use tiebeam_core::job::declaration::{Declaration, ExecutionMode, no_locks};
use tiebeam_core::saved_plan_targets::JobTargets;
use tiebeam_proto::Kind;

pub(crate) static JOB: Job = Job {
    declaration: Declaration {
        name: "feed_test",
        kind: Kind::Act,
        execution: ExecutionMode::Long,
        summary: "Send a test message through a feed",
        description: "If delivery fails, the job fails with the receiver's response. The feed's \
            cursor does not move.",
        locks: no_locks,
        targets: |state, _, params| {
            let name = feed_config::feed_name_param(params);
            Ok(JobTargets::default()
                .with_config_dependency(state, &[tiebeam_core::feed_cursor::SECTION, name]))
        },
        ..feed_config::DECLARATION
    },
    run: |run| {
        Box::pin(async move {
            run.cluster()
                .test_feed(feed_config::feed_name_param(run.params()).to_owned())
                .await
                .map_err(JobError::Failed)
                .and(Ok(Value::Null))
        })
    },
};
