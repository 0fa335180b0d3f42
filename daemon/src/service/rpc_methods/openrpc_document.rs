//! Builds the OpenRPC document of `rpc.discover` from the declarations of methods and jobs.

use super::{METHODS, RpcMethodDeclaration};
use serde_json::{Map, Value, json};
use std::collections::BTreeSet;
use tiebeam_core::State;
use tiebeam_core::job::call_validation::{CallOptions, check_params};
use tiebeam_jobs::Job;

// No job has a capital in its name.
const RESULT: &str = "ResultObject";
const VALUES: &str = "ValuesAnswer";

/// Builds the OpenRPC document. It has the schema of each job's parameters under
/// `components.schemas`, keyed by job name.
pub fn build_openrpc_document(state: &State) -> Value {
    let jobs = tiebeam_jobs::available_jobs(state);
    let schemas = jobs.iter().map(|Job { declaration, .. }| {
        let mut schema = declaration.params_json_schema();
        schema["title"] = json!(declaration.summary);
        // Convert the examples from the job's help to their full form. They may use shorthand that
        // the schema does not allow, such as a single string in place of a list.
        let examples = declaration.example_values().into_iter();
        let full_form = |example: Value| check_params(declaration, example.as_object()?).ok();
        schema["examples"] = Value::from_iter(examples.filter_map(full_form));
        (declaration.name.to_owned(), schema)
    });
    let job_names = Vec::from_iter(jobs.iter().map(|job| job.declaration.name));
    let mut schemas = Map::from_iter(schemas);
    schemas.values_mut().for_each(suit_generators);
    schemas.extend([(RESULT.to_owned(), result_schema()), (VALUES.to_owned(), values_schema())]);
    json!({
        "openrpc": "1.2.6",
        "info": {"title": "Tiebeam", "version": env!("CARGO_PKG_VERSION")},
        "methods": Value::from_iter(METHODS.iter().map(|method| method_object(method, &job_names))),
        "components": {"schemas": schemas},
    })
}

fn reference(name: &str) -> Value {
    json!({"$ref": format!("#/components/schemas/{name}")})
}

/// Generators of clients need `items` for each array, and a single type as a string.
fn suit_generators(schema: &mut Value) {
    let Some(rules) = schema.as_object_mut() else { return };
    if let Some([only]) = rules.get("type").and_then(Value::as_array).map(Vec::as_slice) {
        rules.insert("type".to_owned(), only.clone());
    }
    let kind = rules.get("type").unwrap_or(&Value::Null);
    if kind == "array" || kind.as_array().is_some_and(|all| all.contains(&json!("array"))) {
        rules.entry("items").or_insert(json!({}));
    }
    for (keyword, below) in rules {
        match (keyword.as_str(), below) {
            ("properties", Value::Object(all)) => all.values_mut().for_each(suit_generators),
            ("anyOf" | "oneOf" | "allOf", Value::Array(all)) => {
                all.iter_mut().for_each(suit_generators)
            }
            ("items" | "additionalProperties", below) => suit_generators(below),
            _ => {}
        }
    }
}

fn result_schema() -> Value {
    let [text, number] = ["string", "integer"].map(|name| json!({"type": name}));
    json!({
        "title": RESULT,
        "type": "object",
        "required": ["result_code", "result_name", "result_desc", "result_jobid"],
        "properties": {
            "result_code": {"type": "integer", "description": "0 if the job has ended ok"},
            "result_name": text, "result_desc": text, "result_jobid": text, "result_cause": text,
            "result_output": {}, "result_plan": {}, "result_revision": number,
            "result_warnings": {"type": "array", "items": text},
            "result_nodes_pending": {"type": "array", "items": number},
        },
    })
}

fn values_schema() -> Value {
    let [text, number, flag] = ["string", "integer", "boolean"].map(|name| json!({"type": name}));
    let entry = json!({
        "type": "object",
        "required": ["digest", "revision"],
        "properties": {
            "digest": text, "revision": number, "value": {}, "hashes": {"type": "object"},
        },
    });
    json!({
        "title": VALUES,
        "type": "object",
        "required": ["paths", "revision", "stale"],
        "properties": {
            "paths": {"type": "object", "additionalProperties": entry},
            "revision": number, "stale": flag, "cluster": text, "incarnation": number,
            "restored": text, "released": number, "retried": number, "must_wait": flag,
        },
    })
}

fn method_object(method: &RpcMethodDeclaration, job_names: &[&str]) -> Value {
    let starts_job = ["job_exec", "job_start"].contains(&method.name);
    let param = |(position, name): (usize, &&str)| {
        let mut schema = match position {
            0 if starts_job => json!({"type": "string", "enum": job_names}),
            1 if starts_job => kwargs_schema(job_names),
            _ => schema_at_signature_position(method, position + 1),
        };
        suit_generators(&mut schema);
        json!({"name": name, "schema": schema})
    };
    let mut result = match method.name {
        "job_exec" | "job_result" => reference(RESULT),
        "values" => reference(VALUES),
        _ => schema_at_signature_position(method, 0),
    };
    suit_generators(&mut result);
    json!({
        "name": method.name,
        "description": method.help,
        "params": Value::from_iter(method.arguments.iter().enumerate().map(param)),
        "result": {"name": "result", "schema": result},
    })
}

fn kwargs_schema(job_names: &[&str]) -> Value {
    let mut schema = CallOptions::json_schema();
    schema["properties"]["params"] = json!({
        "description": "the parameters, by the schema that has the job's name",
        "anyOf": Value::from_iter(job_names.iter().copied().map(reference)),
    });
    schema
}

/// Builds a JSON schema from the types that the method's XML-RPC signatures have at `position`.
/// Position 0 is the return value, and the arguments start at 1.
fn schema_at_signature_position(method: &RpcMethodDeclaration, position: usize) -> Value {
    let json_type = |name: &&str| match *name {
        "struct" => Some("object"),
        "int" => Some("integer"),
        "double" => Some("number"),
        "string" => Some("string"),
        "boolean" => Some("boolean"),
        "array" => Some("array"),
        _ => None,
    };
    let names = method.signatures.iter().filter_map(|signature| signature.get(position));
    match names.map(json_type).collect::<Option<BTreeSet<&str>>>() {
        Some(types) if !types.is_empty() => json!({"type": types}),
        _ => json!({}),
    }
}
