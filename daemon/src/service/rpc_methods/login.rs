//! The RPC methods for logging in and out, setting a user's first password, and querying the
//! caller's identity.

use super::arguments::RpcArguments;
use super::{RpcLoginRequirement, RpcMethodDeclaration, second_factor, tree};
use crate::auth::bearer_token::BearerTokenClaims;
use crate::background::membership::cluster_key_rotation;
use crate::engine::Engine;
use crate::local::secret_wrapper::Secret;
use crate::pipeline::admission::Origin;
use crate::pipeline::submit::{self, format_request_source};
use crate::state::proposer::ProposeError;
use serde_json::{Value, json};
use std::sync::Arc;
use tiebeam_core::State;
use tiebeam_core::config::general_settings;
use tiebeam_core::job::call_validation::CallOptions;
use tiebeam_core::job::live::parse_job_id;
use tiebeam_core::raft_proposal::{Body, REVOKED_MAX, RevokeBearerTokenProposal};
use tiebeam_proto::record::JobRecord;
use tiebeam_proto::{ErrorCode, Outcome, RpcError, time::Time};
use tiebeamd_front::service_trait::{RequestCredentials, RpcCallContext, RpcMethodPlacement};
use zeroize::Zeroizing;

/// The maximum number of logouts per user and hour. Each logout adds a token to the replicated
/// table of revoked tokens, whose size is limited. The maximum applies only once that table is half
/// full.
const LOGOUTS_PER_HOUR: usize = 100;

pub(super) const USER_LOGIN: RpcMethodDeclaration = RpcMethodDeclaration {
    name: "user_login",
    class: RpcMethodPlacement::Master,
    right: RpcLoginRequirement::Everybody,
    arguments: &["name", "password", "ttl_s", "code", "secret"],
    signatures: &[
        &["struct", "string", "string"],
        &["struct", "string", "string", "int"],
        &["struct", "string", "string", "int", "string"],
        &["struct", "string", "string", "int", "string", "string"],
    ],
    help: "user_login(name, password[, ttl_s, code, secret]): {token, expires}; send it as \
        Authorization: Bearer",
    run: |engine, call, arguments| tree(user_login(engine, call, arguments)),
};

pub(super) const USER_LOGOUT: RpcMethodDeclaration = RpcMethodDeclaration {
    name: "user_logout",
    class: RpcMethodPlacement::Master,
    right: RpcLoginRequirement::LoggedIn,
    arguments: &["token"],
    signatures: &[&["boolean", "string"]],
    help: "user_logout(token): ends a token of the caller before its time",
    run: |engine, call, arguments| tree(user_logout(engine, call, arguments)),
};

pub(super) const USER_STATE: RpcMethodDeclaration = RpcMethodDeclaration {
    name: "user_state",
    class: RpcMethodPlacement::Master,
    right: RpcLoginRequirement::LoggedIn,
    arguments: &[],
    signatures: &[&["struct"]],
    help: "user_state(): {user, groups, via, expires} of the caller",
    run: |engine, call, _| tree(async move { Ok(describe_caller(&engine, &call)) }),
};

pub(super) const USER_INIT: RpcMethodDeclaration = RpcMethodDeclaration {
    name: "user_init",
    class: RpcMethodPlacement::Master,
    right: RpcLoginRequirement::Everybody,
    arguments: &["name", "one_time_secret", "password"],
    signatures: &[&["boolean", "string", "string", "string"]],
    help: "user_init(name, one_time_secret, password): sets the first password of a user",
    run: |engine, call, arguments| tree(set_first_password(engine, call, arguments)),
};

fn invalid_login_error() -> RpcError {
    RpcError::new(ErrorCode::LoginRequired, "the login is not valid")
}

/// Converts an expiry from cluster time, the monotonic clock that the log carries, to wall-clock
/// time.
pub(super) fn expiry_to_wall_time(engine: &Engine, expires_us: u64) -> Time {
    let left = expires_us.saturating_sub(engine.applied.cluster_time_us());
    Time(engine.proposer.wall_now().0.saturating_add(i64::try_from(left).unwrap_or(i64::MAX)))
}

pub(super) fn default_ttl_s(engine: &Engine) -> u64 {
    general_settings::integer_setting(&engine.applied.state().config, "login", "token_ttl_s")
}

async fn user_login(
    engine: Arc<Engine>,
    call: RpcCallContext,
    a: RpcArguments,
) -> Result<Value, RpcError> {
    let ttl_s = a.optional_integer(2)?;
    let user = a.required_string(0)?.to_owned();
    let password = Zeroizing::new(a.required_string(1)?.to_owned());
    let source = format_request_source(call.source);
    let text = |at| (!a.value_at(at).is_null()).then(|| a.required_string(at)).transpose();
    let (code, secret) = (text(3)?, text(4)?);
    let credentials = RequestCredentials::Basic { user, password };
    let login = crate::service::login::first_factor(&engine, credentials, &source).await;
    let mut login = login.map_err(|error| error.to_rpc_error())?;
    let code = second_factor::required_code(&engine, &login, [code, secret])?;
    cluster_key_rotation::wait_for_key_rotation_end(&engine).await;
    let issue = |login: &_| {
        let issued = engine.auth.issue_token(login, Some(ttl_s.unwrap_or(default_ttl_s(&engine))));
        issued.map_err(|error| {
            RpcError::new(ErrorCode::InvalidArguments, error.to_string()).field("ttl_s")
        })
    };
    // A wrong `ttl_s` must not follow an enrolment.
    let (mut token, mut claims) = issue(&login)?;
    if let Some((code, secret)) = code.zip(secret) {
        second_factor::enrol(&engine, call, &mut login, [code, secret]).await?;
        (token, claims) = issue(&login)?;
    }
    if let Some(code) = code {
        second_factor::finish_login(&engine, (&claims.user, &claims.id), code, &source).await?;
    }
    Ok(json!({"token": token.expose(), "expires": expiry_to_wall_time(&engine, claims.expires_us)}))
}

async fn user_logout(
    engine: Arc<Engine>,
    call: RpcCallContext,
    a: RpcArguments,
) -> Result<Value, RpcError> {
    let token = Secret::new(a.required_string(0)?.to_owned());
    let invalid = |text: &str| RpcError::new(ErrorCode::InvalidArguments, text).field("token");
    let claims =
        engine.auth.decode_token_claims(&token).map_err(|_| invalid("this is no token"))?;
    if claims.user != super::caller_name(&call) {
        return Err(RpcError::new(ErrorCode::Forbidden, "this is not a token of yours"));
    }
    // State holds a limited number of revoked tokens, so one user must not fill the table.
    let is_crowded = engine.applied.state().revoked.len() >= REVOKED_MAX / 2;
    if is_crowded && !engine.logouts.try_consume(&claims.user, 1, LOGOUTS_PER_HOUR) {
        return Err(logout_limit_error());
    }
    let revoke =
        RevokeBearerTokenProposal { token: claims.id.clone(), expires_us: claims.expires_us };
    engine
        .proposer
        .propose(Body::Revoke(revoke))
        .await
        .map_err(|error| error.to_rpc_error(true))?;
    match is_revoked_or_expired(&engine.applied.state(), &claims) {
        true => Ok(json!(true)),
        false => Err(logout_limit_error()),
    }
}

fn logout_limit_error() -> RpcError {
    RpcError::new(ErrorCode::TooBusy, "too many tokens were ended early")
        .hint("this one is still good: a new password ends all of a user's tokens")
}

/// Whether a token is revoked or expired. A logout calls this to confirm that its token was really
/// revoked. The replicated table of revoked tokens has a size limit, and ignores a revocation when
/// it is full.
fn is_revoked_or_expired(state: &State, claims: &BearerTokenClaims) -> bool {
    state.revoked.contains_key(claims.id.as_str()) || claims.expires_us <= state.clock_us
}

fn describe_caller(engine: &Engine, call: &RpcCallContext) -> Value {
    let Some(caller) = &call.caller else { return Value::Null };
    json!({
        "user": caller.user,
        "groups": engine.applied.state().groups_of(&caller.user).collect::<Vec<_>>(),
        "via": caller.via.name(),
        "expires": caller.expires_us.map(|expires_us| expiry_to_wall_time(engine, expires_us)),
    })
}

async fn set_first_password(
    engine: Arc<Engine>,
    call: RpcCallContext,
    a: RpcArguments,
) -> Result<Value, RpcError> {
    let name = a.required_string(0)?.to_owned();
    let params = json!({
        "name": name,
        "one_time_secret": a.required_string(1)?,
        "password": a.required_string(2)?,
    });
    let state = engine.applied.state();
    let hash = crate::local::keys::hash_one_time_secret(a.required_string(1)?);
    let credential = state.credentials.get(name.as_str());
    let stored = credential
        .and_then(|credential| credential.unexpired_one_time_secret_hash(engine.now_for_expiry()));
    let fits = stored.is_some_and(|kept| {
        use subtle::ConstantTimeEq;
        bool::from(kept.as_bytes().ct_eq(hash.as_bytes()))
    });
    if !fits {
        engine.auth.audit_failed_login(&name, &format_request_source(call.source));
        tokio::time::sleep(std::time::Duration::from_millis(500)).await;
        return Err(invalid_login_error());
    }
    let caller = crate::engine::login_validity::caller_for_one_time_secret(&state, &name)
        .ok_or_else(invalid_login_error)?;
    let call = RpcCallContext { caller: Some(caller), ..call };
    user_init_response(&*run_hidden_job(&engine, &call, &tiebeam_jobs::USER_INIT, params).await?)
}

/// Runs a job that is not in the catalogue to its end.
pub(super) async fn run_hidden_job(
    engine: &Arc<Engine>,
    call: &RpcCallContext,
    job: &'static tiebeam_jobs::Job,
    params: Value,
) -> Result<Arc<JobRecord>, RpcError> {
    let params = params.as_object().cloned().unwrap_or_default();
    let kwargs = CallOptions { params, ..CallOptions::default() };
    let started = submit::start_job(engine, Origin::Hidden(call), job, kwargs).await?;
    match started.record {
        Some(record) => Ok(record),
        None => wait_for_record(engine, call, &started.id).await,
    }
}

/// Builds the response to `user_init` from the record of the job that set the password. The
/// caller's one-time secret was already verified before the job was submitted.
fn user_init_response(record: &JobRecord) -> Result<Value, RpcError> {
    match record.outcome {
        Some(Outcome::Ok) => Ok(json!(true)),
        // None of these outcomes has set the password, so the one-time secret is still valid.
        Some(Outcome::Failed | Outcome::Timeout | Outcome::Cancelled | Outcome::Conflict) => {
            let why = record.result.result_desc.as_deref().unwrap_or("no password was set");
            let error = RpcError::new(ErrorCode::TooBusy, why);
            // Mark the error as not retryable. Each automatic retry by the client would run the job
            // again and add another record to the history.
            Err(RpcError { retryable: false, ..error }.hint("the one-time secret is still good"))
        }
        _ => Err(invalid_login_error()),
    }
}

/// Waits for a job that is queued behind the lock on its user account, and returns its record.
async fn wait_for_record(
    engine: &Engine,
    call: &RpcCallContext,
    id: &str,
) -> Result<Arc<JobRecord>, RpcError> {
    let unknown = || ProposeError::Unknown.to_rpc_error(false);
    let (_, sequence) = parse_job_id(id).ok_or_else(unknown)?;
    tokio::select! {
        _ = engine.applied.wait_for_job_end(sequence) => {}
        () = call.stop.cancelled() => return Err(unknown()),
    }
    let found = engine.job_record(id).map_err(|_| unknown())?;
    found.map(|(record, _)| record).ok_or_else(unknown)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn failed_user_init_keeps_the_secret_valid() {
        let answer = |outcome: &str| {
            let mut job = tiebeamd_store::history::fixture::sample_job_record(1);
            job["outcome"] = json!(outcome);
            job["result"]["result_desc"] = json!("too many logins wait to be verified");
            user_init_response(&serde_json::from_value(job).expect("a record"))
        };
        assert_eq!(answer("ok"), Ok(json!(true)));
        let declined = answer("declined").expect_err("the secret was used meanwhile");
        assert_eq!(declined.code, ErrorCode::LoginRequired);
        let failed = answer("failed").expect_err("no password was set");
        assert_eq!((failed.code, failed.retryable), (ErrorCode::TooBusy, false));
        assert_eq!(failed.message, "too many logins wait to be verified");
        for nothing_done in ["timeout", "cancelled", "conflict"] {
            assert_eq!(answer(nothing_done), answer("failed"), "{nothing_done}");
        }
    }

    #[test]
    fn unrecorded_revocation_leaves_the_token_valid() {
        let mut state = State { clock_us: 5, ..State::default() };
        let claims = BearerTokenClaims {
            bound: None,
            wall_offset_us: None,
            user: "alice".to_owned(),
            credential_revision: 1,
            expires_us: 6,
            id: "t".to_owned(),
        };
        assert!(!is_revoked_or_expired(&state, &claims), "there was no room for it");
        assert!(is_revoked_or_expired(
            &state,
            &BearerTokenClaims { expires_us: 5, ..claims.clone() }
        ));
        state.revoked.insert(Arc::from("t"), 6);
        assert!(is_revoked_or_expired(&state, &claims));
    }
}
