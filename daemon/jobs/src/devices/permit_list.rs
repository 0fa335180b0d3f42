//! `permit_list`: lists the valid permits, which delegate rights on devices or config paths.

use crate::{Job, JobError, Run};
use serde_json::{Value, json};
use tiebeam_core::access::permits::Permit;
use tiebeam_core::feature_level;
use tiebeam_core::job::declaration::{Caller, Declaration};

pub(crate) static JOB: Job = Job {
    declaration: Declaration {
        name: "permit_list",
        group: "devices",
        summary: "List the permits that are valid",
        description: "Returns `[{permit, to, may, devices, by, until, uses}]`, where `uses` is \
            the number of uses left. Users outside exaadm and auditor see only their own permits.",
        users: &[],
        groups: &[],
        everyone: true,
        since_level: feature_level::ACTS,
        ..Declaration::READ
    },
    run: |run| Box::pin(permit_list(run)),
};

/// Formats a permit for a job's result.
pub(crate) fn permit_to_json(
    (
        id,
        Permit {
            to, may, devices, paths, reveal, by, until, uses, bytes_max, free, r#where, ..
        },
    ): (&u64, &Permit),
) -> Value {
    let mut permit = json!({
        "permit": id, "to": to, "may": may, "devices": devices,
        "by": by, "until": until, "uses": uses,
    });
    if !paths.is_empty() {
        permit["paths"] = json!(paths);
        permit["reveal"] = json!(reveal);
    }
    if !r#where.is_empty() {
        permit["where"] = json!(r#where);
    }
    if *free {
        permit["free"] = json!(true);
    }
    if let Some(bytes) = bytes_max {
        permit["bytes_max"] = json!(bytes);
    }
    permit
}

async fn permit_list(run: Run) -> Result<Value, JobError> {
    let state = run.state();
    let Caller { user, now } = run.caller_and_time();
    if !state.can_see_all_jobs(user) {
        return Ok(state.valid_user_permits(user, now).map(permit_to_json).collect());
    }
    let suspended = state.permits.issued.iter().filter(|(_, it)| state.is_permit_suspended(it));
    let ids = Vec::from_iter(suspended.map(|(id, _)| id));
    if !ids.is_empty() {
        let ids = crate::framework::error::list_some(&ids, 20);
        run.warn(format!("these permits allow nothing while their issuer is suspended: {ids}"));
    }
    Ok(state
        .permits
        .issued
        .iter()
        .filter(|(_, one)| one.is_valid(now))
        .map(permit_to_json)
        .collect())
}
