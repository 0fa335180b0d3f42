//! Permits with `free: true`. Two people have agreed on what such a permit covers, so those calls
//! need no further approval, and one person must not make it cover more.

use super::template_changes::with_config;
use crate::framework::environment::History;
use crate::framework::error::list_some;
use crate::{JobError, Run};
use serde_json::json;
use std::collections::BTreeSet;
use tiebeam_core::State;
use tiebeam_core::access::permits::Permit;
use tiebeam_core::job::declaration::{Caller, Declaration, Params};
use tiebeam_devices::registry::DeviceRegistry;
use tiebeam_devices::selector::Resolver;
use tiebeam_history::cause::Exemption;
use tiebeam_proto::path::covers;

pub(crate) fn issues_one(job: &str, params: &Params) -> bool {
    job == "permit_issue" && params.get("free").is_some_and(|free| free != false)
}

/// A free permit that covers the whole call. One without `uses` is preferred.
pub fn covering(
    state: &State,
    history: &dyn History,
    caller: Caller<'_>,
    (job, params): (&Declaration, &Params),
) -> Option<u64> {
    let scope = crate::rights_with_permit_scope(state, caller, job, params).scope?;
    // The paths of an undo are not among its parameters.
    let undone = match job.name {
        "config_undo" => Some(history.record_of_revision(params.get("revision")?.as_u64()?).ok()??),
        _ => None,
    };
    let own = state.valid_user_permits(caller.user, caller.now).filter(|(id, permit)| {
        let mut changes = undone.iter().flat_map(|record| record.change.iter());
        permit.free
            && scope.permits.contains(id)
            && changes.all(|change| permit.paths.iter().any(|path| covers(path, &change.path)))
    });
    own.min_by_key(|(_, permit)| permit.uses.is_some()).map(|(id, _)| *id)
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
        let ladder = registry
            .resolve_device(&name)
            .map(|it| it.entry.escalation_steps())
            .unwrap_or_default();
        let ladder = Vec::from_iter(ladder.iter().map(ToString::to_string));
        all.insert((
            format!("device {name}"),
            json!([registry.wiring_digest(&name).ok(), ladder]).to_string(),
        ));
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

/// Declines a free job that widens a free permit. Any other job warns, so that its approver knows.
pub(crate) fn review_writes(run: &Run) -> Result<(), JobError> {
    let before = run.state();
    let now = run.caller_and_time().now;
    let free =
        Vec::from_iter(before.permits.issued.iter().filter(|(_, it)| it.free && it.is_valid(now)));
    if free.is_empty() {
        return Ok(());
    }
    let after = with_config(&before, run.config());
    let [old, new] = [&before.config, &after.config].map(DeviceRegistry::from_config);
    for (id, permit) in free {
        let gained = &reach(&after, &new, permit) - &reach(&before, &old, permit);
        let names = Vec::from_iter(gained.into_iter().map(|(name, _)| name));
        if names.is_empty() {
            continue;
        }
        let text = format!(
            "this widens permit {id}, with which {} needs no approval; new or changed: {}",
            permit.to,
            list_some(&names, 10)
        );
        if run.exemption == Some(Exemption::FreeJob) {
            let remedy = "Plan it, and ask for an approval with approval_request";
            return Err(JobError::Declined(format!("{text}. {remedy}")));
        }
        run.warn_once(text);
    }
    Ok(())
}
