//! `config_set`: sets a value below `app`.

use crate::framework::params::params;
use crate::shared::app_config_writes::{
    check_app_path, check_expected_revision, params_to_redact, path_param_write_lock,
    refuse_sealed_secret_key, suspect_params, write_value_sealing_secrets,
};
use crate::shared::config_path_permits::{covering_permits, revealable_paths};
use crate::{Job, JobError, Run};
use serde_json::{Value, json};
use tiebeam_core::ConfigPath;
use tiebeam_core::job::declaration::Declaration;

params! { struct Args<'a> {
    /// the path to set, below `app`, such as app/web/port
    path: ConfigPath = mandatory(Path);
    /// any value: 80, true, a string, a list or a map
    value: Option<&'a Value> = mandatory(Object);
    /// the expected revision of the last change at or below the path, or 0 if the path must not
    /// exist
    expect_revision: Option<i64> = optional(Int);
}}

pub(crate) static JOB: Job = Job {
    declaration: Declaration {
        name: "config_set",
        group: "configuration",
        summary: "Set a value in the `app` section of the configuration",
        description: "Replaces the value at `path` and creates any missing parent maps. With \
            `expect_revision`, the job ends in `conflict` unless the last change at or below \
            the path was in that revision (0 means that the path must not exist). Values \
            that a schema marks as secret are encrypted. A secret is left unchanged if you \
            pass the salted hash that `config_get` shows. Returns the diff.",
        params: Args::PARAMS,
        examples: &[r#"{"path": "app/web/port", "value": 8080}"#],
        locks: path_param_write_lock,
        extra_secrets: params_to_redact,
        suspect_params: |state, params| suspect_params(state, params, |_, value| value.clone()),
        precheck: check_app_path,
        scope: Some(|state, caller, params| covering_permits("config_set", state, caller, params)),
        has_volatile_preview: true,
        ..Declaration::MODIFY
    },
    run: |run| Box::pin(config_set(run)),
};

async fn config_set(run: Run) -> Result<Value, JobError> {
    let args = Args::read(run.params());
    let path = args.path;
    let value = args.value.cloned().unwrap_or(Value::Null);
    refuse_sealed_secret_key(&value)?;
    check_expected_revision(&run, &path)?;
    write_value_sealing_secrets(&run, &path, value, &revealable_paths(&run))?;
    let is_typed =
        run.environment().own_job().is_none_or(|job| run.state().has_number_types_of(job.sequence));
    if is_typed && let Some(leaf) = args.value.filter(|it| !it.is_object()) {
        run.set_number_types(&path, leaf)?;
    }
    Ok(json!(run.config_changes()))
}
