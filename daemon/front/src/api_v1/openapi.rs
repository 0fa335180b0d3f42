//! The OpenAPI document of the routes.

use super::PREFIX;
use super::routes::{ApiRouteAction, ApiV1Route, ROUTES};
use serde_json::{Map, Value, json};
use tiebeam_proto::limits::{
    PROBE_MAX_AGE_S_MAX, PROBE_TIMEOUT_S_MAX, REASON_BYTES_MAX, REQUEST_ID_CHARS_MAX,
};
use tiebeam_proto::record::JOB_ID_PATTERN;

const ERROR_RESPONSES: [(&str, &str); 8] = [
    ("400", "a parameter is wrong or unknown; error.data.field names it"),
    ("401", "no login"),
    ("403", "no right, or a script of a page whose origin is not in rpc.origins"),
    ("404", "no such device, group, check, task, job or value"),
    ("405", "the route takes another method; see Allow"),
    ("409", "the advice has changed, or the request_id was used for another call"),
    ("502", "the job failed"),
    ("503", "there is no master; try again"),
];

/// Builds the OpenAPI document.
pub fn build_openapi_document() -> Value {
    let paths = ROUTES.iter().map(|route| (route.path.to_owned(), route_operations(route)));
    json!({
        "openapi": "3.1.0",
        "info": {"title": "Tiebeam", "version": env!("CARGO_PKG_VERSION")},
        "servers": [{"url": PREFIX}],
        "security": [{"basic": []}, {"bearer": []}],
        "components": {"securitySchemes": {
            "basic": {"type": "http", "scheme": "basic"},
            "bearer": {"type": "http", "scheme": "bearer"},
        }},
        "paths": Map::from_iter(paths),
    })
}

fn route_operations(route: &ApiV1Route) -> Value {
    match route.source {
        ApiRouteAction::Start(_) => json!({"post": operation_object(route, "201")}),
        ApiRouteAction::Alerts => {
            let mut post = operation_object(route, "200");
            let (text, object) = (json!({"type": "string"}), json!({"type": "object"}));
            let alert = json!({
                "type": "object", "required": ["status", "labels", "startsAt"],
                "properties": {"status": text, "labels": object, "startsAt": text},
            });
            let schema = json!({
                "type": "object", "required": ["alerts"],
                "properties": {"alerts": {"type": "array", "items": alert}},
            });
            post["requestBody"] =
                json!({"required": true, "content": {"application/json": {"schema": schema}}});
            post["responses"]["409"] = json!({"description": "more than `max` alerts fire"});
            post["responses"]["413"] = json!({"description": "the body is too large"});
            json!({"post": post})
        }
        ApiRouteAction::Job => {
            let mut cancel = operation_object(route, "204");
            cancel["summary"] = json!("Cancel a job");
            cancel["responses"]["204"] = json!({"description": "the job stops, or has ended"});
            json!({"get": operation_object(route, "200"), "delete": cancel})
        }
        _ => json!({"get": operation_object(route, "200")}),
    }
}

fn operation_object(route: &ApiV1Route, success: &str) -> Value {
    let in_path = route.path.split_once('{').map(|(_, name)| {
        let name = name.trim_end_matches('}');
        json!({"name": name, "in": "path", "required": true, "schema": param_schema(name)})
    });
    let in_query = route.required_params().iter().chain(route.optional_params()).map(
        |pair @ (name, about)| {
            json!({
                "name": name, "in": "query", "description": about,
                "schema": query_param_schema(route, name),
                "required": route.required_params().contains(pair),
            })
        },
    );
    let mut content = json!({"application/json": {"schema": response_schema(route.source)}});
    if ![ApiRouteAction::OpenApi, ApiRouteAction::Alerts].contains(&route.source) {
        (content["text/plain"], content["text/html"]) = (json!({}), json!({}));
    }
    let mut responses = json!({success: {"description": route.summary, "content": content}});
    for (status, about) in ERROR_RESPONSES {
        responses[status] = json!({"description": about});
    }
    let parameters = Value::from_iter(in_path.into_iter().chain(in_query));
    json!({"summary": route.summary, "parameters": parameters, "responses": responses})
}

/// The JSON Schema of a route's query parameter. The parameter `h` is a single device name on the
/// route `/advice`, and accepts device selectors on all other routes.
fn query_param_schema(route: &ApiV1Route, name: &str) -> Value {
    param_schema(if route.path == "/advice" && name == "h" { "tc_worker_id" } else { name })
}

fn param_schema(name: &str) -> Value {
    // The daemon refuses control characters, and a value that has only commas and spaces.
    let line = r"^[^\x00-\x1f\x7f-\x9f]*[^, \x00-\x1f\x7f-\x9f][^\x00-\x1f\x7f-\x9f]*$";
    let text = |pattern: &str| json!({"type": "string", "minLength": 1, "pattern": pattern});
    let mut schema = match name {
        "format" => json!({"type": "string", "enum": ["json", "text", "html"]}),
        "max_age_s" => json!({"type": "integer", "minimum": 0, "maximum": PROBE_MAX_AGE_S_MAX}),
        "timeout_s" => json!({"type": "integer", "minimum": 1, "maximum": PROBE_TIMEOUT_S_MAX}),
        "stale" | "raw" => json!({"type": "string", "enum": ["", "true", "false"]}),
        "max" => json!({"type": "integer", "minimum": 1, "maximum": super::alerts::FIRING_MAX}),
        "drain" | "resume" | "dry_run" => json!({"type": "string", "enum": ["true", "false"]}),
        "id" => text(JOB_ID_PATTERN),
        "tc_worker_id" => text("^[A-Za-z0-9._-]+$"),
        "request_id" => text("^[!-~]*[!-+.-~-][!-~]*$"),
        _ => text(line),
    };
    match name {
        "tc_worker_id" => schema["not"] = json!({"const": "all"}),
        "request_id" => schema["maxLength"] = json!(REQUEST_ID_CHARS_MAX),
        "reason" => schema["maxLength"] = json!(REASON_BYTES_MAX),
        _ => {}
    }
    schema
}

fn response_schema(source: ApiRouteAction) -> Value {
    let text = json!({"type": "string"});
    let count = json!({"type": "integer"});
    let object = |key: &str, all| json!({"type": "object", "required": [key], "properties": all});
    let rows = |key, all| json!({"type": "array", "items": object(key, all)});
    match source {
        ApiRouteAction::Status { .. } | ApiRouteAction::CheckOrDevice => {
            let state = json!({"enum": ["up", "partly", "off", "hung", "unknown", null]});
            rows("device", json!({"device": text, "state": state, "why": text, "bad": count}))
        }
        ApiRouteAction::List("check") => {
            rows("check", json!({"check": text, "program": {"type": "boolean"}}))
        }
        ApiRouteAction::List(_) => {
            rows("group", json!({"group": text, "count": count, "devices": text}))
        }
        ApiRouteAction::Job => {
            let status = json!({"enum": ["RUNNING", "COMPLETE"]});
            let text = json!({"type": ["string", "null"]});
            object(
                "status",
                json!({"status": status, "outcome": text, "error": text, "result": {}}),
            )
        }
        ApiRouteAction::Start(_) => {
            object("task_id", json!({"task_id": text, "task_name": text, "tc_worker_id": text}))
        }
        ApiRouteAction::Alerts => {
            let state = json!({"enum": crate::service_trait::AlertState::ALL.map(|it| it.name())});
            let optional = json!({"type": ["string", "null"]});
            rows(
                "state",
                json!({
                    "alert": text, "device": optional, "state": state, "job": optional,
                    "why": optional,
                }),
            )
        }
        ApiRouteAction::Value => json!({}),
        ApiRouteAction::OpenApi => json!({"type": "object"}),
    }
}
