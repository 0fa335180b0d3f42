//! `level_probe`: a dummy job that stands for a job added in a later release. Upgrade tests use it
//! to check that a new job becomes available only after the cluster was upgraded. It exists only in
//! builds for those tests.

use crate::Job;
use serde_json::json;
use tiebeam_core::feature_level;
use tiebeam_core::job::declaration::Declaration;

pub(crate) static JOB: Job = Job {
    declaration: Declaration {
        name: "level_probe",
        group: "cluster",
        summary: "Show the feature level that introduced this job",
        everyone: true,
        since_level: feature_level::NEXT,
        ..Declaration::READ
    },
    run: |run| Box::pin(async move { Ok(json!({"feature_level": run.state().feature_level})) }),
};
