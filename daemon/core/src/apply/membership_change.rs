//! Applies a membership change. Raft's conf change and the proposal in its context take effect
//! together or not at all.

use super::ApplyContext;
use crate::apply_effects::{ApplyResult, ClusterEventBody, RaftApplyEffect};
use crate::job::live::Job;
use crate::membership::{AutomaticMemberStatusChange, MemberChange, MemberRole};
use crate::raft_proposal::{Body, Proposal};
use crate::replicated_state::State;
use std::sync::Arc;
use tiebeam_proto::{ErrorCode, Outcome, RpcError};

/// The membership change that a proposal carries, if any.
fn proposed_member_change(body: &Body) -> Option<&MemberChange> {
    match body {
        Body::Finish(finish) => finish.plan.member.as_ref(),
        Body::Member(AutomaticMemberStatusChange::Seated { change }) => Some(change),
        _ => None,
    }
}

impl State {
    /// Applies raft's conf change at `index`. `change` is the change that raft is about to make,
    /// and `proposal` is the entry's context. The returned flag says whether raft should make it,
    /// and is the same on all nodes. Panics if the entry is not the next one.
    pub fn apply_conf_change(
        &mut self,
        index: u64,
        term: u64,
        change: (u64, MemberRole),
        proposal: Option<&Proposal>,
    ) -> (ApplyResult, Vec<RaftApplyEffect>, bool) {
        let requested =
            proposal.and_then(|proposal| proposed_member_change(&proposal.body)).cloned();
        let valid = requested.filter(|wanted| {
            wanted.raft_id_and_role() == change && self.is_member_change_valid(wanted)
        });
        let (Some(proposal), Some(wanted)) = (proposal, valid) else {
            // The proposal is stale, because it was made for a different membership.
            let (_, effects) = self.apply(index, term, None);
            if let Some(Body::Finish(finish)) = proposal.map(|proposal| &proposal.body) {
                self.rebase_job_on_latest_config(finish.job);
            }
            return (ApplyResult::Stale, effects, false);
        };
        let mut entry = self.begin_applying_entry(index, term, proposal.header);
        let result = match &proposal.body {
            Body::Member(_) => ApplyResult::Done,
            body => self.apply_proposal_body(&mut entry, body),
        };
        let accepted = match &result {
            ApplyResult::Job { record: Some(record), .. } => record.outcome == Some(Outcome::Ok),
            _ => matches!(proposal.body, Body::Member(_)),
        };
        if accepted {
            self.apply_member_change(&wanted, index);
            if let MemberChange::Remove { node, .. } = wanted {
                self.mark_node_commands_lost(&mut entry, node);
            }
            let (node, what) = wanted.node_and_event_name();
            entry.emit_event(ClusterEventBody::node_event(node, what, None));
            entry.wake_scheduler_and_agent();
        }
        self.archive_events(&mut entry);
        self.prune_expired_secrets();
        (result, entry.effects, accepted)
    }

    /// Marks the commands that jobs ran on a removed node as lost, which means that the node will
    /// never report on them. Unfinished commands become indeterminate, and their jobs keep their
    /// locks until an operator releases them.
    ///
    /// Finished commands are marked too, because their job may still end as indeterminate and wait
    /// for a late report. A new node with the same id does not know these commands, so its reports
    /// must be ignored.
    pub(super) fn mark_node_commands_lost(&mut self, entry: &mut ApplyContext, node: u32) {
        let of_node = |job: &Job| job.commands.iter().any(|command| command.node == node);
        let jobs =
            self.running.iter().filter(|job| self.jobs.get(*job).is_some_and(|j| of_node(j)));
        for sequence in jobs.copied().collect::<Vec<_>>() {
            let Some(job) = self.jobs.get_mut(&sequence).map(Arc::make_mut) else { continue };
            for at in 0..job.commands.len() {
                if job.commands[at].node != node {
                    continue;
                }
                job.commands[at].lost = true;
                if std::mem::replace(&mut job.commands[at].ended, true) {
                    continue;
                }
                let section = Arc::make_mut(&mut job.record_mut().commands[at]);
                section.result = "indeterminate".to_owned();
                section.evidence = Some("its node was removed before its end was known".to_owned());
                let key = job.commands[at].key.clone();
                entry.emit_command_event(job, &key, node, "indeterminate");
            }
        }
        let doubts = self.doubts.iter().filter(|(_, doubt)| {
            doubt.commands.iter().any(|(_, of)| *of == node) && !doubt.gone.contains(&node)
        });
        for sequence in doubts.map(|(sequence, _)| *sequence).collect::<Vec<_>>() {
            if let Some(doubt) = self.doubts.get_mut(&sequence) {
                doubt.gone.push(node);
            }
        }
    }

    pub(super) fn apply_member_status(
        &mut self,
        entry: &mut ApplyContext,
        step: &AutomaticMemberStatusChange,
    ) -> ApplyResult {
        let (node, raft_id) = match step {
            AutomaticMemberStatusChange::Joined { node, raft_id } => (node, raft_id),
            AutomaticMemberStatusChange::Supports { raft_id, level } => {
                return self.record_member_feature_level(*raft_id, *level);
            }
            AutomaticMemberStatusChange::Seated { .. } => {
                let text = "a change of membership needs an entry of raft's own";
                return ApplyResult::Refused(RpcError::new(ErrorCode::Internal, text));
            }
        };
        let joining =
            |member: &crate::replicated_state::Member| member.raft_id == *raft_id && member.joining;
        if self.members.get(node).is_some_and(joining)
            && let Some(member) = self.members.get_mut(node)
        {
            member.joining = false;
            entry.emit_event(ClusterEventBody::node_event(*node, "joined", None));
            entry.wake_scheduler_and_agent();
        }
        ApplyResult::Done
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::fixture::{
        apply_next_entry, command_intent_entry, config_set_submission, single_node_state,
    };
    use crate::job::path_lock::PathLock;
    use crate::raft_proposal::{
        CommandEndedProposal, FinishJobProposal, JobFunctionResult, RaftProposalHeader,
        StartWaitingJobProposal,
    };
    use tiebeam_proto::time::Time;

    fn apply_change(state: &mut State, change: MemberChange) -> (ApplyResult, bool) {
        let header = RaftProposalHeader { wall: Time(0), elapsed_us: 1, proposer: 11 };
        let role = change.raft_id_and_role();
        let body = Body::Member(AutomaticMemberStatusChange::Seated { change });
        let proposal = Proposal { header, body };
        let (answer, _, accepted) =
            state.apply_conf_change(state.applied + 1, 1, role, Some(&proposal));
        (answer, accepted)
    }

    #[test]
    fn membership_changes_never_reuse_a_raft_id() {
        let mut state = single_node_state();
        let raft_id = state.next_raft_id(12);
        assert_eq!(raft_id, 12 << 16 | 1);
        let add = MemberChange::Add { node: 12, raft_id, key_hash: "bb".into() };
        assert!(apply_change(&mut state, add.clone()).1);
        assert!(state.members[&12].joining && !state.members[&12].voter);
        assert_eq!(
            apply_change(&mut state, add),
            (ApplyResult::Stale, false),
            "it is there already"
        );
        assert!(apply_change(&mut state, MemberChange::Promote { node: 12, raft_id }).1);
        assert!(state.members[&12].voter && !state.members[&12].joining);
        assert!(apply_change(&mut state, MemberChange::Remove { node: 12, raft_id }).1);
        assert_eq!(state.next_raft_id(12), 12 << 16 | 2);
        let again = MemberChange::Add { node: 12, raft_id, key_hash: "bb".into() };
        assert!(!apply_change(&mut state, again).1, "its raft id was used up");
        let last = state.members[&11].raft_id;
        assert!(!apply_change(&mut state, MemberChange::Remove { node: 11, raft_id: last }).1);
        assert!(!apply_change(&mut state, MemberChange::Demote { node: 11, raft_id: last }).1);
    }

    #[test]
    fn rejoined_node_cannot_resolve_an_old_doubt() {
        let mut state = single_node_state();
        let raft_id = state.next_raft_id(12);
        let add = |raft_id| MemberChange::Add { node: 12, raft_id, key_hash: "bb".into() };
        assert!(apply_change(&mut state, add(raft_id)).1);
        let doubt = crate::replicated_state::InDoubtCommandLocks {
            job: "11.1".into(),
            locks: Vec::new(),
            commands: vec![("run-n12".into(), 12), ("run-n11".into(), 11)],
            since: Time(0),
            record_from: 0,
            gone: Vec::new(),
        };
        state.doubts.insert(1, doubt);
        assert!(apply_change(&mut state, MemberChange::Remove { node: 12, raft_id }).1);
        let next = state.next_raft_id(12);
        assert!(apply_change(&mut state, add(next)).1, "it joins again, without a disk");
        assert_eq!(state.doubts[&1].gone, [12]);
        let record = tiebeam_proto::record::CommandRecord {
            name: "run-n12".into(),
            node: 12,
            result: "refused".into(),
            ..Default::default()
        };
        let ended = crate::raft_proposal::CommandEndedProposal {
            job: 1,
            key: "run-n12".into(),
            record,
            sealed_result: None,
        };
        let header = RaftProposalHeader { wall: Time(0), elapsed_us: 1, proposer: 11 };
        let proposal = Proposal { header, body: Body::CommandEnded(Box::new(ended)) };
        state.apply(state.applied + 1, 1, Some(&proposal));
        assert_eq!(state.doubts[&1].commands.len(), 2, "it cannot say that it never ran");
    }

    #[test]
    fn rejoined_node_cannot_resolve_a_later_doubt() {
        let mut state = single_node_state();
        let raft_id = state.next_raft_id(12);
        let add = |raft_id| MemberChange::Add { node: 12, raft_id, key_hash: "bb".into() };
        assert!(apply_change(&mut state, add(raft_id)).1);
        let mut call = config_set_submission(&state);
        (call.locks, call.inputs) = (Arc::new([PathLock::write("a")]), Some("sealed".into()));
        apply_next_entry(&mut state, Body::Submit(Box::new(call)));
        apply_next_entry(
            &mut state,
            Body::Schedule(StartWaitingJobProposal { job: 1, time: Time(1) }),
        );
        apply_next_entry(&mut state, command_intent_entry(12));
        let ended = |result: &str| {
            let record = tiebeam_proto::record::CommandRecord {
                name: "run-n12".into(),
                node: 12,
                result: result.into(),
                ..Default::default()
            };
            let ended =
                CommandEndedProposal { job: 1, key: "run-n12".into(), record, sealed_result: None };
            Body::CommandEnded(Box::new(ended))
        };
        apply_next_entry(&mut state, ended("indeterminate"));
        assert!(apply_change(&mut state, MemberChange::Remove { node: 12, raft_id }).1);
        let plan =
            JobFunctionResult::unsuccessful(state.revision, Outcome::Indeterminate, "nobody knows");
        let finish = FinishJobProposal { job: 1, plan, executed: None, finished: Time(3) };
        apply_next_entry(&mut state, Body::Finish(Box::new(finish)));
        let next = state.next_raft_id(12);
        assert!(apply_change(&mut state, add(next)).1);
        apply_next_entry(&mut state, ended("refused"));
        assert_eq!(state.doubts[&1].commands.len(), 1, "the new node cannot say that it never ran");
        assert_eq!(state.locks_in_doubt().count(), 1);
    }

    #[test]
    fn conf_change_must_match_its_context() {
        let mut state = single_node_state();
        let raft_id = state.next_raft_id(12);
        let change = MemberChange::Add { node: 12, raft_id, key_hash: "bb".into() };
        let header = RaftProposalHeader { wall: Time(0), elapsed_us: 1, proposer: 11 };
        let body = Body::Member(AutomaticMemberStatusChange::Seated { change });
        let proposal = Proposal { header, body };
        let (_, _, accepted) =
            state.apply_conf_change(2, 1, (raft_id, MemberRole::Voter), Some(&proposal));
        assert!(!accepted);
        assert_eq!((state.applied, state.members.len()), (2, 1));
        let (_, _, accepted) = state.apply_conf_change(3, 1, (raft_id, MemberRole::Learner), None);
        assert!(!accepted);
    }
}
