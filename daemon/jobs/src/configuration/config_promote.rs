//! `config_promote`: makes the change of one revision again at another path.
//!
//! [`resolve`] names the target's paths at admission, so that rights, locks, approvals and the
//! record's team follow from the parameters, as they do for `config_change`.

use super::config_get::path_at_revision;
use super::promotion::{Edit, SourceChange, settle_renames};
use super::{config_delete, config_move};
use crate::framework::error::list_some;
use crate::framework::params::{Strings, params};
use crate::shared::app_config_writes::{setting, write_values};
use crate::shared::config_path_permits::{permits_covering_all, revealable_paths, value_permits};
use crate::shared::secret_answers;
use crate::shared::value_jobs::{self, WritesValues};
use crate::{Job, JobError, Run};
use serde_json::{Value, json};
use std::collections::BTreeSet;
use tiebeam_core::job::call_validation;
use tiebeam_core::job::declaration::{Caller, Declaration, Params};
use tiebeam_core::job::path_lock::PathLock;
use tiebeam_core::job::value_access::ValueAccess;
use tiebeam_core::{ConfigPath, ConfigTree, State, feature_level};
use tiebeam_proto::limits::CHANGE_PATHS_MAX;
use tiebeam_proto::phrases::NOTHING_AT;
use tiebeam_proto::{ErrorCode, FailureCause, RpcError};

params! { struct Args<'a> {
    /// the revision whose change is made again, as listed by config_log
    revision: u64 = mandatory(Int).with_minimum(0);
    /// the path within which that whole change lies, such as app/chat/staging
    from: ConfigPath = mandatory(Path);
    /// the path that gets the same change; it must exist
    to: ConfigPath = mandatory(Path);
    /// leave out the change's secrets, and promote the rest (default: false)
    skip_secrets: bool = optional(Bool);
    /// also write a value that the source no longer has, and replace the target's own list, map
    /// or renamed value (default: false)
    force: bool = optional(Bool);
    secrets: Strings<'a> = secret_answers::Args::secrets;
    plain: Strings<'a> = secret_answers::Args::plain;
    recheck: bool = secret_answers::Args::recheck;
    /// the job that made `revision`; the master fills this in
    job_id: Option<&'a str> = optional(JobId);
    /// the paths of the target that may get a value; the master fills this in
    set: Strings<'a> = optional(Lines);
    /// the paths of the target that may be deleted; the master fills this in
    delete: Strings<'a> = optional(Lines);
}}

impl WritesValues for Args<'_> {
    fn access<'a>(_: &ConfigTree, params: &'a Params) -> ValueAccess<'a> {
        let args = Args::read(params);
        let parse = |text: &str| ConfigPath::parse(text).unwrap_or_default();
        let mut set = Vec::from_iter(args.set.iter().map(|it| (parse(it), None)));
        if set.is_empty() && args.delete.is_empty() {
            set.push((args.to, None));
        }
        let delete = args.delete.iter().map(parse).collect();
        ValueAccess { set, delete, param: Args::revision.name, ..ValueAccess::default() }
    }
}

pub(crate) static JOB: Job = Job {
    declaration: Declaration {
        name: "config_promote",
        summary: "Make a change again at another path, as from staging in production",
        description: "Changes in `to` only what `revision` has changed in `from`. A move renames \
            the target's own value, and no secret is copied. The job is declined if the source no \
            longer has the change, or if it would replace a list, map or renamed value of \
            the target's own. Any permits must allow `config_get` and `config_log` for `from`. \
            The target is judged as by `config_change`. Returns the diff.",
        params: Args::PARAMS,
        examples: &[r#"{"revision": 17, "from": "app/web/staging", "to": "app/web/prod"}"#],
        locks,
        precheck: check_params,
        state_check: check_source_rights,
        permit_rule: "you need config_get and config_log for `from`, and one permit must allow \
            config_set and config_delete for what changes in `to`",
        since_level: feature_level::PROMOTIONS,
        ..value_jobs::declaration::<Args>()
    },
    run: |run| Box::pin(async move { config_promote(&run) }),
};

fn locks(state: &State, params: &Params) -> Vec<PathLock> {
    let access = Args::access(&state.config, params);
    let mut locks = value_jobs::locks(state, params, &access);
    let Args { secrets, plain, .. } = Args::read(params);
    if !secrets.is_empty()
        || !plain.is_empty()
        || access.written().any(|at| config_move::takes_schemas(state, at))
    {
        locks.push(PathLock::write("schemas"));
    }
    locks
}

fn check_params(params: &Params) -> Result<(), RpcError> {
    let Args { from, to, .. } = Args::read(params);
    for (field, path) in [("from", &from), ("to", &to)] {
        if path.section() != "app" {
            return Err(RpcError::invalid(field, "give a path below `app`, such as app/chat/prod"));
        }
    }
    if from.covers(&to) || to.covers(&from) {
        return Err(RpcError::invalid("to", "`from` and `to` must not lie within each other"));
    }
    Ok(())
}

fn check_source_rights(state: &State, caller: Caller<'_>, params: &Params) -> Result<(), RpcError> {
    let from = [Args::read(params).from];
    let lacks = |job: &&str| permits_covering_all(job, state, caller, &from).permits.is_empty();
    match ["config_get", "config_log"].into_iter().find(lacks) {
        Some(job) if !state.may_issue_permits(caller.user) => {
            let text = format!("a promotion needs {job} for {}", from[0]);
            let error = RpcError::new(ErrorCode::Forbidden, text).field("from");
            Err(error.hint("ask for a permit that has it in `may`"))
        }
        _ => Ok(()),
    }
}

fn read_source(run: &Run, params: &Params) -> Result<SourceChange, JobError> {
    check_source_rights(&run.state(), run.caller_and_time(), params)?;
    let Args { revision, from, to, .. } = Args::read(params);
    SourceChange::read(run, revision, from, to)
}

/// Fills in `job_id`, `set` and `delete`. They follow from the history alone, so a retry and the
/// apply of a plan get the same. The job itself tells why there is nothing to promote.
///
/// # Errors
/// The change would store a likely secret in clear, and the call has no answer for it.
pub fn resolve(run: &Run) -> Result<Params, RpcError> {
    let mut given = run.params().clone();
    given.retain(|name, _| {
        ![Args::job_id, Args::set, Args::delete].iter().any(|it| it.name == name)
    });
    let checked = call_validation::check_params(&JOB.declaration, &given);
    let Some(source) = checked.ok().and_then(|params| read_source(run, &params).ok()) else {
        return Ok(given);
    };
    given.insert(Args::job_id.name.into(), json!(source.job));
    let (set, delete) = source.target_paths();
    if set.len() + delete.len() <= CHANGE_PATHS_MAX {
        for (param, paths) in [(Args::set, set), (Args::delete, delete)] {
            let texts = Vec::from_iter(paths.iter().map(ConfigPath::as_str));
            given.extend((!texts.is_empty()).then(|| (param.name.into(), json!(texts))));
        }
    }
    let state = run.state();
    let params = call_validation::check_params(&JOB.declaration, &given)?;
    let needs =
        crate::rights_with_permit_scope(&state, run.caller_and_time(), &JOB.declaration, &params);
    // The refusal tells what the target has, so only somebody who may write there gets it.
    if state.authorize(run.caller(), &needs).is_ok() && !source.is_move {
        let (edits, _) = source.edits(&state.config);
        secret_answers::check_values(&state, &params, &access_of(&edits))?;
    }
    Ok(given)
}

fn access_of<'a>(edits: &[Edit<'a>]) -> ValueAccess<'a> {
    let mut access = ValueAccess { param: Args::revision.name, ..ValueAccess::default() };
    for edit in edits {
        match edit.new {
            None => access.delete.push(edit.target.clone()),
            value => access.set.push((edit.target.clone(), value)),
        }
    }
    access
}

/// A large change was admitted for `to` as a whole, and a move also reads.
fn check_target_rights(run: &Run, access: &ValueAccess<'_>) -> Result<(), JobError> {
    let state = run.state();
    let admitted =
        BTreeSet::from_iter(Args::access(&state.config, run.params()).written().cloned());
    let permits = value_permits(&state, run.caller_and_time(), access).permits;
    let has_permit = !run.needs_permit(&state) || permits.iter().any(|id| run.may_use_permit(*id));
    if has_permit && access.written().all(|at| at.is_within(&admitted)) {
        return Ok(());
    }
    let rights = Vec::from_iter(BTreeSet::from_iter(access.rights().map(|(right, _)| right)));
    let to = Args::read(run.params()).to;
    Err(JobError::Declined(format!("one permit must allow {} in {to}", rights.join(", "))))
}

fn promote_move(run: &Run, source: &SourceChange, force: bool) -> Result<(), JobError> {
    let (set, delete) = source.target_paths();
    let Some((to, from)) = set.into_iter().zip(delete).next() else { return Ok(()) };
    let (set, delete) = (vec![(to.clone(), None)], vec![from.clone()]);
    let read = delete.clone();
    check_target_rights(run, &ValueAccess { set, delete, read, ..ValueAccess::default() })?;
    if !run.has_config_path(&from) {
        run.warn(format!("{NOTHING_AT}{from}, so nothing is moved"));
        return Ok(());
    }
    if !force {
        source.check_move_holds(run)?;
    }
    config_move::move_value(run, from, to)
}

fn promote_values(run: &Run, source: &SourceChange, args: &Args<'_>) -> Result<(), JobError> {
    let state = run.state();
    let (mut edits, secrets) = source.edits(&state.config);
    if !secrets.is_empty() {
        let secrets = list_some(&secrets, 20);
        if !args.skip_secrets {
            return Err(JobError::Declined(format!(
                "a secret is never promoted: {secrets}. Set each with `config set --secret`, and \
                 give --secrets=false here. A call gives `skip_secrets: true`"
            )));
        }
        run.warn(format!("these secrets are left out: {secrets}"));
    }
    edits.iter().for_each(|edit| run.depend_on(&edit.target));
    if edits.iter().all(Edit::is_done) {
        return Ok(());
    }
    if !args.force {
        let before = || path_at_revision(run, &args.from, Some(args.revision - 1));
        source.check_edits_hold(run, &edits, before)?;
        settle_renames(run, &mut edits)?;
    }
    edits.retain(|edit| !edit.is_done() || edit.new.is_some());
    if edits.is_empty() {
        return Ok(());
    }
    let access = access_of(&edits);
    check_target_rights(run, &access)?;
    access.delete.iter().try_for_each(|path| config_delete::delete(run, path))?;
    secret_answers::store(run, &access, || {
        let given = access.given();
        write_values(run, &setting(given.clone()), &revealable_paths(run))?;
        given.iter().try_for_each(|(path, value)| run.set_number_types(path, value))
    })
}

fn config_promote(run: &Run) -> Result<Value, JobError> {
    let args = Args::read(run.params());
    let source = read_source(run, run.params())?;
    if run.state().config.get(&args.to).is_none() {
        return Err(JobError::caused(FailureCause::Absent, format!("{NOTHING_AT}{}", args.to)));
    }
    match source.is_move {
        true => promote_move(run, &source, args.force)?,
        false => promote_values(run, &source, &args)?,
    }
    Ok(run.diff_output())
}
