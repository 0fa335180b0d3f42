//! `config_change`: sets and deletes several paths below `app` in one revision, with conditions.

use super::config_delete;
use crate::framework::params::{Strings, params};
use crate::shared::app_config_writes::{refuse_sealed_secret_key, setting, write_values};
use crate::shared::config_path_permits::revealable_paths;
use crate::shared::value_jobs::{self, WritesValues};
use crate::shared::{key_writes, secret_answers};
use crate::{Job, JobError, Run};
use serde_json::Value;
use std::collections::BTreeSet;
use tiebeam_core::job::declaration::{Caller, Declaration, Params};
use tiebeam_core::job::value_access::ValueAccess;
use tiebeam_core::{ConfigPath, ConfigTree, State, feature_level};
use tiebeam_proto::error::shown;
use tiebeam_proto::limits::CHANGE_PATHS_MAX;
use tiebeam_proto::{ErrorCode, FailureCause, RpcError};

params! { struct Args<'a> {
    /// the new value of each path
    set: Option<&'a Params> = optional(Dict);
    /// the paths to delete
    delete: Strings<'a> = optional(Lines);
    /// for each path, the expected revision of the last change at or below it, or 0 if the path
    /// must not exist
    expect: Option<&'a Params> = optional(Dict);
    secrets: Strings<'a> = secret_answers::Args::secrets;
    plain: Strings<'a> = secret_answers::Args::plain;
    recheck: bool = secret_answers::Args::recheck;
    remove_secrets: bool = secret_answers::Args::remove_secrets;
    /// treat the values as the texts of keys of Consul's API, as `config_set` does. They may then
    /// overlap the paths of `delete`, which go first
    as_text: bool = optional(Bool);
}}

fn parse(text: &str) -> ConfigPath {
    ConfigPath::parse(text).unwrap_or_default()
}

impl WritesValues for Args<'_> {
    fn access<'a>(_: &ConfigTree, params: &'a Params) -> ValueAccess<'a> {
        let args = Args::read(params);
        ValueAccess {
            set: args.set.into_iter().flatten().map(|(at, it)| (parse(at), Some(it))).collect(),
            delete: args.delete.iter().map(parse).collect(),
            read: args.expect.into_iter().flatten().map(|(at, _)| parse(at)).collect(),
            param: Args::set.name,
            ..ValueAccess::default()
        }
    }
}

pub(crate) static JOB: Job = Job {
    declaration: Declaration {
        name: "config_change",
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
        precheck: check_params,
        state_check: check_call,
        permit_rule: "one permit must allow config_set for all paths of `set`, config_delete for \
            `delete`, and config_get for `expect`",
        since_level: feature_level::SEVERAL_PATHS,
        takes_configuration: true,
        ..value_jobs::declaration::<Args>()
    },
    run: |run| Box::pin(config_change(run)),
};

fn check_call(state: &State, caller: Caller<'_>, params: &Params) -> Result<(), RpcError> {
    let access = Args::access(&state.config, params);
    let mut checked = secret_answers::check_values(state, params, &access);
    if Args::read(params).as_text {
        if state.feature_level < feature_level::LEASES {
            return Err(RpcError::not_in_this_version("as_text"));
        }
        for (path, value) in access.given() {
            if !value.is_string() {
                return Err(RpcError::invalid("set", "with `as_text` each value must be a string"));
            }
            checked = checked
                .and_then(|()| key_writes::check_text_of_list(state, params, path, Some(value)));
        }
    }
    checked.map_err(|error| key_writes::explain_secret(state, caller, params, error))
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
    let set = args.set.into_iter().flatten().map(|(path, _)| path.as_str());
    let expect = args.expect.into_iter().flatten().map(|(path, _)| path.as_str());
    let all = set.clone().chain(args.delete.iter()).chain(expect).map(parse);
    if BTreeSet::from_iter(all).len() > CHANGE_PATHS_MAX {
        let why =
            format!("a change has at most {CHANGE_PATHS_MAX} paths: set a map at their parent");
        return Err(RpcError::invalid("set", why));
    }
    let mut written: Vec<(&str, ConfigPath)> = Vec::new();
    let set = set.map(|path| ("set", path));
    for (field, text) in set.chain(args.delete.iter().map(|path| ("delete", path))) {
        let path = check_path(field, text)?;
        let mut others = written.iter().filter(|it| !args.as_text || it.0 == field).map(|it| &it.1);
        if let Some(other) = others.find(|it| it.covers(&path) || path.covers(it)) {
            return Err(RpcError::invalid(field, format!("{other} and {path} overlap: keep one")));
        }
        written.push((field, path));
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
    let access = Args::access(&run.config(), run.params());
    let describe = |(path, expected): (&String, &Value)| {
        let path = parse(path);
        let found = run.last_change_revision(&path).unwrap_or(0);
        (*expected != found)
            .then(|| format!("the last change at {path} was in revision {found}, not {expected}"))
    };
    let conditions = Args::read(run.params()).expect.into_iter().flatten();
    let conflicts = Vec::from_iter(conditions.filter_map(describe));
    if !conflicts.is_empty() {
        return Err(JobError::caused(FailureCause::IndexDiffers, conflicts.join("; ")));
    }
    access.delete.iter().try_for_each(|path| config_delete::delete(&run, path))?;
    let mut given = access.given();
    let texts = given.iter().filter(|_| Args::read(run.params()).as_text);
    let typed = texts.map(|(path, text)| key_writes::value_of_text(&run, path, Some(text)));
    let typed = typed.collect::<Result<Vec<_>, _>>()?;
    given.iter_mut().zip(&typed).for_each(|((_, value), typed)| *value = typed);
    let stored = secret_answers::store(&run, &access, || {
        given.iter().try_for_each(|(_, value)| refuse_sealed_secret_key(value))?;
        write_values(&run, &setting(given.clone()), &revealable_paths(&run))?;
        let mut leaves = given.iter().filter(|(_, value)| !value.is_object());
        leaves.try_for_each(|(path, value)| run.set_number_types(path, value))
    });
    key_writes::check_size(&run, stored)?;
    Ok(run.diff_output())
}
