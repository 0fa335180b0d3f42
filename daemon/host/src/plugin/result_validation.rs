//! Validates the JSON result file that a plug-in's program wrote, and redacts the secrets in it.

use crate::command::output_capture::Redactor;
use serde::Deserialize;
use serde_json::{Map, Value};
use tiebeam_proto::plugin::{PluginResultFile, RESULT_BYTES_MAX};

const KEYS: [&str; 4] = ["output", "error", "warnings", "merge"];
/// Maximum nesting depth of a program's JSON result. The job's record adds a few levels around the
/// result, and must still be parsable.
const NESTING_MAX: usize = 32;
const MESSAGE_CHARS_MAX: usize = 1000;
const WARNINGS_MAX: usize = 20;

fn redact_text(redactor: &mut Redactor, text: &str) -> String {
    let mut bytes = redactor.redact(text.as_bytes());
    bytes.extend(redactor.finish());
    String::from_utf8_lossy(&bytes).into_owned()
}

/// An error or warning is shown in a terminal, so it becomes one line of limited length.
fn sanitize_message(redactor: &mut Redactor, text: &str) -> String {
    let printable = |c: char| if c.is_control() { ' ' } else { c };
    redact_text(redactor, text).chars().map(printable).take(MESSAGE_CHARS_MAX).collect()
}

/// Returns the path, as a list of keys, of each value in `members` that contains a secret.
fn find_secret_paths(
    redactor: &mut Redactor,
    members: &Map<String, Value>,
) -> Result<Vec<Vec<String>>, String> {
    let mut paths = Vec::new();
    for (key, value) in members {
        if redact_text(redactor, key) != *key {
            return Err("a key in its `merge` contains a secret".to_owned());
        }
        let below = match value {
            Value::Object(members) => find_secret_paths(redactor, members)?,
            _ if redact_value(redactor, value.clone()) != *value => vec![Vec::new()],
            _ => Vec::new(),
        };
        paths.extend(below.into_iter().map(|rest| [vec![key.clone()], rest].concat()));
    }
    Ok(paths)
}

fn redact_value(redactor: &mut Redactor, value: Value) -> Value {
    match value {
        Value::String(text) => redact_text(redactor, &text).into(),
        Value::Number(number) => match redact_text(redactor, &number.to_string()) {
            shown if shown == number.to_string() => number.into(),
            shown => shown.into(),
        },
        Value::Array(items) => items.into_iter().map(|item| redact_value(redactor, item)).collect(),
        Value::Object(members) => {
            let redact = |(key, value): (String, Value)| {
                (redact_text(redactor, &key), redact_value(redactor, value))
            };
            Value::Object(members.into_iter().map(redact).collect())
        }
        other => other,
    }
}

/// Whether the value is nested at most `depth` levels deep and has no integer above `i64::MAX`,
/// which XML-RPC cannot represent.
fn fits_depth_and_integer_limits(value: &Value, depth: usize) -> bool {
    match value {
        Value::Number(number) => number.is_i64() || number.is_f64(),
        Value::Array(items) => {
            depth > 0 && items.iter().all(|item| fits_depth_and_integer_limits(item, depth - 1))
        }
        Value::Object(members) => {
            depth > 0
                && members.values().all(|member| fits_depth_and_integer_limits(member, depth - 1))
        }
        _ => true,
    }
}

/// Parses and validates the JSON result that a program wrote. Returns `None` for an empty file.
/// Secrets are redacted in every field except `merge`, the patch for the configuration.
///
/// # Errors
/// A message that explains why the result is invalid. It quotes none of the result's values.
pub(crate) fn parse_result(
    bytes: &[u8],
    may_merge: bool,
    redactor: &mut Redactor,
) -> Result<Option<PluginResultFile>, String> {
    if bytes.len() > RESULT_BYTES_MAX {
        return Err("its result has more than 64 KiB; print long texts instead".to_owned());
    }
    if bytes.trim_ascii().is_empty() {
        return Ok(None);
    }
    let value: Value =
        serde_json::from_slice(bytes).map_err(|error| format!("its result is no JSON: {error}"))?;
    let keys = value.as_object().ok_or("its result is no JSON object")?.keys();
    if let Some(key) = keys.into_iter().find(|key| !KEYS.contains(&key.as_str())) {
        let key = tiebeam_proto::error::shown(&redact_text(redactor, key));
        return Err(format!("its result has the key {key:?}; there are {}", KEYS.join(", ")));
    }
    if !fits_depth_and_integer_limits(&value, NESTING_MAX) {
        return Err(
            "its result is nested deeper than 32 levels, or has too large an integer".into()
        );
    }
    let mut result = PluginResultFile::deserialize(value).map_err(|_| {
        "in its result, `error` must be a text, `warnings` a list of texts, and `merge` an object"
    })?;
    if result.merge.is_some() && !may_merge {
        return Err("its result has `merge`, which only a job of the kind modify may have".into());
    }
    result.output = result.output.map(|output| redact_value(redactor, output));
    let error = result.error.filter(|error| !error.is_empty());
    result.error = error.map(|error| sanitize_message(redactor, &error));
    result.warnings.truncate(WARNINGS_MAX);
    result.warnings.iter_mut().for_each(|warning| *warning = sanitize_message(redactor, warning));
    if let Some(merge) = &result.merge {
        result.secret_paths = find_secret_paths(redactor, merge)?;
    }
    Ok(Some(result))
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    fn parse(text: &str, may_merge: bool) -> Result<Value, String> {
        let mut redactor = Redactor::new(vec!["hunter22".to_owned(), "4711".to_owned()], b"");
        parse_result(text.as_bytes(), may_merge, &mut redactor).map(|result| json!(result))
    }

    #[test]
    fn secrets_are_replaced_in_all_but_merge() {
        let written = json!({"output": {"hunter22": ["a hunter22", 4711, 47]}, "error": "hunter22",
            "warnings": ["hunter", "2\u{1b}2"], "merge": {"a": {"key": "hunter22"}, "b": 1}});
        let shown = json!({"output": {"[secret]": ["a [secret]", "[secret]", 47]},
            "error": "[secret]", "warnings": ["hunter", "2 2"],
            "merge": {"a": {"key": "hunter22"}, "b": 1}, "secret_paths": [["a", "key"]]});
        assert_eq!(parse(&written.to_string(), true), Ok(shown));
    }

    #[test]
    fn a_bad_result_is_named_without_its_values() {
        let deep = format!("{{\"output\": {}{}}}", "[".repeat(40), "]".repeat(40));
        for (text, words) in [
            ("{hunter22", "no JSON:"),
            ("\"hunter22\"", "no JSON object"),
            ("{\"hunter22\": 1}", "the key \"[secret]\""),
            ("{\"warnings\": \"hunter22\"}", "a list of texts"),
            ("{\"merge\": {}}", "kind modify"),
            ("{\"output\": 18446744073709551615}", "too large"),
            (&deep, "deeper"),
            (&" ".repeat(RESULT_BYTES_MAX + 1), "64 KiB"),
        ] {
            let why = parse(text, false).unwrap_err();
            assert!(why.contains(words) && !why.contains("hunter22"), "{why}");
        }
    }
}
