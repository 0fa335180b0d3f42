//! The rights of a call that watches paths on any node.

use super::caller_name;
use super::value_watch::Interest;
use crate::auth::AccessDetails;
use crate::engine::config_read_permission::first_denial;
use crate::engine::login_validity;
use crate::pipeline::submit::format_request_source;
use tiebeam_core::{ConfigPath, State};
use tiebeam_proto::{ErrorCode, RpcError};
use tiebeamd_front::service_trait::{AuthMethod, WebSocketLoginValidity};

pub(super) struct Refusal {
    pub error: Box<RpcError>,
    /// The path that the caller may not read, if that is the reason.
    denied: Option<ConfigPath>,
}

impl From<RpcError> for Refusal {
    fn from(error: RpcError) -> Refusal {
        Refusal { error: Box::new(error), denied: None }
    }
}

pub(super) fn check_paths(interest: &Interest<'_>, state: &State) -> Result<(), Refusal> {
    match first_denial(interest.engine, state, caller_name(interest.call), interest.paths, false) {
        Some((path, error)) => Err(Refusal { denied: Some(path.clone()), ..error.into() }),
        None => Ok(()),
    }
}

/// Records a denial. Also fails if the wait has ended because the login has, or the node stops.
pub(super) fn check_ending<T>(
    Interest { engine, call, .. }: &Interest<'_>,
    ending: Result<Option<T>, Refusal>,
) -> Result<T, RpcError> {
    let reading = ending.map_err(|Refusal { error, denied }| {
        let Some(path) = denied else { return *error };
        let details = AccessDetails { path: Some(path.as_str()), ..AccessDetails::of_call(call) };
        let source = format_request_source(call.source);
        engine.auth.audit_denial(caller_name(call), &source, "config_get", details);
        let hint = error.hint.as_ref().map(|hint| format!("; {hint}")).unwrap_or_default();
        RpcError::new(error.code, format!("{path}: {}", error.message))
            .field("paths")
            .hint(format!("the user needs a permit for config_get on {path}{hint}"))
    })?;
    // The login was checked before the read index, and so on an older State.
    let is_valid = call.caller.as_ref().is_some_and(|caller| {
        match login_validity::login_status(engine, caller) {
            WebSocketLoginValidity::Valid => true,
            // Its wait has ended with its token.
            WebSocketLoginValidity::Expired => matches!(caller.via, AuthMethod::Workload(_)),
            WebSocketLoginValidity::Revoked => false,
        }
    });
    if !is_valid {
        return Err(RpcError::new(ErrorCode::LoginRequired, "the login has ended"));
    }
    reading
        .ok_or_else(|| RpcError::new(ErrorCode::NoMaster, "this node stops").hint("call another"))
}
