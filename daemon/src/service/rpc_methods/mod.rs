//! The table of RPC methods, each with its routing, rights and help.
//!
//! The API server derives `system.*` and `rpc.discover` from this table. To add a method, add a row
//! here and a row to the security table in the tests. The tests fail without that second row.

pub mod arguments;
mod child_job_fields;
mod command_output;
pub mod consul_leases;
mod event_subscriptions;
pub mod history_export;
mod job_catalogue;
mod job_history;
mod job_lifecycle;
pub mod key_reads;
pub mod leases;
pub mod lock_key_reads;
mod login;
mod oidc;
pub mod openrpc_document;
mod second_factor;
mod secret_reveal;
mod server_report;
mod support_bundle_pages;
pub mod value_txn;
mod value_watch;
mod values;
mod watch_rights;
mod watched_values;
mod web_console;

use crate::background::isolation;
use crate::engine::{Engine, login_validity};
use arguments::RpcArguments;
use futures_util::future::{BoxFuture, TryFutureExt};
use serde_json::Value;
use std::sync::Arc;
use tiebeam_proto::{ErrorCode, Params, RpcError};
use tiebeamd_front::service_trait::{AuthMethod, RpcCallContext, RpcMethodPlacement, RpcResult};

pub use event_subscriptions::open_subscription;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RpcLoginRequirement {
    /// Any user who is logged in. The method checks rights for each object.
    LoggedIn,
    /// No login is required, because the method authenticates the caller itself.
    Everybody,
}

/// The handler of a method.
pub type MethodFn = fn(
    Arc<Engine>,
    RpcCallContext,
    RpcArguments,
) -> BoxFuture<'static, Result<RpcResult, RpcError>>;

/// Makes a handler of a function that returns a tree.
fn tree(
    result: impl Future<Output = Result<Value, RpcError>> + Send + 'static,
) -> BoxFuture<'static, Result<RpcResult, RpcError>> {
    Box::pin(result.map_ok(RpcResult::Tree))
}

/// The declaration of an RPC method.
pub struct RpcMethodDeclaration {
    pub name: &'static str,
    pub class: RpcMethodPlacement,
    pub right: RpcLoginRequirement,
    /// The argument names, in positional order.
    pub arguments: &'static [&'static str],
    /// The XML-RPC signatures: for each overload, the result type followed by the argument types.
    pub signatures: &'static [&'static [&'static str]],
    pub help: &'static str,
    pub run: MethodFn,
}

/// All RPC methods, sorted by name.
pub static METHODS: &[RpcMethodDeclaration] = &[
    web_console::CONSOLE_CODE,
    web_console::CONSOLE_VALUE,
    event_subscriptions::EVENTS,
    history_export::HISTORY_EXPORT,
    job_lifecycle::JOB_CANCEL,
    job_catalogue::JOB_DESC,
    job_lifecycle::JOB_EXEC,
    job_lifecycle::JOB_FILE,
    job_lifecycle::JOB_FINISHED,
    job_catalogue::JOB_HELP,
    job_history::JOB_HISTORY,
    job_lifecycle::JOB_INFO,
    job_catalogue::JOB_LIST,
    command_output::JOB_OUTPUT,
    job_lifecycle::JOB_RESULT,
    job_lifecycle::JOB_START,
    job_lifecycle::JOB_WAIT,
    leases::ACQUIRE,
    leases::RELEASE,
    leases::RENEW,
    oidc::OIDC_BEGIN,
    oidc::OIDC_FINISH,
    event_subscriptions::SUBSCRIBE,
    second_factor::TOTP_BEGIN,
    event_subscriptions::UNSUBSCRIBE,
    login::USER_INIT,
    login::USER_LOGIN,
    login::USER_LOGOUT,
    login::USER_STATE,
    second_factor::USER_VERIFY,
    values::VALUES,
];

/// Looks up a method by name.
pub fn find_method(name: &str) -> Option<&'static RpcMethodDeclaration> {
    METHODS.iter().find(|method| method.name == name)
}

/// Checks the login and routing requirements of an RPC method, and calls its handler.
///
/// # Errors
/// The error to return to the client.
pub async fn dispatch_call(
    engine: Arc<Engine>,
    call: RpcCallContext,
    name: &str,
    params: Params,
) -> Result<RpcResult, RpcError> {
    let inner = || consul_leases::METHODS.iter().find(|method| method.name == name);
    let method = find_method(name).or_else(inner).ok_or_else(|| {
        RpcError::new(ErrorCode::UnknownMethod, "there is no such method")
            .hint("system.listMethods lists the methods")
    })?;
    if method.right == RpcLoginRequirement::LoggedIn && call.caller.is_none() {
        return Err(RpcError::new(ErrorCode::LoginRequired, "log in first"));
    }
    if method.class == RpcMethodPlacement::Master && !engine.is_master() {
        return Err(RpcError::new(ErrorCode::NoMaster, "this node is not the master"));
    }
    let arguments = RpcArguments::from_params(method.name, method.arguments, params)?;
    (method.run)(engine, call, arguments).await
}

/// The caller's name, for a method that needs a login.
pub(crate) fn caller_name(call: &RpcCallContext) -> &str {
    call.caller.as_ref().map_or("", |caller| caller.user.as_str())
}

/// Resolves when a waiting call must end early: with `Ok` if its caller's login is revoked, and
/// with `no_master` if this node is cut off from the log.
async fn interruption(engine: &Engine, call: &RpcCallContext) -> Result<(), RpcError> {
    tokio::select! {
        () = revocation(engine, call) => Ok(()),
        () = isolation::wait(engine) => Err(isolated_error()),
    }
}

async fn revocation(engine: &Engine, call: &RpcCallContext) {
    match &call.caller {
        Some(caller) => login_validity::wait_until_login_revoked(engine, caller).await,
        None => std::future::pending().await,
    }
}

/// The job that a call waits for may itself replace the cluster key or the CA, and its caller must
/// still get the result.
async fn interruption_of_job_wait(engine: &Engine, call: &RpcCallContext) -> Result<(), RpcError> {
    let mut call = call.clone();
    match call.caller.as_mut().map(|caller| &mut Arc::make_mut(caller).via) {
        Some(AuthMethod::Bearer { key, .. }) => *key = None,
        Some(AuthMethod::Certificate { issuers, .. }) => issuers.clear(),
        _ => {}
    }
    interruption(engine, &call).await
}

fn isolated_error() -> RpcError {
    RpcError::new(ErrorCode::NoMaster, "this node has lost contact with the master")
        .hint("call again on another node")
}

/// The job that a call of `job_exec` or `job_start` names.
pub fn requested_job_name(params: &Params) -> Option<&str> {
    let name = match params {
        Params::Positional(list) => list.first(),
        Params::Named(map) => map.get("name"),
    };
    name?.as_str()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn methods_are_sorted_and_documented() {
        assert!(METHODS.windows(2).all(|pair| pair[0].name < pair[1].name));
        for method in METHODS {
            assert!(!method.help.is_empty() && !method.signatures.is_empty(), "{}", method.name);
            let longest = method.signatures.iter().map(|form| form.len()).max().unwrap_or(0);
            assert_eq!(longest, method.arguments.len() + 1, "{}", method.name);
        }
    }
}
