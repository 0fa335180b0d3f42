//! A job's declaration as `job_desc` returns it: a list of 12 elements.

use serde_json::{Map, Value};
use std::collections::BTreeMap;

/// One parameter of a job.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Parameter {
    /// The parameter's help text.
    pub description: String,
    /// The accepted types, in JSON Schema's names (`string integer …`) if there is a schema, and
    /// otherwise in ConfD's (`str int …`). Empty means any type.
    pub types: Vec<String>,
    /// Whether the job requires this parameter or one of its substitutes.
    pub mandatory: bool,
    /// Whether its value is a secret.
    pub secret: bool,
    /// Whether the value is a list or map of strings.
    pub texts: bool,
}

/// A job's declaration.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct JobDescription {
    /// The job's name.
    pub name: String,
    /// A one-line description.
    pub summary: String,
    /// The job's parameters, both mandatory and optional.
    pub parameters: BTreeMap<String, Parameter>,
    /// Maps a parameter's name to the parameters that may be given in its place.
    pub substitutes: BTreeMap<String, Vec<String>>,
    /// The job's kind: `read`, `modify` (changes the configuration) or `act` (acts on nodes or
    /// devices).
    pub kind: String,
    /// The group under which the job is listed.
    pub group: String,
    /// The raw elements of the response, including those without a field here.
    pub details: Vec<Value>,
}

impl JobDescription {
    /// Parses a job's declaration. The RPC method `job_desc` responds with `[true, details]`, and
    /// `details` is the list to pass here. Missing fields stay empty.
    pub fn from_details(name: &str, details: &Value) -> JobDescription {
        let details = details.as_array().cloned().unwrap_or_default();
        let at = |index: usize| details.get(index).cloned().unwrap_or_default();
        let text = |index: usize| at(index).as_str().unwrap_or_default().to_owned();
        let schema = at(9);
        let mut parameters = BTreeMap::new();
        for (index, mandatory) in [(1, true), (2, false)] {
            for (key, described) in at(index).as_object().unwrap_or(&Map::new()) {
                let schema = &schema["properties"][key];
                parameters.insert(key.clone(), parse_parameter(described, schema, mandatory));
            }
        }
        let substitutes = at(3).as_object().map(|map| {
            map.iter().map(|(key, others)| (key.clone(), parse_name_list(others))).collect()
        });
        JobDescription {
            name: name.to_owned(),
            summary: text(0),
            parameters,
            substitutes: substitutes.unwrap_or_default(),
            kind: text(7),
            group: text(8),
            details,
        }
    }
}

fn parse_parameter(described: &Value, schema: &Value, mandatory: bool) -> Parameter {
    let types = match schema {
        // A schema without `type` accepts any type.
        Value::Object(_) => parse_name_list(&schema["type"]),
        _ => parse_name_list(&described["type"]),
    };
    Parameter {
        description: described["desc"].as_str().unwrap_or_default().to_owned(),
        types,
        mandatory,
        secret: schema["writeOnly"].as_bool() == Some(true),
        texts: schema["items"]["type"] == "string"
            || schema["additionalProperties"]["type"] == "string",
    }
}

/// Parses a list of names from any of the forms `"str"`, `"str, int"`, `"str|int"` and `["str",
/// "int"]`.
fn parse_name_list(value: &Value) -> Vec<String> {
    match value {
        Value::String(text) => text
            .split(|c: char| !c.is_alphanumeric() && c != '_')
            .filter(|word| !word.is_empty() && *word != "or")
            .map(str::to_owned)
            .collect(),
        Value::Array(items) => items.iter().flat_map(parse_name_list).collect(),
        _ => Vec::new(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn parses_full_and_truncated_declarations() {
        let details = json!([
            "makes a user",
            {"username": {"desc": "name", "type": "str"}},
            {"password": {"desc": "secret", "type": "str"}, "nid": {"type": ["int", "str"]}},
            {"username": ["userid"]}, [], [], [], "modify", "users",
            {"properties": {"password": {"writeOnly": true},
                            "username": {"type": ["integer", "string"]}}}
        ]);
        let read = JobDescription::from_details("user_create", &details);
        assert!(read.parameters["username"].mandatory);
        assert!(read.parameters["password"].secret && !read.parameters["nid"].secret);
        assert_eq!(read.parameters["nid"].types, ["int", "str"]);
        assert_eq!(read.parameters["username"].types, ["integer", "string"]);
        assert!(read.parameters["password"].types.is_empty());
        assert_eq!(read.substitutes["username"], ["userid"]);
        assert_eq!((read.kind.as_str(), read.group.as_str()), ("modify", "users"));
        assert_eq!(JobDescription::from_details("x", &Value::Null).parameters.len(), 0);
    }
}
