//! The rules by which the jobs on values treat them as the keys of Consul's API.
//! They run inside the job, where no race passes them.

use super::app_config_writes::secret_paths;
use super::config_path_permits::paths_of_permit;
use super::secret_answers;
use crate::framework::params::params;
use crate::{JobError, Run};
use serde_json::{Value, json};
use std::collections::BTreeSet;
use tiebeam_core::access::permits::Permit;
use tiebeam_core::config::keys::{has_leaf, index_of, matching};
use tiebeam_core::config::tree::{TreeNode, sealed_ciphertext};
use tiebeam_core::job::declaration::{Caller, Params};
use tiebeam_core::job::value_access::ValueAccess;
use tiebeam_core::templates::all_templates;
use tiebeam_core::{ConfigPath, ConfigTree, State};
use tiebeam_proto::json::integers_fit_i64;
use tiebeam_proto::json::one_or_many;
use tiebeam_proto::keys::{INDEX_OUTPUT, KeyMatch, TOO_LARGE_OUTPUT};
use tiebeam_proto::{FailureCause, RpcError};

params! { struct Args<'a> {
    path: ConfigPath = mandatory(Path);
    value: Option<&'a Value> = optional(Object);
    expect_revision: Option<i64> = optional(Int);
    /// treat `value` as the text of a key of Consul's API: it replaces no map, and is stored as a
    /// number, a boolean or a list if the schema or the old value has that type
    as_text: bool = optional(Bool);
    /// which keys of Consul's API to delete: `key` is a value that is no map, `below` is all in
    /// the map, and `prefix` is all whose path begins with this text
    r#match: Option<&'a str> = optional(Line);
}}

/// Checks `as_text` and `match`.
pub(crate) fn check_call(state: &State, params: &Params) -> Result<(), RpcError> {
    let args = Args::read(params);
    match (args.r#match.map(KeyMatch::parse), args.expect_revision) {
        (Some(None), _) => Err(RpcError::invalid("match", "give key, below or prefix")),
        (Some(Some(KeyMatch::Below | KeyMatch::Prefix)), Some(_)) => {
            Err(RpcError::invalid("expect_revision", "it goes only with `match: key`"))
        }
        (None, _) if !args.as_text => Ok(()),
        _ if args.as_text && !args.value.is_some_and(Value::is_string) => {
            Err(RpcError::invalid("value", "with `as_text` it must be a string"))
        }
        _ => check_text_of_list(state, params, args.path, args.value),
    }
}

/// The text may be stored as a list, whose items have rules of their own for likely secrets.
pub(crate) fn check_text_of_list(
    state: &State,
    params: &Params,
    path: ConfigPath,
    value: Option<&Value>,
) -> Result<(), RpcError> {
    let text = value.and_then(Value::as_str).unwrap_or_default();
    let Ok(list) = serde_json::from_str::<Vec<Value>>(text) else { return Ok(()) };
    // The call's answers for its other paths do not fit this one.
    let mut params = params.clone();
    for answers in ["secrets", "plain"].map(str::to_owned) {
        let own = params.get(&answers).and_then(Value::as_array).into_iter().flatten();
        let own = own.filter(|it| *it == path.as_str()).cloned().collect();
        params.insert(answers, own);
    }
    secret_answers::check_values(state, &params, &ValueAccess::setting(path, Some(&list.into())))
}

/// A client of Consul cannot say that a value is a secret. Adds to the refusal of one whether it
/// can be encrypted unasked, or what speaks against that.
pub(crate) fn explain_secret(
    state: &State,
    caller: Caller<'_>,
    params: &Params,
    error: RpcError,
) -> RpcError {
    if !Args::read(params).as_text || error.paths.is_empty() {
        return error;
    }
    let obstacle = |path: &String| obstacle(state, caller, &ConfigPath::from_unchecked(path));
    let Some(obstacle) = error.paths.iter().find_map(obstacle) else {
        return RpcError { cause: Some(FailureCause::NewSecret), ..error };
    };
    let message = format!("{}. {obstacle}, so it is not encrypted unasked", error.message);
    RpcError { message, ..error }
}

fn obstacle(state: &State, caller: Caller<'_>, path: &ConfigPath) -> Option<String> {
    let reads = |permit: &Permit| {
        permit.allows("config_get")
            && permit.is_valid(caller.now)
            && paths_of_permit(permit).any(|own| own.covers(path))
    };
    let permits = Vec::from_iter(state.permits.issued.iter().filter(|(_, permit)| reads(permit)));
    let reveals = |holder: &str| permits.iter().any(|(_, it)| it.reveal && *it.to == *holder);
    if state.config.get(path).is_some() {
        return Some("The key exists already".to_owned());
    }
    if let Some((id, _)) = permits.iter().find(|(_, permit)| !reveals(&permit.to)) {
        return Some(format!("Permit {id} reads it without `reveal`"));
    }
    let is_read = all_templates(&state.config).iter().any(|(_, it)| it.depends_on_path(path));
    is_read.then(|| "A template of the nodes reads it".to_owned())
}

/// The paths that a call may delete: its `path`, and the neighbours that a prefix matches.
pub(crate) fn matched_paths(config: &ConfigTree, params: &Params) -> Vec<ConfigPath> {
    let Args { path, r#match, .. } = Args::read(params);
    let mut paths = Vec::new();
    if r#match.and_then(KeyMatch::parse) == Some(KeyMatch::Prefix) {
        paths = paths_with_keys(config, &path, KeyMatch::Prefix);
        paths.retain(|it| *it != path);
    }
    paths.push(path);
    paths
}

fn paths_with_keys(config: &ConfigTree, path: &ConfigPath, rule: KeyMatch) -> Vec<ConfigPath> {
    let all = matching(config, path, rule).into_iter();
    all.filter(|(_, node)| has_leaf(node)).map(|(at, _)| at).collect()
}

/// `revision` is `None` for an absent key.
fn check_index(run: &Run, revision: Option<u64>) -> Result<(), JobError> {
    let Args { path, expect_revision, .. } = Args::read(run.params());
    let found = revision.map_or(0, |it| index_of(&run.state(), it));
    match expect_revision.filter(|it| u64::try_from(*it) != Ok(found)) {
        Some(expected) => Err(JobError::Caused {
            cause: FailureCause::IndexDiffers,
            text: format!("the index of {path} is {found}, not {expected}"),
            output: Some(json!({INDEX_OUTPUT: found})),
        }),
        None => Ok(()),
    }
}

/// The paths to delete for `match`.
pub(crate) fn paths_to_delete(run: &Run, rule: KeyMatch) -> Result<Vec<ConfigPath>, JobError> {
    let path = Args::read(run.params()).path;
    let revision = run.last_change_revision(&path);
    let paths = paths_with_keys(&run.config(), &path, rule);
    if !paths.is_empty() {
        check_index(run, revision)?;
    }
    // Rights and approvals were checked for the paths that the job has locked.
    let job = run.environment().own_job();
    let is_locked = |at: &ConfigPath| {
        let covers = |lock: &str| tiebeam_proto::path::covers(lock, at.as_str());
        job.as_ref().is_none_or(|job| job.locks.iter().any(|lock| covers(&lock.path)))
    };
    if !paths.iter().all(is_locked) {
        return Err(JobError::Conflict("a new key has this prefix too; call again".to_owned()));
    }
    Ok(paths)
}

/// The types that the innermost schema with a `type` allows at `path`.
fn schema_types(run: &Run, path: &ConfigPath) -> Vec<String> {
    let mut schemas = run.schemas(path);
    schemas.retain(|(at, _)| at.covers(path));
    schemas.sort_by_key(|(at, _)| at.depth());
    let types = schemas.iter().rev().find_map(|(at, schema)| {
        let resolve = |part| resolve_reference(schema, part);
        let mut part = resolve(schema);
        for name in path.segments().skip(at.depth()) {
            let below = part["properties"].get(&*name).or_else(|| {
                part.get("additionalProperties").filter(|_| part["patternProperties"].is_null())
            });
            part = resolve(below?);
        }
        types_of(part)
    });
    types.unwrap_or_default()
}

fn types_of(schema: &Value) -> Option<Vec<String>> {
    if let Some(named) = schema.get("type") {
        return Some(
            one_or_many(named).iter().filter_map(Value::as_str).map(str::to_owned).collect(),
        );
    }
    let values = match schema.get("const") {
        Some(only) => vec![only],
        None => one_or_many(schema.get("enum")?).iter().collect(),
    };
    let types = values.into_iter().filter_map(|it| typed_as(it).or(it.as_str().map(|_| "string")));
    Some(BTreeSet::from_iter(types).into_iter().map(str::to_owned).collect())
}

fn resolve_reference<'a>(schema: &'a Value, part: &'a Value) -> &'a Value {
    let pointer = part["$ref"].as_str().and_then(|it| it.strip_prefix('#'));
    pointer.and_then(|it| schema.pointer(it)).unwrap_or(part)
}

/// The type of a value that is stored typed, and not as text.
fn typed_as(value: &Value) -> Option<&'static str> {
    match value {
        Value::Number(_) => Some("number"),
        Value::Bool(_) => Some("boolean"),
        Value::Array(_) => Some("array"),
        _ => None,
    }
}

/// The type that a typed word should get at `path`, if that is a secret. It is the stored secret's
/// type where the schema allows that.
pub(crate) fn type_of_secret(run: &Run, path: &ConfigPath) -> Option<String> {
    let config = run.config();
    secret_paths(&config, path, &Value::Null).first()?;
    let sealed = config.get(path).map(|node| node.to_sealed_value()).unwrap_or_default();
    let stored = sealed_ciphertext(&sealed).and_then(|it| run.secrets().open(it).ok());
    let stored = stored.and_then(|it| typed_as(&it).or(it.is_object().then_some("object")));
    let allowed =
        Vec::from_iter(schema_types(run, path).iter().map(|it| it.replace("integer", "number")));
    let mut wanted = stored.into_iter().chain(["string"]).map(str::to_owned).chain(allowed.clone());
    wanted.find(|it| allowed.is_empty() || allowed.contains(it))
}

/// The value to store for `as_text`. A read of it gives the same text.
pub(crate) fn value_of_text(
    run: &Run,
    path: &ConfigPath,
    value: Option<&Value>,
) -> Result<Value, JobError> {
    let text = value.and_then(Value::as_str).unwrap_or_default();
    let (revision, config, state) = (run.last_change_revision(path), run.config(), run.state());
    // A key that this job has deleted keeps its type.
    let stored = || state.config.get(path).filter(|node| node.as_map().is_none());
    let old = match config.get(path).or_else(stored).map(|node| &**node) {
        Some(TreeNode::Leaf(leaf)) => Some(&leaf.value),
        Some(map) if has_leaf(map) => {
            let why = "has keys below it, so it cannot have a value: delete them first";
            return Err(JobError::Failed(format!("{path} {why}")));
        }
        _ => None,
    };
    check_index(run, old.and(revision))?;
    let allowed = schema_types(run, path);
    let allowed = allowed.iter().map(|it| if it == "integer" { "number" } else { it.as_str() });
    let mut types = Vec::from_iter(allowed.filter(|it| !matches!(*it, "null" | "object")));
    if types.is_empty() {
        types.push(old.and_then(typed_as).unwrap_or("string"));
    }
    let is_text = types.contains(&"string");
    let typed = serde_json::from_str::<Value>(text).ok().filter(|value| {
        let is_wanted =
            |kind| types.contains(&kind) && (!is_text || old.and_then(typed_as).is_some());
        typed_as(value).is_some_and(is_wanted)
            && integers_fit_i64(value)
            && serde_json::to_string(value).is_ok_and(|it| it == text)
    });
    typed.or_else(|| is_text.then(|| text.into())).ok_or_else(|| {
        JobError::Failed(format!(
            "{path} has the type {}: give that as compact JSON, with sorted keys and whole numbers \
             of 64 bits, or change the type with `tiebeam config set`",
            types.join(" or ")
        ))
    })
}

/// Marks the failure of a write of text if a size limit explains it.
pub(crate) fn check_size(run: &Run, written: Result<(), JobError>) -> Result<(), JobError> {
    if !Args::read(run.params()).as_text {
        return written;
    }
    let error = match written {
        Err(error) if error.cause() != Some(FailureCause::TooLarge) => return Err(error),
        written => written.and_then(|()| run.check_size()),
    };
    error.map_err(|error| JobError::Caused {
        cause: FailureCause::TooLarge,
        text: error.to_string(),
        output: Some(json!({TOO_LARGE_OUTPUT: true})),
    })
}
