//! `cluster_info`: summarises the cluster.

use super::membership_checks;
use crate::shared::sign_on;
use crate::{Job, JobError, Run};
use serde_json::{Map, Value, json};
use tiebeam_core::freezes;
use tiebeam_core::job::declaration::Declaration;
use tiebeam_core::membership::MemberLiveness;
use tiebeam_core::unconfirmed_changes::UnconfirmedChange;
use tiebeam_history::timeline::Problem;

pub(crate) static JOB: Job = Job {
    declaration: Declaration {
        name: "cluster_info",
        group: "cluster",
        summary: "Show the cluster's master, nodes, revision and health",
        description: "Returns `{name, id, incarnation, feature_level, master, term, revision, \
            members, health, versions, survives, even_voters}`. `members` gives each node's role \
            (voter or learner), and `versions` gives each node's version if it is known. \
            `survives` is the number of voters that may fail, whichever they are. \
            `even_voters` is true if the number of voters is even. An even number tolerates \
            no more failures than one voter fewer, so use it only temporarily. \
            `last_backup` is `{time, node}` of the newest `tiebeamd backup` on a node that is \
            online, or null. \
            `node_problems` lists the problems that the other nodes report about themselves. \
            `unconfirmed` lists the changes that wait for `config_confirm`, as `{job, name, user, \
            paths, confirm_by, remaining_s}`. `freezes` lists the active change freezes, as \
            `{name, by, reason, until}`, and is absent without any.",
        everyone: true,
        ..Declaration::READ
    },
    run: |run| Box::pin(cluster_info(run)),
};

async fn cluster_info(run: Run) -> Result<Value, JobError> {
    let state = run.state();
    let (master, term) = run.cluster().master_and_term();
    let mut members = Map::new();
    let mut versions = Map::new();
    let mut problems = Map::new();
    let mut last_backup = None;
    for (node, member) in &state.members {
        let role = if member.voter { "voter" } else { "learner" };
        members.insert(node.to_string(), json!(role));
        let facts = run.cluster().node_facts(*node);
        last_backup = last_backup.max(facts.last_backup.map(|time| (time, *node)));
        if *node != master
            && let Some(reported) = facts.problems.filter(|all| !all.is_empty())
            && run.cluster().node_state(*node) == MemberLiveness::Online
        {
            problems.insert(node.to_string(), json!(reported));
        }
        if let Some(version) = facts.version {
            versions.insert(node.to_string(), json!(version));
        }
    }
    let voters = state.members.values().filter(|member| member.voter).count();
    membership_checks::warn_if_even_voters(&run, voters);
    let mut info = json!({
        "name": state.cluster.name,
        "id": state.cluster.id,
        "incarnation": state.cluster.incarnation,
        "feature_level": state.feature_level,
        "master": master,
        "term": term,
        "revision": state.revision,
        "members": members,
        "health": health(&run),
        "node_problems": problems,
        "versions": versions,
        "survives": run.cluster().survivable_losses(),
        "last_backup": last_backup.map(|(time, node)| json!({"time": time, "node": node})),
        "even_voters": voters.is_multiple_of(2),
        "unconfirmed": unconfirmed_changes(&run),
    });
    let freezes = freezes::active(&state.config, run.clock().now()).map(|(name, freeze)| {
        json!({"name": name, "by": freeze.by, "reason": freeze.reason, "until": freeze.until})
    });
    let freezes = Vec::from_iter(freezes);
    if !freezes.is_empty() {
        info["freezes"] = freezes.into();
    }
    Ok(info)
}

/// Everybody can read a node's problems, so only this job names stopped schedules and permits.
fn health(run: &Run) -> Value {
    let mut problems = run.cluster().problems();
    if run.state().can_cancel_any_job(run.caller()) {
        for problem in &mut problems {
            if let Some(text) = problem.private_text.take() {
                problem.text = text;
            }
        }
    }
    if run.state().can_see_all_jobs(run.caller())
        && let Some(at) = problems.iter().position(|problem| problem.key == "sign_on")
    {
        let named = sign_on::stopped_work(&run.state()).into_iter();
        problems.splice(at..=at, named.map(|text| Problem::new("sign_on", text)));
    }
    Problem::report(&problems)
}

/// The config changes that were made with `confirm_within_s` and still await confirmation. Only
/// changes that the caller may know of are listed.
fn unconfirmed_changes(run: &Run) -> Vec<Value> {
    let state = run.state();
    let changes = state.unconfirmed.values();
    let visible = changes.filter(|one| {
        run.caller_job_visibility().can_see_job(&one.user, &one.job, || None)
            || run
                .history()
                .job_record(&one.job)
                .is_some_and(|record| crate::may_know_of_change(run, &record))
    });
    let row = |change: &UnconfirmedChange| {
        let remaining_us = change.remaining_us(run.clock().now_for_expiry_checks());
        json!({
            "job": change.job,
            "name": change.name,
            "user": change.user,
            "paths": Vec::from_iter(change.paths.iter().map(|changed| &changed.path)),
            "confirm_by": change.confirm_by,
            "remaining_s": remaining_us.div_ceil(1_000_000),
        })
    };
    visible.map(row).collect()
}
