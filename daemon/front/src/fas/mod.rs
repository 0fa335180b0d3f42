//! `/apis/fas/v1`: the routes of HPE's Firmware Action Service, translated to firmware jobs.
//!
//! Nothing is stored here. An action is a `firmware_update`, and an operation is one of its rows.
//! Every route makes ordinary calls as its caller, so rights and guards are those of the jobs.

mod actions;
mod calls;
mod format;
mod images;
mod operations;
mod request;
mod snapshots;

use crate::api_v1::{self, ApiHttpError};
use crate::http_connection::AcceptedHttpConnection;
use crate::http_response::{self, HttpResponse};
use crate::request::body;
use crate::request::credentials::basic_challenge_response;
use crate::request::router::{body_error_response, discard_body_and_respond};
use crate::service_trait::CallPolicy;
use calls::Calls;
use http::StatusCode;
use http::header::{LOCATION, WWW_AUTHENTICATE};
use http::request::Parts;
use hyper::body::Incoming;
use serde_json::{Value, json};
use tiebeam_proto::limits::BODY_BYTES_MAX;
use tiebeam_proto::{ErrorCode, RpcError};

pub const PREFIX: &str = "/apis/fas/v1/";

type Result<T> = std::result::Result<T, ApiHttpError>;

fn problem(status: StatusCode, detail: impl Into<String>) -> ApiHttpError {
    ApiHttpError(status, RpcError::new(ErrorCode::InvalidRequest, detail))
}

/// Scripts compare this text.
fn not_found(collection: &str, key: &str) -> ApiHttpError {
    problem(StatusCode::NOT_FOUND, format!("Key /{collection}/{key:.100} does not exist"))
}

pub async fn handle_request(
    connection: &AcceptedHttpConnection,
    mut parts: Parts,
    mut body: Incoming,
    policy: CallPolicy,
) -> HttpResponse {
    let calls = match api_v1::log_in(connection, &parts, policy).await {
        Ok(context) => Calls(context),
        Err(answer) if answer.status() == StatusCode::UNAUTHORIZED => {
            return discard_body_and_respond(&parts, body, unauthorized(&answer)).await;
        }
        Err(answer) => return discard_body_and_respond(&parts, body, answer).await,
    };
    let path = parts.uri.path().trim_start_matches(PREFIX).trim_end_matches('/').to_owned();
    let segments = Vec::from_iter(path.split('/'));
    let served = if parts.method == "POST" && matches!(segments[0], "actions" | "snapshots") {
        let limiter = &connection.shared.admission;
        match body::read_body(&mut body, &mut parts, BODY_BYTES_MAX, limiter).await {
            Ok(read) => {
                post(&calls, &segments, parts.uri.query().unwrap_or_default(), &read.bytes).await
            }
            Err(error) => return body_error_response(&parts, body, &error, BODY_BYTES_MAX).await,
        }
    } else {
        body::discard_remaining_body(&mut body, &parts.headers).await;
        serve(&calls, parts.method.as_str(), &segments).await
    };
    match served {
        Ok(answer) => answer,
        Err(ApiHttpError(StatusCode::UNAUTHORIZED, _)) => {
            unauthorized(&basic_challenge_response(&parts))
        }
        Err(ApiHttpError(status, error)) => problem_response(status, &error.with_hint()),
    }
}

fn problem_response(status: StatusCode, detail: &str) -> HttpResponse {
    let document = json!({
        "type": "about:blank",
        "title": status.canonical_reason(),
        "status": status.as_u16(),
        "detail": detail,
    });
    http_response::with_body(status, "application/problem+json", document.to_string().into())
}

/// The service's scripts read every refusal as JSON.
fn unauthorized(challenge: &HttpResponse) -> HttpResponse {
    let mut response = problem_response(challenge.status(), "give a valid password or token");
    for scheme in challenge.headers().get_all(WWW_AUTHENTICATE) {
        response.headers_mut().append(WWW_AUTHENTICATE, scheme.clone());
    }
    response
}

async fn post(calls: &Calls, path: &[&str], query: &str, body: &[u8]) -> Result<HttpResponse> {
    let (status, answer) = match path {
        ["actions"] => (StatusCode::ACCEPTED, actions::create(calls, query, body).await?),
        ["snapshots"] => (StatusCode::CREATED, snapshots::create(calls, query, body).await?),
        ["snapshots", name, "restore"] => {
            (StatusCode::ACCEPTED, snapshots::restore(calls, name, query, body).await?)
        }
        _ => return Err(untranslated("POST", path)),
    };
    let location = match answer["actionID"].as_str() {
        Some(id) => format!("{PREFIX}actions/{id}"),
        None => format!("{PREFIX}snapshots/{}", format::text(&answer["name"])),
    };
    let mut response = http_response::json(status, &answer);
    response.headers_mut().extend(location.parse().ok().map(|value| (LOCATION, value)));
    Ok(response)
}

async fn serve(calls: &Calls, method: &str, path: &[&str]) -> Result<HttpResponse> {
    match (method, path) {
        ("GET", _) => Ok(http_response::json(StatusCode::OK, &get(calls, path).await?)),
        ("DELETE", ["actions", id, "instance"]) => {
            Ok(http_response::json(actions::abort(calls, id).await?, &json!({"actionID": id})))
        }
        ("DELETE", ["snapshots", name]) => {
            snapshots::delete(calls, name).await.map(|()| http_response::no_content())
        }
        _ => Err(untranslated(method, path)),
    }
}

async fn get(calls: &Calls, path: &[&str]) -> Result<Value> {
    let version = env!("CARGO_PKG_VERSION");
    match path {
        ["actions"] => actions::list(calls).await,
        ["actions", id] => Ok(actions::find(calls, id).await?.with_operation_keys()),
        ["actions", id, "status"] => Ok(actions::find(calls, id).await?.with_counts()),
        ["actions", id, "operations"] => {
            actions::find(calls, id).await?.with_operations(calls).await
        }
        ["actions", id, "operations", operation] => {
            actions::find(calls, id).await?.operation(calls, operation).await
        }
        ["operations", id] => {
            let job = format::job_id(id).ok_or_else(|| not_found("operations", id))?;
            actions::find(calls, &format::action_id(&job)).await?.operation(calls, id).await
        }
        ["images"] => images::list(calls).await,
        ["images", id] => images::read(calls, id).await,
        ["snapshots"] => snapshots::list(calls).await,
        ["snapshots", name] => snapshots::read(calls, name).await,
        ["service", "version"] => Ok(json!({"serviceVersion": version})),
        ["service", "status"] => Ok(json!({"serviceStatus": "running"})),
        ["service", "status", "details"] => {
            // The master has both the devices and the records, so its answer proves both links.
            calls.jobs("firmware_update", 1).await?;
            Ok(json!({
                "serviceVersion": version,
                "serviceStatus": "running",
                "hsmStatus": "connected",
                "storageStatus": "connected",
            }))
        }
        _ => Err(untranslated("GET", path)),
    }
}

fn untranslated(method: &str, path: &[&str]) -> ApiHttpError {
    let advice = match (method, path) {
        ("DELETE", ["actions", _]) => {
            "a record cannot be deleted; job_cancel, or DELETE of its /instance, aborts an action"
        }
        ("POST", ["images"]) => "use the job firmware_image_load",
        (_, ["loader", ..]) => {
            "use the job firmware_image_load, as in \
            `tiebeam firmware image load https://…/repodata/repomd.xml`"
        }
        ("PUT", ["images", _]) => "use the job firmware_image_set",
        ("DELETE", ["images", _]) => "use the job firmware_image_delete",
        _ => {
            let known = "no such route; there are /actions, /snapshots, /images and /service";
            return problem(StatusCode::NOT_FOUND, known);
        }
    };
    problem(StatusCode::NOT_IMPLEMENTED, advice)
}
