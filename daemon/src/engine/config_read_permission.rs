//! The right to read a path of the configuration, for answers that no job gives.

use super::Engine;
use serde_json::json;
use tiebeam_core::ConfigPath;
use tiebeam_core::job_declaration::{CallingUserAndTime, Params};
use tiebeam_proto::{ErrorCode, RpcError};

/// # Errors
/// `config_get` would not show this path to the user, or not its secrets with `reveal`.
pub fn authorize_config_read(
    engine: &Engine,
    user: &str,
    path: &ConfigPath,
    reveal: bool,
) -> Result<(), RpcError> {
    let forbidden = |why: String| RpcError::new(ErrorCode::Forbidden, why).field("path");
    let job = tiebeam_jobs::find_job("config_get").ok_or_else(|| forbidden(String::new()))?;
    let params = [("path", json!(path.as_str())), ("reveal", json!(reveal))];
    let params = Params::from_iter(params.map(|(name, value)| (name.to_owned(), value)));
    let state = engine.applied.state();
    let caller = CallingUserAndTime { user, now: engine.now_for_expiry() };
    let needs = tiebeam_jobs::rights_with_permit_scope(&state, caller, &job.declaration, &params);
    state.authorize(user, &needs).map(drop).map_err(|denied| forbidden(denied.to_string()))
}
