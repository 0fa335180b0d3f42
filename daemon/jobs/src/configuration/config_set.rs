//! `config_set`: sets a value below `app`.

use crate::configuration::app_section::{
    check_app_path, conceal_value, expect_revision, refuse_reserved, write_lock, write_value,
};
use crate::{Job, JobError, Run};
use serde_json::{Value, json};
use tiebeam_core::declaration::{Declaration, Param, ParamType};

pub(crate) static JOB: Job = Job {
    declaration: Declaration {
        name: "config_set",
        group: "configuration",
        summary: "Set a value in the `app` section of the configuration",
        description: "Replaces the value at `path` and creates any missing parent maps. With \
            `expect_revision`, the job ends in `conflict` unless the last change at or below \
            the path was in that revision (0 means that the path must not exist). Values \
            that a schema marks as secret are encrypted. A secret is left unchanged if you \
            pass its commitment, the hash that `config_get` shows. Returns the diff.",
        params: &[
            Param::mandatory(
                "path",
                ParamType::Path,
                "the path to set, below `app`, such as app/web/port",
            ),
            Param::mandatory(
                "value",
                ParamType::Object,
                "any value: 80, true, a string, a list or a map",
            ),
            Param::optional(
                "expect_revision",
                ParamType::Int,
                "the expected revision of the last change at or below the path, or 0 if the path \
                    must not exist",
            ),
        ],
        examples: &[r#"{"path": "app/web/port", "value": 8080}"#],
        locks: write_lock,
        extra_secrets: conceal_value,
        precheck: check_app_path,
        ..Declaration::MODIFY
    },
    run: |run| Box::pin(config_set(run)),
};

async fn config_set(run: Run) -> Result<Value, JobError> {
    let path = run.path_param("path");
    let value = run.param("value").cloned().unwrap_or(Value::Null);
    refuse_reserved(&value)?;
    expect_revision(&run, &path)?;
    write_value(&run, &path, value)?;
    Ok(json!(run.changes()))
}
