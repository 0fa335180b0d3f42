//! What stops when a user is deleted, disabled or demoted, and how an administrator takes it over.

use super::config_path_permits::paths_revealable_by;
use super::sign_on::Stopped;
use super::template_changes::with_config;
use crate::framework::error::list_some;
use crate::framework::params::params;
use crate::reader::{HistoryScanCoverage, TimelineScanFilter};
use crate::schedules::schedule_config::{ScheduleConfig, all_schedules, give_to_caller};
use crate::{JobError, Run};
use serde_json::Value;
use std::collections::{BTreeMap, BTreeSet};
use std::ops::ControlFlow;
use tiebeam_core::access::api_tokens::ApiToken;
use tiebeam_core::access::permits::{ISSUERS, Permit};
use tiebeam_core::access::user_name_reuse::account_creation_revision;
use tiebeam_core::config::path::path;
use tiebeam_core::job::declaration::{Caller, Param, ParamType};
use tiebeam_core::{State, feature_level, schedules};
use tiebeam_devices::hold::Hold;
use tiebeam_proto::RpcError;
use tiebeam_proto::record::AuditRecord;

const NAMED_MAX: usize = 100;

pub(crate) const TAKE_OVER: Param = Param::optional(
    "take_over",
    ParamType::Bool,
    "become the owner of the user's schedules, which then run with your rights (default: false)",
);

params! { struct SharedArgs {
    take_over: bool = TAKE_OVER;
}}

/// A permit that a user has issued to herself is left out, because it must end with her rights.
fn permits_for_others(run: &Run, issuer: &str) -> Vec<(u64, Permit)> {
    let now = run.caller_and_time().now;
    let permits = (*run.state().permits.issued).clone().into_iter();
    permits.filter(|(_, it)| it.by == issuer && it.to != issuer && it.is_valid(now)).collect()
}

fn describe_permit((id, permit): &(u64, Permit)) -> String {
    let objects = [&permit.paths[..], &permit.devices].concat();
    let place =
        if objects.is_empty() { String::new() } else { format!(" on {}", list_some(&objects, 3)) };
    format!("{id} for {} ({}{place})", permit.to, permit.may.join(" "))
}

fn warn(run: &Run, what: String, items: impl IntoIterator<Item = String>, remedy: &str) {
    let items = Vec::from_iter(items);
    if !items.is_empty() {
        run.warn(format!("{what}: {}{remedy}", list_some(&items, NAMED_MAX)));
    }
}

/// Carries out the parameter `take_over`.
pub(crate) fn take_over(run: &Run, user: &str) -> Result<(), JobError> {
    let state = run.state();
    if !SharedArgs::read(run.params()).take_over {
        return Ok(());
    }
    if state.feature_level < feature_level::TEAMS && !permits_for_others(run, user).is_empty() {
        return Err(RpcError::not_in_this_version(TAKE_OVER.name).into());
    }
    if user == run.caller() {
        return Err(RpcError::invalid(TAKE_OVER.name, "another administrator must do that").into());
    }
    run.depend_on(&path(&[schedules::SECTION]));
    let mut owned = all_schedules(&state);
    owned.retain(|(_, schedule)| schedule.is_owned_by(&state, user));
    // A job that was refused to an ordinary user would succeed with an administrator's rights.
    let pauses = !state.is_in_any_group(user, ISSUERS);
    for (name, _) in &owned {
        let at = path(&[schedules::SECTION, name]);
        give_to_caller(run, &at)?;
        if pauses {
            run.set_config(&at.child("paused"), true.into())?;
        }
    }
    let owned = owned.into_iter().map(|(name, it)| format!("{name} ({})", it.job));
    let remedy = ". They are paused, because you have more rights: read them, and resume them";
    warn(run, "you take over these schedules".into(), owned, if pauses { remedy } else { "" });
    Ok(())
}

pub(crate) fn may_run(run: &Run, state: &State, schedule: &ScheduleConfig) -> bool {
    let Some(job) = crate::find_available_job(state, &schedule.job) else { return false };
    let owner = Caller { user: &schedule.user, ..run.caller_and_time() };
    let params = schedule.params_without_secrets();
    let needs = crate::rights_with_permit_scope(state, owner, &job.declaration, &params);
    schedule.is_owned_by(state, owner.user) && state.authorize(owner.user, &needs).is_ok()
}

fn declined_deferred_jobs(before: &State, after: &State, user: &str) -> Vec<String> {
    if after.keeps_deferred_jobs_of(&before.config, user) {
        return Vec::new();
    }
    let deferred = before.jobs_bound_to_user().map(|job| &job.record);
    deferred.filter(|it| *it.user == *user).map(|it| it.job.to_string()).collect()
}

/// The user's schedules and deferred jobs that cannot run after the job's changes, and the permits
/// that a former administrator has issued.
pub(crate) fn what_stops(run: &Run, user: &str) -> Stopped {
    let after = with_config(&run.state(), run.config());
    let mut schedules = all_schedules(&after);
    schedules.retain(|(_, it)| it.is_owned_by(&after, user) && !may_run(run, &after, it));
    let mut permits = permits_for_others(run, user);
    permits.retain(|_| !after.keeps_permits_of(user));
    Stopped {
        jobs: declined_deferred_jobs(&run.state(), &after, user),
        schedules: schedules.into_iter().map(|(name, _)| name).collect(),
        permits: permits.iter().map(describe_permit).collect(),
        permit_ids: permits.iter().map(|(id, _)| *id).collect(),
    }
}

fn devices_held_by(state: &State, user: &str) -> Vec<String> {
    let names = state.config.children(&["devices"]).map(|(name, _)| name.to_string());
    let is_held = |name: &String| {
        let hold = Hold::for_device(&state.config, name);
        hold.is_some_and(|hold| hold.user_hold().is_some_and(|own| own.by == user))
    };
    names.filter(is_held).collect()
}

fn warn_of_user(run: &Run, after: &State, user: &str) {
    let before = run.state();
    let account = |state: &State| account_creation_revision(&state.config, user);
    let is_locked_out = account(&before) != account(after) || !after.keeps_tokens_of(user);
    let is_demoted = before.keeps_permits_of(user) && !after.keeps_permits_of(user);
    let now = run.caller_and_time().now;
    let tokens = |is_wanted: &dyn Fn(&ApiToken) -> bool| {
        let found = before.api_tokens.values().filter(|it| it.is_valid(now) && is_wanted(it));
        Vec::from_iter(found.map(|token| format!("{} of {}", token.name, token.user)))
    };
    if is_locked_out {
        let what = "these API tokens end, and no revert or undo brings them back".to_owned();
        warn(run, what, tokens(&|token| token.user == user), "");
    }
    let known = tokens(&|token| {
        token.issuer == user
            && after.is_token_of_leaver(token, now)
            && !before.is_token_of_leaver(token, now)
    });
    let what = format!("{user} has made these API tokens, which still work");
    warn(run, what, known, ". Replace them, and run token_revoke");
    if is_locked_out || is_demoted {
        let held = devices_held_by(&before, user);
        warn(run, format!("{user} still holds these devices"), held, ". See device_release");
    }
    if is_locked_out || is_demoted {
        let permits = permits_for_others(run, user);
        let (fate, remedy) = match permits.iter().all(|(_, it)| after.keeps_permit(it)) {
            true => ("still work", format!(". `tiebeam permit revoke --by {user}` ends them")),
            false => ("end for good", ". They would stay after the upgrade of all nodes".into()),
        };
        let what = format!("{user} has issued these permits, which {fate}");
        warn(run, what, permits.iter().map(describe_permit), &remedy);
    }
    let deferred = declined_deferred_jobs(&before, after, user);
    warn(run, format!("these deferred jobs of {user} will be declined"), deferred, "");
}

/// The users whom the job takes the right to reveal some secrets.
fn losers_of_secrets(run: &Run) -> BTreeSet<String> {
    let (before, now) = (run.state(), run.caller_and_time().now);
    let after = with_config(&before, run.config());
    let users = before.config.changed_children(&after.config, &["users"]);
    let has_lost = |user: &str| {
        let [had, has] = [&*before, &after].map(|state| match state.is_user_enabled(user) {
            true => paths_revealable_by(state, Caller { user, now }),
            false => BTreeSet::new(),
        });
        had.iter().any(|at| !at.is_within(&has))
    };
    users.into_iter().map(|it| it.0.to_string()).filter(|it| has_lost(it)).collect()
}

/// For a dry run, because it reads the history.
pub(crate) async fn warn_of_revealed_secrets(run: &Run) {
    let leavers = losers_of_secrets(run);
    if leavers.is_empty() || !run.state().can_see_all_jobs(run.caller()) {
        return;
    }
    let scan = run.clone().run_history_scan(move |run, history| {
        let mut paths = BTreeMap::<String, BTreeSet<String>>::new();
        let coverage =
            history.scan_records(&TimelineScanFilter::default(), None, &mut |found| {
                let read = found.canonical.windows(13).take(200).any(|it| it == b"\"secret_read\"");
                let record =
                    read.then(|| serde_json::from_slice::<AuditRecord>(found.canonical).ok());
                if let Some(AuditRecord { user: Some(user), object: Some(path), .. }) =
                    record.flatten()
                    && leavers.contains(&user)
                {
                    paths.entry(user).or_default().insert(path);
                }
                ControlFlow::Continue(())
            })?;
        for (user, paths) in paths {
            warn(run, format!("{user} has revealed the secrets at"), paths, ". Change them");
        }
        if coverage != HistoryScanCoverage::Complete {
            run.warn("only the newer records were searched for the secrets that were revealed");
        }
        Ok(Value::Null)
    });
    if let Err(why) = scan.await {
        run.warn(format!("the revealed secrets are not known: {why}"));
    }
}

/// Warns of what a job's changes of users bring to an end, and of the access that outlasts them.
pub(crate) fn warn_of_what_stops(run: &Run) {
    let before = run.state();
    let after = with_config(&before, run.config());
    let users = before.config.changed_children(&after.config, &["users"]);
    for (user, ..) in users.into_iter().filter(|(_, old, _)| old.is_some()) {
        warn_of_user(run, &after, &user);
    }
    let stopped = all_schedules(&after).into_iter().filter(|(_, schedule)| {
        before.user_entry_revision(&schedule.user) != after.user_entry_revision(&schedule.user)
            && may_run(run, &before, schedule)
            && !may_run(run, &after, schedule)
    });
    let what = "the runs of these schedules will be declined".to_owned();
    let remedy = ". Keep each by schedule_resume with `take_over: true`, or remove it";
    warn(run, what, stopped.map(|(name, _)| name), remedy);
}
