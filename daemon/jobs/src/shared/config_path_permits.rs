//! Checks path permits, which delegate the right to run config jobs on specific config paths. This
//! module decides which calls such a permit authorizes, and which values its holder may read.

use super::secret_marks::{has_only_marks, stored_at};
use crate::framework::error::list_some;
use crate::{JobError, Run};
use serde_json::Value;
use std::collections::BTreeSet;
use tiebeam_core::access::permits::Permit;
use tiebeam_core::config::path::without_descendants;
use tiebeam_core::device_action_state::PermitsCoveringJob;
use tiebeam_core::job::declaration::{Caller, Declaration, Params};
use tiebeam_core::job::value_access::ValueAccess;
use tiebeam_core::unconfirmed_changes::ConfigValueBeforeChange;
use tiebeam_core::{ConfigPath, ConfigTree, State};
use tiebeam_proto::limits::{CONFIG_LIMITS, CONFIG_VALUES_MAX};

/// The default `bytes_max` of a permit with `owner`.
pub(crate) const SHARE_BYTES: u64 = 4 << 20;
/// The jobs that a permit for config paths can authorize.
pub(crate) const JOBS: [&str; 8] = [
    "config_get",
    "config_set",
    "config_merge",
    "config_delete",
    "config_log",
    "config_diff",
    "config_blame",
    "config_undo",
];
/// The entry of `may` that allows `config_schema_set` with `secrets`, and never with `schema`.
pub(crate) const MARK_SECRETS: &str = "config_schema_set/secrets";
pub(crate) const SERVERS: &str = "template_servers";
/// The entries of `may` for paths that are not among [`JOBS`].
pub(crate) const TEAM_JOBS: [&str; 2] = [MARK_SECRETS, SERVERS];
pub(crate) const DEFINITION_JOBS: [&str; 3] = ["cluster_export", "cluster_diff", "cluster_apply"];
/// The config jobs for which a permit (delegated right) cannot be checked at submission, because
/// they need no parameter `path`. Their job functions restrict themselves to the paths that the
/// caller's permits cover.
const JOBS_WITHOUT_PATH: [&str; 2] = ["config_diff", "config_undo"];

pub(crate) fn paths_of_permit(permit: &Permit) -> impl Iterator<Item = ConfigPath> {
    permit.paths.iter().map(|path| ConfigPath::from_unchecked(path))
}

pub(crate) fn caller_permits_for_job<'a>(
    job: &'a str,
    state: &'a State,
    caller: Caller<'a>,
) -> impl Iterator<Item = (&'a u64, &'a Permit)> {
    let valid = state.valid_user_permits(caller.user, caller.now);
    valid.filter(move |(_, permit)| permit.allows(job))
}

/// The caller's permits that have `job` in `may`, and that `covers` accepts.
pub(crate) fn permits_where(
    job: &str,
    state: &State,
    caller: Caller<'_>,
    covers: impl Fn(&Permit) -> bool,
) -> PermitsCoveringJob {
    let covering = caller_permits_for_job(job, state, caller).filter(|(_, permit)| covers(permit));
    PermitsCoveringJob { permits: covering.map(|(id, _)| *id).collect(), ..Default::default() }
}

/// The caller's permits that cover a call of one of [`JOBS`] that declares no values.
pub(crate) fn covering_permits(
    job: &str,
    state: &State,
    caller: Caller<'_>,
    params: &Params,
) -> PermitsCoveringJob {
    let path = params.get("path").and_then(Value::as_str).unwrap_or_default();
    permits_where(job, state, caller, |permit| {
        let has_path =
            paths_of_permit(permit).any(|own| own.covers(&ConfigPath::from_unchecked(path)));
        (has_path || JOBS_WITHOUT_PATH.contains(&job) || job == SERVERS && path.is_empty())
            && (permit.reveal || params.get("reveal") != Some(&Value::Bool(true)))
    })
}

/// The caller's permits of which each one allows `job` on all of these paths.
pub(crate) fn permits_covering_all(
    job: &str,
    state: &State,
    caller: Caller<'_>,
    paths: &[ConfigPath],
) -> PermitsCoveringJob {
    permits_where(job, state, caller, |permit| {
        let own = BTreeSet::from_iter(paths_of_permit(permit));
        !paths.is_empty() && paths.iter().all(|path| path.is_within(&own))
    })
}

/// The caller's permits that allow `job` on some of these paths, if together they cover all.
pub(crate) fn permits_covering_each(
    job: &str,
    state: &State,
    caller: Caller<'_>,
    paths: &[ConfigPath],
) -> PermitsCoveringJob {
    let of_path = |path| permits_covering_all(job, state, caller, std::slice::from_ref(path));
    let each = Vec::from_iter(paths.iter().map(|path| of_path(path).permits));
    if each.iter().any(Vec::is_empty) {
        return PermitsCoveringJob::default();
    }
    let permits = Vec::from_iter(BTreeSet::from_iter(each.concat()));
    PermitsCoveringJob { permits, ..PermitsCoveringJob::default() }
}

/// The caller's permits of which each one allows all that a call does to values.
pub(crate) fn value_permits(
    state: &State,
    caller: Caller<'_>,
    access: &ValueAccess<'_>,
) -> PermitsCoveringJob {
    let covers = |permit: &Permit| {
        let own = BTreeSet::from_iter(paths_of_permit(permit));
        (permit.allows(access.right_to_set()) || permit.allows("config_delete"))
            && access.rights().all(|(right, path)| permit.allows(right) && path.is_within(&own))
    };
    let valid = state.valid_user_permits(caller.user, caller.now);
    let permits = valid.filter(|(_, permit)| covers(permit)).map(|(id, _)| *id).collect();
    PermitsCoveringJob { permits, ..PermitsCoveringJob::default() }
}

/// Declines marks that grow the schemas within a permit's paths beyond its `bytes_max`. The permit
/// must allow one of `rights` on the `marked` path.
///
/// The marks of deleted paths count only if the job itself marks a path without a value.
pub(crate) fn check_size_of_marks(
    run: &Run,
    rights: &[&str],
    marked: &[ConfigPath],
) -> Result<(), JobError> {
    let (state, config) = (run.state(), run.config());
    if marked.is_empty() || !run.needs_permit(&state) {
        return Ok(());
    }
    let counts_all = marked.iter().any(|at| config.get(at).is_none());
    let counts = |at: &ConfigPath| {
        counts_all
            || config.get(at).is_some()
            || stored_at(&config, at).is_some_and(|schema| !has_only_marks(&schema))
    };
    let has_room = |permit: &Permit| {
        let own = BTreeSet::from_iter(paths_of_permit(permit));
        let schemas = config.children(&["schemas"]).filter(|(at, _)| {
            let at = ConfigPath::from_unchecked(at);
            at.is_within(&own) && counts(&at)
        });
        let sizes = schemas.map(|(at, schema)| at.len() + schema.size_bytes());
        permit.bytes_max.is_none_or(|limit| sizes.sum::<usize>() as u64 <= limit)
    };
    let caller = run.caller_and_time();
    let permits = rights.iter().flat_map(|right| caller_permits_for_job(right, &state, caller));
    let roomy = permits.filter(|(id, permit)| run.may_use_permit(**id) && has_room(permit));
    let roomy = roomy.flat_map(|(_, permit)| paths_of_permit(permit)).collect();
    if marked.iter().all(|at| at.is_within(&roomy)) {
        return Ok(());
    }
    let why = "the schemas of your paths would exceed the permit's `bytes_max`; ask for more";
    Err(JobError::Declined(why.to_owned()))
}

/// Tells a caller who was denied a job on values what their permits allow instead.
pub(super) fn denial_hint(job: &Declaration, state: &State, caller: Caller<'_>) -> Option<String> {
    if job.permit_rule.is_empty() {
        return describe_permits(job.name, state, caller);
    }
    describe_permits("config_set", state, caller).map(|own| format!("{}; {own}", job.permit_rule))
}

fn describe_permits(job: &str, state: &State, caller: Caller<'_>) -> Option<String> {
    let job = if job == "config_schema_set" { MARK_SECRETS } else { job };
    let mut own = state.valid_user_permits(caller.user, caller.now);
    let is_for_paths = JOBS.contains(&job) || TEAM_JOBS.contains(&job);
    if !is_for_paths || own.all(|(_, permit)| permit.paths.is_empty()) {
        return None;
    }
    let permits = Vec::from_iter(caller_permits_for_job(job, state, caller).map(|(_, it)| it));
    let paths = Vec::from_iter(without_descendants(
        &permits.iter().flat_map(|it| paths_of_permit(it)).collect(),
    ));
    if paths.is_empty() {
        return Some(format!("your permit lacks {job} in `may`"));
    }
    let hides_secrets = job == "config_get" && !permits.iter().any(|it| it.reveal);
    let limit = match job {
        MARK_SECRETS => ", and only the parameter `secrets`",
        _ if hides_secrets => ", without `reveal`",
        _ => "",
    };
    Some(format!("your permit covers only {}{limit}", list_some(&paths, 10)))
}

/// The caller's permits that have `job` in `may`, whatever their paths.
pub(crate) fn any_permits(job: &str, state: &State, caller: Caller<'_>) -> PermitsCoveringJob {
    permits_where(job, state, caller, |_| true)
}

/// Returns the config paths on which the caller's permits allow `job`, without paths that lie below
/// another one. Returns `None` for an administrator, who needs no permit.
pub(crate) fn permitted_paths(run: &Run, job: &str) -> Option<BTreeSet<ConfigPath>> {
    let state = run.state();
    if !run.needs_permit(&state) {
        return None;
    }
    let permits = caller_permits_for_job(job, &state, run.caller_and_time());
    let permits = permits.filter(|(id, _)| run.may_use_permit(**id));
    let paths = permits.flat_map(|(_, permit)| paths_of_permit(permit)).collect();
    Some(without_descendants(&paths))
}

/// The outermost paths that the caller's permits let them read.
pub fn paths_of_read_permits(state: &State, caller: Caller<'_>) -> BTreeSet<ConfigPath> {
    let permits = caller_permits_for_job("config_get", state, caller);
    without_descendants(&permits.flat_map(|(_, permit)| paths_of_permit(permit)).collect())
}

/// The paths whose secrets the caller may read in clear, as an administrator or through a permit
/// with `reveal`.
pub(crate) fn revealable_paths(run: &Run) -> BTreeSet<ConfigPath> {
    paths_revealable_by(&run.state(), run.caller_and_time())
}

pub(crate) fn paths_revealable_by(state: &State, caller: Caller<'_>) -> BTreeSet<ConfigPath> {
    if state.may_issue_permits(caller.user) {
        return [ConfigPath::root()].into();
    }
    let permits = caller_permits_for_job("config_get", state, caller);
    permits.filter(|(_, it)| it.reveal).flat_map(|(_, it)| paths_of_permit(it)).collect()
}

/// Declines a job that grows the permit's paths beyond its `bytes_max`. The old values of the
/// holder's unconfirmed changes count too, because a revert brings them back.
fn check_size_limit(run: &Run, id: u64, permit: &Permit) -> Result<(), JobError> {
    let Some(limit) = permit.bytes_max else { return Ok(()) };
    let state = run.state();
    let paths = without_descendants(&paths_of_permit(permit).collect());
    let size_in = |config: &ConfigTree| -> usize {
        paths.iter().filter_map(|at| config.get(at)).map(|node| node.size_bytes()).sum()
    };
    let is_own = |at: &str| ConfigPath::from_unchecked(at).is_within(&paths);
    let waiting = state.unconfirmed.values().flat_map(|change| &change.paths);
    let waiting = waiting.filter(|it| is_own(&it.path)).map(|it| match &it.old {
        ConfigValueBeforeChange::Sealed(value) => value.to_string().len(),
        ConfigValueBeforeChange::Absent => 0,
    });
    let size = size_in(&run.config());
    let bytes = size + waiting.sum::<usize>();
    if size <= size_in(&state.config) {
        return Ok(());
    }
    if let Some(room) = usize::try_from(limit).unwrap_or(usize::MAX).checked_sub(bytes) {
        // Two jobs that each fit must not exceed the limit together.
        run.depend_on_room(&paths, room);
        return Ok(());
    }
    Err(JobError::Declined(format!(
        "the paths of permit {id} would have {bytes} bytes, and its `bytes_max` is {limit}; \
         delete values, or ask for a larger permit"
    )))
}

/// A share has the same part of the cluster's values as of its bytes, and at least the default's.
fn check_value_limit(run: &Run, team: &str, share: &Permit) -> Result<(), JobError> {
    let bytes = share.bytes_max.unwrap_or(u64::MAX).clamp(SHARE_BYTES, CONFIG_LIMITS.1 as u64);
    let limit = bytes * CONFIG_VALUES_MAX as u64 / CONFIG_LIMITS.1 as u64;
    let paths = without_descendants(&paths_of_permit(share).collect());
    let [old, new] = [&run.state().config, &run.config()].map(|config| {
        paths.iter().filter_map(|at| config.get(at)).map(|it| it.value_count() as u64).sum::<u64>()
    });
    if new <= old.max(limit) {
        return Ok(());
    }
    Err(JobError::Declined(format!(
        "the team {team} would have {new} values, and its share is {limit}; delete values, or ask \
         for a larger `bytes_max`"
    )))
}

/// Checks that each change of a holder's job has a permit with room for it.
pub(crate) fn check_size_limits(run: &Run, job: &Declaration) -> Result<(), JobError> {
    let state = run.state();
    if !run.needs_permit(&state) {
        return Ok(());
    }
    let caller = run.caller_and_time();
    let own = state.valid_user_permits(caller.user, caller.now);
    for team in BTreeSet::from_iter(own.filter_map(|(_, permit)| state.team_of_permit(permit))) {
        if let Some((id, share)) = super::owners::share_of(&state, team, caller.now) {
            check_size_limit(run, id, &share)?;
            check_value_limit(run, team, &share)?;
        }
    }
    // A job that is no entry of `may` has only the permits that cover the whole call.
    let values = job.values.filter(|_| !JOBS.contains(&job.name));
    let access = values.map(|values| values(&state.config, run.params()));
    let whole = access.as_ref().map(|it| value_permits(&state, caller, it));
    let right = access.as_ref().map_or(job.name, ValueAccess::right_to_set);
    let permits = caller_permits_for_job(right, &state, caller)
        .filter(|(id, _)| run.may_use_permit(**id))
        .filter(|(id, _)| whole.as_ref().is_none_or(|whole| whole.permits.contains(id)));
    if let Some(team) = state.service_team(caller.user) {
        check_room(run, state.permits_of_group(team, caller.now).filter(|it| it.1.allows(right)))?;
    }
    check_room(run, permits)
}

fn check_room<'a>(
    run: &Run,
    permits: impl Iterator<Item = (&'a u64, &'a Permit)>,
) -> Result<(), JobError> {
    let state = run.state();
    let (fitting, full): (Vec<_>, Vec<_>) = permits
        .map(|(id, permit)| (permit, check_size_limit(run, *id, permit)))
        .partition(|(_, checked)| checked.is_ok());
    let roomy = fitting.into_iter().flat_map(|(permit, _)| paths_of_permit(permit)).collect();
    for (permit, checked) in full {
        let mut changes = paths_of_permit(permit).flat_map(|at| {
            tiebeam_core::config::diff::diff_trees(&state.config, &run.config(), &at)
        });
        if !changes.all(|change| ConfigPath::from_unchecked(&change.path).is_within(&roomy)) {
            return checked;
        }
    }
    Ok(())
}
