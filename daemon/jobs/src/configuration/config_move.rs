//! `config_move`: renames a value or a subtree below `app`, with its secrets.

use super::restored_secrets;
use crate::framework::error::list_some;
use crate::shared::app_config_writes::{check_path_lengths, secret_paths};
use crate::shared::change_paths::{MOVE, MoveArgs};
use crate::shared::config_path_permits::{change_permits, revealable_paths};
use crate::shared::secret_warnings::marking_advice;
use crate::{Job, JobError, Run};
use serde_json::{Value, json};
use std::collections::BTreeSet;
use tiebeam_core::job::declaration::{Declaration, Params};
use tiebeam_core::job::path_lock::PathLock;
use tiebeam_core::kept_secrets::sealed_secrets;
use tiebeam_core::{ConfigPath, feature_level, kept_secrets};
use tiebeam_proto::RpcError;
use tiebeam_proto::phrases::NOTHING_AT;

pub(crate) static JOB: Job = Job {
    declaration: Declaration {
        name: MOVE,
        group: "configuration",
        summary: "Rename a value or a subtree, with its secrets",
        description: "Moves what is at `from` to `to` in one revision. Schemas and permits stay \
            where they are, and a schema at `to` must mark each secret. One permit must allow \
            `config_get` and `config_delete` for `from`, and `config_set` for `to`. Returns the \
            diff.",
        params: MoveArgs::PARAMS,
        examples: &[r#"{"from": "app/web", "to": "app/shop/web"}"#],
        locks: |_, params| {
            let MoveArgs { from, to } = MoveArgs::read(params);
            vec![PathLock::write(from.as_str()), PathLock::write(to.as_str())]
        },
        precheck: check_params,
        scope: Some(|state, caller, params| change_permits(MOVE, state, caller, params)),
        has_volatile_preview: true,
        since_level: feature_level::MOVES,
        ..Declaration::MODIFY
    },
    run: |run| Box::pin(async move { config_move(&run) }),
};

fn check_params(params: &Params) -> Result<(), RpcError> {
    let MoveArgs { from, to } = MoveArgs::read(params);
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

/// Checks that each secret stays one, and that each value in clear stays in clear. `value` is
/// redacted.
fn check_secrets(run: &Run, args: &MoveArgs, value: &Value) -> Result<(), JobError> {
    let sealed = sealed_secrets(&run.config(), args.from.clone(), value);
    let [sources, targets] =
        [&args.from, &args.to].map(|at| kept_secrets::hidden_secrets(at.clone(), value));
    let pairs = sources.into_iter().zip(targets).map(|(from, to)| (from.0, to.0));
    let (sources, targets): (Vec<_>, Vec<_>) =
        pairs.filter(|(from, _)| sealed.contains_key(from.as_str())).unzip();
    let revealable = revealable_paths(run);
    let mut pairs = sources.iter().zip(&targets);
    if let Some((source, _)) =
        pairs.find(|(from, to)| to.is_within(&revealable) && !from.is_within(&revealable))
    {
        return Err(JobError::Declined(format!(
            "you may not reveal {source}, so you cannot move it to a path where you may"
        )));
    }
    let marked = BTreeSet::from_iter(secret_paths(run, &args.to, value));
    let targets = BTreeSet::from_iter(targets);
    if let Some(clear) = marked.difference(&targets).next() {
        return Err(JobError::Declined(format!(
            "a schema marks {clear} as a secret, but what would go there is not one secret, and \
             the history has it in clear. Delete it before the move, and set a new secret"
        )));
    }
    let unmarked: Vec<ConfigPath> = targets.difference(&marked).cloned().collect();
    if unmarked.is_empty() {
        return Ok(());
    }
    Err(JobError::Declined(format!(
        "no schema marks the new path of a secret: {}. Before you move it, {}",
        list_some(&unmarked, 20),
        marking_advice(&unmarked)
    )))
}

fn config_move(run: &Run) -> Result<Value, JobError> {
    let args = MoveArgs::read(run.params());
    let MoveArgs { from, to } = &args;
    run.depend_on(&ConfigPath::root().child("schemas"));
    let Some(value) = run.get_config(from) else {
        return Err(JobError::Failed(format!("{NOTHING_AT}{from}")));
    };
    if run.has_config_path(to) {
        return Err(JobError::Declined(format!("{to} exists already: delete it first")));
    }
    check_path_lengths(to.as_str().len(), &value)?;
    check_secrets(run, &args, &value)?;
    let stored = run.config().get(from).map(|node| node.to_sealed_value()).unwrap_or_default();
    run.remove_config(from)?;
    run.set_config(to, stored)?;
    run.set_number_types(to, &value)?;
    restored_secrets::warn_of_old_keys(run);
    Ok(json!(run.config_changes()))
}
