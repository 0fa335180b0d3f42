//! The apply thread. It owns State, applies committed entries in order, dispatches their effects,
//! and responds to the proposers.
//!
//! For each batch, archived records go to the history first. Then the new State is published to
//! `AppliedStatePublisher`, and then events and responses are sent. This order lets a caller read
//! its own write, and ensures that a job that has left State is found in the history.

use super::raft_thread::RaftThreadMessage;
use super::replica_threads::RaftReplicaStartError;
use super::snapshotter::Snapshotter;
use super::{ApplyThreadMessage, CommittedEntryBatch, ProposalWaiter, exit_fatally, exit_on_panic};
use crate::state::applied_state_publisher::AppliedStatePublisher;
use crate::state::metrics::{JobOutcomeMetricLabel, NodeMetrics};
use crate::state::proposer::{ClusterClockDeltaTracker, ProposalResult, ProposeError};
use crate::state::raft_role::RaftLeadershipView;
use std::collections::VecDeque;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::mpsc::{Receiver, RecvTimeoutError, Sender};
use std::time::Duration;
use tiebeam_core::apply_effects::{ApplyResult, ClusterEvent, ClusterEventBody, RaftApplyEffect};
use tiebeam_core::membership::{MemberRole, RaftId};
use tiebeam_core::raft_proposal::Proposal;
use tiebeam_core::{State, feature_level, job};
use tiebeam_proto::chain::Head;
use tiebeam_proto::{Outcome, Stage};
use tiebeam_replica::membership::{RaftMemberChange, decode_member_change};
use tiebeam_replica::{RaftLogEntry, RaftLogEntryKind};
use tiebeamd_store::history::HistoryWriterHandle;
use tokio::sync::{oneshot, watch};

/// The data that the apply thread owns: the replicated State, and handles to the components that
/// receive the effects of applied entries.
pub struct RaftEntryApplier {
    /// This node's id.
    pub own: u32,
    /// The State, which only this thread modifies.
    pub state: State,
    pub applied: Arc<AppliedStatePublisher>,
    pub history: HistoryWriterHandle,
    pub metrics: Arc<NodeMetrics>,
    /// Tracks the real time that has passed but has not yet been added to the replicated cluster
    /// clock.
    pub elapsed: Arc<ClusterClockDeltaTracker>,
    pub snapshotter: Snapshotter,
    /// The current leader, as this node knows it.
    pub role: watch::Receiver<RaftLeadershipView>,
}

#[derive(Default)]
struct AppliedBatchEffects {
    responses: Vec<(oneshot::Sender<ProposalResult>, ProposalResult)>,
    events: Vec<ClusterEvent>,
    ended_jobs: Vec<u64>,
    ended_commands: Vec<(u64, String)>,
    due: bool,
    /// The log indexes of membership changes, and whether State accepted each.
    conf: Vec<(u64, bool)>,
}

impl RaftEntryApplier {
    /// Processes the queue until the raft thread exits.
    pub fn run_apply_loop(
        mut self,
        queue: &Receiver<ApplyThreadMessage>,
        raft: &Sender<RaftThreadMessage>,
        applied: &AtomicU64,
    ) {
        while let Some(work) = self.next_work(queue) {
            let term = self.state.term;
            let conf = match work {
                ApplyThreadMessage::Batch(batch) => self.apply_batch(batch),
                ApplyThreadMessage::Install(state) => {
                    self.install_snapshot(*state);
                    Vec::new()
                }
                ApplyThreadMessage::Snapshot => {
                    self.snapshotter.start_snapshot(&self.state);
                    continue;
                }
            };
            if conf.is_empty() && term == self.state.term {
                // Store the applied index in the shared atomic instead of sending it to the raft
                // thread as a message, which would wake that thread. The raft thread reads the
                // atomic in its next iteration.
                applied.store(self.state.applied, Ordering::Release);
                continue;
            }
            // The sends fail only during shutdown. The remaining batches are applied anyway.
            for (index, accepted) in conf {
                let _ = raft.send(RaftThreadMessage::ConfApplied { index, accepted });
            }
            let _ = raft.send(RaftThreadMessage::Applied(self.state.applied));
        }
    }

    /// An idle cluster has no next entry that would start a postponed snapshot.
    fn next_work(&mut self, queue: &Receiver<ApplyThreadMessage>) -> Option<ApplyThreadMessage> {
        while self.snapshotter.is_postponed() {
            match queue.recv_timeout(Duration::from_secs(1)) {
                Err(RecvTimeoutError::Timeout) => self.snapshotter.on_applied(&self.state, 0, 0),
                received => return received.ok(),
            }
        }
        queue.recv().ok()
    }

    /// Replaces State with a snapshot. The history records of the skipped entries become a gap in
    /// the history.
    fn install_snapshot(&mut self, state: State) {
        let head = Head { index: state.chain.index, hash: state.chain.head };
        if let Err(error) = self.history.skip_to(head) {
            exit_fatally("the history cannot go on behind a snapshot", &error);
        }
        self.history.set_retention_floor(state.chain.floor_index);
        self.history.hide_read_jobs_below(state.chain.reads_below);
        self.history.set_digest_chain_start(state.chain.proof.first, state.chain.proof.begin);
        // Discard the locally measured elapsed time, because the entries in the snapshot have
        // already advanced the cluster clock.
        self.elapsed.take_elapsed_us();
        let before: Vec<u64> = self.state.jobs.keys().copied().collect();
        let ended: Vec<u64> =
            before.iter().filter(|id| !state.jobs.contains_key(*id)).copied().collect();
        self.state = state;
        self.applied.publish(self.state.clone());
        self.applied.reset_events(self.state.applied);
        self.applied.notify_job_ends(&ended);
        // The snapshot may also show that commands of still running jobs have ended. Wake every
        // task that waits for a command, so that it checks the new state.
        self.applied.notify_command_ends(&[], &before);
        self.applied.notify_work_due();
        self.applied.run_batch_callback();
        self.snapshotter.delete_old_snapshots();
    }

    /// Applies a batch. Returns the index of each membership change and whether it was accepted.
    fn apply_batch(&mut self, batch: CommittedEntryBatch) -> Vec<(u64, bool)> {
        let mut batch_out = AppliedBatchEffects::default();
        let mut waiters: VecDeque<ProposalWaiter> = batch.waiters.into();
        for entry in &batch.entries {
            let waiter = take_waiter_for_entry(&mut waiters, entry, &mut batch_out);
            // If applying the entry panics, report the entry's log index. An operator needs that
            // index to skip the entry with `tiebeamd recover --skip-entry`.
            exit_on_panic(
                || format!("entry {} cannot be applied", entry.index),
                || self.apply_entry(entry, waiter, &mut batch_out),
            );
        }
        for waiter in waiters {
            batch_out.responses.push((waiter.reply, Err(ProposeError::Unknown)));
        }
        self.history.set_retention_floor(self.state.chain.floor_index);
        self.history.hide_read_jobs_below(self.state.chain.reads_below);
        self.applied.publish(self.state.clone());
        self.applied.push_events(std::mem::take(&mut batch_out.events));
        self.applied.notify_job_ends(&batch_out.ended_jobs);
        self.applied.notify_command_ends(&batch_out.ended_commands, &batch_out.ended_jobs);
        for (reply, answer) in batch_out.responses {
            // The proposer may have stopped waiting.
            let _ = reply.send(answer);
        }
        if batch_out.due {
            self.applied.notify_work_due();
        }
        self.applied.run_batch_callback();
        let bytes: u64 = batch.entries.iter().map(|entry| entry.payload.len() as u64).sum();
        self.snapshotter.on_applied(&self.state, batch.entries.len() as u64, bytes);
        batch_out.conf
    }

    fn apply_entry(
        &mut self,
        entry: &RaftLogEntry,
        waiter: Option<ProposalWaiter>,
        batch_out: &mut AppliedBatchEffects,
    ) {
        let decoded;
        let proposal: Option<&Proposal> = match (&waiter, entry.kind) {
            // An empty entry has no proposal to apply, even if a proposer waits for this log index.
            // That happens when raft rejects a proposed conf change and appends an empty entry in
            // its place.
            (_, RaftLogEntryKind::Empty) => None,
            (Some(waiter), _) => Some(&waiter.proposal),
            (None, RaftLogEntryKind::Normal) => {
                decoded = decode_proposal(entry.index, &entry.payload);
                Some(&decoded)
            }
            (None, RaftLogEntryKind::Conf) => {
                let context = decode_member_change(&entry.payload).map(|(_, context)| context);
                decoded = decode_proposal(entry.index, &context.unwrap_or_default());
                Some(&decoded)
            }
        };
        batch_out.events.extend(self.new_master_event(entry));
        if proposal.is_some_and(|proposal| proposal.header.proposer != self.own) {
            // Another node proposed this entry as master, and the entry advances the cluster clock.
            // Discard the elapsed time that this node has measured, so that it is not counted
            // twice.
            self.elapsed.take_elapsed_us();
        }
        let (answer, effects) = match decode_role_change(entry) {
            Some(role) => {
                let (answer, effects, accepted) =
                    self.state.apply_conf_change(entry.index, entry.term, role, proposal);
                batch_out.conf.push((entry.index, accepted));
                (answer, effects)
            }
            None if entry.kind == RaftLogEntryKind::Empty && waiter.is_some() => {
                let (_, effects) = self.state.apply(entry.index, entry.term, None);
                (ApplyResult::Stale, effects)
            }
            None => self.state.apply(entry.index, entry.term, proposal),
        };
        if self.state.feature_level > feature_level::supported() {
            let error = RaftReplicaStartError::Level(self.state.feature_level);
            exit_fatally("this version is too old for its cluster", &error);
        }
        for effect in effects {
            self.handle_effect(effect, batch_out);
        }
        if let ApplyResult::Job { id, record: Some(_) } = &answer
            && let Some((_, sequence)) = job::live::parse_job_id(id)
        {
            batch_out.ended_jobs.push(sequence);
        }
        if let Some(waiter) = waiter {
            batch_out.responses.push((waiter.reply, Ok(answer)));
        }
    }

    /// Returns a new-master event if `entry` is the empty entry that begins a term. The entry does
    /// not name its leader, and this node knows only the leader of the current term. An entry of an
    /// earlier term therefore produces no event.
    fn new_master_event(&self, entry: &RaftLogEntry) -> Option<ClusterEvent> {
        let role = *self.role.borrow();
        let is_first = entry.kind == RaftLogEntryKind::Empty && entry.term > self.state.term;
        let leader = role.leader.filter(|_| is_first && role.term == entry.term)?;
        let node = RaftId(leader).node();
        Some(ClusterEvent {
            cursor: (entry.index, 0),
            body: ClusterEventBody::Master { node, term: entry.term },
        })
    }

    /// Counts a job's outcome in the metrics. Records that the history already has are skipped,
    /// because they are only being replayed at startup.
    fn count_job_outcome(&self, record: u64, job: &tiebeam_proto::record::JobRecord) {
        let is_new = record > self.history.metrics().written.load(Ordering::Relaxed);
        if let Some(outcome) = job.outcome.filter(|_| is_new) {
            let has_failed =
                matches!(outcome, Outcome::Failed | Outcome::Timeout | Outcome::Indeterminate);
            if has_failed && &*job.name == "firmware_update" && !job.is_preview() {
                self.metrics.firmware_updates_failed.inc();
            }
            let label = JobOutcomeMetricLabel { outcome: outcome.name() };
            self.metrics.jobs.get_or_create(&label).inc();
        }
    }

    fn handle_effect(&mut self, effect: RaftApplyEffect, batch_out: &mut AppliedBatchEffects) {
        match effect {
            RaftApplyEffect::Archive(archived, record) => {
                // The history has two hash chains: one over whole records, and one over their
                // digests, which stays verifiable after a record's content is deleted. The digest
                // chain may start at a later record. Tell the history writer where it starts,
                // before that record becomes visible to readers.
                let proof = self.state.chain.proof;
                self.history.set_digest_chain_start(proof.first, proof.begin);
                let taken = match record {
                    Some(record) => {
                        self.count_job_outcome(archived.link.index, &record);
                        self.history.archive_job(archived, &record)
                    }
                    None => self.history.archive(archived),
                };
                if let Err(error) = taken {
                    exit_fatally("the history takes no more records", &error);
                }
            }
            RaftApplyEffect::Revision(_) | RaftApplyEffect::Due => batch_out.due = true,
            RaftApplyEffect::Event(event) => {
                collect_ended_job_or_command(&event, batch_out);
                batch_out.events.push(event);
            }
        }
    }
}

/// Decodes the proposal in an entry's payload, and exits the process if the payload is invalid.
fn decode_proposal(index: u64, payload: &[u8]) -> Proposal {
    Proposal::decode(payload)
        .unwrap_or_else(|error| exit_fatally(&format!("entry {index} cannot be read"), &error))
}

/// For a conf change entry, returns the affected member's raft id and new role.
fn decode_role_change(entry: &RaftLogEntry) -> Option<(u64, MemberRole)> {
    if entry.kind != RaftLogEntryKind::Conf {
        return None;
    }
    Some(match decode_member_change(&entry.payload) {
        Ok((RaftMemberChange::AddVoter(id), _)) => (id, MemberRole::Voter),
        Ok((RaftMemberChange::AddLearner(id), _)) => (id, MemberRole::Learner),
        Ok((RaftMemberChange::Remove(id), _)) => (id, MemberRole::Removed),
        Err(error) => exit_fatally(&format!("entry {} is no change", entry.index), &error),
    })
}

/// Collects the job or command that the event reports as ended, so that its waiters are woken.
fn collect_ended_job_or_command(event: &ClusterEvent, batch_out: &mut AppliedBatchEffects) {
    match &event.body {
        ClusterEventBody::Stage { job, stage, .. } if *stage >= Stage::Finished => {
            batch_out.ended_jobs.extend(job::live::parse_job_id(job).map(|(_, sequence)| sequence));
        }
        ClusterEventBody::Command { job, command, result, .. } if &**result != "open" => {
            let sequence = job::live::parse_job_id(job).map(|(_, sequence)| sequence);
            batch_out.ended_commands.extend(sequence.map(|s| (s, command.to_string())));
        }
        ClusterEventBody::Stage { .. }
        | ClusterEventBody::Command { .. }
        | ClusterEventBody::Config { .. }
        | ClusterEventBody::Node { .. }
        | ClusterEventBody::Cluster { .. }
        | ClusterEventBody::Master { .. } => {}
    }
}

/// Removes and returns the waiter for this entry. Waiters whose proposals were overwritten in
/// another term get `NotMaster`, because those proposals never took effect.
fn take_waiter_for_entry(
    waiters: &mut VecDeque<ProposalWaiter>,
    entry: &RaftLogEntry,
    batch_out: &mut AppliedBatchEffects,
) -> Option<ProposalWaiter> {
    while waiters.front().is_some_and(|waiter| waiter.index <= entry.index) {
        let waiter = waiters.pop_front()?;
        if waiter.index == entry.index && waiter.term == entry.term {
            return Some(waiter);
        }
        batch_out.responses.push((waiter.reply, Err(ProposeError::NotMaster)));
    }
    None
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::time::{Duration, Instant};
    use tiebeam_core::fixture;
    use tiebeam_core::raft_proposal::{Body, StartWaitingJobProposal};
    use tiebeam_proto::time::Time;
    use tiebeam_replica::recovery::SNAPSHOT_FOLDER;
    use tiebeam_replica::snapshot::{list_snapshot_indices, snapshot_path};
    use tiebeamd_store::history::fixture::ScratchFolder;
    use tiebeamd_store::history::{HistoryStoreOpenOptions, RunningHistoryStore};

    fn applier(
        folder: &ScratchFolder,
        history: HistoryWriterHandle,
        state: State,
    ) -> RaftEntryApplier {
        let data = folder.path().to_owned();
        let metrics = Arc::<NodeMetrics>::default();
        let (raft, _) = std::sync::mpsc::channel();
        let chain = (state.chain, 0);
        RaftEntryApplier {
            own: 11,
            applied: Arc::new(AppliedStatePublisher::new(state.clone())),
            state,
            snapshotter: Snapshotter::new(data, history.clone(), metrics.clone(), raft, chain),
            history,
            metrics,
            elapsed: Arc::default(),
            role: watch::channel(RaftLeadershipView::default()).1,
        }
    }

    #[test]
    fn snapshots_of_leaders_do_not_pile_up() {
        let folder = ScratchFolder::new();
        let state = fixture::single_node_state();
        std::fs::create_dir(folder.path().join(SNAPSHOT_FOLDER)).unwrap();
        for index in 1..=4 {
            let path = folder.path().join(snapshot_path(SNAPSHOT_FOLDER, index));
            std::fs::write(path, "fetched").unwrap();
        }
        let history =
            RunningHistoryStore::spawn(&HistoryStoreOpenOptions::in_data_dir(folder.path(), None))
                .unwrap();
        applier(&folder, history.handle.clone(), state.clone()).install_snapshot(state);
        let left = list_snapshot_indices(
            &mut crate::local::raft_disk::FilesystemRaftDisk::new(folder.path()),
            SNAPSHOT_FOLDER,
        );
        assert_eq!(left.unwrap(), [3, 4]);
        history.stop().unwrap();
    }

    /// Otherwise each restart would look like a burst of jobs in the metrics.
    #[test]
    fn jobs_that_are_replayed_are_not_counted_again() {
        let folder = ScratchFolder::new();
        let state = fixture::single_node_state();
        let payloads =
            crate::program::recover::fixture::encode_config_changes(&state, 1, 3).into_iter();
        let entry = |(payload, index): (Vec<u8>, u64)| RaftLogEntry {
            index,
            term: 3,
            kind: RaftLogEntryKind::Normal,
            payload: payload.into(),
        };
        let entries: Vec<RaftLogEntry> = payloads.zip(state.applied + 1..).map(entry).collect();
        let counted = || {
            let history = RunningHistoryStore::spawn(&HistoryStoreOpenOptions::in_data_dir(
                folder.path(),
                None,
            ))
            .unwrap();
            let mut applier = applier(&folder, history.handle.clone(), state.clone());
            applier
                .apply_batch(CommittedEntryBatch { entries: entries.clone(), waiters: Vec::new() });
            history.stop().unwrap();
            let label = JobOutcomeMetricLabel { outcome: Outcome::Ok.name() };
            applier.metrics.jobs.get_or_create(&label).get()
        };
        assert_eq!((counted(), counted()), (3, 0));
    }

    /// A job of this node continues under another master, and this node may lead again later.
    #[test]
    fn install_wakes_waiters_and_resets_elapsed_time() {
        let mut state = fixture::single_node_state();
        let mut call = fixture::config_set_submission(&state);
        call.inputs = Some("sealed".into());
        fixture::apply_next_entry(&mut state, Body::Submit(Box::new(call)));
        fixture::apply_next_entry(
            &mut state,
            Body::Schedule(StartWaitingJobProposal { job: 1, time: Time(1) }),
        );
        fixture::apply_next_entry(&mut state, fixture::command_intent_entry(11));
        let folder = ScratchFolder::new();
        let history =
            RunningHistoryStore::spawn(&HistoryStoreOpenOptions::in_data_dir(folder.path(), None))
                .unwrap();
        let mut applier = applier(&folder, history.handle.clone(), state.clone());
        let mut waiter = applier.applied.wait_for_command_end(1, "run-n11");
        assert!(waiter.try_recv().is_err(), "it runs");
        fixture::apply_next_entry(&mut state, fixture::command_ended_entry("ok"));
        assert!(state.jobs.contains_key(&1), "only its command has ended");

        std::thread::sleep(Duration::from_millis(5));
        let begun = Instant::now();
        applier.install_snapshot(state);
        let counted = applier.elapsed.take_elapsed_us();
        assert!(u128::from(counted) <= begun.elapsed().as_micros(), "{counted}");
        assert!(waiter.try_recv().is_ok());
        history.stop().unwrap();
    }
}
