//! Which calls go without an approval because of what they touch. The paths in
//! `approvals.free_paths` count like a permit with `free: true` for everybody, which adds no right.

use super::saved_plan_records::FIRMWARE_UPDATE;
use super::{approvals, changed_paths, owners, permit_changes, undone_marks};
use crate::framework::environment::History;
use crate::{JobError, Run};
use serde::Deserialize;
use serde_json::Value;
use std::cmp::Reverse;
use std::collections::BTreeSet;
use tiebeam_core::access::permits::Permit;
use tiebeam_core::access::teams::OWNER;
use tiebeam_core::job::declaration::{Caller, Declaration, Params};
use tiebeam_core::kept_secrets::hidden_secrets;
use tiebeam_core::{ConfigPath, State};
use tiebeam_history::cause::Exemption;
use tiebeam_proto::record::{Change, JobRecord};

/// The jobs whose whole effect is in their diff, beside those that declare their values.
const JUDGED_BY_DIFF: [&str; 4] =
    ["cluster_apply", "config_rollback", "config_schema_set", "config_undo"];

/// What a call changes.
struct Reach {
    paths: Vec<ConfigPath>,
    has_old_secret: bool,
}

fn digests<'a>(values: impl Iterator<Item = &'a Value>) -> BTreeSet<&'a str> {
    values.flat_map(|it| hidden_secrets(ConfigPath::root(), it)).map(|(_, digest)| digest).collect()
}

impl Reach {
    fn of_diff(job: &str, changes: &[Change]) -> Reach {
        let old = digests(changes.iter().flat_map(|it| &it.old));
        let new = digests(changes.iter().flat_map(|it| &it.value));
        let has_old_secret =
            ["config_rollback", "config_undo"].contains(&job) && !new.is_subset(&old);
        Reach { paths: changed_paths::judged(changes), has_old_secret }
    }

    /// The paths of an undo are not among its parameters.
    fn of_undo(history: &dyn History, params: &Params) -> Option<Reach> {
        let record = history.record_of_revision(params.get("revision")?.as_u64()?).ok()??;
        let mut changes = undone_marks::undoable_changes(&record);
        changes.iter_mut().for_each(|it| std::mem::swap(&mut it.old, &mut it.value));
        let mut reach = Reach::of_diff("config_undo", &changes);
        reach.has_old_secret &= params.get("secrets") != Some(&Value::Bool(false));
        permit_changes::of_record(&record).is_empty().then_some(reach)
    }

    /// `None` if the call alone does not show it.
    fn of_call(
        state: &State,
        history: &dyn History,
        job: &Declaration,
        params: &Params,
    ) -> Option<Reach> {
        let paths = match (job.name, job.values) {
            _ if job.plugin.is_some() => return None,
            ("config_undo", _) => return Reach::of_undo(history, params),
            ("cluster_apply", _) => crate::paths_of_definition(state, params)?,
            (_, values) => values?(&state.config, params).written().cloned().collect(),
        };
        Some(Reach { paths, has_old_secret: false }).filter(|it| !it.paths.is_empty())
    }

    fn is_free(&self, state: &State) -> bool {
        approvals::are_free_paths(&state.config, &self.paths)
    }

    /// Nobody who has agreed to a permit for an undo has agreed to old secrets.
    fn fits(&self, permit: &Permit) -> bool {
        self.paths.iter().all(|at| permit.covers_path(at.as_str()))
            && (!self.has_old_secret || permit.allows("config_set"))
    }

    /// What an owner does to the team's service users needs no approval either.
    fn is_exempt(
        &mut self,
        state: &State,
        caller: Caller<'_>,
        (job, params): (&Declaration, &Params),
    ) -> bool {
        let own = Vec::from_iter(state.valid_user_permits(caller.user, caller.now).map(|it| it.1));
        if job.name == "cluster_apply" && !state.may_issue_permits(caller.user) {
            let teams = own.iter().filter(|it| it.allows(OWNER)).filter_map(|it| it.group());
            teams.for_each(|team| self.paths.retain(|at| !owners::is_entry_of(state, team, at)));
        }
        let rights = match (job.name, job.values) {
            (_, Some(values)) => {
                let access = values(&state.config, params);
                access.rights().map(|(right, _)| right).filter(|it| *it != "config_get").collect()
            }
            ("config_rollback", _) => BTreeSet::from(["config_undo"]),
            (name, _) => BTreeSet::from([name]),
        };
        self.is_free(state)
            || own
                .iter()
                .any(|it| it.free && rights.iter().all(|right| it.allows(right)) && self.fits(it))
    }
}

fn is_exempt_plan(state: &State, caller: Caller<'_>, job: &Declaration, plan: &JobRecord) -> bool {
    // Forgetting old secrets is in no diff, and no undo takes it back.
    let is_judged = job.plugin.is_none()
        && (job.values.is_some() || JUDGED_BY_DIFF.contains(&job.name))
        && !plan.parameters.contains_key("forget_old");
    let diff = plan.result.result_plan.as_ref().filter(|_| is_judged);
    let changes = diff.and_then(|it| Vec::<Change>::deserialize(&it["diff"]).ok());
    changes.is_some_and(|it| {
        Reach::of_diff(job.name, &it).is_exempt(state, caller, (job, &plan.parameters))
    })
}

/// A free permit that covers the whole call. The one with the widest limits is preferred.
fn free_permit(
    state: &State,
    history: &dyn History,
    caller: Caller<'_>,
    (job, params): (&Declaration, &Params),
    reach: Option<&Reach>,
) -> Option<u64> {
    let scope = crate::rights_with_permit_scope(state, caller, job, params).scope?;
    let undone = match job.name {
        "config_undo" => Some(reach?),
        _ => None,
    };
    let own = state.valid_user_permits(caller.user, caller.now).filter(|(id, permit)| {
        (permit.free || owners::is_owners_job(job))
            && scope.permits.contains(id)
            && undone.is_none_or(|it| it.fits(permit))
    });
    // The scope of an update is known only from its plan, and the job may use no other permit.
    let whole = (job.name == FIRMWARE_UPDATE)
        .then(|| crate::permits_for_whole_update(state, history, caller, params))
        .flatten();
    let limits = |(id, permit): &(&u64, &Permit)| {
        let lacks_devices = whole.as_ref().is_some_and(|whole| !whole.contains(id));
        (lacks_devices, permit.uses.is_some(), permit.bytes_max.map(Reverse))
    };
    own.min_by_key(limits).map(|(id, _)| *id)
}

/// Why a call needs no approval. It is judged by the paths that it names, and then by the diff of
/// its `plan`, to which the job is bound.
pub fn of_call(
    state: &State,
    history: &dyn History,
    caller: Caller<'_>,
    (job, params): (&Declaration, &Params),
    plan: Option<&JobRecord>,
) -> Option<Exemption> {
    let reach = Reach::of_call(state, history, job, params);
    if reach.as_ref().is_some_and(|it| it.is_free(state)) {
        return Some(Exemption::FreePaths);
    }
    free_permit(state, history, caller, (job, params), reach.as_ref())
        .map(Exemption::Permit)
        .or_else(|| {
            plan.is_some_and(|it| is_exempt_plan(state, caller, job, it))
                .then_some(Exemption::FreePaths)
        })
}

/// While this job waited, a free permit may have ended, or a definition may have gained entries to
/// prune.
pub(crate) fn review_writes(run: &Run, job: &Declaration) -> Result<(), JobError> {
    let (state, call) = (run.state(), (job, run.params()));
    let is_exempt = run.exemption != Some(Exemption::FreePaths)
        || approvals::group(&state.config).is_none()
        || job.name != "cluster_apply"
            && Reach::of_call(&state, run.history(), job, run.params())
                .is_some_and(|it| it.is_free(&state))
        || Reach::of_diff(job.name, &run.shown_changes()).is_exempt(
            &state,
            run.caller_and_time(),
            call,
        );
    match is_exempt {
        true => Ok(()),
        false => Err(JobError::Declined(
            "this changes more than the paths that need no approval: plan it, and ask for one"
                .into(),
        )),
    }
}
