//! `config_schema_set`: sets the JSON Schema of a path below `app`.

use crate::framework::error::{invalid_param, list_some};
use crate::framework::params::{Strings, params};
use crate::shared::app_config_writes::check_app_path;
use crate::shared::config_path_permits::{
    MARK_SECRETS, check_size_of_marks, permits_covering_all, permitted_paths,
};
use crate::shared::{secret_marks, wildcards};
use crate::{Job, JobError, Run};
use serde_json::{Value, json};
use tiebeam_core::config::validation::keywords;
use tiebeam_core::job::declaration::{Declaration, Params};
use tiebeam_core::job::path_lock::PathLock;
use tiebeam_core::{ConfigPath, ConfigTree, config};
use tiebeam_proto::RpcError;
use tiebeam_proto::limits::CONFIG_LIMITS;
use tiebeam_proto::nearest::nearest;

params! { struct Args<'a> {
    /// the path that the schema applies to, below `app`, such as app/web
    path: ConfigPath = mandatory(Path);
    /// a JSON Schema, or null to remove the current one
    schema: Option<&'a Value> = mandatory(Object).with_alternative_params(&["secrets"]);
    /// paths at or below `path` to mark as secret; the present schemas keep their other rules
    secrets: Strings<'a> = optional(Lines);
}}

pub(crate) static JOB: Job = Job {
    declaration: Declaration {
        name: "config_schema_set",
        group: "configuration",
        summary: "Set the schema for a path in the `app` section",
        description: "Stores a JSON Schema (draft 2020-12) for the value at `path`. From then on, \
            changes that violate the schema are refused. `null` removes the schema. The job \
            is refused if the current value violates it. `\"secret\": true` (or \
            `\"writeOnly\": true`) marks a value as secret: it is validated and encrypted \
            when it is set, and is shown as a salted hash. These marks are read at \
            the top level of the schema and below `properties` and `additionalProperties`. A \
            mark outlasts its schema, and only `\"secret\": false` removes it. To mark a path \
            that has a value in clear, give `config_set` a new value with `secrets`. Returns the \
            diff.",
        params: Args::PARAMS,
        examples: &[
            r#"{"path": "app/web", "schema": {"type": "object", "properties":
                {"port": {"type": "integer"}, "password": {"type": "string", "secret": true}}}}"#,
            r#"{"path": "app/web", "schema": null}"#,
            r#"{"path": "app/web", "secrets": ["app/web/token"]}"#,
        ],
        locks: |_, params| {
            let covered = Args::read(params).path;
            vec![PathLock::read(covered.as_str()), PathLock::write("schemas")]
        },
        precheck: check_params,
        state_check: |state, _, params| refuse_wildcards(&state.config, params),
        scope: Some(|state, caller, params| {
            let secrets = secret_paths(params).ok().filter(|_| !params.contains_key("schema"));
            permits_covering_all(MARK_SECRETS, state, caller, &secrets.unwrap_or_default())
        }),
        ..Declaration::MODIFY
    },
    run: |run| Box::pin(config_schema_set(run)),
};

fn secret_paths(params: &Params) -> Result<Vec<ConfigPath>, RpcError> {
    let Args { path, secrets, .. } = Args::read(params);
    let parse = |text: &String| match ConfigPath::parse(text) {
        Ok(secret) if path.covers(&secret) && secret.depth() <= CONFIG_LIMITS.2 => Ok(secret),
        _ => {
            Err(RpcError::invalid("secrets", format!("give whole paths, such as {path}/password")))
        }
    };
    secrets.to_vec().iter().map(parse).collect()
}

pub(crate) fn refuse_spelt_out_secret(schema: &Value) -> Result<(), RpcError> {
    if keywords::spells_out_secret(schema) {
        let why = "a secret has a `default` or `const`, and a schema is stored in clear";
        return Err(RpcError::invalid("schema", why).hint("leave it out, and set the value"));
    }
    Ok(())
}

fn check_params(params: &Params) -> Result<(), RpcError> {
    Args::read(params).schema.map(refuse_spelt_out_secret).transpose()?;
    check_app_path(params)?;
    secret_paths(params)?;
    match Args::read(params).schema {
        Some(Value::Null | Value::Bool(_) | Value::Object(_)) | None => Ok(()),
        Some(_) => Err(invalid_param("schema", "`schema` must be a JSON Schema (a map) or null")),
    }
}

/// A schema with `*` that is stored already can be changed and removed.
fn refuse_wildcards(config: &ConfigTree, params: &Params) -> Result<(), RpcError> {
    let Args { path, schema, secrets } = Args::read(params);
    if schema != Some(&Value::Null) && secret_marks::stored_at(config, &path).is_none() {
        wildcards::refuse(config, "path", path.as_str())?;
    }
    secrets.iter().try_for_each(|secret| wildcards::refuse(config, "secrets", secret))
}

async fn config_schema_set(run: Run) -> Result<Value, JobError> {
    let args = Args::read(run.params());
    let (config, secrets) = (run.config(), secret_paths(run.params())?);
    let schemas = match args.schema {
        Some(Value::Null) => {
            if secret_marks::stored_at(&config, &args.path).is_none() {
                run.warn(format!("there was no schema for {}", args.path));
            }
            secret_marks::replacing(&run.state(), [(args.path, None)].into())
        }
        Some(schema) => {
            check_schema(&args.path, schema)?;
            check_keywords(schema)?;
            let schema = checking_formats(schema.clone());
            secret_marks::replacing(&run.state(), [(args.path, Some(schema))].into())
        }
        None => {
            let permitted = permitted_paths(&run, MARK_SECRETS);
            secret_marks::schemas_with(&run, Some(&args.path), &secrets, permitted.as_ref())?
        }
    };
    for (covered, schema) in &schemas {
        run.depend_on(covered);
        let clear =
            schema.iter().flat_map(|it| plaintext_secret_paths(&config, covered, it)).next();
        if let Some(at) = clear {
            return Err(JobError::Failed(format!(
                "{at} holds a value in clear, and the history keeps it: first set a new one with \
                 `tiebeam config set --secret`"
            )));
        }
    }
    secret_marks::write(&run, &schemas)?;
    check_size_of_marks(&run, &[MARK_SECRETS], &secrets)?;
    Ok(json!(run.config_changes()))
}

/// Refuses the keywords of a new schema that would check nothing.
pub(crate) fn check_keywords(schema: &Value) -> Result<(), JobError> {
    let unknown = keywords::without_effect(schema);
    let Some(first) = unknown.first() else { return Ok(()) };
    let remedy = match nearest(first, keywords::known()) {
        _ if *first == "secret" => "`secret` takes true or false, without quotes".to_owned(),
        Some(meant) => format!("Did you mean `{meant}`?"),
        None => "The keys of a map belong below `properties`".to_owned(),
    };
    Err(JobError::Failed(format!(
        "`schema` has a keyword that would check nothing: {}. A keyword of your own needs the \
         prefix `x-`. {remedy}",
        list_some(&Vec::from_iter(unknown.iter().map(|it| it.escape_debug())), 20)
    )))
}

/// A new schema as it is stored.
pub(crate) fn checking_formats(mut schema: Value) -> Value {
    if keywords::has_format(&schema)
        && let Some(rules) = schema.as_object_mut()
    {
        rules.entry(keywords::CHECK_FORMATS).or_insert(true.into());
    }
    schema
}

/// Checks a schema that a caller gives.
pub(crate) fn check_schema(covered: &ConfigPath, wanted: &Value) -> Result<(), JobError> {
    config::validation::check_schema_limits(covered, wanted)
        .and_then(|()| config::validation::check_schema(covered, wanted))
        .map_err(|why| JobError::failed(why.to_string()))?;
    if has_ignored_secret_mark(wanted) {
        return Err(JobError::failed(
            "a secret can only be marked at the top of the schema and below `properties` and \
             `additionalProperties`: elsewhere the mark would not be seen",
        ));
    }
    Ok(())
}

/// The config paths that currently hold a plaintext value although the schema `wanted` marks them
/// as secret. `covered` is the path that the schema applies to.
pub(crate) fn plaintext_secret_paths(
    config: &ConfigTree,
    covered: &ConfigPath,
    wanted: &Value,
) -> Vec<ConfigPath> {
    let Some(node) = config.get(covered) else { return Vec::new() };
    if config::validation::is_secret(wanted) {
        return Vec::from_iter((!node.is_sealed()).then(|| covered.clone()));
    }
    // Only a mark for all other keys needs a walk over the whole map.
    let names = match config::validation::has_secret_mark(&wanted["additionalProperties"]) {
        true => Vec::from_iter(node.children().map(|(name, _)| &**name)),
        false => secret_marks::properties(wanted).map(|(name, _)| &**name).collect(),
    };
    let below = names.into_iter().filter_map(|it| Some((it, secret_marks::subschema(wanted, it)?)));
    below.flat_map(|(name, it)| plaintext_secret_paths(config, &covered.child(name), it)).collect()
}

/// Whether the schema marks a value as secret (`"secret": true` or `"writeOnly": true`) in a place
/// where [`config::validation::collect_secret_paths`] does not look.
fn has_ignored_secret_mark(wanted: &Value) -> bool {
    let Some(object) = wanted.as_object().filter(|_| !config::validation::is_secret(wanted)) else {
        return false;
    };
    object.iter().any(|(keyword, below)| match keyword.as_str() {
        "properties" => {
            below.as_object().is_some_and(|all| all.values().any(has_ignored_secret_mark))
        }
        "additionalProperties" => has_ignored_secret_mark(below),
        "default" | "const" | "enum" | "examples" => false,
        _ => config::validation::has_secret_mark(below),
    })
}
