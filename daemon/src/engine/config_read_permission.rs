//! Checks a user's permission to read a configuration path, for RPC methods that return
//! configuration data without running a job.

use super::Engine;
use serde_json::json;
use tiebeam_core::job::declaration::{Caller, Params};
use tiebeam_core::{ConfigPath, State};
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
    authorize_config_read_at(engine, &engine.applied.state(), user, path, reveal)
}

/// # Errors
/// As [`authorize_config_read`], by the rights in `state`.
pub fn authorize_config_read_at(
    engine: &Engine,
    state: &State,
    user: &str,
    path: &ConfigPath,
    reveal: bool,
) -> Result<(), RpcError> {
    let forbidden = |why: String| RpcError::new(ErrorCode::Forbidden, why).field("path");
    let job = tiebeam_jobs::find_job("config_get").ok_or_else(|| forbidden(String::new()))?;
    let params = [("path", json!(path.as_str())), ("reveal", json!(reveal))];
    let params = Params::from_iter(params.map(|(name, value)| (name.to_owned(), value)));
    let caller = Caller { user, now: engine.now_for_expiry() };
    let needs = tiebeam_jobs::rights_with_permit_scope(state, caller, &job.declaration, &params);
    state.authorize(user, &needs).map(drop).map_err(|denied| {
        denial(state, caller, job.declaration.name, &denied.to_string()).field("path")
    })
}

/// The error names the job, because one command may run several.
pub fn denial(state: &State, caller: Caller<'_>, job: &str, why: &str) -> RpcError {
    let hint = tiebeam_jobs::denial_hint(job, state, caller);
    RpcError::new(ErrorCode::Forbidden, format!("{why} (job {job})"))
        .hint(hint.as_deref().unwrap_or("right_check shows who is allowed"))
}
