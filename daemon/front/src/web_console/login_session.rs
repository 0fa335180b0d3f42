//! The web console's login sessions. A request must carry both the session token in a cookie and a
//! secret key in a header. Only the console's own pages have that key, so a page from another
//! origin cannot use the session.

use crate::http_connection::AcceptedHttpConnection;
use crate::http_response::{self, HttpResponse};
use crate::request;
use crate::request::audit_details::request_facts;
use crate::request::credentials::ParsedCredentials;
use crate::request::router::authenticate;
use crate::rpc::dispatch::DispatchContext;
use crate::service_trait::{
    CallPolicy, DaemonApiService, LoginError, RequestCredentials, WebConsoleLoginCredential,
};
use http::header::{COOKIE, HeaderValue, SET_COOKIE};
use http::request::Parts;
use http::{HeaderMap, Method, StatusCode};
use hyper::body::Incoming;
use serde::Deserialize;
use serde_json::{Value, json};
use std::sync::Arc;
use tiebeam_proto::limits::OIDC_BODY_BYTES_MAX;
use tiebeam_proto::{ErrorCode, Params};
use zeroize::Zeroizing;

const KEY_HEADER: &str = "tiebeam-key";
/// The minimum length of the secret key that the web console sends in a header, in addition to its
/// session cookie. The cookie contains a hash of the key, so a short key could be brute-forced from
/// a stolen cookie.
const KEY_BYTES_MIN: usize = 16;

#[derive(Deserialize)]
struct WebConsoleLoginForm {
    name: Option<String>,
    password: Option<String>,
    /// Makes `password` the first one of a new user.
    one_time_secret: Option<String>,
    /// A code of the second factor, which is empty until the user has been asked.
    totp: Option<String>,
    /// Asks for a new secret for the user of this name.
    enrol: Option<String>,
    /// The secret of a second factor that this login enrols.
    secret: Option<String>,
    code: Option<String>,
    /// Begins a login by OpenID Connect.
    challenge: Option<String>,
    /// Finishes one, together with `code` and `redirect_uri`.
    verifier: Option<String>,
    redirect_uri: Option<String>,
}

fn session_key_from_header(headers: &HeaderMap) -> Option<Zeroizing<String>> {
    let key = headers.get(KEY_HEADER)?.to_str().ok().filter(|key| key.len() >= KEY_BYTES_MIN)?;
    Some(Zeroizing::new(key.to_owned()))
}

fn session_token_from_cookie(
    headers: &HeaderMap,
    service: &dyn DaemonApiService,
) -> Option<Zeroizing<String>> {
    let name = service.console_cookie_name()?;
    // Split the header as bytes. Other web applications on this host set cookies too, and those may
    // not be ASCII.
    let pairs =
        headers.get_all(COOKIE).iter().flat_map(|all| all.as_bytes().split(|byte| *byte == b';'));
    let mut pairs = pairs.filter_map(|pair| str::from_utf8(pair).ok()?.trim().split_once('='));
    pairs.find(|(own, _)| *own == name).map(|(_, token)| Zeroizing::new(token.to_owned()))
}

/// Extracts the session credentials, which are the only login accepted below `/console/`.
pub fn extract_session_credentials(
    headers: &HeaderMap,
    service: &dyn DaemonApiService,
) -> ParsedCredentials {
    let both = session_token_from_cookie(headers, service).zip(session_key_from_header(headers));
    both.map_or(ParsedCredentials::Malformed, |(token, key)| {
        ParsedCredentials::Login(RequestCredentials::Session { token, key })
    })
}

fn with_session_cookie(
    mut answer: HttpResponse,
    service: &dyn DaemonApiService,
    value: &str,
) -> HttpResponse {
    let name = service.console_cookie_name().unwrap_or_default();
    let cookie =
        HeaderValue::try_from(format!("{name}={value}; Path=/; Secure; HttpOnly; SameSite=Strict"));
    answer.headers_mut().extend(cookie.map(|cookie| (SET_COOKIE, cookie)));
    answer
}

/// Opens, renews or ends a session.
pub async fn handle_session(
    connection: &AcceptedHttpConnection,
    parts: &mut Parts,
    body: &mut Incoming,
) -> HttpResponse {
    let service = connection.shared.service.as_ref();
    let Some(key) = session_key_from_header(&parts.headers) else {
        return http_response::unauthorized(None);
    };
    let read =
        request::body::read_body(body, parts, OIDC_BODY_BYTES_MAX, &connection.shared.admission)
            .await;
    let form = read.ok().and_then(|body| serde_json::from_slice(&body.bytes).ok());
    let proof = match (&parts.method, form, session_token_from_cookie(&parts.headers, service)) {
        (&Method::DELETE, _, Some(token)) => {
            return end_session(connection, parts, token, key).await;
        }
        (&Method::DELETE, ..) => return http_response::unauthorized(None),
        (_, Some(form @ WebConsoleLoginForm { name: Some(_), .. }), _) => {
            match password_credentials(connection, parts, form).await {
                Ok(credentials) => WebConsoleLoginCredential::Login(credentials),
                Err(answer) => return answer,
            }
        }
        (_, Some(WebConsoleLoginForm { enrol: Some(name), .. }), _) => {
            return begin(connection, parts, "totp_begin", name).await;
        }
        (_, Some(WebConsoleLoginForm { challenge: Some(challenge), .. }), _) => {
            return begin(connection, parts, "oidc_begin", challenge).await;
        }
        (
            _,
            Some(WebConsoleLoginForm { verifier: verifier @ Some(_), code, redirect_uri, .. }),
            _,
        ) => {
            let params = [code, verifier, redirect_uri];
            let login = match call_without_login(connection, parts, "oidc_finish", params).await {
                Ok(login) => login,
                Err(answer) => return answer,
            };
            let token = Zeroizing::new(login["token"].as_str().unwrap_or_default().to_owned());
            WebConsoleLoginCredential::Login(RequestCredentials::Bearer(token))
        }
        (_, Some(WebConsoleLoginForm { code: Some(code), .. }), _) => {
            WebConsoleLoginCredential::Code(code)
        }
        (_, Some(_), Some(token)) => {
            WebConsoleLoginCredential::Login(RequestCredentials::Session {
                token,
                key: key.clone(),
            })
        }
        _ => return http_response::unauthorized(None),
    };
    match service.open_console_session(proof, key, connection.peer.login_throttling_source()).await
    {
        Ok((token, about)) => {
            with_session_cookie(http_response::json(StatusCode::OK, &about), service, &token)
        }
        Err(LoginError::CodeRequired) => code_required(&json!({})),
        Err(error) => http_response::login_failure(&error),
    }
}

/// Passes on the answer of a method that begins a login.
async fn begin(
    connection: &AcceptedHttpConnection,
    parts: &Parts,
    method: &str,
    argument: String,
) -> HttpResponse {
    match call_without_login(connection, parts, method, [Some(argument)]).await {
        Ok(begun) => http_response::json(StatusCode::OK, &begun),
        Err(answer) => answer,
    }
}

/// Asks the page for a code. `about` has the reason, and says whether the user must enrol.
fn code_required(about: &Value) -> HttpResponse {
    http_response::json(StatusCode::PRECONDITION_REQUIRED, about)
}

/// Without a second factor, this node checks the password itself, so a login needs no master.
async fn password_credentials(
    connection: &AcceptedHttpConnection,
    parts: &Parts,
    form: WebConsoleLoginForm,
) -> Result<RequestCredentials, HttpResponse> {
    let WebConsoleLoginForm { name, password, one_time_secret, totp, secret, .. } = form;
    if one_time_secret.is_some() {
        let params = [name.clone(), one_time_secret, password.clone()];
        call_without_login(connection, parts, "user_init", params).await?;
    }
    let Some(code) = totp else {
        let password = Zeroizing::new(password.unwrap_or_default());
        return Ok(RequestCredentials::Basic { user: name.unwrap_or_default(), password });
    };
    let params = [name, password, None, Some(code).filter(|it| !it.is_empty()), secret];
    let login = call_without_login(connection, parts, "user_login", params).await?;
    let token = login["token"].as_str().unwrap_or_default();
    Ok(RequestCredentials::Bearer(Zeroizing::new(token.to_owned())))
}

async fn call_without_login<const N: usize>(
    connection: &AcceptedHttpConnection,
    parts: &Parts,
    method: &str,
    params: [Option<String>; N],
) -> Result<Value, HttpResponse> {
    let node = connection.shared.service.node_id();
    let facts = request_facts("json-rpc", parts, &connection.peer, node, None, 0);
    let context = DispatchContext::new(connection, None, Arc::new(facts), CallPolicy::default());
    let params = Params::Positional(params.map(Value::from).into());
    context.dispatch_rpc_call(method, params).await.map_err(|error| {
        match (context.sign_on_error.get(), error.code) {
            (Some(error), _) => http_response::login_failure(error),
            (None, ErrorCode::CodeRequired) => {
                code_required(&json!({"message": error.message, "field": error.field}))
            }
            (None, ErrorCode::LoginRequired) => http_response::unauthorized(None),
            (None, ErrorCode::TooBusy) if error.retryable => {
                http_response::unavailable(&error.message)
            }
            (None, _) => http_response::text(StatusCode::BAD_REQUEST, error.message),
        }
    })
}

async fn end_session(
    connection: &AcceptedHttpConnection,
    parts: &Parts,
    token: Zeroizing<String>,
    key: Zeroizing<String>,
) -> HttpResponse {
    let service = connection.shared.service.as_ref();
    let params = Params::Positional(vec![token.as_str().into()]);
    let caller =
        match authenticate(connection, parts, RequestCredentials::Session { token, key }).await {
            Ok(caller) => caller,
            Err(answer) => return answer,
        };
    let mut facts =
        request_facts("json-rpc", parts, &connection.peer, service.node_id(), Some(&caller), 0);
    facts.path = super::RPC.to_owned();
    let ended =
        DispatchContext::new(connection, Some(caller), Arc::new(facts), CallPolicy::FORWARD)
            .dispatch_rpc_call("user_logout", params)
            .await;
    let answer = ended.map_or_else(
        |error| http_response::unavailable(&error.message),
        |_| http_response::no_content(),
    );
    with_session_cookie(answer, service, "; Max-Age=0")
}
