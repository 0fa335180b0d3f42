//! Permits with `free: true`. Two people have agreed on what such a permit covers, so those calls
//! need no further approval, and one person must not make it cover more.

use super::template_changes::with_config;
use crate::framework::error::list_some;
use crate::{JobError, Run};
use serde_json::{Value, json};
use std::collections::BTreeSet;
use tiebeam_core::State;
use tiebeam_core::access::permits::Permit;
use tiebeam_core::job::declaration::Params;
use tiebeam_core::raft_proposal::PlannedStateWrite;
use tiebeam_devices::registry::DeviceRegistry;
use tiebeam_devices::selector::Resolver;
use tiebeam_history::cause::Exemption;
use tiebeam_proto::canonical;
use tiebeam_proto::path::covers;
use tiebeam_proto::record::{Change, ChangeOp};

/// The sections that decide what a permit reaches.
const SECTIONS: [&str; 4] = ["devices", "profiles", "programs", "users"];

pub(crate) fn issues_one(job: &str, params: &Params) -> bool {
    let is_set = |free: Option<&Value>| free.is_some_and(|it| it != false && !it.is_null());
    let mut defined =
        params.get("definition").and_then(|it| it["permits"].as_array()).into_iter().flatten();
    match job {
        "permit_issue" => is_set(params.get("free")),
        "cluster_apply" => defined.any(|permit| is_set(permit.get("free"))),
        _ => false,
    }
}

impl Run {
    /// Whether the job may do only what its caller's permits allow.
    pub(crate) fn needs_permit(&self, state: &State) -> bool {
        matches!(self.exemption, Some(Exemption::Permit(_)))
            || !state.may_issue_permits(self.caller())
    }

    /// An exempt job has only the permit that has exempted it.
    pub(crate) fn may_use_permit(&self, id: u64) -> bool {
        !matches!(self.exemption, Some(Exemption::Permit(only)) if only != id)
    }
}

/// Tells an approver what a new permit exempts.
pub(crate) fn describe(permit: &Permit) -> String {
    let place = match permit.paths.is_empty() {
        true if permit.devices.is_empty() && permit.r#where.is_empty() => {
            "with any parameters".to_owned()
        }
        true if permit.devices.is_empty() => {
            format!("with {}", super::plugin_permits::describe_limits(permit))
        }
        true => format!("on the devices {}", permit.devices.join(", ")),
        false => format!("at and below {}", permit.paths.join(", ")),
    };
    let widest = |may: &String| match may.as_str() {
        "device_run" => "device_run with every program".to_owned(),
        _ => may.clone(),
    };
    let time = permit
        .expires_us
        .map_or("until it is revoked".to_owned(), |us| format!("for {} s", us / 1_000_000));
    let uses = permit.uses.map(|uses| format!(", and up to {uses} times")).unwrap_or_default();
    let jobs = Vec::from_iter(permit.may.iter().map(widest)).join(", ");
    format!("this permit lets {} run {jobs} {place} without any approval, {time}{uses}", permit.to)
}

/// The users, devices and programs that a permit reaches, each with what its name stands for.
fn reach(state: &State, registry: &DeviceRegistry, permit: &Permit) -> BTreeSet<(String, String)> {
    let mut all = BTreeSet::new();
    if let ["groups", group] = permit.holder_config_path() {
        let members =
            state.config.children(&["users"]).filter(|(it, _)| state.is_in_any_group(it, &[group]));
        all.extend(members.map(|(user, _)| (format!("user {user}"), String::new())));
    }
    let mut resolver = Resolver::new(&registry.devices);
    resolver.skips_unknown = true;
    let mut steps = BTreeSet::new();
    for name in resolver.select_device_names(&permit.devices).unwrap_or_default() {
        let entry = registry.resolve_device(&name).unwrap_or_default().entry;
        let ladder = Vec::from_iter(entry.escalation_steps().iter().map(ToString::to_string));
        let links = json!([entry.scheduler.is_some(), entry.also, entry.host, entry.node]);
        let meaning = json!([registry.wiring_digest(&name).ok(), ladder, links]);
        all.insert((format!("device {name}"), meaning.to_string()));
        steps.extend(ladder.iter().map(|step| step.trim_start_matches("program:").to_owned()));
    }
    let runs = |program: &String| {
        permit.may.iter().any(|may| match may.split_once('/').unwrap_or((may, program)) {
            ("device_run", named) => named == program,
            (job, _) => job == "device_reboot" && steps.contains(program),
        })
    };
    let programs = registry.programs.iter().filter(|(name, it)| it["acts"] == true && runs(name));
    all.extend(programs.map(|(name, it)| (format!("program {name}"), it.to_string())));
    all
}

/// One sentence for each free permit that the job's changes widen.
pub(crate) fn widenings(run: &Run) -> Vec<String> {
    let before = run.state();
    let config = run.config();
    let has_changed = |section: &str| {
        let [old, new] = [&before.config, &config]
            .map(|it| it.get_by_segments(&[section]).map(std::sync::Arc::as_ptr));
        old != new
    };
    let mut free = before
        .permits
        .issued
        .iter()
        .filter(|(_, it)| it.free && it.is_valid(run.caller_and_time().now))
        .peekable();
    if !SECTIONS.into_iter().any(has_changed) || free.peek().is_none() {
        return Vec::new();
    }
    let after = with_config(&before, config);
    let [old, new] = [&before.config, &after.config].map(DeviceRegistry::from_config);
    let sentences = free.filter_map(|(id, permit)| {
        let gained = &reach(&after, &new, permit) - &reach(&before, &old, permit);
        let names = Vec::from_iter(gained.into_iter().map(|(name, _)| name));
        (!names.is_empty()).then(|| {
            format!(
                "this widens permit {id}, with which {} needs no approval; new or changed: {}",
                permit.to,
                list_some(&names, 10)
            )
        })
    });
    sentences.collect()
}

/// Puts the reach of each new permit for devices into the diff. Otherwise a free job could widen
/// it between its approval and its issue.
fn bind_reach(run: &Run) -> Result<(), JobError> {
    let issued = run.issued_permits().into_iter().filter(|it| it.free && it.paths.is_empty());
    for (at, permit) in issued.enumerate() {
        let state = with_config(&run.state(), run.config());
        // A revert is free, and cannot be declined.
        let pending = state.unconfirmed.values().find(|change| {
            change.paths.iter().any(|it| SECTIONS.iter().any(|section| covers(section, &it.path)))
        });
        if let Some(change) = pending {
            return Err(JobError::Declined(format!(
                "the revert of job {} could widen a free permit; confirm or revert it first",
                change.job
            )));
        }
        let all = reach(&state, &DeviceRegistry::from_config(&state.config), &permit);
        let names = list_some(&Vec::from_iter(all.iter().map(|(name, _)| name)), 20);
        let digest = canonical::hex(&canonical::digest(&json!(all))[..16]);
        let value = Some(json!({"to": permit.to, "reaches": names, "digest": digest}));
        let change =
            Change { op: ChangeOp::Add, path: format!("permits/free:{at}"), old: None, value };
        run.add_state_write(PlannedStateWrite::Shown { change: Box::new(change) });
    }
    Ok(())
}

/// Declines a free job that widens a free permit. Any other job warns, so that its approver knows.
pub(crate) fn review_writes(run: &Run) -> Result<(), JobError> {
    for text in widenings(run) {
        if run.exemption == Some(Exemption::FreeJob) {
            return Err(JobError::Declined(format!("{text}. Plan it, and ask for an approval")));
        }
        run.warn_once(text);
    }
    bind_reach(run)
}
