//! Creates browser sessions for the web console, and serves its downloads of command output.

use super::client_service::{log_in, run_or_forward};
use crate::auth::bearer_token;
use crate::engine::one_time_browser_codes::OneTimeCodeGrant;
use crate::engine::{Engine, login_validity};
use crate::pipeline::submit::format_request_source;
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use serde_json::{Value, json};
use std::sync::Arc;
use tiebeam_core::State;
use tiebeam_core::config::general_settings::integer_setting;
use tiebeam_proto::Params;
use tiebeam_proto::xml::BASE64_KEY;
use tiebeamd_front::service_trait::{
    AuthMethod, AuthenticatedCaller, LoginError, LoginSourceAddress, RequestCredentials,
    WebConsoleLoginCredential, WebSocketLoginValidity,
};
use zeroize::Zeroizing;

/// The maximum size of a download, which is buffered in this node's memory.
const DOWNLOAD_BYTES_MAX: usize = 256 << 20;

/// Redeems a one-time code and returns what the code grants, if the login that created the code is
/// still valid.
fn redeem_one_time_code(engine: &Engine, code: &str) -> Option<OneTimeCodeGrant> {
    let is_good = |caller: &Arc<AuthenticatedCaller>| {
        login_validity::login_status(engine, caller) == WebSocketLoginValidity::Valid
    };
    engine.codes.redeem(code).filter(|grant| grant.call.caller.as_ref().is_some_and(is_good))
}

/// Logs in with a one-time code. This is recorded as a separate login, because the browser may run
/// on another machine than the client that created the code.
async fn log_in_by_code(
    engine: &Engine,
    code: &str,
    source: LoginSourceAddress,
) -> Result<Arc<AuthenticatedCaller>, LoginError> {
    let grant = redeem_one_time_code(engine, code).filter(|grant| grant.output.is_none());
    let caller = grant.and_then(|grant| grant.call.caller);
    let user = caller.as_ref().map(|caller| caller.user.as_str());
    engine.auth.audit_console_code_login(user, &format_request_source(source)).await;
    caller.ok_or(LoginError::Wrong)
}

/// Returns a session token that is valid only together with the browser's `key`, and the session
/// details for the web console.
pub async fn open_session(
    engine: Arc<Engine>,
    proof: WebConsoleLoginCredential,
    key: Zeroizing<String>,
    source: LoginSourceAddress,
) -> Result<(Zeroizing<String>, Value), LoginError> {
    let is_renewal =
        matches!(proof, WebConsoleLoginCredential::Login(RequestCredentials::Session { .. }));
    let caller = match proof {
        WebConsoleLoginCredential::Login(credentials) => {
            // The master may have changed the user for this token, as an enrolment does.
            if matches!(credentials, RequestCredentials::Bearer(_)) && !engine.is_master() {
                Box::pin(engine.catch_up_to(tokio::time::Instant::now())).await;
            }
            log_in(engine.clone(), credentials, source).await?
        }
        WebConsoleLoginCredential::Code(code) => log_in_by_code(&engine, &code, source).await?,
    };
    if caller.has_api_token() {
        return Err(LoginError::Wrong);
    }
    let state = engine.applied.state();
    let now = engine.now_for_expiry();
    let now_us = now.clock_us;
    let idle_s = engine.settings.load().console.idle_s;
    // A session must not outlive the login from which it was created.
    let ends_us =
        caller.expires_us.unwrap_or(u64::MAX).min(now_us + bearer_token::TTL_DEFAULT_S * 1_000_000);
    let mut claims = bearer_token::BearerTokenClaims::new(
        &caller.user,
        caller.credential_revision,
        ends_us,
        now,
        state.feature_level,
    )
    .map_err(|_| LoginError::NoMaster)?;
    claims.bound =
        Some(bearer_token::BearerTokenBrowserBinding::new(&key, now_us + idle_s * 1_000_000));
    match &caller.via {
        // A renewed session token keeps the id of the old token. A logout revokes tokens by id, so
        // one logout revokes both the old and the renewed token.
        AuthMethod::Bearer { token_id, .. } if is_renewal => claims.id.clone_from(token_id),
        AuthMethod::Bearer { token_id, .. } => claims.link_to_parent(token_id),
        _ => {}
    }
    let token = bearer_token::encode_token(&engine.keys.cluster, &claims)
        .map_err(|_| LoginError::NoMaster)?;
    let members = state.members.keys().filter_map(|node| {
        let entry = state.config.redacted_value(&State::node_path(*node))?;
        Some((entry["name"].as_str()?.to_owned(), entry["address"].clone()))
    });
    let about = json!({
        "user": caller.user,
        "cancels_all": state.can_cancel_any_job(&caller.user),
        "cluster": state.cluster.name,
        "members": Value::from_iter(members),
        "idle_s": idle_s,
        "device_probe_s": integer_setting(&state.config, "devices", "probe_every_s"),
    });
    Ok((Zeroizing::new(token.expose().clone()), about))
}

/// Reads the command output that a one-time download code refers to, with the current rights of the
/// user who created the code.
pub async fn download_command_output(engine: Arc<Engine>, code: String) -> Result<Vec<u8>, String> {
    let Some(OneTimeCodeGrant { call, output: Some((job, command)) }) =
        redeem_one_time_code(&engine, &code)
    else {
        return Err("this link is used up or too old".to_owned());
    };
    let mut bytes = Vec::new();
    while bytes.len() <= DOWNLOAD_BYTES_MAX {
        let params = Params::Positional(vec![json!(job), json!(command), json!(bytes.len())]);
        let answer = run_or_forward(&engine, call.clone(), "job_output", params)
            .await
            .map_err(|error| error.message)?;
        let piece = answer["piece"][BASE64_KEY].as_str().unwrap_or_default();
        STANDARD.decode_vec(piece, &mut bytes).map_err(|error| error.to_string())?;
        if answer["next"].is_null() {
            return Ok(bytes);
        }
    }
    Err(format!("this is too long for a browser; use tiebeam file {job} --command {command}"))
}
