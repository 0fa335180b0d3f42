//! The OpenAPI document of the routes.

use super::PREFIX;
use super::routes::{ROUTES, Route, Source};
use serde_json::{Map, Value, json};

const REFUSALS: [(&str, &str); 7] = [
    ("400", "a parameter is wrong or unknown; error.data.field names it"),
    ("401", "no login"),
    ("403", "no right, or a script of a page whose origin is not in rpc.origins"),
    ("404", "no such device, group, check or job"),
    ("405", "the routes take GET, HEAD and OPTIONS"),
    ("502", "the job failed"),
    ("503", "there is no master; try again"),
];

/// The whole document.
pub fn document() -> Value {
    let paths =
        ROUTES.iter().map(|route| (route.path.to_owned(), json!({"get": operation(route)})));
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

fn operation(route: &Route) -> Value {
    let in_path = route.path.split_once('{').map(|(_, name)| {
        let name = name.trim_end_matches('}');
        json!({"name": name, "in": "path", "required": true, "schema": {"type": "string"}})
    });
    let in_query = route.parameters().iter().map(|(name, about)| {
        let kind = if name.ends_with("_s") { "integer" } else { "string" };
        json!({"name": name, "in": "query", "description": about, "schema": {"type": kind}})
    });
    let mut content = json!({"application/json": {"schema": schema(route.source)}});
    if route.source != Source::OpenApi {
        (content["text/plain"], content["text/html"]) = (json!({}), json!({}));
    }
    let mut responses = json!({"200": {"description": route.summary, "content": content}});
    for (status, about) in REFUSALS {
        responses[status] = json!({"description": about});
    }
    let parameters = Value::from_iter(in_path.into_iter().chain(in_query));
    json!({"summary": route.summary, "parameters": parameters, "responses": responses})
}

fn schema(source: Source) -> Value {
    let (text, count) = (json!({"type": "string"}), json!({"type": "integer"}));
    let object = |key: &str, all| json!({"type": "object", "required": [key], "properties": all});
    let rows = |key, all| json!({"type": "array", "items": object(key, all)});
    match source {
        Source::Status { .. } | Source::CheckOrDevice => {
            let state = json!({"enum": ["up", "partly", "off", "hung", "unknown", null]});
            rows("device", json!({"device": text, "state": state, "why": text, "bad": count}))
        }
        Source::Groups => rows("group", json!({"group": text, "count": count, "devices": text})),
        Source::Job => {
            let status = json!({"enum": ["RUNNING", "COMPLETE"]});
            let text = json!({"type": ["string", "null"]});
            object(
                "status",
                json!({"status": status, "outcome": text, "error": text, "result": {}}),
            )
        }
        Source::OpenApi => json!({"type": "object"}),
    }
}
