//! Checks a finishing job against its saved plan and against the unconfirmed changes.

use super::config_change::EvaluatedPlanWrites;
use crate::config_path::ConfigPath;
use crate::live_job::Job;
use crate::raft_proposal::{JobPlan, PlannedStateWrite};
use crate::replicated_state::State;
use crate::saved_plans::PlanFingerprint;
use crate::unconfirmed_changes::{UNCONFIRMED_MAX, not_pending_message};
use serde_json::json;
use tiebeam_proto::record::{Change, Mode};
use tiebeam_proto::{Kind, Outcome};

/// The nodes create and delete files by these sections, and a revert cannot bring files back.
const SECTIONS_WITH_FILES: [&str; 3] = ["databases", "firmware", "volumes"];

impl State {
    /// Returns the result that replaces `plan` if the job's change must not be made.
    pub(super) fn change_control_refusal(
        &self,
        job: &Job,
        plan: &JobPlan,
        pending: Option<&EvaluatedPlanWrites>,
    ) -> Option<JobPlan> {
        let is_change = job.record.kind == Kind::Modify && job.record.mode != Mode::DryRun;
        if !is_change || plan.outcome != Outcome::Ok {
            return None;
        }
        let refuse = |outcome, why| Some(JobPlan::unsuccessful(plan.base_revision, outcome, why));
        let changes = pending.map_or(&[][..], |pending| &pending.changes);
        let resolved = pending.and_then(|pending| pending.resolved.as_deref());
        if let Some(id) = resolved.filter(|id| self.unconfirmed_change(id).is_none()) {
            return refuse(Outcome::Failed, not_pending_message(id));
        }
        if let Some(saved) = job.plan_to_apply()
            && let Err(why) = saved.check_unchanged(&PlanFingerprint::of_diff(changes))
        {
            return refuse(Outcome::Conflict, why);
        }
        if job.record.part_of().is_none()
            && let Some(why) = self.unconfirmed_overlap(changes, resolved)
        {
            return refuse(Outcome::Conflict, why);
        }
        job.confirm_within_s()?;
        if self.unconfirmed.len() >= UNCONFIRMED_MAX {
            let why = format!("{UNCONFIRMED_MAX} changes wait for a confirmation; confirm some");
            return refuse(Outcome::Declined, why);
        }
        let what = irreversible_effect(plan, pending?)?;
        refuse(
            Outcome::Declined,
            format!("a revert cannot undo {what}; leave out `confirm_within_s`"),
        )
    }

    /// Describes the first unconfirmed change that `changes` overlap, other than `resolved`.
    fn unconfirmed_overlap(&self, changes: &[Change], resolved: Option<&str>) -> Option<String> {
        let mut others = self.unconfirmed.values().filter(|other| resolved != Some(&*other.job));
        others.find_map(|other| {
            let mut paths = changes.iter().map(|change| ConfigPath::from_unchecked(&change.path));
            let path = paths.find(|path| other.overlaps(path))?;
            Some(format!(
                "job {} has changed {path} and waits for a confirmation; run config_confirm or \
                 config_revert for it first",
                other.job
            ))
        })
    }

    /// Saves the plan of a dry run, or starts the countdown of a change. Call it for a job that
    /// ends ok, before its writes are committed.
    pub(super) fn apply_job_controls(
        &mut self,
        job: &mut Job,
        pending: Option<&EvaluatedPlanWrites>,
    ) {
        let Some(controls) = job.controls.clone() else { return };
        if let Some(within_s) = controls.confirm_within_s {
            job.add_to_result_plan("confirm_within_s", json!(within_s));
        }
        if job.record.mode == Mode::DryRun {
            if let Some(call_digest) = &controls.call_digest {
                self.save_plan(job, call_digest.clone());
            }
        } else if let Some(within_s) = controls.confirm_within_s {
            let config = pending.map_or(&self.config, |pending| &pending.config).clone();
            let changes = pending.map_or(&[][..], |pending| &pending.changes);
            self.add_unconfirmed_change(job, within_s, (&config, changes));
        }
    }
}

/// Names what the job changes outside the configuration.
fn irreversible_effect(plan: &JobPlan, pending: &EvaluatedPlanWrites) -> Option<&'static str> {
    let outside = plan.writes.iter().find_map(|write| match write {
        PlannedStateWrite::Set { .. } | PlannedStateWrite::Remove { .. } => None,
        PlannedStateWrite::Credential { .. } | PlannedStateWrite::CredentialRemove { .. } => {
            Some("a change of a password")
        }
        PlannedStateWrite::JoinToken { .. } | PlannedStateWrite::JoinTokenUsed { .. } => {
            Some("a join token")
        }
        PlannedStateWrite::Permit { .. } | PlannedStateWrite::PermitRevoke { .. } => {
            Some("a change of permits")
        }
        PlannedStateWrite::LockRelease { .. }
        | PlannedStateWrite::ClockAccept { .. }
        | PlannedStateWrite::ResolveUnconfirmed { .. } => Some("this job"),
    });
    let has_files = |change: &Change| {
        SECTIONS_WITH_FILES.contains(&ConfigPath::from_unchecked(&change.path).section())
    };
    let deletes_user = !pending.accounts.ended.is_empty();
    outside.or(deletes_user.then_some("the deletion of a user")).or(pending
        .changes
        .iter()
        .any(has_files)
        .then_some("a change of files on the nodes"))
}
