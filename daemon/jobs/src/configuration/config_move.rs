//! `config_move`: renames a value or a subtree below `app`, with its secrets.

use super::restored_secrets;
use crate::framework::params::params;
use crate::shared::app_config_writes::{check_path_lengths, secret_paths};
use crate::shared::config_path_permits::{check_size_of_marks, permitted_paths, revealable_paths};
use crate::shared::secret_marks::{
    self, Removal, Schemas, has_only_marks, rules, rules_for_secret, with_marks,
};
use crate::shared::value_jobs::{self, WritesValues};
use crate::{Job, JobError, Run};
use serde_json::Value;
use std::collections::{BTreeMap, BTreeSet};
use tiebeam_core::config::schema_check::check_secrets;
use tiebeam_core::config::schema_index::overlapping_schemas;
use tiebeam_core::config::tree::sealed_ciphertext;
use tiebeam_core::job::declaration::{Declaration, Params};
use tiebeam_core::job::path_lock::PathLock;
use tiebeam_core::job::value_access::ValueAccess;
use tiebeam_core::kept_secrets::sealed_paths;
use tiebeam_core::{ConfigPath, ConfigTree, State, feature_level};
use tiebeam_proto::phrases::NOTHING_AT;
use tiebeam_proto::{FailureCause, RpcError};

params! { struct Args {
    /// the path to rename, below `app`
    from: ConfigPath = mandatory(Path);
    /// its new path, which must not exist yet
    to: ConfigPath = mandatory(Path);
}}

impl WritesValues for Args {
    fn access<'a>(_: &ConfigTree, params: &'a Params) -> ValueAccess<'a> {
        let Args { from, to } = Args::read(params);
        ValueAccess {
            set: vec![(to, None)],
            delete: vec![from.clone()],
            read: vec![from],
            ..ValueAccess::default()
        }
    }
}

pub(crate) static JOB: Job = Job {
    declaration: Declaration {
        name: "config_move",
        summary: "Rename a value or a subtree, with its secrets",
        description: "Moves what is at `from` to `to` in one revision, with the schemas at and \
            below `from`. A secret stays one, and must pass the schemas of its new path. Permits \
            stay where they are. One permit must allow `config_get` and `config_delete` for \
            `from`, and `config_set` for `to`, and only an administrator moves a schema with \
            rules. Returns the diff.",
        params: Args::PARAMS,
        examples: &[r#"{"from": "app/web", "to": "app/shop/web"}"#],
        locks,
        precheck: check_params,
        permit_rule: "one permit must allow config_get and config_delete for `from`, and \
            config_set for `to`",
        since_level: feature_level::MOVES,
        ..value_jobs::declaration::<Args>()
    },
    run: |run| Box::pin(async move { config_move(&run) }),
};

/// Whether a move of this path writes schemas or marks.
pub(super) fn takes_schemas(state: &State, from: &ConfigPath) -> bool {
    overlapping_schemas(&state.config, from).iter().any(|it| from.covers(&it.0))
        || !sealed_paths(&state.config, from).is_empty()
}

fn locks(state: &State, params: &Params) -> Vec<PathLock> {
    let Args { from, to } = Args::read(params);
    let schemas = takes_schemas(state, &from).then_some("schemas");
    [from.as_str(), to.as_str()].into_iter().chain(schemas).map(PathLock::write).collect()
}

fn check_params(params: &Params) -> Result<(), RpcError> {
    let Args { from, to } = Args::read(params);
    for (field, path) in [("from", &from), ("to", &to)] {
        if path.section() != "app" {
            return Err(RpcError::invalid(field, "give a path below `app`, such as app/web/port"));
        }
    }
    if from.covers(&to) || to.covers(&from) {
        let why = format!("{from} and {to} overlap: move it to a third path first");
        return Err(RpcError::invalid("to", why));
    }
    Ok(())
}

impl Args {
    fn target_of(&self, source: &ConfigPath) -> ConfigPath {
        source.segments().skip(self.from.depth()).fold(self.to.clone(), |at, key| at.child(&key))
    }
}

/// Takes along the schemas at and below `from`, and returns their new paths. Their marks also stay
/// at the old ones.
fn move_schemas(run: &Run, args: &Args) -> Result<Vec<ConfigPath>, JobError> {
    let (state, config, mut schemas) = (run.state(), run.config(), Schemas::new());
    for (source, schema) in run.schemas(&args.from).into_iter().filter(|it| args.from.covers(&it.0))
    {
        let target = args.target_of(&source);
        let mut moved = Value::clone(&schema);
        let present = secret_marks::stored_at(&config, &target).filter(|it| !has_only_marks(it));
        if !has_only_marks(&schema) {
            if run.needs_permit(&run.state()) {
                return Err(JobError::Declined(format!(
                    "the schema of {source} must move too: ask an administrator to move it"
                )));
            }
            if present.is_some_and(|it| rules(Some(&it)) != rules(Some(&schema))) {
                return Err(JobError::Declined(format!(
                    "{source} and {target} have different schemas: first remove one with `tiebeam \
                     config schema set {target} schema: null`"
                )));
            }
            schemas.insert(source.clone(), with_marks(&state, &source, None, Removal::Ignored));
        } else if let Some(present) = present {
            moved = present;
            secret_marks::inherit(&mut moved, &schema, Removal::Ignored);
        }
        schemas.insert(target.clone(), with_marks(&state, &target, Some(moved), Removal::Ignored));
    }
    secret_marks::write(run, &schemas)?;
    Ok(schemas.into_keys().filter(|at| args.to.covers(at)).collect())
}

/// Checks that each secret stays one, and that each value in clear stays in clear. `value` is
/// redacted. Returns the secrets that meet new rules, by their new paths.
fn move_secrets(
    run: &Run,
    args: &Args,
    value: &Value,
) -> Result<BTreeMap<ConfigPath, Value>, JobError> {
    let before = &run.state().config;
    let sources = sealed_paths(before, &args.from);
    let targets = Vec::from_iter(sources.iter().map(|source| args.target_of(source)));
    let placed = BTreeSet::from_iter(&targets);
    let marked = secret_paths(&run.config(), &args.to, value);
    if let Some(clear) = marked.iter().find(|at| !placed.contains(at)) {
        return Err(JobError::Declined(format!(
            "a schema marks {clear} as a secret, but what would go there is not one secret, and \
             the history has it in clear. Delete it before the move, and set a new secret"
        )));
    }
    let own = permitted_paths(run, "config_set");
    secret_marks::write(run, &secret_marks::schemas_with(run, None, &targets, own.as_ref())?)?;
    let (config, revealable, mut unchecked) =
        (run.config(), revealable_paths(run), BTreeMap::new());
    for (source, target) in sources.iter().zip(&targets) {
        let is_new =
            !rules_for_secret(&config, target).is_subset(&rules_for_secret(before, source));
        if !source.is_within(&revealable) {
            // Whoever can test a secret against patterns can read it.
            let why = match target.is_within(&revealable) {
                true => "to a path where you may".to_owned(),
                false if is_new => format!("to {target}, whose schema has other rules"),
                false => continue,
            };
            let text = format!("you may not reveal {source}, so you cannot move it {why}");
            return Err(JobError::Declined(text));
        }
        let stored = before.get(source).map(|node| node.to_sealed_value()).unwrap_or_default();
        if let Some(sealed) = sealed_ciphertext(&stored).filter(|_| is_new) {
            unchecked.insert(target.clone(), run.secrets().open(sealed)?);
        }
    }
    Ok(unchecked)
}

fn config_move(run: &Run) -> Result<Value, JobError> {
    let Args { from, to } = Args::read(run.params());
    move_value(run, from, to)?;
    Ok(run.diff_output())
}

pub(super) fn move_value(run: &Run, from: ConfigPath, to: ConfigPath) -> Result<(), JobError> {
    let args = Args { from, to };
    let Args { from, to } = &args;
    [from, to].into_iter().for_each(|at| run.depend_on_schemas(at));
    run.check_removable(from)?;
    let Some(value) = run.get_config(from) else {
        return Err(JobError::caused(FailureCause::Absent, format!("{NOTHING_AT}{from}")));
    };
    if run.has_config_path(to) {
        return Err(JobError::Declined(format!("{to} exists already: delete it first")));
    }
    check_path_lengths(to.as_str().len(), &value)?;
    let schemas = move_schemas(run, &args)?;
    let unchecked = move_secrets(run, &args, &value)?;
    let stored = run.config().get(from).map(|node| node.to_sealed_value()).unwrap_or_default();
    run.remove_config(from)?;
    run.set_config(to, stored)?;
    run.set_number_types(to, &value)?;
    check_secrets(&run.state().config, &run.config(), &unchecked)?;
    check_size_of_marks(
        run,
        &["config_set"],
        &[schemas, sealed_paths(&run.config(), to)].concat(),
    )?;
    restored_secrets::warn_of_old_keys(run);
    Ok(())
}
