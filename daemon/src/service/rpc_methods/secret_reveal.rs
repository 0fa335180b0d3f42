//! Implements the `reveal` parameter of `config_get`, which adds the decrypted secrets of the
//! config section `app` to the response of `job_exec`.
//!
//! The secrets are added only after the job has ended. The job and its record see only their
//! hashes, so no plaintext reaches the log or a file.

use super::caller_name;
use crate::auth::AccessDetails;
use crate::engine::Engine;
use crate::engine::config_read_permission::{authorize, authorize_config_read};
use crate::engine::config_secrets::decrypt_secrets_in_place;
use crate::pipeline::submit::format_request_source;
use serde_json::{Value, json};
use tiebeam_core::config::tree::TreeNode;
use tiebeam_core::job::call_validation::CallOptions;
use tiebeam_core::{ConfigPath, State, feature_level};
use tiebeam_proto::{ErrorCode, RpcError, canonical};
use tiebeamd_front::service_trait::RpcCallContext;

fn requests_secret_reveal(job: &str, kwargs: &CallOptions) -> bool {
    job == "config_get" && kwargs.params.get("reveal") == Some(&Value::Bool(true))
}

pub(super) fn reject_reveal_in_job_start(job: &str, kwargs: &CallOptions) -> Result<(), RpcError> {
    match requests_secret_reveal(job, kwargs) {
        true => Err(RpcError::invalid("reveal", "only job_exec returns secrets")),
        false => Ok(()),
    }
}

/// Returns the config path whose secrets a `job_exec` call wants revealed, or `None` if it wants
/// none. A malformed path also gives `None`, because the job's parameter validation rejects it
/// later.
pub(super) fn path_to_reveal(
    job: &str,
    kwargs: &CallOptions,
) -> Result<Option<ConfigPath>, RpcError> {
    if !requests_secret_reveal(job, kwargs) {
        return Ok(None);
    }
    if kwargs.volatile || kwargs.dry_run || kwargs.not_before.is_some() {
        return Err(RpcError::invalid(
            "reveal",
            "it cannot go with volatile, dry_run or not_before",
        ));
    }
    let path = kwargs.params.get("path").and_then(Value::as_str).unwrap_or_default();
    Ok(ConfigPath::parse(path).ok())
}

/// Replaces each secret's hash in the job output `shown` with the encrypted secret at the same path
/// in the config node `current`. Returns `None` if a secret has changed since the job read it.
fn replace_hashes_with_ciphertexts(shown: &mut Value, current: Option<&TreeNode>) -> Option<()> {
    let is_commitment = |members: &serde_json::Map<String, Value>| {
        let digest = members.get("secret").and_then(Value::as_str);
        members.len() == 1 && digest.is_some_and(|digest| digest.starts_with("sha256:"))
    };
    let Value::Object(members) = shown else { return Some(()) };
    if is_commitment(members) {
        *shown = current.filter(|node| node.to_redacted_value() == *shown)?.to_sealed_value();
        return Some(());
    }
    members.iter_mut().try_for_each(|(name, member)| {
        replace_hashes_with_ciphertexts(
            member,
            current.and_then(|node| node.as_map()?.get(name)).map(|it| &**it),
        )
    })
}

/// Checks the right to the secrets at `path`, by the State that the answer comes from.
pub(super) fn check_right(
    engine: &Engine,
    call: &RpcCallContext,
    state: &State,
    path: &ConfigPath,
) -> Result<(), RpcError> {
    authorize(engine, state, caller_name(call), path, true).map(drop).map_err(|error| {
        let details = AccessDetails { path: Some(path.as_str()), ..AccessDetails::of_call(call) };
        let source = format_request_source(call.source);
        engine.auth.audit_denial(caller_name(call), &source, "config_get", details);
        RpcError::new(error.code, format!("{path} has a secret, which you may not reveal"))
            .field("reveal")
            .hint("the permit needs `reveal: true`")
    })
}

/// Records `secret_read` once a day for each login, address, path and version of its secrets.
pub(super) async fn record_read(
    engine: &Engine,
    call: &RpcCallContext,
    path: &ConfigPath,
    version: &[u8],
) {
    let (user, source) = (caller_name(call), format_request_source(call.source));
    let details = AccessDetails::of_call(call);
    let read = json!([user, details.token, source, path.as_str(), canonical::hex(version)]);
    let record = engine.auth.audit_daily_secret_read(user, &source, path.as_str(), details);
    engine.secret_reads.once_a_day(&read, record).await;
}

pub(super) async fn reveal_secrets(
    engine: &Engine,
    call: &RpcCallContext,
    path: &ConfigPath,
    output: &mut Value,
) -> Result<(), RpcError> {
    let user = caller_name(call);
    let state = engine.applied.state();
    if state.feature_level < feature_level::API_TOKENS {
        return Err(RpcError::not_in_this_version("reveal"));
    }
    authorize_config_read(engine, user, path, true)?;
    let (at, shown) = match path.section() {
        "app" => (path.clone(), output),
        _ if path.is_root() => match output.get_mut("app") {
            Some(values) => (path.child("app"), values),
            None => return Ok(()),
        },
        _ => return Err(RpcError::invalid("reveal", "only secrets below `app` can be read")),
    };
    let changed = || RpcError::new(ErrorCode::Conflict, "a secret has just changed; call again");
    replace_hashes_with_ciphertexts(shown, state.config.get(&at).map(|node| &**node))
        .ok_or_else(changed)?;
    let mut opened = Vec::new();
    let lacks_key =
        || RpcError::new(ErrorCode::TooBusy, "this node has yet to fetch the cluster key");
    let sealed = shown.clone();
    decrypt_secrets_in_place(engine, shown, &mut opened).ok_or_else(lacks_key)?;
    if *shown != sealed {
        engine
            .auth
            .audit_secret_read(
                user,
                &format_request_source(call.source),
                at.as_str(),
                AccessDetails::of_call(call),
            )
            .await;
    }
    Ok(())
}
