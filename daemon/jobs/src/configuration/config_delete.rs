//! `config_delete`: deletes a path below `app`.

use crate::framework::params::params;
use crate::shared::app_config_writes::{
    check_app_path, check_expected_revision, path_param_write_lock,
};
use crate::shared::config_path_permits::covering_permits;
use crate::{Job, JobError, Run};
use serde_json::{Value, json};
use tiebeam_core::ConfigPath;
use tiebeam_core::job::declaration::Declaration;

params! { struct Args {
    /// the path to delete, below `app`, such as app/web/port
    path: ConfigPath = mandatory(Path);
    /// the expected revision of the last change at or below the path
    expect_revision: Option<i64> = optional(Int);
}}

pub(crate) static JOB: Job = Job {
    declaration: Declaration {
        name: "config_delete",
        group: "configuration",
        summary: "Delete a path from the `app` section of the configuration",
        description: "Deletes the value at `path` and everything below it. `app` itself remains \
            as an empty map. If the path does not exist, the job changes nothing and gives a \
            warning. With `expect_revision`, the job ends in `conflict` unless the last \
            change at or below the path was in that revision. `config_undo` restores \
            what was deleted. Returns the diff.",
        params: Args::PARAMS,
        examples: &[r#"{"path": "app/web/port"}"#],
        locks: path_param_write_lock,
        precheck: check_app_path,
        scope: Some(|state, caller, params| {
            covering_permits("config_delete", state, caller, params)
        }),
        has_volatile_preview: true,
        ..Declaration::MODIFY
    },
    run: |run| Box::pin(config_delete(run)),
};

async fn config_delete(run: Run) -> Result<Value, JobError> {
    let path = Args::read(run.params()).path;
    check_expected_revision(&run, &path)?;
    delete(&run, &path)?;
    Ok(json!(run.config_changes()))
}

pub(super) fn delete(run: &Run, path: &ConfigPath) -> Result<(), JobError> {
    if !run.has_config_path(path) {
        run.warn(format!("there was nothing at {path}"));
    } else if path.depth() == 1 {
        run.set_config(path, json!({}))?;
    } else {
        run.remove_config(path)?;
    }
    Ok(())
}
