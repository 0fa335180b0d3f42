//! Values as the manifest of a Kubernetes Secret.

use super::env::plain_variables;
use crate::cli::output::cli_error::CliError;
use crate::cli::session::CliSession;
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use serde_json::{Map, Value, json};

/// Kubernetes refuses other keys. Each such key also has a name in capitals.
fn is_key(name: &str) -> bool {
    name.chars().all(|it| it.is_ascii_alphanumeric() || "-._".contains(it))
        && name != "."
        && !name.starts_with("..")
}

pub(super) fn manifest(
    session: &mut CliSession,
    name: &str,
    paths: &[String],
) -> Result<Map<String, Value>, CliError> {
    let variables = plain_variables(session, paths)?.into_iter().filter(|(name, _)| is_key(name));
    let data = variables.map(|(name, (_, text))| (name, STANDARD.encode(text).into()));
    Ok(Map::from_iter([
        ("apiVersion".into(), "v1".into()),
        ("kind".into(), "Secret".into()),
        ("metadata".into(), json!({"name": name})),
        ("data".into(), Value::Object(data.collect())),
    ]))
}
