//! `config_change`: sets and deletes several paths below `app` in one revision, with conditions.

use super::config_delete;
use crate::shared::app_config_writes::{
    may_be_secret, may_record, refuse_sealed_secret_key, setting, write_value_sealing_secrets,
};
use crate::shared::change_paths::{self, Args};
use crate::shared::config_path_permits::{change_permits, revealable_paths};
use crate::shared::secret_answers;
use crate::{Job, JobError, Run};
use serde_json::{Value, json};
use std::collections::BTreeSet;
use tiebeam_core::job::declaration::{Declaration, Params};
use tiebeam_core::job::path_lock::PathLock;
use tiebeam_core::{ConfigPath, State, feature_level};
use tiebeam_proto::error::shown;
use tiebeam_proto::limits::CHANGE_PATHS_MAX;
use tiebeam_proto::{ErrorCode, FailureCause, RpcError};

pub(crate) static JOB: Job = Job {
    declaration: Declaration {
        name: change_paths::JOB,
        group: "configuration",
        summary: "Set and delete several values in one revision",
        description: "Makes all of these changes below `app`, or none. The job ends in `conflict` \
            if a path of `expect` has another revision, and names each such path. Written paths \
            may not overlap. Schemas check only the result. One permit must allow `config_set` for \
            the paths of `set`, `config_delete` for `delete`, and `config_get` for `expect`. \
            Returns the diff.",
        params: Args::PARAMS,
        examples: &[
            r#"{"set": {"app/web/db": "db2", "app/db/on": "db2"}, "expect": {"app/ice": 0}}"#,
        ],
        locks,
        extra_secrets: |state, params| {
            Vec::from_iter(may_be_secret(state, params, || locks(state, params)).then_some("set"))
        },
        suspect_params,
        precheck: check_params,
        state_check: |state, _, params| secret_answers::check_values(state, params),
        scope: Some(|state, caller, params| {
            change_permits(change_paths::JOB, state, caller, params)
        }),
        has_volatile_preview: true,
        since_level: feature_level::SEVERAL_PATHS,
        takes_configuration: true,
        ..Declaration::MODIFY
    },
    run: |run| Box::pin(config_change(run)),
};

fn locks(state: &State, params: &Params) -> Vec<PathLock> {
    let args = Args::read(params);
    let written = BTreeSet::from_iter(args.written());
    let read = args.conditions().into_iter().filter(|(path, _)| !path.is_within(&written));
    let read = read.map(|(path, _)| PathLock::read(path.as_str()));
    let writes = written.iter().map(|path| PathLock::write(path.as_str()));
    writes.chain(read).chain(secret_answers::lock(state, params)).collect()
}

fn suspect_params(state: &State, params: &Params) -> Vec<&'static str> {
    let args = Args::read(params);
    let deleted = args.deleted().into_iter().map(|path| (path, None));
    let writes = deleted.chain(setting(args.values())).collect();
    Vec::from_iter((!may_record(&state.config, &writes)).then_some("set"))
}

fn check_path(field: &str, text: &str) -> Result<ConfigPath, RpcError> {
    let path = ConfigPath::parse(text)
        .map_err(|why| RpcError::invalid(field, format!("{:?} is no path: {why}", shown(text))))?;
    if path.section() != "app" {
        let error =
            RpcError::new(ErrorCode::Forbidden, format!("{} is not below `app`", shown(text)));
        return Err(error.field(field).hint("write each path from its top, such as app/web/port"));
    }
    Ok(path)
}

fn check_params(params: &Params) -> Result<(), RpcError> {
    let args = Args::read(params);
    if BTreeSet::from_iter(args.rights().into_iter().map(|it| it.1)).len() > CHANGE_PATHS_MAX {
        let why =
            format!("a change has at most {CHANGE_PATHS_MAX} paths: set a map at their parent");
        return Err(RpcError::invalid("set", why));
    }
    let mut written: Vec<ConfigPath> = Vec::new();
    let set = args.set.into_iter().flatten().map(|(path, _)| ("set", path.as_str()));
    for (field, text) in set.chain(args.delete.iter().map(|path| ("delete", path))) {
        let path = check_path(field, text)?;
        if let Some(other) = written.iter().find(|it| it.covers(&path) || path.covers(it)) {
            return Err(RpcError::invalid(field, format!("{other} and {path} overlap: keep one")));
        }
        written.push(path);
    }
    for (text, revision) in args.expect.into_iter().flatten() {
        let path = check_path("expect", text)?;
        if !revision.is_u64() {
            let why = format!("give the revision of {path} as a number, or 0 if it must be absent");
            return Err(RpcError::invalid("expect", why));
        }
    }
    if written.is_empty() {
        return Err(RpcError::invalid("set", "give a path in `set` or in `delete`"));
    }
    Ok(())
}

async fn config_change(run: Run) -> Result<Value, JobError> {
    let args = Args::read(run.params());
    let describe = |(path, expected): (ConfigPath, &Value)| {
        let found = run.last_change_revision(&path).unwrap_or(0);
        (*expected != found)
            .then(|| format!("the last change at {path} was in revision {found}, not {expected}"))
    };
    let conflicts = Vec::from_iter(args.conditions().into_iter().filter_map(describe));
    if !conflicts.is_empty() {
        return Err(JobError::caused(FailureCause::IndexDiffers, conflicts.join("; ")));
    }
    args.deleted().iter().try_for_each(|path| config_delete::delete(&run, path))?;
    let revealable = revealable_paths(&run);
    secret_answers::store(&run, || {
        for (path, value) in args.values() {
            refuse_sealed_secret_key(value)?;
            write_value_sealing_secrets(&run, &path, value.clone(), &revealable)?;
            if !value.is_object() {
                run.set_number_types(&path, value)?;
            }
        }
        Ok(())
    })?;
    Ok(json!(run.config_changes()))
}
