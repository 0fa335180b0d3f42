//! What the rollouts have brought to the nodes, and which files they must still take back.
//!
//! A revert or undo stores retractions: for each node, the files that the change brought. They
//! outlast the template, and the next rollout carries them out.

use crate::feature_level::SITE_SAFETY;
use crate::job::live::Job;
use crate::raft_proposal::JobFunctionResult;
use crate::replicated_state::State;
use crate::templates::SECTION;
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use tiebeam_proto::Outcome;
use tiebeam_proto::record::{CommandRecord, Mode};
use tiebeam_proto::time::Time;

const JOB_NAME: &str = "template_apply";
/// The key under which a rollout job memoizes its [`TemplateRolloutScope`] in the replicated state.
pub const SCOPE_KEY: &str = "rollout";
/// The start of the names of a rollout's commands that only render.
pub const PREPARE_LABEL: &str = "prepare";
/// State remembers this many failures, and this many good inputs, of each template.
const REMEMBERED_MAX: usize = 10;

/// The inputs and nodes of one rollout, as chosen at its start.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct TemplateRolloutScope {
    pub template: String,
    /// The hash of the rollout's inputs: the template's definition, the configuration values that
    /// it reads, and its nodes.
    pub digest: String,
    pub nodes: Vec<u32>,
    /// The nodes that this rollout skips, because they are offline, suspended or not requested.
    pub left_out: Vec<u32>,
    /// The nodes of `nodes` and `left_out` that the template no longer selects. They only retract.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub leaving: Vec<u32>,
    /// The nodes of `nodes` that come last, and whose failure does not fail the rollout.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub newcomers: Vec<u32>,
    /// For each of the template's nodes, the hash of the inputs of its own files.
    #[serde(default)]
    pub node_digests: BTreeMap<u32, String>,
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct LastTemplateRollout {
    pub job: Arc<str>,
    pub digest: String,
    pub outcome: Outcome,
    pub finished: Time,
    /// The nodes that this rollout skipped, or whose result is unknown. Another rollout is due once
    /// one of them is online and not suspended.
    pub awaited: Vec<u32>,
    /// The sequence number of the last rollout that ended ok, or 0.
    pub last_ok: u64,
    /// `None` for a rollout below feature level 20.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub progress: Option<Progress>,
}

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct Progress {
    /// The revision that the last rollout read.
    pub revision: u64,
    /// For each node, the hash of the inputs of the files that it has.
    pub installed: BTreeMap<u32, String>,
    /// The newest failures. They outlast a revert's rollout, so that a waiting caller sees them.
    pub failures: Vec<Failure>,
    /// The hashes of the newest inputs whose rollouts ended ok.
    pub proven: Vec<String>,
    /// The raft ids of the members at the first good rollout, and of later ones that have taken the
    /// files. All other members are newcomers.
    #[serde(default)]
    pub established: BTreeSet<u64>,
    /// The newcomers that could not take the files.
    #[serde(default)]
    pub unable: BTreeSet<u32>,
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Failure {
    pub job: Arc<str>,
    pub digest: String,
    /// The revisions that did not reach the nodes.
    pub revisions: std::ops::RangeInclusive<u64>,
}

/// Files that a node got by a change which was then reverted or undone.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Retraction {
    pub node: u32,
    pub paths: Vec<String>,
    /// The revision of the change. A file that the template had before it is not touched.
    pub since: u64,
    /// The revision of the revert. Apply sets it.
    pub revision: u64,
    /// The template's `reload` and `user`, because the revert may have removed the template.
    pub reload: Vec<String>,
    pub user: Option<String>,
}

impl Job {
    /// Whether the master has started this job by itself, as a rollout.
    pub fn is_automatic_rollout(&self) -> bool {
        let record = &self.record;
        &*record.name == JOB_NAME && record.request.is_internal() && record.mode == Mode::Immediate
    }
}

impl LastTemplateRollout {
    pub fn has_failed(&self) -> bool {
        self.outcome != Outcome::Ok
    }

    pub fn revision(&self) -> u64 {
        self.progress.as_ref().map_or(0, |progress| progress.revision)
    }
}

/// The nodes that have one of these results in a rollout's output.
fn nodes_with(plan: &JobFunctionResult, results: &[&str]) -> BTreeSet<u32> {
    let by_node = plan.output.iter().filter_map(|output| output.as_object()).flatten();
    let found = by_node.filter(|(_, node)| results.iter().any(|it| node["result"] == *it));
    found.filter_map(|(id, _)| id.parse().ok()).collect()
}

fn progress_after(
    state: &State,
    last: Option<&LastTemplateRollout>,
    (job, plan): (&Job, &JobFunctionResult),
    scope: &TemplateRolloutScope,
) -> Progress {
    let revision = job.record.scheduling.base_revision;
    let before = last.and_then(|last| last.progress.clone()).unwrap_or_default();
    let done = nodes_with(plan, &["changed", "unchanged"]);
    let failed = nodes_with(plan, &["failed"]);
    let installed = scope.node_digests.iter().filter_map(|(node, digest)| {
        let kept = before.installed.get(node).filter(|_| !failed.contains(node));
        Some((*node, if done.contains(node) { digest } else { kept? }.clone()))
    });
    let installed = installed.collect();
    let Progress { mut failures, mut proven, established, mut unable, .. } = before;
    let is_first = established.is_empty() && plan.outcome == Outcome::Ok;
    let members = state.members.iter().filter(|(node, member)| {
        established.contains(&member.raft_id)
            || plan.outcome == Outcome::Ok && done.contains(node)
            || is_first && !member.joining
    });
    let established = members.map(|(_, member)| member.raft_id).collect();
    unable.extend(scope.newcomers.iter().filter(|node| failed.contains(node)));
    unable.retain(|node| scope.node_digests.contains_key(node) && !done.contains(node));
    let digest = scope.digest.clone();
    if plan.outcome != Outcome::Ok {
        let repeated = failures.pop_if(|failure| last.is_some_and(|last| last.job == failure.job));
        let first = repeated.map_or(before.revision + 1, |it| *it.revisions.start());
        failures.push(Failure { job: job.record.job.clone(), digest, revisions: first..=revision });
    } else if !job.record.parameters.contains_key("nodes") {
        failures.retain(|failure| failure.digest != digest);
        proven.retain(|known| *known != digest);
        proven.push(digest);
    }
    failures.drain(..failures.len().saturating_sub(REMEMBERED_MAX));
    proven.drain(..proven.len().saturating_sub(REMEMBERED_MAX));
    Progress { revision, installed, failures, proven, established, unable }
}

impl State {
    /// Whether a job's outcome is definite although the end of this command is unknown.
    pub(crate) fn only_renders(&self, job: &Job, command: &CommandRecord) -> bool {
        self.feature_level >= SITE_SAFETY
            && &*job.record.name == JOB_NAME
            && command.name.starts_with(PREPARE_LABEL)
    }

    /// A template's retractions. A job's view of State omits those that are newer than the job.
    pub fn retractions_of(&self, template: &str) -> impl Iterator<Item = &Retraction> {
        let all = self.retractions.get(template).into_iter().flatten();
        all.filter(|retraction| retraction.revision <= self.revision)
    }

    /// Whether a node has joined after a good rollout of the template, and has yet to take it.
    pub fn is_newcomer(&self, template: &str, node: u32) -> bool {
        let progress = self.rollouts.get(template).and_then(|last| last.progress.as_ref());
        progress.zip(self.members.get(&node)).is_some_and(|(progress, member)| {
            !progress.established.is_empty() && !progress.established.contains(&member.raft_id)
        })
    }

    fn has_template(&self, name: &str) -> bool {
        self.config.get_by_segments(&[SECTION, name]).is_some()
    }

    fn awaited_nodes(
        &self,
        (job, plan): (&Job, &JobFunctionResult),
        scope: &TemplateRolloutScope,
    ) -> Vec<u32> {
        // Retry an indeterminate rollout only once for the same inputs. If it ends as indeterminate
        // twice, the inputs themselves may be the cause.
        let last = self.rollouts.get(&scope.template);
        let is_repeated =
            last.is_some_and(|last| last.digest == scope.digest && last.outcome == plan.outcome);
        let is_retried = plan.outcome == Outcome::Indeterminate && !is_repeated;
        if self.feature_level < SITE_SAFETY {
            let unknown = job.record.commands.iter().filter(|it| is_retried && !it.is_definite());
            return match plan.outcome {
                Outcome::Ok => scope.left_out.clone(),
                _ => unknown.map(|command| command.node).collect(),
            };
        }
        let mut awaited = nodes_with(plan, &["not_run"]);
        let has_installed =
            nodes_with(plan, &["changed"]).iter().any(|node| !scope.leaving.contains(node));
        match plan.outcome {
            Outcome::Ok => {}
            Outcome::Cancelled => awaited.clear(),
            _ if has_installed => {}
            _ => awaited.retain(|node| scope.leaving.contains(node)),
        }
        if is_retried {
            awaited.extend(nodes_with(plan, &["failed"]));
        }
        awaited.into_iter().collect()
    }

    fn end_retractions(
        &mut self,
        (job, plan): (&Job, &JobFunctionResult),
        scope: &TemplateRolloutScope,
    ) {
        let mut ended = nodes_with(plan, &["changed", "unchanged"]);
        // A node that has left a template must not fail all of its later rollouts.
        if plan.outcome == Outcome::Failed && self.has_template(&scope.template) {
            let failed = nodes_with(plan, &["failed"]);
            ended.extend(scope.leaving.iter().filter(|node| failed.contains(node)));
        }
        if let Some(retractions) = self.retractions.get_mut(&scope.template) {
            let revision = job.record.scheduling.base_revision;
            retractions.retain(|it| it.revision > revision || !ended.contains(&it.node));
            if retractions.is_empty() {
                self.retractions.remove(&scope.template);
            }
        }
        // A removed template's last good rollout stays until the next pruning, because a waiting
        // caller needs its warnings.
        if plan.outcome != Outcome::Ok {
            self.prune_rollouts();
        }
    }

    /// Notes the end of a job, if it was a rollout.
    pub(crate) fn record_template_rollout(
        &mut self,
        job: &Job,
        plan: &JobFunctionResult,
        finished: Time,
    ) {
        let recorded = job.recorded.get(SCOPE_KEY).filter(|_| &*job.record.name == JOB_NAME);
        let Some(scope) = recorded.and_then(|value| TemplateRolloutScope::deserialize(value).ok())
        else {
            return;
        };
        if !self.has_template(&scope.template) && !self.retractions.contains_key(&scope.template) {
            return;
        }
        let last = self.rollouts.get(&scope.template);
        // A job that an older master began has no hashes for its nodes.
        let has_progress = self.feature_level >= SITE_SAFETY
            && recorded.is_some_and(|scope| scope.get("node_digests").is_some());
        let rollout = LastTemplateRollout {
            job: job.record.job.clone(),
            digest: scope.digest.clone(),
            outcome: plan.outcome,
            finished,
            awaited: self.awaited_nodes((job, plan), &scope),
            last_ok: match plan.outcome {
                Outcome::Ok => job.sequence,
                _ => last.map_or(0, |last| last.last_ok),
            },
            progress: has_progress.then(|| progress_after(self, last, (job, plan), &scope)),
        };
        self.rollouts.insert(scope.template.clone(), rollout);
        if plan.outcome == Outcome::Ok
            && job.sequence > self.recovery.job
            && !nodes_with(plan, &["changed", "unchanged"]).is_empty()
            && !job.record.parameters.contains_key("nodes")
        {
            self.recovery.held_templates.remove(&scope.template);
        }
        self.end_retractions((job, plan), &scope);
    }

    /// Forgets the retractions of removed nodes, and the rollouts and holds of removed templates.
    pub(crate) fn prune_rollouts(&mut self) {
        let of_members = |(name, mut retractions): (String, Vec<Retraction>)| {
            retractions.retain(|it| self.config.get(&State::node_path(it.node)).is_some());
            (!retractions.is_empty()).then_some((name, retractions))
        };
        self.retractions = self.retractions.clone().into_iter().filter_map(of_members).collect();
        let is_kept = |name: &str| self.has_template(name) || self.retractions.contains_key(name);
        let held = self.recovery.held_templates.iter().filter(|name| is_kept(name));
        let held = held.cloned().collect();
        self.rollouts =
            self.rollouts.clone().into_iter().filter(|(name, _)| is_kept(name)).collect();
        self.recovery.held_templates = held;
    }
}
