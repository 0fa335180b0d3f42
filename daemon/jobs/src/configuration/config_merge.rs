//! `config_merge`: merges a patch below `app`.

use crate::framework::error::invalid_param;
use crate::framework::params::{Strings, params};
use crate::shared::app_config_writes::{
    apply_patch, check_app_path, check_expected_revision, may_record, refuse_sealed_secret_key,
    writes_of_patch,
};
use crate::shared::config_path_permits::revealable_paths;
use crate::shared::secret_answers;
use crate::shared::value_jobs::{self, WritesValues};
use crate::{Job, JobError, Run};
use serde_json::Value;
use tiebeam_core::job::declaration::{Declaration, Params};
use tiebeam_core::job::path_lock::PathLock;
use tiebeam_core::job::value_access::ValueAccess;
use tiebeam_core::{ConfigPath, ConfigTree, State};
use tiebeam_proto::RpcError;

/// A record lists each lock.
const KEY_LOCKS_MAX: usize = 16;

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
    recheck: bool = secret_answers::Args::recheck;
    remove_secrets: bool = secret_answers::Args::remove_secrets;
}}

impl WritesValues for Args<'_> {
    fn access<'a>(_: &ConfigTree, params: &'a Params) -> ValueAccess<'a> {
        let Args { path, value, nulls, .. } = Args::read(params);
        let null_removes = nulls != Some("keep");
        ValueAccess { merges: true, null_removes, ..ValueAccess::setting(path, value) }
    }
}

pub(crate) static JOB: Job = Job {
    declaration: Declaration {
        name: "config_merge",
        summary: "Merge a map into the `app` section of the configuration",
        description: "Follows RFC 7396: maps are merged, `null` removes a key, and any other \
            value replaces the existing one. Keys that the map does not name are unchanged, \
            including secrets. With `expect_revision`, the job ends in `conflict` unless the \
            last change at or below the path was in that revision (0 means that the path \
            must not exist). With `nulls: keep`, a null is stored like any other value, as \
            in an imported file. Returns the diff.",
        params: Args::PARAMS,
        examples: &[r#"{"path": "app/web", "value": {"port": 8081, "debug": null}}"#],
        locks,
        suspect_params,
        precheck: check_params,
        takes_configuration: true,
        ..value_jobs::declaration::<Args>()
    },
    run: |run| Box::pin(config_merge(run)),
};

fn check_params(params: &Params) -> Result<(), RpcError> {
    match Args::read(params).nulls {
        None | Some("keep" | "remove") => check_app_path(params),
        Some(_) => Err(invalid_param("nulls", "`nulls` must be keep or remove")),
    }
}

/// A merge at `app` must not hold up the changes of other services. A record shows its locks, so
/// they name only keys that exist: a new one may be a part of a secret.
fn locks(state: &State, params: &Params) -> Vec<PathLock> {
    let args = Args::read(params);
    let names = args.value.and_then(Value::as_object).into_iter().flat_map(|patch| patch.keys());
    let keys = Vec::from_iter(names.take(KEY_LOCKS_MAX + 1).map(|name| args.path.child(name)));
    let is_narrow = (1..=KEY_LOCKS_MAX).contains(&keys.len())
        && args.expect_revision.is_none()
        && keys.iter().all(|key| state.config.get(key).is_some());
    let access = Args::access(&state.config, params);
    if !is_narrow {
        return value_jobs::locks(state, params, &access);
    }
    let writes = keys.iter().map(|key| PathLock::write(key.as_str()));
    writes.chain(secret_answers::lock(state, params, &access)).collect()
}

fn suspect_params(state: &State, params: &Params) -> Vec<&'static str> {
    let Args { path, value, nulls, .. } = Args::read(params);
    let patch = value.unwrap_or_default();
    let writes = writes_of_patch(&state.config, &path, patch, nulls == Some("keep"));
    let may_record = writes.is_ok_and(|writes| may_record(&state.config, &writes));
    Vec::from_iter((!may_record).then_some("value"))
}

async fn config_merge(run: Run) -> Result<Value, JobError> {
    let args = Args::read(run.params());
    let path = args.path;
    let patch = args.value.cloned().unwrap_or(Value::Null);
    refuse_sealed_secret_key(&patch)?;
    check_expected_revision(&run, &path)?;
    let keep = args.nulls == Some("keep");
    secret_answers::store(&run, &Args::access(&run.config(), run.params()), || {
        apply_patch(&run, &path, &patch, keep, &revealable_paths(&run))
    })?;
    Ok(run.diff_output())
}
