//! `config_delete`: deletes a path below `app`.

use crate::framework::params::params;
use crate::shared::app_config_writes::{check_app_path, check_expected_revision};
use crate::shared::key_writes;
use crate::shared::value_jobs::{self, WritesValues};
use crate::{Job, JobError, Run};
use serde_json::{Value, json};
use tiebeam_core::job::declaration::{Declaration, Params};
use tiebeam_core::job::value_access::ValueAccess;
use tiebeam_core::{ConfigPath, ConfigTree};
use tiebeam_proto::keys::KeyMatch;

params! { struct Args<'a> {
    /// the path to delete, below `app`, such as app/web/port
    path: ConfigPath = mandatory(Path);
    /// the expected revision of the last change at or below the path
    expect_revision: Option<i64> = optional(Int);
    r#match: Option<&'a str> = key_writes::Args::r#match;
}}

impl WritesValues for Args<'_> {
    fn access<'a>(config: &ConfigTree, params: &'a Params) -> ValueAccess<'a> {
        ValueAccess { delete: key_writes::matched_paths(config, params), ..ValueAccess::default() }
    }
}

pub(crate) static JOB: Job = Job {
    declaration: Declaration {
        name: "config_delete",
        summary: "Delete a path from the `app` section of the configuration",
        description: "Deletes the value at `path` and everything below it. `app` itself remains \
            as an empty map. If the path does not exist, the job changes nothing and gives a \
            warning. With `expect_revision`, the job ends in `conflict` unless the last \
            change at or below the path was in that revision. `config_undo` restores \
            what was deleted. Returns the diff.",
        params: Args::PARAMS,
        examples: &[r#"{"path": "app/web/port"}"#],
        state_check: |state, _, params| key_writes::check_call(state, params),
        precheck: check_app_path,
        ..value_jobs::declaration::<Args>()
    },
    run: |run| Box::pin(config_delete(run)),
};

async fn config_delete(run: Run) -> Result<Value, JobError> {
    let Args { path, r#match, .. } = Args::read(run.params());
    if let Some(rule) = r#match.and_then(KeyMatch::parse) {
        key_writes::paths_to_delete(&run, rule)?.iter().try_for_each(|it| delete(&run, it))?;
    } else {
        check_expected_revision(&run, &path)?;
        delete(&run, &path)?;
    }
    Ok(run.diff_output())
}

pub(super) fn delete(run: &Run, path: &ConfigPath) -> Result<(), JobError> {
    run.check_removable(path)?;
    if !run.has_config_path(path) {
        run.warn(format!("there was nothing at {path}"));
    } else if path.depth() == 1 {
        run.set_config(path, json!({}))?;
    } else {
        run.remove_config(path)?;
    }
    Ok(())
}
