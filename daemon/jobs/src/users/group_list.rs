//! `group_list`: lists the groups.

use crate::users;
use crate::{Job, JobError, Run};
use serde_json::Value;
use tiebeam_core::job_declaration::JobDeclaration;

pub(crate) static JOB: Job = Job {
    declaration: JobDeclaration {
        name: "group_list",
        group: "users",
        summary: "List the groups",
        description: "Returns one entry per group, by name: `{id}`. The groups root and exaadm \
            administer the cluster, monitor can read /metrics, and auditor can see every \
            job's record. The groups exadbadm, exastoradm and exabfsadm administer \
            databases, volumes and buckets.",
        ..JobDeclaration::READ
    },
    run: |run| Box::pin(group_list(run)),
};

async fn group_list(run: Run) -> Result<Value, JobError> {
    Ok(Value::Object(users::config_section_entries(&run.state(), "groups")))
}
