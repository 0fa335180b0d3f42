//! `permit_list`: lists the valid permits, which delegate rights on devices or config paths.

use crate::framework::error::list_some;
use crate::shared::{approvals, owners};
use crate::{Job, JobError, Run};
use serde_json::{Value, json};
use tiebeam_core::access::permits::Permit;
use tiebeam_core::feature_level;
use tiebeam_core::job::declaration::{Caller, Declaration};
use tiebeam_proto::path::overlap;

pub(crate) static JOB: Job = Job {
    declaration: Declaration {
        name: "permit_list",
        group: "devices",
        summary: "List the permits that are valid",
        description: "Returns `[{permit, to, may, devices, by, until, uses}]`, where `uses` is \
            the number of uses left. Users outside exaadm and auditor see their own permits, \
            and owners those of their service users.",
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

/// These settings count like permits with `free` for everybody. They have no number, and so no row.
fn warn_of_free_for_all(run: &Run, is_seen: impl Fn(&str) -> bool) {
    let config = &run.state().config;
    let mut free = approvals::free_paths(config);
    free.retain(|path| is_seen(path));
    free.extend(approvals::free_jobs(config));
    if approvals::group(config).is_some() && !free.is_empty() {
        run.warn(format!("nobody needs an approval for {}", free.join(", ")));
    }
}

async fn permit_list(run: Run) -> Result<Value, JobError> {
    let state = run.state();
    let Caller { user, now } = run.caller_and_time();
    let own = Vec::from_iter(state.valid_user_permits(user, now));
    let sees_all = state.can_see_all_jobs(user);
    warn_of_free_for_all(&run, |path| {
        sees_all || own.iter().any(|(_, it)| it.paths.iter().any(|own| overlap(own, path)))
    });
    let services = state.permits.issued.iter().filter(|(_, it)| {
        it.is_valid(now)
            && state.service_team(&it.to).is_some()
            && (sees_all || owners::owns_user(&state, run.caller_and_time(), &it.to))
    });
    let services = Vec::from_iter(services);
    let is_idle = |it: &Permit| {
        state.service_team(&it.to).is_some_and(|team| !state.team_contains(team, it, now))
    };
    let idle = Vec::from_iter(services.iter().filter(|(_, it)| is_idle(it)).map(|(id, _)| id));
    if !idle.is_empty() {
        let ids = list_some(&idle, 20);
        run.warn(format!(
            "these permits allow nothing while no permit of their team contains them: {ids}"
        ));
    }
    if !sees_all {
        return Ok(own.into_iter().chain(services).map(permit_to_json).collect());
    }
    let suspended = state.permits.issued.iter().filter(|(_, it)| state.is_permit_suspended(it));
    let ids = Vec::from_iter(suspended.map(|(id, _)| id));
    if !ids.is_empty() {
        let ids = list_some(&ids, 20);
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
