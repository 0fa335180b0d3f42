//! `config_merge`: merges a patch below `app`.

use crate::framework::error::invalid_param;
use crate::framework::params::{Strings, params};
use crate::shared::app_config_writes::{
    apply_patch, check_app_path, check_expected_revision, params_to_redact,
    refuse_sealed_secret_key, suspect_params, value_locks,
};
use crate::shared::config_path_permits::{covering_permits, revealable_paths};
use crate::shared::secret_answers;
use crate::{Job, JobError, Run};
use serde_json::{Value, json};
use tiebeam_core::ConfigPath;
use tiebeam_core::config::tree::merge_patch;
use tiebeam_core::job::declaration::{Declaration, Params};
use tiebeam_proto::RpcError;

params! { struct Args<'a> {
    /// the path to merge into, below `app`, such as app/web
    path: ConfigPath = mandatory(Path);
    /// the map to merge, in which a null value removes its key
    value: Option<&'a Value> = mandatory(Dict);
    /// the expected revision of the last change at or below the path, or 0 if the path must not
    /// exist
    expect_revision: Option<i64> = optional(Int);
    /// what a null does: `remove` removes the key, and `keep` stores the null as a value
    nulls: Option<&'a str> = optional(Line);
    secrets: Strings<'a> = secret_answers::Args::secrets;
    plain: Strings<'a> = secret_answers::Args::plain;
}}

pub(crate) static JOB: Job = Job {
    declaration: Declaration {
        name: "config_merge",
        group: "configuration",
        summary: "Merge a map into the `app` section of the configuration",
        description: "Follows RFC 7396: maps are merged, `null` removes a key, and any other \
            value replaces the existing one. Keys that the map does not name are unchanged, \
            including secrets. With `expect_revision`, the job ends in `conflict` unless the \
            last change at or below the path was in that revision (0 means that the path \
            must not exist). With `nulls: keep`, a null is stored like any other value, as \
            in an imported file. Returns the diff.",
        params: Args::PARAMS,
        examples: &[r#"{"path": "app/web", "value": {"port": 8081, "debug": null}}"#],
        locks: value_locks,
        state_check: |state, _, params| secret_answers::check_values(state, params),
        extra_secrets: params_to_redact,
        suspect_params: |state, params| suspect_params(state, params, merge_patch),
        precheck: check_params,
        scope: Some(|state, caller, params| {
            covering_permits("config_merge", state, caller, params)
        }),
        has_volatile_preview: true,
        ..Declaration::MODIFY
    },
    run: |run| Box::pin(config_merge(run)),
};

fn check_params(params: &Params) -> Result<(), RpcError> {
    match Args::read(params).nulls {
        None | Some("keep" | "remove") => check_app_path(params),
        Some(_) => Err(invalid_param("nulls", "`nulls` must be keep or remove")),
    }
}

async fn config_merge(run: Run) -> Result<Value, JobError> {
    let args = Args::read(run.params());
    let path = args.path;
    let patch = args.value.cloned().unwrap_or(Value::Null);
    refuse_sealed_secret_key(&patch)?;
    check_expected_revision(&run, &path)?;
    let keep = args.nulls == Some("keep");
    secret_answers::store(&run, || {
        apply_patch(&run, &path, &patch, keep, &revealable_paths(&run))
    })?;
    Ok(json!(run.config_changes()))
}
