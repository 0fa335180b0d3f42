//! The console's login, which needs both a token in a cookie and the page's key in a header. A page
//! from another origin cannot send both.

use crate::body;
use crate::connection::Connection;
use crate::dispatch::RequestContext;
use crate::http::authenticate;
use crate::login::LoginClaim;
use crate::request_facts::request_facts;
use crate::response::{self, HttpResponse};
use crate::service::{Credentials, LoginError, Service, SessionCredential};
use http::header::{COOKIE, HeaderValue, SET_COOKIE};
use http::request::Parts;
use http::{HeaderMap, Method, StatusCode};
use hyper::body::Incoming;
use serde::Deserialize;
use std::sync::Arc;
use tiebeam_proto::Params;
use tiebeam_proto::limits::BODY_BYTES_BEFORE_LOGIN;
use zeroize::Zeroizing;

const KEY_HEADER: &str = "tiebeam-key";
/// A shorter key could be guessed from its hash in the token.
const KEY_BYTES_MIN: usize = 16;

#[derive(Deserialize)]
struct LoginForm {
    name: Option<String>,
    password: Option<String>,
    code: Option<String>,
}

fn session_key(headers: &HeaderMap) -> Option<Zeroizing<String>> {
    let key = headers.get(KEY_HEADER)?.to_str().ok().filter(|key| key.len() >= KEY_BYTES_MIN)?;
    Some(Zeroizing::new(key.to_owned()))
}

fn session_token(headers: &HeaderMap, service: &dyn Service) -> Option<Zeroizing<String>> {
    let name = service.console_cookie()?;
    // Other programs of the host set cookies too, and not all of those are ASCII.
    let pairs =
        headers.get_all(COOKIE).iter().flat_map(|all| all.as_bytes().split(|byte| *byte == b';'));
    let mut pairs = pairs.filter_map(|pair| str::from_utf8(pair).ok()?.trim().split_once('='));
    pairs.find(|(own, _)| *own == name).map(|(_, token)| Zeroizing::new(token.to_owned()))
}

/// Extracts the session credentials, which are the only login accepted below `/console/`.
pub fn session_claim(headers: &HeaderMap, service: &dyn Service) -> LoginClaim {
    let both = session_token(headers, service).zip(session_key(headers));
    both.map_or(LoginClaim::Malformed, |(token, key)| {
        LoginClaim::Login(Credentials::Session { token, key })
    })
}

fn with_cookie(mut answer: HttpResponse, service: &dyn Service, value: &str) -> HttpResponse {
    let name = service.console_cookie().unwrap_or_default();
    let cookie =
        HeaderValue::try_from(format!("{name}={value}; Path=/; Secure; HttpOnly; SameSite=Strict"));
    answer.headers_mut().extend(cookie.map(|cookie| (SET_COOKIE, cookie)));
    answer
}

/// Opens, renews or ends a session.
pub async fn handle_session(
    connection: &Connection,
    parts: &mut Parts,
    body: &mut Incoming,
) -> HttpResponse {
    let service = connection.shared.service.as_ref();
    let Some(key) = session_key(&parts.headers) else { return response::unauthorized(None) };
    let read =
        body::read_body(body, parts, BODY_BYTES_BEFORE_LOGIN, &connection.shared.admission).await;
    let form = read.ok().and_then(|body| serde_json::from_slice(&body.bytes).ok());
    let proof = match (&parts.method, form, session_token(&parts.headers, service)) {
        (&Method::DELETE, _, Some(token)) => {
            return end_session(connection, parts, token, key).await;
        }
        (&Method::DELETE, ..) => return response::unauthorized(None),
        (_, Some(LoginForm { name: Some(user), password, .. }), _) => {
            SessionCredential::Login(Credentials::Basic {
                user,
                password: Zeroizing::new(password.unwrap_or_default()),
            })
        }
        (_, Some(LoginForm { code: Some(code), .. }), _) => SessionCredential::Code(code),
        (_, Some(_), Some(token)) => {
            SessionCredential::Login(Credentials::Session { token, key: key.clone() })
        }
        _ => return response::unauthorized(None),
    };
    match service.open_session(proof, key, connection.peer.login_source()).await {
        Ok((token, about)) => with_cookie(response::json(StatusCode::OK, &about), service, &token),
        Err(LoginError::Wrong) => response::unauthorized(None),
        Err(error) => response::unavailable(&error.to_string()),
    }
}

async fn end_session(
    connection: &Connection,
    parts: &Parts,
    token: Zeroizing<String>,
    key: Zeroizing<String>,
) -> HttpResponse {
    let (service, params) =
        (connection.shared.service.as_ref(), Params::Positional(vec![token.as_str().into()]));
    let caller = match authenticate(connection, parts, Credentials::Session { token, key }).await {
        Ok(caller) => caller,
        Err(answer) => return answer,
    };
    let mut facts =
        request_facts("json-rpc", parts, &connection.peer, service.node_id(), Some(&caller), 0);
    facts.path = super::RPC.to_owned();
    let ended = RequestContext::new(connection, Some(caller), Arc::new(facts))
        .call("user_logout", params)
        .await;
    let answer = ended
        .map_or_else(|error| response::unavailable(&error.message), |_| response::no_content());
    with_cookie(answer, service, "; Max-Age=0")
}
