//! Applies the log entries about the commands that a job runs on nodes. An intent entry is logged
//! before a command starts. A result entry follows, possibly after the job has ended. This module
//! also applies the entries that memoize a value for a running job.

use super::ApplyContext;
use super::job_completion::distinct_nodes_of_commands;
use crate::apply_effects::ApplyResult;
use crate::job::live::{Job, NodeCommand};
use crate::raft_proposal::{
    CommandEndedProposal, MemoizedJobValueProposal, NodeCommandIntentProposal,
};
use crate::replicated_state::State;
use std::sync::Arc;
use tiebeam_proto::outcome::Move;
use tiebeam_proto::record::{AddendumRecord, CommandRecord, FORMAT};
use tiebeam_proto::{ErrorCode, RpcError, Stage};

/// Limit on the total command output in one job's record, in bytes.
const JOB_OUTPUT_BYTES_MAX: usize = 1 << 20;

impl State {
    pub(super) fn running_job_mut(&mut self, sequence: u64) -> Option<&mut Job> {
        if !self.running.contains(&sequence) {
            return None;
        }
        self.jobs.get_mut(&sequence).map(Arc::make_mut)
    }

    /// Checks a command's intent entry, which is logged before the command starts. Returns the
    /// result for a duplicate or refused entry, or `None` if the entry creates a new command.
    fn check_command_intent(&mut self, intent: &NodeCommandIntentProposal) -> Option<ApplyResult> {
        let conflict = |text: &str| Some(refused_result(ErrorCode::Conflict, text));
        let Some(job) = self.jobs.get(&intent.job).filter(|_| self.running.contains(&intent.job))
        else {
            return conflict("the job does not run any more");
        };
        match job.command_by_key(&intent.key) {
            Some(known) if known.digest == intent.digest => Some(ApplyResult::Done),
            Some(_) => conflict("the job's code changed: another command had this key"),
            None if intent.terms.restores => None,
            None if job.cancel.is_some() => conflict("the job was cancelled"),
            None if self.clock_us >= job.deadline_us => conflict("the job's deadline passed"),
            None if intent.terms.counts && !job.has_logged_device_request() => {
                let denied = self.authorize_and_consume_permit(intent.job).err()?;
                Some(refused_result(ErrorCode::Forbidden, &denied.to_string()))
            }
            None => None,
        }
    }

    pub(super) fn apply_command_intent(
        &mut self,
        entry: &mut ApplyContext,
        intent: &NodeCommandIntentProposal,
    ) -> ApplyResult {
        if let Some(result) = self.check_command_intent(intent) {
            return result;
        }
        let clock = self.clock_us;
        let epoch = entry.term;
        let is_member = self.members.contains_key(&intent.node);
        let job = self.running_job_mut(intent.job).expect("the intent was admitted");
        if job.stage == Stage::Scheduled {
            job.advance_stage(Move::Begin, intent.time).expect("a scheduled job begins");
            entry.emit_stage_event(&job.record, Stage::Executed, intent.time);
        }
        job.commands.push(NodeCommand {
            key: intent.key.clone(),
            node: intent.node,
            digest: intent.digest.clone(),
            spec: intent.spec.clone(),
            deadline_us: clock.saturating_add(intent.deadline_us),
            epoch,
            ended: !is_member,
            lost: false,
            terms: intent.terms,
            sealed_result: None,
        });
        // Refuse the command if its node was removed meanwhile, because that node would never
        // report a result.
        let result = if is_member { "open" } else { "refused" };
        let evidence = "its node was no member any more when it was to begin".to_owned();
        job.record_mut().commands.push(Arc::new(CommandRecord {
            name: intent.key.clone(),
            node: intent.node,
            result: result.to_owned(),
            evidence: (!is_member).then_some(evidence),
            log: entry.append_log_index(&[]),
            ..CommandRecord::default()
        }));
        entry.emit_command_event(job, &intent.key, intent.node, result);
        entry.wake_scheduler_and_agent();
        ApplyResult::Done
    }

    pub(super) fn apply_command_ended(
        &mut self,
        entry: &mut ApplyContext,
        ended: &CommandEndedProposal,
    ) -> ApplyResult {
        if self.doubts.contains_key(&ended.job) {
            return self.apply_late_command_result(entry, ended);
        }
        let Some(job) = self.running_job_mut(ended.job) else { return ApplyResult::Done };
        let Some(at) = job.commands.iter().position(|c| c.key == ended.key && !c.ended) else {
            return ApplyResult::Done;
        };
        job.commands[at].ended = true;
        job.commands[at].sealed_result.clone_from(&ended.sealed_result);
        let stored_bytes: usize = job.record.commands.iter().map(|c| c.output.len()).sum();
        let log = entry.append_log_index(&job.record.commands[at].log);
        let mut record = CommandRecord { log, ..ended.record.clone() };
        if stored_bytes + record.output.len() > JOB_OUTPUT_BYTES_MAX {
            record.output = "… (the job's room for output is used up)".to_owned();
            record.truncated = true;
        }
        entry.emit_command_event(job, &ended.key, record.node, &record.result);
        job.record_mut().commands[at] = Arc::new(record);
        entry.wake_scheduler_and_agent();
        ApplyResult::Done
    }

    /// Archives a command result that arrives after its job ended as indeterminate, as an addendum
    /// to the job's record. The job's locks are all released once its last open command has a
    /// result. A report without a definite result adds no information, so it changes nothing and
    /// creates no record.
    fn apply_late_command_result(
        &mut self,
        entry: &mut ApplyContext,
        ended: &CommandEndedProposal,
    ) -> ApplyResult {
        if !ended.record.is_definite() {
            return ApplyResult::Done;
        }
        let mut doubt = self.doubts.get(&ended.job).cloned().expect("the caller looked");
        let is_reported =
            |(key, node): &(String, u32)| *key == ended.key && *node == ended.record.node;
        // Ignore the report if the node was removed and has rejoined under the same id. The new
        // node has no record of this command, so it cannot know the result.
        let lost = doubt.gone.contains(&ended.record.node);
        if lost || !doubt.commands.iter().any(is_reported) {
            return ApplyResult::Done;
        }
        doubt.commands.retain(|command| !is_reported(command));
        let addendum = AddendumRecord {
            format: FORMAT,
            addendum: doubt.job.clone(),
            time: entry.header.wall,
            command: Some(ended.record.clone()),
            note: None,
        };
        self.archive_record(entry, &addendum, None);
        self.locks_held.release(&doubt.locks);
        if doubt.commands.is_empty() {
            self.doubts.remove(&ended.job);
        } else {
            doubt.locks = self
                .locks_to_keep_in_doubt(&doubt.locks, &distinct_nodes_of_commands(&doubt.commands));
            self.locks_held.acquire(&doubt.locks);
            self.doubts.insert(ended.job, doubt);
        }
        entry.wake_scheduler_and_agent();
        ApplyResult::Done
    }

    pub(super) fn apply_memoized_job_value(
        &mut self,
        recorded: &MemoizedJobValueProposal,
    ) -> ApplyResult {
        let Some(job) = self.running_job_mut(recorded.job) else {
            return refused_result(ErrorCode::Conflict, "the job does not run any more");
        };
        job.recorded.entry(recorded.key.clone()).or_insert_with(|| recorded.value.clone());
        ApplyResult::Done
    }
}

fn refused_result(code: ErrorCode, text: &str) -> ApplyResult {
    ApplyResult::Refused(RpcError::new(code, text))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::config::validation::Phase;
    use crate::fixture::{
        apply_next_entry, archived_records, command_ended_entry, command_intent_entry,
        config_set_submission, single_node_state,
    };
    use crate::job::path_lock::PathLock;
    use crate::raft_proposal::{
        Body, CancelJobProposal, FinishJobProposal, JobFunctionResult, StartWaitingJobProposal,
    };
    use tiebeam_proto::Outcome;
    use tiebeam_proto::record::Archived;
    use tiebeam_proto::time::Time;

    fn end_command(state: &mut State, result: &str) -> Vec<Archived> {
        archived_records(apply_next_entry(state, command_ended_entry(result)).1)
    }

    /// Builds a State with a job that holds `locks` and runs a command on `node`.
    fn state_with_command(node: u32, locks: Vec<PathLock>) -> State {
        let mut state = single_node_state();
        let mut call = config_set_submission(&state);
        (call.locks, call.inputs) = (locks.into(), Some("sealed".into()));
        apply_next_entry(&mut state, Body::Submit(Box::new(call)));
        apply_next_entry(
            &mut state,
            Body::Schedule(StartWaitingJobProposal { job: 1, time: Time(1) }),
        );
        apply_next_entry(&mut state, command_intent_entry(node));
        state
    }

    /// Builds a State with a job that holds `locks` and ended without its command's result.
    fn state_in_doubt(locks: Vec<PathLock>) -> State {
        let mut state = state_with_command(11, locks);
        let plan =
            JobFunctionResult::unsuccessful(state.revision, Outcome::Indeterminate, "nobody knows");
        let plan = JobFunctionResult { open: vec!["run-n11".into()], ..plan };
        let finish = FinishJobProposal { job: 1, plan, executed: None, finished: Time(3) };
        apply_next_entry(&mut state, Body::Finish(Box::new(finish)));
        assert!(state.jobs.is_empty() && state.doubts.contains_key(&1));
        state
    }

    #[test]
    fn outcome_is_cancelled_only_after_a_cancel() {
        let ends_as = |cancels: bool| {
            let mut state = state_with_command(11, Vec::new());
            if cancels {
                let cancel =
                    CancelJobProposal { job: 1, user: "admin".into(), time: Time(3), late: false };
                apply_next_entry(&mut state, Body::Cancel(cancel));
            }
            end_command(&mut state, "cancelled");
            let plan = JobFunctionResult::unsuccessful(
                state.revision,
                Outcome::Cancelled,
                "run-n11: cancelled",
            );
            let finish = FinishJobProposal { job: 1, plan, executed: None, finished: Time(4) };
            let (answer, _) = apply_next_entry(&mut state, Body::Finish(Box::new(finish)));
            let ApplyResult::Job { record: Some(record), .. } = answer else { panic!("it ended") };
            record.outcome
        };
        assert_eq!(ends_as(true), Some(Outcome::Cancelled));
        assert_eq!(ends_as(false), Some(Outcome::Timeout), "a node's deadline came first");
    }

    /// Finishes job 1 with a plan that claims `outcome`. Returns the recorded outcome and error.
    fn finish_as(state: &mut State, outcome: Outcome) -> (Option<Outcome>, String) {
        let plan = JobFunctionResult::unsuccessful(
            state.revision,
            outcome,
            "node 13: its job was cancelled",
        );
        let finish = FinishJobProposal { job: 1, plan, executed: None, finished: Time(4) };
        let (answer, _) = apply_next_entry(state, Body::Finish(Box::new(finish)));
        let ApplyResult::Job { record: Some(record), .. } = answer else { panic!("it ended") };
        (record.outcome, record.result.result_desc.clone().unwrap_or_default())
    }

    #[test]
    fn timeout_requires_a_passed_deadline() {
        let mut early = state_with_command(11, Vec::new());
        end_command(&mut early, "ok");
        let mut late = early.clone();
        late.clock_us = late.jobs[&1].deadline_us;
        let (outcome, why) = finish_as(&mut early, Outcome::Cancelled);
        assert_eq!(outcome, Some(Outcome::Failed), "nobody cancelled it, and it has time left");
        assert!(why.ends_with("node 13: its job was cancelled"), "{why}");
        assert_eq!(finish_as(&mut late, Outcome::Cancelled).0, Some(Outcome::Timeout));
    }

    #[test]
    fn unknown_command_result_makes_failure_indeterminate() {
        use Outcome::{Cancelled, Conflict, Declined, Failed, Timeout};
        for outcome in [Timeout, Failed, Cancelled, Conflict, Declined] {
            for unknown in ["open", "indeterminate"] {
                let mut state = state_with_command(11, vec![PathLock::write("services/web")]);
                if unknown == "indeterminate" {
                    end_command(&mut state, unknown);
                }
                let (ends, why) = finish_as(&mut state, outcome);
                assert_eq!(ends, Some(Outcome::Indeterminate), "{outcome:?} with one {unknown}");
                assert!(why.ends_with("a command's end is not known"), "{why}");
                assert!(state.locks_held.conflicts_with_any(&[PathLock::read("services/web")]));
                assert_eq!(state.locks_in_doubt().count(), 1, "{outcome:?} with one {unknown}");
                assert_eq!(end_command(&mut state, "ok").len(), 1, "late evidence");
                assert!(state.locks_held.is_empty() && state.doubts.is_empty());
            }
        }
    }

    #[test]
    fn no_command_begins_after_its_job_s_deadline_or_end() {
        let mut state = state_with_command(11, Vec::new());
        state.clock_us = state.jobs[&1].deadline_us;
        assert_eq!(
            apply_next_entry(&mut state, command_intent_entry(11)).0,
            ApplyResult::Done,
            "it has its intent already"
        );
        let other = |state: &mut State| match command_intent_entry(12) {
            Body::Intent(other) => {
                apply_next_entry(
                    state,
                    Body::Intent(NodeCommandIntentProposal { node: 11, ..other }),
                )
                .0
            }
            _ => panic!("an intent"),
        };
        let ApplyResult::Refused(why) = other(&mut state) else { panic!("the deadline passed") };
        assert!(why.message.contains("deadline"), "{why:?}");
        assert_eq!(state.jobs[&1].commands.len(), 1);
        end_command(&mut state, "ok");
        finish_as(&mut state, Outcome::Failed);
        assert!(matches!(other(&mut state), ApplyResult::Refused(_)), "the job has ended");
    }

    #[test]
    fn stale_job_moves_to_the_newest_base() {
        let mut state = state_with_command(11, Vec::new());
        end_command(&mut state, "ok");
        let set =
            crate::raft_proposal::PlannedStateWrite::Set { path: "app/a".into(), value: 1.into() };
        let tried = state.stage_and_validate_writes(&[set], Phase::Apply).expect("it may be set");
        state.commit_writes(&tried);
        let read = crate::raft_proposal::ConfigReadSetEntry {
            path: "app/a".into(),
            seen: None,
            only: None,
        };
        let plan = JobFunctionResult {
            reads: vec![read],
            error: None,
            ..JobFunctionResult::unsuccessful(1, Outcome::Ok, "")
        };
        let finish = FinishJobProposal { job: 1, plan, executed: None, finished: Time(4) };
        assert_eq!(state.jobs[&1].record.scheduling.base_revision, 1);
        let stale = apply_next_entry(&mut state, Body::Finish(Box::new(finish.clone()))).0;
        assert_eq!(stale, ApplyResult::Stale);
        assert_eq!(state.jobs[&1].record.scheduling.base_revision, 2);
        assert_eq!(state.bases.keys().copied().collect::<Vec<_>>(), [2], "the old one is let go");
        assert_eq!(state.bases[&2].1.hash(), state.config.hash());
        let plan = JobFunctionResult { reads: Vec::new(), ..finish.plan.clone() };
        apply_next_entry(&mut state, Body::Finish(Box::new(FinishJobProposal { plan, ..finish })));
        assert!(state.bases.is_empty() && state.jobs.is_empty());
    }

    #[test]
    fn a_command_on_a_node_that_is_no_member_never_begins() {
        let state = state_with_command(12, Vec::new());
        let job = &state.jobs[&1];
        assert_eq!(job.unfinished_commands().count(), 0, "nobody would end it");
        let record = &job.record.commands[0];
        assert_eq!((record.result.as_str(), record.is_definite()), ("refused", true));
        assert!(record.evidence.is_some());
        assert_eq!(state_with_command(11, Vec::new()).jobs[&1].unfinished_commands().count(), 1);
    }

    #[test]
    fn a_doubt_ends_with_a_definite_report_only() {
        let mut state = state_in_doubt(vec![PathLock::write("services/web")]);
        let before = state.clone();
        for nothing_new in ["indeterminate", "open"] {
            assert_eq!(end_command(&mut state, nothing_new), [], "{nothing_new}");
            assert_eq!(state.doubts, before.doubts, "{nothing_new}");
            assert_eq!((&state.locks_held, state.chain), (&before.locks_held, before.chain));
        }
        let records = end_command(&mut state, "failed");
        let addendum: AddendumRecord = serde_json::from_slice(&records[0].canonical).unwrap();
        assert_eq!((addendum.addendum.as_str(), records.len()), ("11.1", 1));
        assert!(state.doubts.is_empty() && state.locks_held.is_empty());
        assert_eq!(end_command(&mut state, "failed"), [], "once");
    }

    #[test]
    fn a_doubt_without_locks_holds_none() {
        let mut state = state_in_doubt(Vec::new());
        assert_eq!((state.doubts.len(), state.locks_in_doubt().count()), (1, 0));
        assert_eq!(
            end_command(&mut state, "ok").len(),
            1,
            "its late evidence is kept all the same"
        );
        let held = state_in_doubt(vec![PathLock::write("a")]);
        assert_eq!(held.locks_in_doubt().count(), 1);
    }

    #[test]
    fn indeterminate_finish_is_stale_after_last_result() {
        let finish = |open: &[&str]| {
            let plan = JobFunctionResult::unsuccessful(
                1,
                Outcome::Indeterminate,
                "a command's end is not known",
            );
            let open = open.iter().map(|key| (*key).to_owned()).collect();
            let plan = JobFunctionResult { open, ..plan };
            Body::Finish(Box::new(FinishJobProposal {
                job: 1,
                plan,
                executed: None,
                finished: Time(9),
            }))
        };
        let mut state = state_with_command(11, vec![PathLock::write("services/web")]);
        end_command(&mut state, "ok");
        let answer = apply_next_entry(&mut state.clone(), finish(&["run-n11"])).0;
        assert_eq!(answer, ApplyResult::Stale, "the master did not know of the end");
        let mut other = state.clone();
        apply_next_entry(&mut other, finish(&[]));
        assert!(other.jobs.is_empty() && other.doubts.is_empty(), "it rests on something else");
        let mut unknown = state_with_command(11, vec![PathLock::write("services/web")]);
        end_command(&mut unknown, "indeterminate");
        apply_next_entry(&mut unknown, finish(&["run-n11"]));
        assert_eq!(unknown.doubts.len(), 1, "that end says nothing");
    }

    #[test]
    fn lockless_doubts_are_pruned_by_floor_and_count() {
        let mut state = state_in_doubt(Vec::new());
        let without = state.doubts[&1].clone();
        let from = without.record_from;
        assert!(from > 0, "its place in the history is known");
        let held = crate::replicated_state::InDoubtCommandLocks {
            locks: vec![PathLock::write("a")],
            ..without.clone()
        };
        state.doubts.insert(2, held);
        let cut = |floor_index: u64| {
            let floor_previous = [1; 32];
            Body::Cut(crate::raft_proposal::TruncateHistoryProposal {
                floor_index,
                floor_previous,
                ..Default::default()
            })
        };
        state.chain.index = from + 9;
        apply_next_entry(&mut state, cut(from));
        assert_eq!(state.doubts.len(), 2, "the record is kept");
        apply_next_entry(&mut state, cut(from + 1));
        assert_eq!(state.doubts.keys().copied().collect::<Vec<_>>(), [2], "locks are never let go");
        for sequence in 10..1_020 {
            state.doubts.insert(sequence, without.clone());
        }
        state.chain.floor_index = 0;
        state.prune_in_doubt_jobs();
        assert_eq!((state.doubts.len(), state.doubts.keys().nth(1)), (1_001, Some(&20)));
    }
}
