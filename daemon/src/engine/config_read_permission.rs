//! Checks a user's permission to read a configuration path, for RPC methods that return
//! configuration data without running a job.

use super::Engine;
use serde_json::json;
use tiebeam_core::access::permits::Permit;
use tiebeam_core::job::declaration::{Caller, Declaration, Params};
use tiebeam_core::replicated_state::MatchedAccessRule;
use tiebeam_core::{ConfigPath, State};
use tiebeam_proto::path::covers;
use tiebeam_proto::{ErrorCode, RpcError};

/// Applies the permission check of the job `config_get` to `path`.
///
/// # Errors
/// The user may not read this path, or `reveal` is set and the user may not see its secrets.
pub fn authorize_config_read(
    engine: &Engine,
    user: &str,
    path: &ConfigPath,
    reveal: bool,
) -> Result<(), RpcError> {
    authorize(engine, &engine.applied.state(), user, path, reveal).map(drop)
}

/// The first of `paths` that the user may not read, by the rights in `state`. A watcher asks this
/// twice for each change, so a permit that has allowed one path is not looked up again for another.
pub fn first_denial<'a>(
    engine: &Engine,
    state: &State,
    user: &str,
    paths: impl IntoIterator<Item = &'a ConfigPath>,
    reveal: bool,
) -> Option<(&'a ConfigPath, RpcError)> {
    let mut readable: &[String] = &[];
    for path in paths {
        if !readable.iter().any(|own| covers(own, path.as_str())) {
            match authorize(engine, state, user, path, reveal) {
                Ok(permit) => readable = permit.map_or(&[], |permit| &permit.paths),
                Err(error) => return Some((path, error)),
            }
        }
    }
    None
}

/// Returns the permit that allows the read, if the user needs one.
pub fn authorize<'a>(
    engine: &Engine,
    state: &'a State,
    user: &str,
    path: &ConfigPath,
    reveal: bool,
) -> Result<Option<&'a Permit>, RpcError> {
    authorize_job(engine, state, user, "config_get", (path, reveal))
}

/// As [`authorize`], for any job that takes a `path`.
pub fn authorize_job<'a>(
    engine: &Engine,
    state: &'a State,
    user: &str,
    job: &str,
    (path, reveal): (&ConfigPath, bool),
) -> Result<Option<&'a Permit>, RpcError> {
    let forbidden = |why: String| RpcError::new(ErrorCode::Forbidden, why).field("path");
    let job = tiebeam_jobs::find_job(job).ok_or_else(|| forbidden(String::new()))?;
    let params = [("path", json!(path.as_str())), ("reveal", json!(reveal))];
    let params = Params::from_iter(params.map(|(name, value)| (name.to_owned(), value)));
    let caller = Caller { user, now: engine.now_for_expiry() };
    let needs = tiebeam_jobs::rights_with_permit_scope(state, caller, &job.declaration, &params);
    match state.authorize(user, &needs) {
        Ok(MatchedAccessRule::Permit(id)) => Ok(state.permits.issued.get(&id)),
        Ok(_) => Ok(None),
        Err(why) => {
            Err(denial(state, caller, (&job.declaration, &params), &why.to_string()).field("path"))
        }
    }
}

/// The error names the job, because one command may run several.
pub fn denial(
    state: &State,
    caller: Caller<'_>,
    (job, params): (&Declaration, &Params),
    why: &str,
) -> RpcError {
    let hint = tiebeam_jobs::denial_hint(state, caller, job, params);
    RpcError::new(ErrorCode::Forbidden, format!("{why} (job {})", job.name))
        .hint(hint.as_deref().unwrap_or("right_check shows who is allowed"))
}
