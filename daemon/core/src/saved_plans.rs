//! Saved plans. A plan is the history record of a dry run, and has that job's id.
//!
//! The replicated state stores only enough to ensure that at most one job applies a plan. The
//! planned diff or targets stay in the history record. The master copies their fingerprint into the
//! submission of the job that applies the plan.

use crate::config::path::ConfigPath;
use crate::config::sections::DEFINITIONS;
use crate::config::validation::Violation;
use crate::job::live::{Job, parse_job_id};
use crate::raft_proposal::JobSubmission;
use crate::replicated_state::State;
use crate::saved_plan_targets::JobTargets;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use std::collections::BTreeMap;
use std::sync::Arc;
use tiebeam_proto::record::{Change, ChangeOp, JobRecord};
use tiebeam_proto::time::Time;
use tiebeam_proto::{ErrorCode, RpcError, canonical};

/// A plan can be applied for 24 hours.
pub const LIFETIME_US: u64 = crate::device_action_state::DAY_US;
/// A request for an approval can lengthen that to a week.
pub const REQUEST_LIFETIME_US: u64 = 7 * LIFETIME_US;
/// An ended request stays this long, so that people can still ask what became of it.
const REMEMBERED_US: u64 = 30 * LIFETIME_US;
/// A user has this many plans at most. The oldest one is dropped first.
pub const PLANS_PER_USER_MAX: usize = 1_000;

/// The ids that the master picks for users and groups.
pub const PICKED_IDS: std::ops::Range<i64> = 1_000_000_000..2_000_000_000;

/// Configuration fields whose values differ in each run of a job, and that plan fingerprints
/// therefore ignore. Each is given as a section name and a field name.
const GENERATED_FIELDS: [(&str, &str); 5] = [
    (crate::feed_cursor::SECTION, "after"),
    (crate::freezes::SECTION, "from"),
    (crate::freezes::SECTION, "until"),
    (crate::freezes::SECTION, "reason"),
    (crate::freezes::SECTION, "overrides"),
];

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct SavedDryRunPlan {
    pub user: Arc<str>,
    pub call_digest: String,
    /// The expiry in cluster time.
    pub expires_us: u64,
    /// The expiry time by the wall clock. `None` if a wall clock was suspected to be wrong when the
    /// plan was saved.
    pub until: Option<Time>,
    /// The id of the job that applied the plan.
    pub used_by: Option<String>,
    /// From feature level 21 on.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub approved_by: Option<String>,
    /// Whether its user has asked for an approval. From feature level 22 on, as are the next two.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_requested: bool,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub rejection: Option<Rejection>,
    /// Only a plan that is requested, approved or rejected has its id here.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub id: Option<String>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Rejection {
    pub by: String,
    pub reason: Option<String>,
}

impl std::fmt::Display for Rejection {
    fn fmt(&self, out: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(out, "was rejected by {}", self.by)?;
        self.reason.iter().try_for_each(|reason| write!(out, ": {reason}"))
    }
}

/// What a job writes on an open plan.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum PlanMark {
    Approval(String),
    /// The plan lasts at least this long from now, unless it is approved already.
    Request {
        lasts_us: u64,
    },
    Rejection(Rejection),
}

/// The plan that a submission applies.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct SavedPlanRef {
    pub id: String,
    pub expected: DryRunPlanFingerprint,
}

/// The fingerprint of a dry run, which has one digest for each changed path or target. Separate
/// digests let an error name the path or target in which the real run differs.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct DryRunPlanFingerprint(BTreeMap<String, String>);

impl DryRunPlanFingerprint {
    pub fn from_config_diff(changes: &[Change]) -> DryRunPlanFingerprint {
        let entry = |change: &Change| {
            let at = ConfigPath::from_unchecked(&change.path);
            let value = change.value.as_ref().map(|value| without_generated_values(&at, value));
            let digest = canonical::digest(&json!([change.op, change.old, value]));
            (change.path.clone(), canonical::hex(&digest[..16]))
        };
        // A definition's list follows from its other changes, and has the salted hashes of secrets.
        let is_compared = |it: &&Change| it.path.split('/').next() != Some(DEFINITIONS);
        DryRunPlanFingerprint(changes.iter().filter(is_compared).map(entry).collect())
    }

    pub fn from_job_targets(targets: &JobTargets) -> DryRunPlanFingerprint {
        let nodes = targets.nodes.iter().map(|node| (format!("node {node}"), String::new()));
        let devices = targets.devices.iter().map(|device| {
            (format!("device {device}"), targets.wiring.get(device).cloned().unwrap_or_default())
        });
        let uses = targets.uses.iter().map(|(path, revision)| (path.clone(), revision.to_string()));
        DryRunPlanFingerprint(nodes.chain(devices).chain(uses).collect())
    }

    /// The fingerprint of a dry run's record. `None` if the record is no saved plan.
    pub fn from_dry_run_record(record: &JobRecord) -> Option<DryRunPlanFingerprint> {
        let plan = record.result.result_plan.as_ref().filter(|plan| plan["plan"] == *record.job)?;
        match plan.get("targets") {
            Some(targets) => Some(Self::from_job_targets(&JobTargets::deserialize(targets).ok()?)),
            None => {
                let changes = Vec::<Change>::deserialize(&plan["diff"]).ok()?;
                let mut fingerprint = Self::from_config_diff(&changes);
                // Each run picks another id. The call's digest binds the rest of a new account.
                let picked = changes.into_iter().filter(adds_account_with_picked_id);
                fingerprint.0.extend(picked.map(|change| (change.path, String::new())));
                Some(fingerprint)
            }
        }
    }
}

fn adds_account_with_picked_id(change: &Change) -> bool {
    let at = ConfigPath::from_unchecked(&change.path);
    let id = change.value.as_ref().and_then(|entry| entry["id"].as_i64());
    change.op == ChangeOp::Add
        && at.depth() == 2
        && ["users", "groups"].contains(&at.section())
        && id.is_some_and(|id| PICKED_IDS.contains(&id))
}

/// Replaces with null the values that would differ between a dry run and the real run: generated
/// fields, and the salted hashes of secrets.
fn without_generated_values(at: &ConfigPath, value: &Value) -> Value {
    let is_generated = |(section, key): &(&str, &str)| {
        at.section() == *section && at.depth() == 3 && at.segments().last().as_deref() == Some(key)
    };
    if is_redacted_secret(value) || GENERATED_FIELDS.iter().any(is_generated) {
        return Value::Null;
    }
    let Value::Object(members) = value else { return value.clone() };
    let member = |(name, value): (&String, &Value)| {
        (name.clone(), without_generated_values(&at.child(name), value))
    };
    Value::Object(members.iter().map(member).collect())
}

/// Whether a value in a history record is the placeholder of a redacted secret.
pub fn is_redacted_secret(value: &Value) -> bool {
    let only = value.as_object().filter(|members| members.len() == 1);
    let text = only.and_then(|members| members.get("secret")?.as_str());
    text.is_some_and(|text| text == "withheld" || text.starts_with("sha256:"))
}

impl SavedPlanRef {
    /// Checks that the job would do what the plan showed.
    ///
    /// # Errors
    /// The message for the outcome `conflict`, which names the first path or target that differs.
    pub fn check_unchanged(&self, current: &DryRunPlanFingerprint) -> Result<(), String> {
        let expected = &self.expected.0;
        let current = &current.0;
        // An empty digest binds only the name, as for the devices of a plan from below level 20.
        let differs = |name: &&String| match (expected.get(*name), current.get(*name)) {
            (Some(planned), Some(now)) => !planned.is_empty() && planned != now,
            _ => true,
        };
        let Some(name) = expected.keys().chain(current.keys()).find(differs) else { return Ok(()) };
        let difference = match (expected.contains_key(name), current.contains_key(name)) {
            (true, true) => format!("{name} has changed"),
            (true, false) => format!("{name} is no longer affected"),
            (false, _) => format!("{name} would be affected too"),
        };
        Err(self.stale_plan_message(&difference))
    }

    /// Whether the changes differ from the plan only in that somebody else has created a map which
    /// the plan would have created for them. Outside `app`, such a map can only be a section,
    /// because an entry that somebody else has made is another object.
    pub(crate) fn fits_with_existing_parents(&self, changes: &[Change]) -> bool {
        let mut as_planned = Vec::new();
        let mut parents = BTreeMap::<ConfigPath, Value>::new();
        for change in changes {
            let at = ConfigPath::from_unchecked(&change.path);
            let may_move = change.op == ChangeOp::Add && (at.section() == "app" || at.depth() == 2);
            let parent = at.ancestors().find(|it| self.expected.0.contains_key(it.as_str()));
            let Some(parent) = parent.filter(|_| may_move) else {
                as_planned.push(change.clone());
                continue;
            };
            let names = at.segments().skip(parent.depth());
            *names.fold(parents.entry(parent).or_default(), |map, name| &mut map[&*name]) =
                change.value.clone().unwrap_or_default();
        }
        as_planned.extend(parents.into_iter().map(|(at, value)| Change {
            op: ChangeOp::Add,
            path: at.to_string(),
            old: None,
            value: Some(value),
        }));
        DryRunPlanFingerprint::from_config_diff(&as_planned) == self.expected
    }

    pub fn stale_plan_message(&self, difference: &str) -> String {
        format!("the plan {} is stale: {difference}; nothing was done, so plan again", self.id)
    }
}

/// The error for a plan that is unknown, has expired, or belongs to another user. The caller cannot
/// tell these cases apart.
pub fn unknown_plan_error(id: &str) -> RpcError {
    RpcError::new(ErrorCode::UnknownJobId, format!("you have no plan {id}"))
        .field("plan")
        .hint("a plan is the id of your own dry run that ended ok, and lasts 24 hours by default")
}

/// The error for a call whose job or parameters differ from those of the saved plan.
pub fn plan_mismatch_error(id: &str, difference: &str) -> RpcError {
    RpcError::new(ErrorCode::Conflict, format!("the plan {id} is for {difference}"))
        .field("plan")
        .hint("give only the job's name and its secret parameters, or plan again")
}

impl State {
    /// Checks that the submission may use the plan that it names.
    pub(crate) fn check_saved_plan_usable(
        &self,
        submission: &JobSubmission,
    ) -> Result<(), RpcError> {
        let Some(controls) = &submission.controls else { return Ok(()) };
        let Some(SavedPlanRef { id, .. }) = &controls.plan else { return Ok(()) };
        let saved = parse_job_id(id).and_then(|(_, sequence)| self.plans.get(&sequence));
        let saved =
            saved.filter(|plan| plan.user == submission.user && self.is_saved_plan_unexpired(plan));
        let saved = saved.ok_or_else(|| unknown_plan_error(id))?;
        if let Some(job) = &saved.used_by {
            let text = format!("the plan {id} was already used by job {job}");
            return Err(RpcError::new(ErrorCode::Conflict, text).field("plan").hint("plan again"));
        }
        if let Some(rejection) = &saved.rejection {
            let text = format!("the plan {id} {rejection}");
            return Err(RpcError::new(ErrorCode::Conflict, text).field("plan").hint("plan again"));
        }
        if controls.call_digest.as_ref() != Some(&saved.call_digest) {
            return Err(plan_mismatch_error(id, "other parameters or another `confirm_within_s`"));
        }
        Ok(())
    }

    pub fn saved_plan(&self, id: &str) -> Option<&SavedDryRunPlan> {
        self.plans.get(&parse_job_id(id)?.1)
    }

    pub fn is_plan_open(&self, plan: &SavedDryRunPlan) -> bool {
        plan.used_by.is_none() && plan.rejection.is_none() && self.is_saved_plan_unexpired(plan)
    }

    /// The plan with this id, unless it is used, rejected or expired.
    pub fn open_plan(&self, id: &str) -> Option<&SavedDryRunPlan> {
        self.saved_plan(id).filter(|plan| self.is_plan_open(plan))
    }

    pub(crate) fn stage_plan_mark(
        &self,
        id: &str,
        mark: PlanMark,
    ) -> Result<Option<(String, PlanMark)>, Violation> {
        let why = match self.saved_plan(id) {
            Some(plan) if self.is_plan_open(plan) => return Ok(Some((id.to_owned(), mark))),
            Some(SavedDryRunPlan { rejection: Some(it), .. }) => it.to_string(),
            _ => "is used or expired".to_owned(),
        };
        Err(Violation { at: id.to_owned(), why })
    }

    pub(crate) fn mark_plan(&mut self, id: &str, mark: &PlanMark) {
        let Some((_, sequence)) = parse_job_id(id) else { return };
        let Some(mut plan) = self.plans.get(&sequence).cloned() else { return };
        match mark {
            // The first approver stays on the plan.
            PlanMark::Approval(user) => plan.approved_by = plan.approved_by.or(Some(user.clone())),
            PlanMark::Rejection(rejection) => plan.rejection = Some(rejection.clone()),
            PlanMark::Request { lasts_us } => {
                let end_us = self.clock_us.saturating_add(*lasts_us);
                if plan.approved_by.is_none() && end_us > plan.expires_us {
                    (plan.expires_us, plan.until) = (end_us, self.wall_clock_expiry(*lasts_us));
                }
                plan.is_requested = true;
            }
        }
        if self.feature_level >= crate::feature_level::APPROVAL_REQUESTS {
            plan.id = Some(id.to_owned());
        }
        self.plans.insert(sequence, plan);
    }

    fn is_plan_kept(&self, plan: &SavedDryRunPlan) -> bool {
        self.is_saved_plan_unexpired(plan)
            || plan.id.is_some() && self.clock_us < plan.expires_us.saturating_add(REMEMBERED_US)
    }

    fn is_saved_plan_unexpired(&self, plan: &SavedDryRunPlan) -> bool {
        self.last_entry_time().is_before_expiry(plan.expires_us, plan.until)
    }

    /// Marks the plan that a new job applies as used, and names it in the job's record.
    pub(crate) fn mark_saved_plan_used(&mut self, job: &mut Job) {
        let Some(id) = job.plan_to_apply().map(|plan| plan.id.clone()) else { return };
        let saved = parse_job_id(&id).and_then(|(_, sequence)| self.plans.get_mut(&sequence));
        if let Some(saved) = saved {
            saved.used_by = Some(job.record.job.to_string());
            if let Some(user) = &saved.approved_by {
                job.set_result_plan_field("approved_by", json!(user));
            }
        }
        job.set_result_plan_field("plan", json!(id));
    }

    /// Saves a dry run that ended ok. Expired plans and the user's oldest ones are dropped.
    pub(crate) fn save_dry_run_plan(&mut self, job: &mut Job, call_digest: String) {
        let user = job.record.user.clone();
        let own = self.plans.iter().rev().filter(|(_, plan)| plan.user == user);
        // The dry runs of a pipeline must not push out a request.
        let mut own = Vec::from_iter(own);
        own.sort_by_key(|(_, plan)| plan.id.is_none() || !self.is_plan_open(plan));
        let surplus = own.into_iter().skip(PLANS_PER_USER_MAX - 1);
        let expired = self.plans.iter().filter(|(_, plan)| !self.is_plan_kept(plan));
        for sequence in Vec::from_iter(surplus.chain(expired).map(|(sequence, _)| *sequence)) {
            self.plans.remove(&sequence);
        }
        let plan = SavedDryRunPlan {
            user,
            call_digest,
            expires_us: self.clock_us.saturating_add(LIFETIME_US),
            until: self.wall_clock_expiry(LIFETIME_US),
            used_by: None,
            approved_by: None,
            is_requested: false,
            rejection: None,
            id: None,
        };
        self.plans.insert(job.sequence, plan);
        job.set_result_plan_field("plan", json!(job.record.job));
    }
}
