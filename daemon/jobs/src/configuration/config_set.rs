//! `config_set`: sets a value below `app`.

use crate::framework::params::{Strings, params};
use crate::shared::app_config_writes::{
    check_app_path, check_expected_revision, refuse_sealed_secret_key, setting, write_values,
};
use crate::shared::config_path_permits::revealable_paths;
use crate::shared::value_jobs::{self, WritesValues};
use crate::shared::{key_writes, secret_answers};
use crate::{Job, JobError, Run};
use serde_json::Value;
use tiebeam_core::job::declaration::{Declaration, Params};
use tiebeam_core::job::overwrite;
use tiebeam_core::job::value_access::ValueAccess;
use tiebeam_core::raft_proposal::PlannedStateWrite;
use tiebeam_core::{ConfigPath, ConfigTree, State};

params! { struct Args<'a> {
    /// the path to set, below `app`, such as app/web/port
    path: ConfigPath = mandatory(Path);
    /// any value: 80, true, a string, a list or a map
    value: Option<&'a Value> = mandatory(Object);
    /// the expected revision of the last change at or below the path, or 0 if the path must not
    /// exist
    expect_revision: Option<i64> = optional(Int);
    secrets: Strings<'a> = secret_answers::Args::secrets;
    plain: Strings<'a> = secret_answers::Args::plain;
    recheck: bool = secret_answers::Args::recheck;
    remove_secrets: bool = secret_answers::Args::remove_secrets;
    /// keep none of the old secrets of this path, so that no undo brings a leaked one back
    forget_old: bool = optional(Bool);
    as_text: bool = key_writes::Args::as_text;
}}

impl WritesValues for Args<'_> {
    fn access<'a>(_: &ConfigTree, params: &'a Params) -> ValueAccess<'a> {
        let Args { path, value, .. } = Args::read(params);
        ValueAccess::setting(path, value)
    }
}

pub(crate) static JOB: Job = Job {
    declaration: Declaration {
        name: "config_set",
        summary: "Set a value in the `app` section of the configuration",
        description: "Replaces the value at `path` and creates any missing parent maps. With \
            `expect_revision`, the job ends in `conflict` unless the last change at or below \
            the path was in that revision (0 means that the path must not exist). A value \
            is encrypted if its path is in `secrets`, is marked as secret, or has a secret. A new \
            value that looks like a secret is refused unless it is encrypted or `plain`. A secret \
            is left unchanged if you pass the salted hash that `config_get` shows. A map that \
            lacks a stored secret is refused without `remove_secrets`. Returns the diff.",
        params: Args::PARAMS,
        examples: &[r#"{"path": "app/web/port", "value": 8080}"#],
        state_check: |state, caller, params| {
            let access = Args::access(&state.config, params);
            let checked = key_writes::check_call(state, params)
                .and_then(|()| secret_answers::check_values(state, params, &access));
            checked.map_err(|error| key_writes::explain_secret(state, caller, params, error))
        },
        precheck: check_app_path,
        may_overwrite,
        takes_configuration: true,
        ..value_jobs::declaration::<Args>()
    },
    run: |run| Box::pin(config_set(run)),
};

fn may_overwrite(state: &State, params: &Params) -> bool {
    let args = Args::read(params);
    let old = overwrite::replaceable(&state.config, &args.path);
    args.expect_revision.is_none()
        && old.zip(args.value).is_some_and(|(old, new)| {
            old != new && (args.as_text || overwrite::is_same_type(old, new))
        })
}

async fn config_set(run: Run) -> Result<Value, JobError> {
    let args = Args::read(run.params());
    let path = args.path;
    let value = if args.as_text {
        key_writes::value_of_text(&run, &path, args.value)?
    } else {
        check_expected_revision(&run, &path)?;
        args.value.cloned().unwrap_or(Value::Null)
    };
    refuse_sealed_secret_key(&value)?;
    let writes = setting(vec![(path.clone(), &value)]);
    let write = || write_values(&run, &writes, &revealable_paths(&run));
    let access = ValueAccess::setting(path.clone(), args.value);
    key_writes::check_size(&run, secret_answers::store(&run, &access, write))?;
    if args.forget_old {
        run.add_state_write(PlannedStateWrite::ForgetSecrets { path: path.to_string() });
    }
    let is_typed =
        run.environment().own_job().is_none_or(|job| run.state().has_number_types_of(job.sequence));
    if is_typed && !value.is_object() {
        run.set_number_types(&path, &value)?;
    }
    Ok(run.diff_output())
}
