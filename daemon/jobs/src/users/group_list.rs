//! `group_list`: lists the groups.

use crate::{Job, JobError, Run, users};
use serde_json::Value;
use tiebeam_core::job::declaration::Declaration;

pub(crate) static JOB: Job = Job {
    declaration: Declaration {
        name: "group_list",
        group: "users",
        summary: "List the groups",
        description: "Returns one entry per group, by name: `{id}`. The groups root and exaadm \
            administer the cluster, monitor can read /metrics, and auditor can see every \
            job's record. The groups exadbadm, exastoradm and exabfsadm administer \
            databases, volumes and buckets.",
        ..Declaration::READ
    },
    run: |run| Box::pin(group_list(run)),
};

async fn group_list(run: Run) -> Result<Value, JobError> {
    Ok(Value::Object(users::config_section_entries(&run.state(), "groups")))
}
