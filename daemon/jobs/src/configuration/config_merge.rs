//! `config_merge`: merges a patch below `app`.

use crate::configuration::app_section_writes::{
    check_app_path, check_expected_revision, child_path, commitment_digest, params_to_redact,
    path_write_lock, refuse_reserved_key, write_value_sealing_secrets,
};
use crate::error::invalid_param;
use crate::{Job, JobError, Run};
use serde_json::{Value, json};
use tiebeam_core::job_declaration::{JobDeclaration, Param, ParamType, Params};
use tiebeam_core::{ConfigPath, config_tree};
use tiebeam_proto::RpcError;

pub(crate) static JOB: Job = Job {
    declaration: JobDeclaration {
        name: "config_merge",
        group: "configuration",
        summary: "Merge a map into the `app` section of the configuration",
        description: "Follows RFC 7396: maps are merged, `null` removes a key, and any other \
            value replaces the existing one. Keys that the map does not name are unchanged, \
            including secrets. With `expect_revision`, the job ends in `conflict` unless the \
            last change at or below the path was in that revision (0 means that the path \
            must not exist). With `nulls: keep`, a null is stored like any other value, as \
            in an imported file. Returns the diff.",
        params: &[
            Param::mandatory(
                "path",
                ParamType::Path,
                "the path to merge into, below `app`, such as app/web",
            ),
            Param::mandatory(
                "value",
                ParamType::Dict,
                "the map to merge, in which a null value removes its key",
            ),
            Param::optional(
                "expect_revision",
                ParamType::Int,
                "the expected revision of the last change at or below the path, or 0 if the path \
                    must not exist",
            ),
            Param::optional(
                "nulls",
                ParamType::Line,
                "what a null does: `remove` removes the key, and `keep` stores the null as a \
                    value",
            ),
        ],
        examples: &[r#"{"path": "app/web", "value": {"port": 8081, "debug": null}}"#],
        locks: path_write_lock,
        extra_secrets: params_to_redact,
        precheck: check_params,
        ..JobDeclaration::MODIFY
    },
    run: |run| Box::pin(config_merge(run)),
};

fn check_params(params: &Params) -> Result<(), RpcError> {
    match params.get("nulls").and_then(Value::as_str) {
        None | Some("keep" | "remove") => check_app_path(params),
        Some(_) => Err(invalid_param("nulls", "`nulls` must be keep or remove")),
    }
}

async fn config_merge(run: Run) -> Result<Value, JobError> {
    let path = run.path_param("path");
    let patch = run.param("value").cloned().unwrap_or(Value::Null);
    refuse_reserved_key(&patch)?;
    check_expected_revision(&run, &path)?;
    let keep = run.str_param("nulls") == Some("keep");
    apply_patch(&run, &path, &patch, keep)?;
    Ok(json!(run.config_changes()))
}

/// Applies the patch, recursing only into existing maps. Each write is then as small as the patch,
/// and secrets that the patch does not name are never rewritten.
fn apply_patch(
    run: &Run,
    at: &ConfigPath,
    patch: &Value,
    keep_nulls: bool,
) -> Result<(), JobError> {
    let is_map = run.config().get(at).is_some_and(|node| node.as_map().is_some());
    let object = patch.as_object().filter(|_| is_map && commitment_digest(patch).is_none());
    let Some(object) = object else {
        let replacement =
            if keep_nulls { patch.clone() } else { config_tree::merge_patch(None, patch) };
        return write_value_sealing_secrets(run, at, replacement);
    };
    for (name, value) in object {
        let below = child_path(at, name)?;
        if keep_nulls || !value.is_null() {
            apply_patch(run, &below, value, keep_nulls)?;
        } else if run.has_config_path(&below) {
            run.remove_config(&below)?;
        }
    }
    Ok(())
}
