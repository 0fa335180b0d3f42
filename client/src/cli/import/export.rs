//! Writes values in a form that the format's readers get back unchanged.

use serde_json::{Map, Value};
use tiebeam_proto::jobfile;
use tiebeam_proto::path::escape;

/// A format that can be written.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, clap::ValueEnum)]
pub enum ExportFormat {
    /// YAML
    #[default]
    Yaml,
    /// JSON
    Json,
    /// A .env file for a shell, Compose or python-dotenv
    Env,
    /// A file for `docker run --env-file` or `kubectl --from-env-file`, which has no quotes
    Docker,
}

/// Returns `None` if no spelling gives a shell and python-dotenv the same value.
fn quote(text: &str) -> Option<String> {
    let is_plain = |it: char| it.is_ascii_alphanumeric() || "_-./:@,+=?%".contains(it);
    if text.chars().all(is_plain) {
        return Some(text.to_owned());
    }
    // python-dotenv expands `${…}` and reads `\\` also in single quotes. It turns a carriage
    // return into a line break, and its older versions miss a closing quote after a backslash.
    let has_reference = text.split_once("${").is_some_and(|(_, rest)| rest.contains('}'));
    if has_reference || text.contains('\r') || text.ends_with('\\') {
        return None;
    }
    if !text.contains('\'') && !text.contains(r"\\") {
        return Some(format!("'{text}'"));
    }
    let escaped = text.replace('\\', r"\\").replace('"', "\\\"");
    (!text.contains(['$', '`'])).then(|| format!("\"{escaped}\""))
}

/// A value is written as `config env` sets it, and null sets nothing.
fn variable_line(format: ExportFormat, key: &str, value: &Value) -> Option<String> {
    let text = match value {
        Value::Null => return Some(String::new()),
        Value::Array(_) | Value::Object(_) => return None,
        Value::String(text) => text.clone(),
        scalar => scalar.to_string(),
    };
    // A shell would run a line with any other name as a command.
    let (others, text) = match format {
        ExportFormat::Docker if text.contains(['\n', '\r']) => return None,
        ExportFormat::Docker => ("_.-", text),
        _ => ("_", quote(&text)?),
    };
    let is_name = key.starts_with(|it: char| !it.is_ascii_digit())
        && key.chars().all(|it| it.is_ascii_alphanumeric() || others.contains(it));
    (is_name && !text.contains('\0')).then(|| format!("{key}={text}\n"))
}

/// Returns the file's text.
///
/// # Errors
/// The keys whose names or values the format cannot hold.
pub fn write(format: ExportFormat, values: &Map<String, Value>) -> Result<String, Vec<String>> {
    match format {
        ExportFormat::Yaml => return Ok(jobfile::yaml(&values.clone().into())),
        ExportFormat::Json => return Ok(format!("{:#}\n", Value::from(values.clone()))),
        ExportFormat::Env | ExportFormat::Docker => {}
    }
    let (mut text, mut unfit) = (String::new(), Vec::new());
    for (key, value) in values {
        match variable_line(format, key, value) {
            Some(line) => text.push_str(&line),
            None => unfit.push(escape(key).to_string()),
        }
    }
    if unfit.is_empty() { Ok(text) } else { Err(unfit) }
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn a_value_is_quoted_only_if_it_needs_it() {
        for (value, env, docker) in [
            (json!("x://h/d?a=1%20"), Some("A=x://h/d?a=1%20\n"), Some("A=x://h/d?a=1%20\n")),
            (json!(r"a\b$c"), Some("A='a\\b$c'\n"), Some("A=a\\b$c\n")),
            (json!("one\ntwo"), Some("A='one\ntwo'\n"), None),
            (json!("it's \"so\""), Some("A=\"it's \\\"so\\\"\"\n"), Some("A=it's \"so\"\n")),
            (json!("it's `x`"), None, Some("A=it's `x`\n")),
            (json!("${B}"), None, Some("A=${B}\n")),
            (json!(80), Some("A=80\n"), Some("A=80\n")),
            (json!(null), Some(""), Some("")),
            (json!({}), None, None),
        ] {
            let values = Map::from_iter([("A".to_owned(), value)]);
            assert_eq!(write(ExportFormat::Env, &values).ok().as_deref(), env);
            assert_eq!(write(ExportFormat::Docker, &values).ok().as_deref(), docker);
        }
    }

    #[test]
    fn env_names_each_key_that_it_cannot_hold() {
        let values = json!({"ok": "", "list": [], "a.b": "c", "1st": "c"});
        let unfit = write(ExportFormat::Env, values.as_object().unwrap()).unwrap_err();
        assert_eq!(unfit, ["1st", "a.b", "list"]);
    }
}
