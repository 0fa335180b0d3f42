//! The second half of a login, the enrolment of a second factor, and fresh codes for a session.

use super::arguments::RpcArguments;
use super::{RpcLoginRequirement, RpcMethodDeclaration, login, tree};
use crate::auth::{AuthenticatedLogin, bearer_token, totp};
use crate::engine::{Engine, config_secrets};
use qrcodegen::{QrCode, QrCodeEcc};
use serde_json::{Value, json};
use std::sync::Arc;
use tiebeam_core::access::second_factor::CodeAttempt;
use tiebeam_core::config::validation::is_user_name;
use tiebeam_core::raft_proposal::Body;
use tiebeam_proto::{ErrorCode, Outcome, RpcError};
use tiebeamd_front::service_trait::{AuthMethod, LoginError, RpcCallContext, RpcMethodPlacement};
use zeroize::Zeroizing;

pub(super) const TOTP_BEGIN: RpcMethodDeclaration = RpcMethodDeclaration {
    name: "totp_begin",
    class: RpcMethodPlacement::Master,
    right: RpcLoginRequirement::Everybody,
    arguments: &["name"],
    signatures: &[&["struct", "string"]],
    help: "totp_begin(name): {secret, uri, qr} of a new second factor, which user_login enrols",
    run: |engine, _, arguments| tree(async move { totp_begin(&engine, &arguments) }),
};

pub(super) const USER_VERIFY: RpcMethodDeclaration = RpcMethodDeclaration {
    name: "user_verify",
    class: RpcMethodPlacement::Master,
    right: RpcLoginRequirement::LoggedIn,
    arguments: &["code"],
    signatures: &[&["boolean", "string"]],
    help: "user_verify(code): lets this session start the jobs that need a fresh code",
    run: |engine, call, arguments| tree(user_verify(engine, call, arguments)),
};

fn invalid(field: &str, why: &str) -> RpcError {
    RpcError::new(ErrorCode::InvalidArguments, why).field(field)
}

fn code_required(field: &str, why: &str) -> RpcError {
    RpcError::new(ErrorCode::CodeRequired, why).field(field)
}

fn wrong_code() -> RpcError {
    code_required("code", "the code is wrong, or was used already").hint("wait for the next one")
}

fn totp_begin(engine: &Engine, a: &RpcArguments) -> Result<Value, RpcError> {
    let name = a.required_string(0)?.to_ascii_lowercase();
    if !is_user_name(&name) {
        return Err(invalid("name", "this is no name of a user"));
    }
    let failed = || RpcError::new(ErrorCode::Internal, "no secret could be made");
    let secret = totp::new_secret().ok_or_else(failed)?;
    let account = format!("{name}@{}", engine.applied.state().cluster.name);
    let account = String::from_iter(form_urlencoded::byte_serialize(account.as_bytes()));
    let uri = format!("otpauth://totp/Tiebeam:{account}?secret={secret}&issuer=Tiebeam");
    let qr = QrCode::encode_text(&uri, QrCodeEcc::Low).map_err(|_| failed())?;
    let row =
        |y| String::from_iter((0..qr.size()).map(|x| if qr.get_module(x, y) { '1' } else { '0' }));
    Ok(json!({"secret": secret, "uri": uri, "qr": Vec::from_iter((0..qr.size()).map(row))}))
}

/// The code that a login must give, if it needs one.
pub(super) fn required_code<'a>(
    engine: &Engine,
    login: &AuthenticatedLogin,
    [code, secret]: [Option<&'a str>; 2],
) -> Result<Option<&'a str>, RpcError> {
    let has_factor = engine.applied.state().second_factor(&login.caller.user).is_some();
    match (has_factor, secret, code) {
        (true, Some(_), _) => Err(invalid("secret", "this user has a second factor already")
            .hint("an administrator removes it by user_totp_remove")),
        (false, None, _) if login.needs_code => {
            Err(code_required("secret", "your group needs a second factor")
                .hint("`tiebeam login` enrols one"))
        }
        (false, None, _) => Ok(None),
        (.., None) => Err(code_required("code", "this login needs a code of the second factor")),
        (.., code) => Ok(code),
    }
}

/// Stores the factor. That ends the user's sessions, so `login` gets the new revision.
pub(super) async fn enrol(
    engine: &Arc<Engine>,
    call: RpcCallContext,
    login: &mut AuthenticatedLogin,
    [code, secret]: [&str; 2],
) -> Result<(), RpcError> {
    if engine.applied.state().feature_level < tiebeam_core::feature_level::SECOND_FACTOR {
        return Err(invalid("secret", "older nodes ask for no code; finish the upgrade first"));
    }
    let key =
        totp::Key::parse(secret).ok_or_else(|| invalid("secret", "take it from totp_begin"))?;
    key.step_of(code, engine.proposer.wall_now()).ok_or_else(wrong_code)?;
    let caller = &mut login.caller;
    let params =
        json!({"username": caller.user, "secret": secret, "revision": caller.credential_revision});
    let call = RpcCallContext { caller: Some(Arc::new(caller.clone())), ..call };
    let record =
        login::run_hidden_job(engine, &call, &tiebeam_jobs::USER_TOTP_ENROL, params).await?;
    let revision = record.result.result_revision.filter(|_| record.outcome == Some(Outcome::Ok));
    caller.credential_revision = revision.ok_or_else(|| {
        let why = record.result.result_desc.as_deref().unwrap_or_default();
        RpcError::new(ErrorCode::Conflict, format!("nothing was enrolled: {why}"))
    })?;
    Ok(())
}

/// Whether the cluster takes the code. A right and a wrong one both need an entry in the log, so a
/// master without a majority tells nothing about it. The inner error says why no code counts.
async fn is_accepted(
    engine: &Engine,
    mut attempt: CodeAttempt,
    code: &str,
) -> Result<Result<bool, &'static str>, RpcError> {
    let barred = match attempt.is_login {
        true => {
            "too many codes were wrong, so none counts for now. Try again later, or ask an \
            administrator for a new password"
        }
        false => "too many codes were wrong in this session",
    };
    let Some(factor) = engine.applied.state().second_factor(&attempt.user).cloned() else {
        return Ok(Err("this user has no second factor"));
    };
    if factor.bars(&attempt, engine.applied.cluster_time_us()) {
        return Ok(Err(barred));
    }
    config_secrets::wait_for_cluster_key(&engine.keys.cluster, &factor.sealed).await;
    let plain = engine.keys.cluster.open(&factor.sealed).ok();
    let secret =
        plain.and_then(|it| serde_json::from_slice(it.expose()).ok().map(Zeroizing::<String>::new));
    let Some(key) = secret.and_then(|secret| totp::Key::parse(&secret)) else {
        return Ok(Err(
            "the second factor cannot be read, as after a restore without secrets. An \
            administrator removes it by user_totp_remove",
        ));
    };
    attempt.step = key.step_of(code, engine.proposer.wall_now());
    if attempt.step.is_some_and(|step| factor.user_of_step(step).is_some()) {
        return Ok(Ok(false));
    }
    let proposed = engine.proposer.propose(Body::Code(attempt.clone())).await;
    proposed.map_err(|error| error.to_rpc_error(false))?;
    let state = engine.applied.state();
    let Some(factor) = state.second_factor(&attempt.user) else { return Ok(Ok(false)) };
    Ok(match attempt.step.and_then(|step| factor.user_of_step(step)) {
        Some(session) => Ok(session == attempt.session),
        None if factor.bars(&attempt, state.clock_us) => Err(barred),
        None => Ok(false),
    })
}

pub(super) async fn finish_login(
    engine: &Engine,
    (user, session): (&str, &str),
    code: &str,
    source: &str,
) -> Result<(), RpcError> {
    let attempt = CodeAttempt {
        user: user.to_owned(),
        session: session.to_owned(),
        is_login: true,
        step: None,
    };
    let verdict = is_accepted(engine, attempt, code).await?;
    engine.auth.audit_code(user, source, verdict == Ok(true)).await;
    let verdict = verdict.map_err(|why| LoginError::Refused(why.to_owned()).to_rpc_error());
    verdict?.then_some(()).ok_or_else(wrong_code)
}

async fn user_verify(
    engine: Arc<Engine>,
    call: RpcCallContext,
    a: RpcArguments,
) -> Result<Value, RpcError> {
    let code = a.required_string(0)?;
    let Some(AuthMethod::Bearer { token_id, .. }) = call.caller.as_ref().map(|it| &it.via) else {
        return Err(invalid("code", "only a session of user_login is asked for codes"));
    };
    let user = super::caller_name(&call);
    // A session of the console shares the count of the login that has opened it.
    let session = bearer_token::root_token_id(token_id).to_owned();
    let attempt = CodeAttempt { user: user.to_owned(), session, is_login: false, step: None };
    let verdict = is_accepted(&engine, attempt, code).await?;
    if verdict != Ok(true) {
        let source = crate::pipeline::submit::format_request_source(call.source);
        engine.auth.audit_code(user, &source, false).await;
    }
    let verdict =
        verdict.map_err(|why| RpcError::new(ErrorCode::Forbidden, why).hint("log in again"));
    verdict?.then_some(json!(true)).ok_or_else(wrong_code)
}
