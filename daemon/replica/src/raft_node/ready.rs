//! Turns the `Ready` of raft-rs into this node's outputs: log writes, messages, snapshots and role
//! changes.

use super::*;

impl RaftNode {
    /// Processes one `Ready` in the order that raft's documentation prescribes. No call into raft
    /// is allowed between `ready` and `advance_append_async`.
    pub(super) fn process_ready(&mut self) {
        let mut ready = self.raw.ready();
        self.ready_number = ready.number();
        if self.raw.raft.term != self.role.term {
            self.new_term_batch = Some(self.batch_count + 1);
        }
        // 1. A leader sends its messages in parallel with its own log write, but only once its term
        // is on disk. A sole voter becomes leader before that. If it sent entries and then crashed,
        // it would forget the term, and could lead the same term again with different entries.
        let at_once = ready.take_messages().into_iter();
        let mut deferred: Vec<_> = at_once.map(|message| OutgoingRaftMessage { message }).collect();
        if self.new_term_batch.is_none() {
            self.emit_messages(std::mem::take(&mut deferred));
        }
        let mut batch =
            RaftLogWriteBatch { must_sync: ready.must_sync(), ..RaftLogWriteBatch::default() };
        // 2. A snapshot replaces the log.
        if !ready.snapshot().is_empty() {
            let snapshot = ready.snapshot().clone();
            self.install_snapshot(snapshot, &mut batch);
        }
        // 3. Append the new entries to the in-memory storage. Raft expects to find them there from
        // `advance_append_async` on.
        let entries = ready.take_entries();
        batch.entries = entries.iter().map(memory_storage::entry_from_eraftpb).collect();
        self.raw.mut_store().append(entries);
        // 4. The hard state. If only its commit index changed, the write can wait.
        if let Some(state) = ready.hs() {
            let state = HardState { term: state.term, vote: state.vote, commit: state.commit };
            self.commit_unwritten = Some(state);
        }
        let committed = ready.take_committed_entries();
        if committed.iter().any(memory_storage::is_conf_change) {
            // Sync the batch, so that the commit index that covers the conf change survives a
            // crash. A node can normally learn a lost commit index from its peers, but not if this
            // change removes its only peer.
            batch.must_sync = true;
        }
        let read_states = ready.take_read_states();
        // 5. The remaining messages may be sent only after this batch is durable.
        let later = ready.take_persisted_messages().into_iter();
        deferred.extend(later.map(|message| OutgoingRaftMessage { message }));
        self.raw.advance_append_async(ready);
        if batch.must_sync {
            batch.hard_state = self.commit_unwritten.take();
            self.emit_write_batch(batch, deferred);
        } else if let Some(newest) = self.unpersisted.back_mut() {
            // There is nothing to write, but the messages must still wait for the pending batches.
            newest.ready = self.ready_number;
            newest.messages.extend(deferred);
        } else {
            self.raw.on_persist_ready(self.ready_number);
            self.emit_messages(deferred);
        }
        // 6. Report a role change before any output that depends on it.
        self.emit_role_change();
        self.emit_or_defer_committed(&committed);
        for state in read_states {
            for ticket in self.reads.complete_round(&state.request_ctx) {
                self.outputs.push(RaftNodeOutput::ReadReady { ticket, index: state.index });
            }
        }
    }

    pub(super) fn emit_write_batch(
        &mut self,
        mut batch: RaftLogWriteBatch,
        messages: Vec<OutgoingRaftMessage>,
    ) {
        self.batch_count += 1;
        batch.number = self.batch_count;
        self.unpersisted.push_back(UnpersistedRaftBatch {
            group: batch.number,
            since: self.ticks,
            ready: self.ready_number,
            messages,
        });
        self.outputs.push(RaftNodeOutput::Persist(batch));
    }

    pub(super) fn install_snapshot(
        &mut self,
        snapshot: eraftpb::Snapshot,
        batch: &mut RaftLogWriteBatch,
    ) {
        let meta = snapshot.get_metadata();
        let position = RaftLogPosition { index: meta.index, term: meta.term };
        self.membership = RaftMembership::from_conf_state(meta.get_conf_state());
        self.raw.mut_store().reset_to_snapshot(position);
        self.installed_index = position.index;
        self.raw.mut_store().set_snapshot(position, &self.membership, snapshot.data.clone());
        self.conf_waiting.clear();
        self.held_entries.clear();
        batch.reset = Some(position);
        let membership = self.membership.clone();
        self.outputs.push(RaftNodeOutput::InstallSnapshot {
            group: self.batch_count + 1,
            position,
            membership: membership.clone(),
            manifest: snapshot.data,
        });
        self.outputs.push(RaftNodeOutput::MembersChanged { index: position.index, membership });
    }

    pub(super) fn emit_messages(&mut self, mut messages: Vec<OutgoingRaftMessage>) {
        if !self.can_lead() {
            messages.retain(|one| !message_validation::is_vote_request(&one.message));
        }
        if !messages.is_empty() {
            self.record_sent_commit_indexes(messages.iter().map(|one| &one.message));
            self.outputs.push(RaftNodeOutput::Send(messages));
        }
    }

    pub(super) fn emit_role_change(&mut self) {
        let raft = &self.raw.raft;
        let role = match raft.state {
            StateRole::Follower => RaftRole::Follower,
            StateRole::Candidate | StateRole::PreCandidate => RaftRole::Candidate,
            StateRole::Leader => RaftRole::Leader,
        };
        let report = RaftLeadershipState { role, term: raft.term, leader: self.leader() };
        if report != self.role {
            if report.leader != self.role.leader {
                self.reads.requeue_in_flight_reads();
            }
            if report.term != self.role.term {
                self.sent_commits.clear();
            }
            self.role = report;
            self.outputs.push(RaftNodeOutput::Role(report));
        }
    }
}
