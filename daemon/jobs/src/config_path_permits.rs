//! Checks path permits, which delegate the right to run config jobs on specific config paths. This
//! module decides which calls such a permit authorizes, and which values its holder may read.

use crate::Run;
use serde_json::Value;
use tiebeam_core::access_permits::AccessPermit;
use tiebeam_core::device_action_state::PermitsCoveringJob;
use tiebeam_core::job_declaration::{JobCaller, Params};
use tiebeam_core::{ConfigPath, State};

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
/// The config jobs for which a permit (delegated right) cannot be checked at submission, because
/// they have no parameter `path`. Their job functions restrict themselves to the paths that the
/// caller's permits cover.
const JOBS_WITHOUT_PATH: [&str; 2] = ["config_diff", "config_undo"];

fn paths_of_permit(permit: &AccessPermit) -> impl Iterator<Item = ConfigPath> {
    permit.paths.iter().map(|path| ConfigPath::from_unchecked(path))
}

fn caller_permits_for_job<'a>(
    job: &'a str,
    state: &'a State,
    caller: JobCaller<'a>,
) -> impl Iterator<Item = (&'a u64, &'a AccessPermit)> {
    let valid = state.valid_user_permits(caller.user, caller.now);
    valid.filter(move |(_, permit)| permit.may.iter().any(|may| may == job))
}

/// The caller's permits that cover a call of one of [`JOBS`].
pub(crate) fn covering_permits(
    job: &str,
    state: &State,
    caller: JobCaller<'_>,
    params: &Params,
) -> PermitsCoveringJob {
    let path = params.get("path").and_then(Value::as_str).unwrap_or_default();
    let covers = |permit: &AccessPermit| {
        let has_path =
            paths_of_permit(permit).any(|own| own.covers(&ConfigPath::from_unchecked(path)));
        (has_path || JOBS_WITHOUT_PATH.contains(&job))
            && (permit.reveal || params.get("reveal") != Some(&Value::Bool(true)))
    };
    let covering = caller_permits_for_job(job, state, caller).filter(|(_, permit)| covers(permit));
    let permits = covering.map(|(id, _)| *id).collect();
    PermitsCoveringJob { permits, ..PermitsCoveringJob::default() }
}

/// Returns the config paths on which the caller's permits allow `job`, without paths that lie below
/// another one. Returns `None` for an administrator, who needs no permit.
pub(crate) fn permitted_paths(run: &Run, job: &str) -> Option<Vec<ConfigPath>> {
    let state = run.state();
    if state.may_issue_permits(run.caller()) {
        return None;
    }
    let permits = caller_permits_for_job(job, &state, run.caller_and_time());
    let paths = permits.flat_map(|(_, permit)| paths_of_permit(permit)).collect();
    Some(crate::app_config_writes::outermost_paths(paths))
}

/// Whether the caller may read the plaintext of the secret at this config path, as an administrator
/// or through a permit with `reveal`.
pub(crate) fn may_reveal_secret(run: &Run, at: &ConfigPath) -> bool {
    let state = run.state();
    let reveals =
        |permit: &AccessPermit| permit.reveal && paths_of_permit(permit).any(|own| own.covers(at));
    state.may_issue_permits(run.caller())
        || caller_permits_for_job("config_get", &state, run.caller_and_time())
            .any(|(_, permit)| reveals(permit))
}
