//! `config_confirm` and `config_revert`: keep or take back a change that was made with
//! `confirm_within_s`.

use super::config_schema_set::plaintext_secret_paths;
use super::waiting_changes::{may_confirm, may_revert, may_see};
use crate::framework::params::params;
use crate::shared::reverts::find_revert;
use crate::shared::{secret_marks, undone_marks};
use crate::{Job, JobError, Run};
use serde_json::{Value, json};
use std::collections::BTreeSet;
use tiebeam_core::config::schema_index::affected_schemas;
use tiebeam_core::job::declaration::{Declaration, Params};
use tiebeam_core::job::path_lock::PathLock;
use tiebeam_core::raft_proposal::PlannedStateWrite;
use tiebeam_core::unconfirmed_changes::{
    ConfigValueBeforeChange, UnconfirmedChange, UnconfirmedChangeUndoEntry,
    no_unconfirmed_change_message,
};
use tiebeam_core::{ConfigPath, feature_level};
use tiebeam_proto::path::covers;
use tiebeam_proto::record::JobRecord;

params! { struct Args<'a> {
    /// the job that made the change
    job_id: &'a str = mandatory(JobId);
}}

/// The declaration that `config_confirm` and `config_revert` share. Neither job requires a group
/// membership, because the unconfirmed change may have removed its own author's rights. The job
/// functions check the caller instead.
const DECLARATION: Declaration = Declaration {
    group: "configuration",
    params: Args::PARAMS,
    everyone: true,
    examples: &[r#"{"job_id": "11.60"}"#],
    since_level: feature_level::CHANGE_CONTROL,
    ..Declaration::MODIFY
};

pub(crate) static CONFIRM: Job = Job {
    declaration: Declaration {
        name: "config_confirm",
        summary: "Keep a change that was made with `confirm_within_s`",
        description: "Only the change's user, its team and `exaadm` can confirm it. The job fails \
            if the change is already confirmed or reverted.",
        ..DECLARATION
    },
    run: |run| {
        Box::pin(async move { cancel_auto_revert_timer(&run, may_confirm).map(|_| Value::Null) })
    },
};

pub(crate) static REVERT: Job = Job {
    declaration: Declaration {
        name: "config_revert",
        summary: "Revert a change that waits for its confirmation",
        description: "Makes a new revision with the old values, including secrets. Whoever may \
            confirm the change, or undo all its paths, can revert it, and the master does so when \
            the time is over. A path that has changed since is left as it is, with a warning. A \
            change that is reverted already is no error. Returns the diff.",
        locks: |state, params| {
            let paths = state.unconfirmed_change(job_id(params)).into_iter().flat_map(|c| &c.paths);
            paths.map(|changed| PathLock::write(&changed.path)).collect()
        },
        ..DECLARATION
    },
    run: |run| Box::pin(config_revert(run)),
};

fn job_id(params: &Params) -> &str {
    Args::read(params).job_id
}

pub(super) fn narrow_locks(run: &Run, _: bool) -> Option<Vec<PathLock>> {
    allowed_change(run, may_revert).is_none().then(Vec::new)
}

type Right = fn(&Run, &UnconfirmedChange) -> bool;

fn allowed_change(run: &Run, has_right: Right) -> Option<UnconfirmedChange> {
    run.state().unconfirmed_change(job_id(run.params())).filter(|it| has_right(run, it)).cloned()
}

/// Finds the unconfirmed change that `job_id` names, and stops the countdown to its automatic
/// revert. If two jobs do this for the same change, the state machine accepts only the first.
fn cancel_auto_revert_timer(run: &Run, has_right: Right) -> Result<UnconfirmedChange, JobError> {
    let id = job_id(run.params());
    let Some(change) = allowed_change(run, has_right) else {
        let is_seen: Right =
            |run, it| run.history().job_record(&it.job).is_some_and(|it| may_see(run, &it));
        return Err(JobError::Failed(match allowed_change(run, is_seen) {
            Some(_) => format!(
                "job {id} waits for its user, its team or an administrator. A permit with \
                 config_undo on all its paths allows a revert, with config_set if it replaces a \
                 secret"
            ),
            None => no_unconfirmed_change_message(id),
        }));
    };
    run.add_state_write(PlannedStateWrite::ResolveUnconfirmed { job: id.to_owned() });
    Ok(change)
}

async fn config_revert(run: Run) -> Result<Value, JobError> {
    if allowed_change(&run, may_revert).is_none()
        && let Some(change) = run.history().job_record(job_id(run.params()))
        && may_see(&run, &change)
        && let Some(revert) = find_revert(&run, &change, change.result.result_revision.unwrap_or(0))
    {
        run.warn(format!("job {} has reverted this change already", revert.job));
        return Ok(json!([]));
    }
    let mut revision = None;
    for changed in cancel_auto_revert_timer(&run, may_revert)?.paths {
        let at = ConfigPath::from_unchecked(&changed.path);
        if !is_unmodified_since_change(&run, &at, &changed) {
            run.warn(format!("{at} has changed since, and is left as it is"));
            continue;
        }
        revision = revision.or(run.state().config.revision_at(&at));
        match changed.old {
            ConfigValueBeforeChange::Absent => run.remove_config(&at)?,
            ConfigValueBeforeChange::Sealed(value) => {
                run.set_config(&at, value.clone())?;
                run.set_number_types(&at, &value)?;
            }
        }
    }
    if let Some(record) = run.history().job_record(job_id(run.params())) {
        undone_marks::take_back_plain(&run, &record)?;
        remove_emptied_sections(&run, &record)?;
    }
    seal_newly_marked_values(&run)?;
    run.use_undo_reserve();
    crate::shared::template_changes::retract_files(&run, revision.unwrap_or(run.state().revision));
    Ok(run.diff_output())
}

/// Removes a section that the change has added, unless somebody else uses it by now.
fn remove_emptied_sections(run: &Run, record: &JobRecord) -> Result<(), JobError> {
    let state = run.state();
    let others = state.unconfirmed.values().filter(|it| it.job != record.job);
    let held = Vec::from_iter(others.flat_map(|it| &it.paths));
    for change in record.change.iter().filter(|it| it.old.is_none() && !it.path.contains('/')) {
        let section = ConfigPath::from_unchecked(&change.path);
        if !held.iter().any(|it| covers(&change.path, &it.path))
            && run.config().get(&section).is_some_and(|it| it.children().next().is_none())
        {
            run.depend_on(&section);
            run.remove_config(&section)?;
        }
    }
    Ok(())
}

/// A revert can bring a clear value back to a marked path, or a mark back to a clear value.
fn seal_newly_marked_values(run: &Run) -> Result<(), JobError> {
    let changes = run.config_changes();
    secret_marks::depend_on_marks(run, &changes);
    let before = affected_schemas(&run.state().config, &changes);
    for (covered, schema) in affected_schemas(&run.config(), &changes) {
        // A value that the revert does not touch may be somebody else's.
        let was_clear = before.get(&covered).map(|old| {
            BTreeSet::from_iter(plaintext_secret_paths(&run.state().config, &covered, old))
        });
        let mut clear = plaintext_secret_paths(&run.config(), &covered, &schema);
        clear.retain(|at| was_clear.as_ref().is_none_or(|paths| !paths.contains(at)));
        for at in clear {
            run.set_secret(&at, &run.get_config(&at).unwrap_or_default())?;
        }
    }
    Ok(())
}

/// Whether the config path still has the value that the unconfirmed change wrote. Returns false if
/// the path's parent has since been deleted, because restoring the path would recreate only a
/// fragment of that parent.
fn is_unmodified_since_change(
    run: &Run,
    at: &ConfigPath,
    changed: &UnconfirmedChangeUndoEntry,
) -> bool {
    run.depend_on(at);
    let config = &run.state().config;
    let ancestors = at.segments().take(at.depth().saturating_sub(1));
    let parent = ancestors.fold(ConfigPath::root(), |parent, name| parent.child(&name));
    config.get(at).map(|node| node.hash()) == changed.written && config.get(&parent).is_some()
}
