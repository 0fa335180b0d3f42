//! Builds the OpenRPC document of `rpc.discover` from the declarations of methods and jobs.

use super::{METHODS, RpcMethodDeclaration};
use serde_json::{Map, Value, json};
use std::collections::BTreeSet;
use tiebeam_core::State;
use tiebeam_core::job::call_validation::{CallOptions, check_params};
use tiebeam_jobs::Job;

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
    json!({
        "openrpc": "1.2.6",
        "info": {"title": "Tiebeam", "version": env!("CARGO_PKG_VERSION")},
        "methods": Value::from_iter(METHODS.iter().map(|method| method_object(method, &job_names))),
        "components": {"schemas": Map::from_iter(schemas)},
    })
}

fn method_object(method: &RpcMethodDeclaration, job_names: &[&str]) -> Value {
    let starts_job = ["job_exec", "job_start"].contains(&method.name);
    let param = |(position, name): (usize, &&str)| {
        let schema = match position {
            0 if starts_job => json!({"type": "string", "enum": job_names}),
            1 if starts_job => kwargs_schema(job_names),
            _ => schema_at_signature_position(method, position + 1),
        };
        json!({"name": name, "schema": schema})
    };
    json!({
        "name": method.name,
        "description": method.help,
        "params": Value::from_iter(method.arguments.iter().enumerate().map(param)),
        "result": {"name": "result", "schema": schema_at_signature_position(method, 0)},
    })
}

fn kwargs_schema(job_names: &[&str]) -> Value {
    let reference = |name: &&str| json!({"$ref": format!("#/components/schemas/{name}")});
    let mut schema = CallOptions::json_schema();
    schema["properties"]["params"] = json!({
        "description": "the parameters, by the schema that has the job's name",
        "anyOf": Value::from_iter(job_names.iter().map(reference)),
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
