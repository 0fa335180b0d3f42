//! Converts the values that the user entered to the types that the job declares for its parameters.
//!
//! Users type `version: 8.10` for a string and `enabled: yes` for a boolean, but YAML may read
//! other types. The job's declaration decides which type was meant. A value that fits no declared
//! type is sent unchanged, because the daemon's error names the field and the type more precisely.

use super::job_params::{CliJobParamValue, CliJobParamsByName};
use crate::cli::output::cli_error::CliError;
use crate::job_description::{JobDescription, Parameter};
use serde_json::{Map, Value, json};

/// These jobs take paths that do not exist yet, so they would accept a joined list as one odd path.
const PATH_LISTS: [(&str, &str); 2] = [("config_schema_set", "secrets"), ("permit_issue", "paths")];

/// Keeps scalars as the user spelled them wherever the job expects strings inside a list or map.
/// Returns the warnings about lists of paths.
pub fn preserve_declared_strings(
    parameters: &mut CliJobParamsByName,
    job: &JobDescription,
) -> Vec<String> {
    let mut warnings = Vec::new();
    for (name, given) in parameters {
        let Some(declared) = job.parameters.get(name) else { continue };
        if declared.types == ["object"]
            && let Some(map) = given.value.as_str().and_then(parse_pairs)
        {
            *given = map;
        }
        let pointers = string_typed_json_pointers(job, name, declared);
        given.keep_scalars_as_strings(&pointers);
        if PATH_LISTS.contains(&(&job.name, name)) {
            warnings.extend(split_paths(name, &mut given.value));
        }
    }
    warnings
}

fn string_typed_json_pointers(
    job: &JobDescription,
    name: &str,
    declared: &Parameter,
) -> Vec<String> {
    // If the parameter is declared as a list or map of strings, return the empty JSON pointer,
    // which covers the whole value. Otherwise `x-strings` lists the pointers to the string fields.
    if declared.texts {
        return vec![String::new()];
    }
    let schema = super::job_words::schema(job);
    serde_json::from_value(schema["properties"][name]["x-strings"].clone()).unwrap_or_default()
}

/// Converts the parameters to their declared types, and returns the JSON `params` to send.
///
/// # Errors
/// A value that the user entered cannot be represented in JSON, and the job does not accept a
/// string for it.
pub fn coerce_params(given: CliJobParamsByName, job: &JobDescription) -> Result<Value, CliError> {
    let mut params = Map::new();
    for (name, given) in given {
        let value = match job.parameters.get(&name) {
            Some(declared) => coerce_value(given, declared, &name)?,
            None => given.into_value(&name)?,
        };
        params.insert(name, value);
    }
    Ok(Value::Object(params))
}

/// Reads `app/a,app/b` as two paths. A key may contain a comma, so each piece must be a path.
/// Returns a warning if a comma stays.
fn split_paths(name: &str, value: &mut Value) -> Option<String> {
    let text = value.as_str().filter(|text| text.contains(','))?;
    let pieces = Vec::from_iter(text.split(',').map(str::trim).filter(|it| !it.is_empty()));
    if !pieces.is_empty() && pieces.iter().all(|it| it.starts_with("app/")) {
        *value = json!(pieces);
        return None;
    }
    Some(format!("`{name}` is read as one path with a comma; for several, begin each with app/"))
}

fn coerce_value(
    mut given: CliJobParamValue,
    declared: &Parameter,
    name: &str,
) -> Result<Value, CliError> {
    let types = &declared.types;
    if given.error.is_some() {
        let text = given.text.clone().filter(|_| types.iter().any(|wanted| is_string_type(wanted)));
        return text.map_or_else(|| given.into_value(name), |text| Ok(text.into()));
    }
    // A declared type leaves one meaning, as of `yes` for a boolean. But `010` may be 8 or 10.
    let has_one_meaning = match &given.value {
        Value::Array(_) | Value::Object(_) => false,
        _ if types.iter().all(|wanted| wanted == "object") => false,
        value if value.is_i64() => !types.iter().any(|wanted| matches_type(value, wanted)),
        _ => true,
    };
    if let Some(why) = given.doubt.take().filter(|_| !has_one_meaning) {
        return Err(CliError::usage(format!("`{name}`: {why}")));
    }
    let is_seconds = name.ends_with("_s") || ["timeout", "volume_move_delay"].contains(&name);
    let is_number = types.iter().any(|it| ["integer", "number"].contains(&&**it));
    let text = given
        .value
        .as_str()
        .filter(|it| is_seconds && is_number && it.ends_with(char::is_alphabetic));
    if let Some(seconds) = text.and_then(|text| super::time_parsing::whole_seconds(text).ok()) {
        return Ok(seconds.into());
    }
    if given.value.is_null()
        || types.is_empty()
        || types.iter().any(|t| matches_type(&given.value, t))
    {
        return Ok(trim_secret_newline(given.value, declared));
    }
    let converted = types.iter().find_map(|wanted| convert_to_type(&given, wanted));
    Ok(converted.unwrap_or(given.value))
}

/// Reads `rack=a,group=db,web` as a map. A comma ends a value only before `KEY=`.
fn parse_pairs(text: &str) -> Option<CliJobParamValue> {
    let is_key = |key: &str| {
        !key.is_empty() && key.chars().all(|it| it.is_alphanumeric() || "._-/".contains(it))
    };
    let mut pairs: Vec<(&str, String)> = Vec::new();
    for piece in text.split(',') {
        match piece.trim_start().split_once('=').filter(|(key, _)| is_key(key)) {
            Some((key, value)) => pairs.push((key, value.to_owned())),
            None => pairs.last_mut()?.1.extend([",", piece]),
        }
    }
    // `rack=a row=b` is probably two pairs, so it must not become one.
    let is_doubtful = |value: &str| value.split(' ').skip(1).any(|word| word.contains('='));
    let members = pairs.iter().map(|(key, value)| match tiebeam_proto::yaml::plain(value) {
        _ if is_doubtful(value) => None,
        Ok(Value::Number(_) | Value::Bool(_)) => Some(format!("{}: {value}", json!(key))),
        _ => Some(format!("{}: {}", json!(key), json!(value))),
    });
    let yaml = format!("{{{}}}", members.collect::<Option<Vec<_>>>()?.join(", "));
    super::job_params::parse_value("", &[yaml]).ok()
}

fn is_string_type(wanted: &str) -> bool {
    matches!(wanted, "str" | "string")
}

impl Parameter {
    pub(crate) fn is_string(&self) -> bool {
        !self.types.is_empty() && self.types.iter().all(|wanted| is_string_type(wanted))
    }
}

/// Strips one trailing newline from a secret, because a secret read from a file usually has one.
fn trim_secret_newline(value: Value, declared: &Parameter) -> Value {
    match value {
        Value::String(text) if declared.secret => {
            let line = text.strip_suffix('\n').unwrap_or(&text);
            json!(line.strip_suffix('\r').unwrap_or(line))
        }
        other => other,
    }
}

fn matches_type(value: &Value, wanted: &str) -> bool {
    match wanted {
        "str" | "string" => value.is_string(),
        "int" | "integer" => value.is_i64() || value.is_u64(),
        "float" | "number" => value.is_number(),
        "bool" | "boolean" => value.is_boolean(),
        "list" | "tuple" | "array" => value.is_array(),
        "dict" => value.is_object(),
        "bytes" => value.is_string() || value.get("base64").is_some(),
        // Accept any value for `object`, which means "any type" in job declarations. Also accept
        // any value for an unknown type from a newer daemon.
        _ => true,
    }
}

fn convert_to_type(given: &CliJobParamValue, wanted: &str) -> Option<Value> {
    match (wanted, &given.value) {
        ("str" | "string", Value::Bool(_) | Value::Number(_)) => {
            Some(json!(given.text.clone().unwrap_or_else(|| given.value.to_string())))
        }
        ("int" | "integer", Value::String(text)) => {
            text.trim().parse::<i64>().ok().map(Value::from)
        }
        ("float" | "number", Value::String(text)) => {
            text.trim().parse::<f64>().ok().filter(|n| n.is_finite()).map(Value::from)
        }
        ("bool" | "boolean", Value::String(text)) => match text.to_ascii_lowercase().as_str() {
            "true" | "yes" | "on" => Some(json!(true)),
            "false" | "no" | "off" => Some(json!(false)),
            _ => None,
        },
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use super::super::job_params::parse_inline_params;
    use super::*;

    fn sent(line: &[&str], types: &[&str]) -> Value {
        let words: Vec<String> = line.iter().map(|word| (*word).to_owned()).collect();
        let declared = Parameter {
            types: types.iter().map(|t| (*t).to_owned()).collect(),
            ..Parameter::default()
        };
        let mut job = JobDescription::default();
        job.parameters.insert("p".to_owned(), declared);
        coerce_params(parse_inline_params(&words).unwrap(), &job).unwrap()["p"].take()
    }

    #[test]
    fn values_get_their_declared_type() {
        for (word, types, means) in [
            ("8.10", &["str"][..], json!("8.10")),
            ("0644", &["str"], json!("0644")),
            ("true", &["str"], json!("true")),
            ("11", &["int", "str"], json!(11)),
            ("n11", &["int", "str"], json!("n11")),
            ("\"11\"", &["int"], json!(11)),
            ("yes", &["bool"], json!(true)),
            ("Off", &["bool"], json!(false)),
            ("5", &["float"], json!(5)),
            ("abc", &["int"], json!("abc")),
            ("null", &["int"], Value::Null),
            ("5", &[], json!(5)),
            ("[1]", &["list"], json!([1])),
            ("8.10", &["integer", "string"], json!("8.10")),
            ("89490200001234567890", &["str"], json!("89490200001234567890")),
            ("1e3", &["float"], json!(1000.0)),
            ("5", &["object"], json!(5)),
        ] {
            assert_eq!(sent(&["p:", word], types), means, "{word} as {types:?}");
        }
    }

    #[test]
    fn words_stay_as_typed_where_the_schema_wants_strings() {
        let schema = json!({"properties": {
            "argv": {"type": "array", "items": {"type": "string"}},
            "as": {"type": "object", "x-strings": ["/labels"]},
            "value": {},
            "count": {"type": "integer"},
        }});
        let names = json!({"argv": {}, "as": {}, "value": {}, "count": {}});
        let details = json!(["", {}, names, {}, [], [], [], "", "", schema]);
        let job = JobDescription::from_details("job", &details);
        for (name, word, sent) in [
            ("argv", "[/bin/deploy, 1.10, 60]", Some(json!(["/bin/deploy", "1.10", "60"]))),
            ("argv", "010", Some(json!("010"))),
            ("as", "{labels: {a: 010}, b: 8}", Some(json!({"labels": {"a": "010"}, "b": 8}))),
            ("as", "{labels: {a: 010}, b: 010}", None),
            ("as", "b=off", None),
            ("value", "[1.10, a]", None),
            ("value", "no", None),
            ("value", "1e-3", Some(json!("1e-3"))),
            ("count", "010", None),
            ("count", "~", Some(Value::Null)),
        ] {
            let mut given = parse_inline_params(&[format!("{name}:"), word.to_owned()]).unwrap();
            preserve_declared_strings(&mut given, &job);
            let params = coerce_params(given, &job).ok();
            assert_eq!(params.map(|mut all| all[name].take()), sent, "{word}");
        }
    }

    #[test]
    fn paths_may_be_separated_by_commas() {
        for (job, name, word, sent, warnings) in [
            ("config_schema_set", "secrets", "app/a,app/b/c", json!(["app/a", "app/b/c"]), 0),
            ("permit_issue", "paths", "app/a, app/b,", json!(["app/a", "app/b"]), 0),
            ("config_schema_set", "secrets", ",", json!(","), 1),
            ("config_schema_set", "secrets", " , ,", json!(" , ,"), 1),
            ("permit_issue", "paths", "app/a,b", json!("app/a,b"), 1),
            ("permit_issue", "paths", "['app/a,app/b']", json!(["app/a,app/b"]), 0),
            ("wiki_sync", "paths", "app/a,app/b", json!("app/a,app/b"), 0),
        ] {
            let mut given = parse_inline_params(&[format!("{name}:"), word.to_owned()]).unwrap();
            let mut job = JobDescription { name: job.to_owned(), ..JobDescription::default() };
            job.parameters.insert(name.to_owned(), Parameter::default());
            assert_eq!(preserve_declared_strings(&mut given, &job).len(), warnings, "{word}");
            assert_eq!(coerce_params(given, &job).unwrap()[name], sent, "{word}");
        }
    }

    #[test]
    fn a_secret_loses_the_line_end_of_its_file() {
        let declared =
            Parameter { types: vec!["str".into()], secret: true, ..Parameter::default() };
        let given = CliJobParamValue::from_json(json!("pw\n"));
        assert_eq!(coerce_value(given, &declared, "p").unwrap(), json!("pw"));
    }
}
