//! A running or waiting job: its partial record and its state in the pipeline.

use super::path_lock::PathLock;
use super::submission_options::ChangeControl;
use crate::device_action_state::DeviceCommandExecutionFlags;
use crate::raft_proposal::{JobSubmission, RequiredJobRights};
use crate::saved_plans::SavedPlanRef;
use imbl::OrdMap;
use serde::{Deserialize, Serialize};
use serde_json::Value;
use std::sync::Arc;
use tiebeam_proto::outcome::{IllegalMove, Move};
use tiebeam_proto::record::{self, JobRecord, ResultRecord, Scheduling, Stages};
use tiebeam_proto::{Outcome, ResultObject, Stage, time::Time};

/// The period in which a caller can still fetch a secret that a job generated as output, such as a
/// join token. The secret is not stored. It is derived from the cluster key again for each request.
pub const DERIVED_US: u64 = 600 * 1_000_000;

/// A job that is not yet in the history.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Job {
    /// The job's sequence number. A job's id has the form `MASTER_NODE.SEQUENCE`.
    pub sequence: u64,
    /// The record so far, which is archived at the end.
    pub record: Arc<JobRecord>,
    pub stage: Stage,
    pub needs: Arc<RequiredJobRights>,
    /// The locks that the job holds or waits for.
    pub locks: Arc<[PathLock]>,
    /// The job's parameters, encrypted. Set only for jobs that are queued before they run
    /// (`ExecutionMode::Long`).
    pub inputs: Option<String>,
    /// Cluster time of the job's submission.
    pub submitted_us: u64,
    /// Cluster time of the job's deadline.
    pub deadline_us: u64,
    /// The raft log index of the job's configuration change.
    pub change_index: Option<u64>,
    /// The user who cancelled the job.
    pub cancel: Option<String>,
    /// The commands that the job has requested on nodes, in the order in which the raft log
    /// recorded the requests.
    pub commands: Vec<NodeCommand>,
    /// The nondeterministic inputs that the job function has memoized, by key. A rerun after a
    /// failover reads the same values.
    pub recorded: OrdMap<String, Value>,
    /// The job's start window. Set only if the job's deadline counts from its start instead of its
    /// submission.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub start: Option<super::deferred::StartWindow>,
    /// Whether the account that started the job was deleted. Its name may have been reused since.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_account_deleted: bool,
    /// The feature level at the submission of an action, from level 22 on. It decides on the
    /// action's steps, which must not change when a new master replays them.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub level: Option<u32>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub controls: Option<Arc<ChangeControl>>,
}

/// A command that a job runs on a node, tracked from the moment its intent entry is in the log.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct NodeCommand {
    /// The command's key, unique within the job.
    pub key: String,
    /// The node that runs the command.
    pub node: u32,
    /// Keyed digest of the command's arguments, in hex.
    pub digest: String,
    /// The command's specification, encrypted.
    pub spec: String,
    /// Cluster time of the command's deadline.
    pub deadline_us: u64,
    /// The raft term of the log entry that authorized the command's start. The node records this
    /// term in the command's journal file when it starts the command.
    pub epoch: u64,
    /// Whether the command has ended. Its result is in the job's record.
    pub ended: bool,
    /// Whether the command's node was removed before the result was known.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub lost: bool,
    #[serde(default, skip_serializing_if = "DeviceCommandExecutionFlags::is_default")]
    pub terms: DeviceCommandExecutionFlags,
    /// The result that the program wrote for the job, encrypted.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub sealed_result: Option<String>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum GiveUpReason {
    /// The node stayed offline for the entire wait, so the command never started.
    NotRun(String),
    /// The node was suspended before the job's work began there.
    Suspended,
    /// The node stopped responding after the command's intent entry was logged, so the result is
    /// unknown.
    Silent(String),
    /// The caller is not authorized any more.
    Denied(String),
    /// The job was cancelled.
    Cancelled(String),
    /// The deadline passed before the command began.
    Late(String),
    /// The command's result is unknown.
    Indeterminate(String),
}

/// A job's id as users see it.
pub fn format_job_id(master: u32, sequence: u64) -> String {
    format!("{master}.{sequence}")
}

/// Parses a job id into the master's node id and the sequence number.
pub fn parse_job_id(id: &str) -> Option<(u32, u64)> {
    let (node, sequence) = id.split_once('.')?;
    let canonical = |text: &str| {
        !text.is_empty() && text.bytes().all(|b| b.is_ascii_digit()) && !text.starts_with('0')
    };
    if !canonical(node) || !canonical(sequence) {
        return None;
    }
    Some((node.parse().ok()?, sequence.parse().ok()?))
}

impl Job {
    /// Creates a job in the stage `submitted`.
    pub fn from_submission(submission: &JobSubmission, sequence: u64, clock_us: u64) -> Job {
        let s = submission.clone();
        let record = JobRecord {
            format: record::FORMAT,
            job: format_job_id(s.master, sequence).into(),
            name: s.name,
            kind: s.kind,
            log: Vec::new(),
            right: None,
            team: s.needs.team.clone(),
            outcome: None,
            user: s.user,
            reason: s.reason,
            mode: s.mode,
            parameters: s.parameters,
            nonce: s.nonce,
            request: s.request,
            scheduling: Scheduling {
                master: s.master,
                term: s.term,
                locks: s.locks.iter().map(ToString::to_string).collect(),
                base_revision: 0,
                waited_us: 0,
                not_before: s.start.and_then(|start| start.not_before),
            },
            stages: Stages { submitted: Some(s.submitted), ..Stages::default() },
            commands: Vec::new(),
            result: ResultRecord::default(),
            change: Arc::default(),
            nodes: None,
        };
        Job {
            sequence,
            record: Arc::new(record),
            stage: Stage::Submitted,
            needs: s.needs,
            locks: s.locks,
            inputs: s.inputs,
            submitted_us: clock_us,
            deadline_us: clock_us.saturating_add(s.deadline_us),
            change_index: None,
            cancel: None,
            commands: Vec::new(),
            recorded: OrdMap::new(),
            start: s.start,
            is_account_deleted: false,
            level: None,
            controls: s.controls,
        }
    }

    /// Mutable access to the job's record. Copies the record first if it is shared.
    pub fn record_mut(&mut self) -> &mut JobRecord {
        Arc::make_mut(&mut self.record)
    }

    /// Advances the job to its next stage and records the time.
    pub fn advance_stage(&mut self, by: Move, time: Time) -> Result<Stage, IllegalMove> {
        let next = self.stage.next(by)?;
        self.stage = next;
        let stages = &mut self.record_mut().stages;
        let slot = match next {
            Stage::Submitted => &mut stages.submitted,
            Stage::Scheduled => &mut stages.scheduled,
            Stage::Executed => &mut stages.executed,
            Stage::Finished => &mut stages.finished,
            Stage::Committed => &mut stages.committed,
        };
        *slot = Some(time);
        Ok(next)
    }

    /// Records the job's outcome and error.
    pub fn set_outcome(&mut self, outcome: Outcome, error: Option<String>) {
        let record = self.record_mut();
        record.outcome = Some(outcome);
        record.result.result_code = outcome.code();
        record.result.result_desc = error;
    }

    /// Sets one field of `result_plan`, a JSON object in the job's result. Creates the object if it
    /// is missing.
    pub(crate) fn set_result_plan_field(&mut self, key: &str, value: Value) {
        self.record_mut().result.result_plan.get_or_insert_default()[key] = value;
    }

    pub fn plan_to_apply(&self) -> Option<&SavedPlanRef> {
        self.controls.as_ref()?.plan.as_ref()
    }

    pub(crate) fn confirm_within_s(&self) -> Option<u64> {
        self.controls.as_ref()?.confirm_within_s
    }

    /// Whether the job has finished. Only the commit time can still be added to its record.
    pub fn has_ended(&self) -> bool {
        self.stage >= Stage::Finished
    }

    /// The command with this key.
    pub fn command_by_key(&self, key: &str) -> Option<&NodeCommand> {
        self.commands.iter().find(|command| command.key == key)
    }

    /// Whether a node cancelled one of the job's commands. A node does so when a user has cancelled
    /// the job, or when the job's deadline has passed by that node's clock.
    pub fn has_cancelled_command(&self) -> bool {
        self.record.commands.iter().any(|command| command.result == "cancelled")
    }

    /// The job's requests to devices that have no definite result yet, each with its index in
    /// `commands`.
    pub fn unresolved_device_requests(&self) -> impl Iterator<Item = (usize, &NodeCommand)> {
        let expiring = self.commands.iter().enumerate().filter(|(_, one)| one.terms.expires);
        expiring.filter(|(at, _)| !self.record.commands[*at].is_definite())
    }

    /// The job's commands that were announced in the raft log (by an intent entry) and have not
    /// ended.
    pub fn unfinished_commands(&self) -> impl Iterator<Item = &NodeCommand> {
        self.commands.iter().filter(|command| !command.ended)
    }
}

/// Converts a job's record into the result object that the API returns.
pub fn result_object(record: &JobRecord) -> ResultObject {
    let Some(outcome) = record.outcome else { return ResultObject::unfinished(&record.job) };
    let result = &record.result;
    ResultObject {
        result_cause: result.result_cause,
        result_output: result.result_output.as_deref().cloned(),
        result_revision: result.result_revision,
        result_warnings: result.result_warnings.clone(),
        result_plan: result.result_plan.clone(),
        result_nodes_pending: record.nodes.as_ref().map(|n| n.pending.clone()).unwrap_or_default(),
        ..ResultObject::finished(&record.job, outcome, result.result_desc.as_deref())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_job_id_has_one_spelling() {
        assert_eq!(parse_job_id("11.89"), Some((11, 89)));
        for bad in ["", "11", "11.", ".1", "11.089", "+1.2", "11.8 ", "11.8.9", "a.b", "0.1"] {
            assert_eq!(parse_job_id(bad), None, "{bad}");
        }
    }
}
