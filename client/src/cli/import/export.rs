//! Writes values in a form that the format's readers get back unchanged.

use super::variables::{in_capitals, is_reserved};
use serde_json::{Map, Value};
use std::collections::BTreeMap;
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
    /// A file for `docker run --env-file`, which has no quotes
    Docker,
    /// A Secret for `kubectl apply`, with the variables of `config env`
    Kubernetes,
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

/// The paths of the keys that a format cannot hold, each with the cause and the way out.
pub type Unfit = BTreeMap<String, &'static str>;

struct Variable {
    path: String,
    name: String,
    text: String,
}

/// A value is written as `config env` sets it, and null sets nothing.
fn collect(path: String, name: String, value: &Value, all: &mut Vec<Variable>) {
    match value {
        Value::Null => {}
        Value::Object(members) => {
            for (key, it) in members {
                let below = format!("{name}_{}", in_capitals(key));
                collect(format!("{path}/{}", escape(key)), below, it, all);
            }
        }
        Value::String(text) => all.push(Variable { path, name, text: text.clone() }),
        other => all.push(Variable { path, name, text: other.to_string() }),
    }
}

/// A key keeps its spelling if the format can hold that. A shell would run a line with any other
/// name as a command.
fn variables(format: ExportFormat, values: &Map<String, Value>) -> Vec<Variable> {
    let others = if format == ExportFormat::Docker { "_.-" } else { "_" };
    let mut all = Vec::new();
    for (key, value) in values {
        let is_name = key.chars().all(|it| it.is_ascii_alphanumeric() || others.contains(it));
        let name = if is_name && !value.is_object() { key.clone() } else { in_capitals(key) };
        collect(escape(key).to_string(), name, value, &mut all);
    }
    all
}

fn line(format: ExportFormat, variable: &Variable) -> Result<String, &'static str> {
    let Variable { path, name, text } = variable;
    if !name.starts_with(|it: char| !it.is_ascii_digit()) {
        return Err("a variable cannot begin with a digit: rename the key");
    }
    if name != path && is_reserved(name) {
        return Err("a key would set a reserved variable, such as LD_PRELOAD: rename it");
    }
    let text = match format {
        _ if text.contains('\0') => return Err("a value has a NUL byte: store it as base64"),
        ExportFormat::Docker if text.contains(['\n', '\r']) => {
            return Err("a value has several lines");
        }
        ExportFormat::Docker => text.clone(),
        _ => quote(text).ok_or("no quotes give a shell and python-dotenv the same value")?,
    };
    Ok(format!("{name}={text}\n"))
}

/// Returns the file's text. For Kubernetes, `values` is the manifest.
///
/// # Errors
/// The keys whose names or values the format cannot hold.
pub fn write(format: ExportFormat, values: &Map<String, Value>) -> Result<String, Unfit> {
    match format {
        ExportFormat::Yaml => return Ok(jobfile::yaml(&values.clone().into())),
        ExportFormat::Json | ExportFormat::Kubernetes => {
            return Ok(format!("{:#}\n", Value::from(values.clone())));
        }
        ExportFormat::Env | ExportFormat::Docker => {}
    }
    let (mut text, mut unfit, mut by_name) = (String::new(), Unfit::new(), BTreeMap::new());
    let all = variables(format, values);
    for variable in &all {
        match (by_name.insert(&variable.name, variable), line(format, variable)) {
            (_, Err(cause)) => drop(unfit.insert(variable.path.clone(), cause)),
            (None, Ok(line)) => text.push_str(&line),
            (Some(other), _) if other.text == variable.text => {}
            (Some(other), _) => {
                let cause = "two keys would set one variable: rename one";
                unfit.extend([other, variable].map(|it| (it.path.clone(), cause)));
            }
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
            (json!({}), Some(""), Some("")),
            (json!([1, 2]), Some("A='[1,2]'\n"), Some("A=[1,2]\n")),
        ] {
            let values = Map::from_iter([("A".to_owned(), value)]);
            assert_eq!(write(ExportFormat::Env, &values).ok().as_deref(), env);
            assert_eq!(write(ExportFormat::Docker, &values).ok().as_deref(), docker);
        }
    }

    #[test]
    fn a_key_keeps_its_spelling_or_gets_the_name_of_config_env() {
        let values = json!({"a.b": 1, "db": {"max-idle": 3, "in": {"1": 4}}, "port": 8, "PATH": 0});
        for (format, dotted) in [(ExportFormat::Env, "A_B"), (ExportFormat::Docker, "a.b")] {
            let expected = format!("PATH=0\n{dotted}=1\nDB_IN_1=4\nDB_MAX_IDLE=3\nport=8\n");
            assert_eq!(write(format, values.as_object().unwrap()), Ok(expected));
        }
    }

    #[test]
    fn env_names_each_key_that_it_cannot_hold() {
        let values =
            json!({"1st": 1, "ld": {"preload": 1}, "A_B": 1, "a": {"b": 2, "c": 3}, "a.c": 3});
        let unfit = write(ExportFormat::Env, values.as_object().unwrap()).unwrap_err();
        assert_eq!(Vec::from_iter(unfit.keys()), ["1st", "A_B", "a/b", "ld/preload"]);
    }
}
