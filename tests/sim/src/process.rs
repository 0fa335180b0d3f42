//! A node's process: the real replica, log and State, separated by the same queues as the daemon's
//! threads. The simulation decides when each queue is drained.
//!
//! It mirrors the daemon's threads (log writer, apply, snapshot): same order, same rules. It must
//! not decide anything that the daemon leaves to the replica or to apply.

mod writer;

use super::apply::{AppliedOutcome, apply_entry};
pub(super) use super::bootstrap::init;
use super::bootstrap::log_settings;
use super::history::{Archive, OpenError};
use super::injected_bugs::{self, InjectedBug};
use super::invariants::{self, Applied};
use super::ledger::Ledger;
use super::manifest::Manifest;
pub(super) use super::queues::{BatchOutput, Halt, Identity, RoundOutput, TicketResult};
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;
use tiebeam_core::apply_effects::{ApplyResult, RaftApplyEffect};
use tiebeam_core::membership::RaftId;
use tiebeam_core::raft_proposal::{Body, Proposal, RaftProposalHeader};
use tiebeam_core::{State, state_snapshot as state_bytes};
use tiebeam_executor::LocalLeadershipStatus;
use tiebeam_executor::lock_queue::LockQueue;
use tiebeam_proto::chain::Head;
use tiebeam_proto::time::Time;
use tiebeam_replica::compaction::{
    DurableJobHistoryRange, RaftLogCompactionPlanner, SnapshotCompactionPoint,
};
use tiebeam_replica::io_traits::memory_disk::{MemDisk, SeededRng};
use tiebeam_replica::io_traits::{Disk, DiskError};
use tiebeam_replica::membership::{RaftMemberChange, RaftMembership};
use tiebeam_replica::raft_log::{RaftLogError, RaftLogWriter};
use tiebeam_replica::recovery::{SNAPSHOT_FOLDER, recover_data_folder};
use tiebeam_replica::snapshot::{self, SnapshotMeta};
use tiebeam_replica::{
    RaftLeadershipState, RaftLogEntry, RaftLogEntryKind, RaftLogPosition, RaftLogWriteBatch,
    RaftNode, RaftNodeInput, RaftNodeOutput, RaftNodeSettings, RaftRole,
};

/// Entries between snapshots. Small, so that every process run takes several.
const SNAPSHOT_EVERY: u64 = 40;

/// A task for the log writer.
enum WriterTask {
    Append(RaftLogWriteBatch),
    Compact(u64),
    /// A leader's snapshot, to be durable before the group that follows.
    Install(SnapshotMeta, Vec<u8>),
}

/// A task for the apply step.
enum Batch {
    Entries(Vec<RaftLogEntry>),
    Install(Box<State>, RaftMembership),
}

/// A running node.
pub(super) struct Process {
    pub(super) identity: Identity,
    node: RaftNode,
    log: RaftLogWriter<MemDisk>,
    disk: MemDisk,
    state: State,
    /// The published State, visible to readers and planners.
    pub(super) applied_state: Arc<State>,
    pub(super) archive: Archive,
    membership: RaftMembership,
    /// Proposals queued until the replica accepts more.
    gathered: Vec<RaftNodeInput>,
    writing: VecDeque<WriterTask>,
    applying: VecDeque<Batch>,
    waiters: BTreeMap<u64, (u64, u64)>,
    /// Locks of plans on their way into the log.
    pub(super) inflight_locks: LockQueue<()>,
    pub(super) role: RaftLeadershipState,
    stamped_us: u64,
    since_snapshot: u64,
    /// A snapshot's body that was fetched, for the install that follows.
    fetched: Option<(Manifest, Vec<u8>)>,
    /// A durable snapshot, held until the replica learns that its write group is durable too.
    installed: Option<Batch>,
    installed_group: Option<u64>,
    /// The newest snapshot that others can fetch.
    pub(super) offered: Option<(Manifest, Arc<Vec<u8>>)>,
    /// The log failed; nothing above `durable_index` may be acknowledged any more.
    pub(super) log_failed: bool,
    durable_index: u64,
    /// The log index that would survive a crash at this moment.
    pub(super) promised: u64,
    /// Decides which log prefix may be dropped.
    pub(super) prefix: RaftLogCompactionPlanner,
    /// The newest record of the last dropped prefix, pending an invariant check.
    pub(super) dropped: Option<u64>,
    replay_to: u64,
    records: u64,
}

/// Chain index and hash that a State's history ends with.
pub(super) fn chain_head(state: &State) -> Head {
    Head { index: state.chain.index, hash: state.chain.head }
}

impl Process {
    /// Starts from the files on `disk`. The error is the reason why the node cannot start.
    pub(super) fn start(
        disk: &MemDisk,
        identity: Identity,
        nonce: u64,
        now_us: u64,
    ) -> Result<Process, String> {
        let rng = Box::new(SeededRng::new(nonce));
        let found =
            recover_data_folder(disk.clone(), log_settings(), rng).map_err(|e| format!("{e:?}"))?;
        let state = identity.library.state(&found.body)?;
        let opened = Archive::open(disk.clone(), chain_head(&state), identity.library.clone());
        let archive = opened.map_err(|error| match error {
            OpenError::Disk(error) => format!("{error:?}"),
            OpenError::Damaged { whole, needed } => {
                format!("the history has {whole} whole records of {needed}")
            }
        })?;
        let last = found.log.last_position().index;
        let membership = found.start.snapshot.membership.clone();
        let mark = found.start.snapshot.position;
        let place = SnapshotCompactionPoint { index: mark.index, record: state.chain.index };
        let prefix = RaftLogCompactionPlanner::new(identity.raft, found.start.floor.index, place);
        let mut settings = RaftNodeSettings::new(identity.raft, nonce);
        if identity.plant == Some(InjectedBug::KeepHangingMaster) {
            settings.stall_ticks = u64::MAX;
        }
        let node = RaftNode::new(settings, found.start).map_err(|error| format!("{error:?}"))?;
        let mut process = Process {
            role: node.status().role,
            identity,
            node,
            log: found.log,
            disk: disk.clone(),
            applied_state: Arc::new(state.clone()),
            state,
            archive,
            membership,
            gathered: Vec::new(),
            writing: VecDeque::new(),
            applying: VecDeque::new(),
            waiters: BTreeMap::new(),
            inflight_locks: LockQueue::default(),
            stamped_us: now_us,
            since_snapshot: 0,
            fetched: None,
            installed: None,
            installed_group: None,
            offered: None,
            log_failed: false,
            durable_index: last,
            promised: last,
            prefix,
            dropped: None,
            replay_to: last,
            records: 0,
        };
        process.offer(
            SnapshotMeta { position: mark, membership: process.membership.clone() },
            found.body,
        );
        process.update_electable();
        Ok(process)
    }

    /// Last index in the log.
    pub(super) fn last_index(&self) -> u64 {
        self.log.last_position().index
    }

    /// The members as far as entries are applied.
    pub(super) fn membership(&self) -> &RaftMembership {
        &self.membership
    }

    /// Whether it leads and has applied its own first entry.
    pub(super) fn is_master(&self) -> bool {
        self.leadership().is_master(&self.applied_state)
    }

    /// The leadership status that raft last reported.
    pub(super) fn leadership(&self) -> LocalLeadershipStatus {
        LocalLeadershipStatus {
            is_leader: self.role.role == RaftRole::Leader,
            term: self.role.term,
        }
    }

    /// Node id of the leader that it knows of.
    pub(super) fn leader(&self) -> Option<u32> {
        self.role.leader.map(|raft| RaftId(raft).node())
    }

    /// Hands an input to the node; what follows comes with the next [`Process::drain_outputs`].
    pub(super) fn receive(&mut self, input: RaftNodeInput) {
        self.node.receive_input(input);
    }

    /// Makes the node unelectable while its history has a gap, and transfers leadership if it
    /// leads.
    pub(super) fn update_electable(&mut self) {
        if self.identity.plant == Some(InjectedBug::LeadWithGap) {
            return;
        }
        let complete = !self.archive.has_gap();
        self.receive(RaftNodeInput::Electable(complete));
        if !complete && self.role.role == RaftRole::Leader {
            self.receive(RaftNodeInput::Transfer { to: None });
        }
    }

    /// Lets others fetch a snapshot.
    fn offer(&mut self, SnapshotMeta { position: mark, membership }: SnapshotMeta, body: Vec<u8>) {
        let manifest = Manifest::new(mark.index, &body);
        let taken = RaftNodeInput::SnapshotTaken {
            position: mark,
            membership,
            manifest: manifest.encode().into(),
        };
        self.offered = Some((manifest, Arc::new(body)));
        self.receive(taken);
    }

    /// Keeps a snapshot that was fetched for the install that the node may ask for.
    pub(super) fn store_fetched(&mut self, manifest: Manifest, body: Vec<u8>) {
        self.fetched = Some((manifest, body));
    }

    /// Encodes a body as a proposal, stamped with these clock readings.
    fn encode_proposal(&mut self, body: Body, (now_us, wall): (u64, Time)) -> Vec<u8> {
        let elapsed_us = now_us.saturating_sub(self.stamped_us);
        self.stamped_us = self.stamped_us.max(now_us);
        let header = RaftProposalHeader { wall, elapsed_us, proposer: self.identity.node };
        Proposal { header, body }.encode()
    }

    /// Proposes a body under a ticket.
    pub(super) fn propose(&mut self, ticket: u64, body: Body, clock: (u64, Time)) {
        let payload = self.encode_proposal(body, clock).into();
        self.gathered.push(RaftNodeInput::Propose { ticket, payload });
    }

    /// Proposes a change of membership with its body: raft's change first.
    pub(super) fn propose_member(
        &mut self,
        ticket: u64,
        (change, body): (RaftMemberChange, Body),
        clock: (u64, Time),
    ) {
        let context = self.encode_proposal(body, clock).into();
        self.receive(RaftNodeInput::ProposeConf { ticket, change, context });
    }

    /// Removes the waiter for this ticket.
    pub(super) fn remove_waiter(&mut self, ticket: u64) {
        self.waiters.retain(|_, (_, waiting)| *waiting != ticket);
    }

    /// Drains the replica's outputs into the queues.
    pub(super) fn drain_outputs(&mut self) -> RoundOutput {
        let mut round = RoundOutput::default();
        loop {
            if self.node.is_ready_for_proposal_batch() {
                for proposal in std::mem::take(&mut self.gathered) {
                    self.node.receive_input(proposal);
                }
            }
            let outputs = self.node.ready();
            if outputs.is_empty() {
                round.untold = !self.unnotified_members().is_empty();
                return round;
            }
            self.handle_outputs(outputs, &mut round);
        }
    }

    /// Sends the commit index to the members that lack it.
    pub(super) fn notify_commits(&mut self) {
        for to in self.unnotified_members() {
            self.receive(RaftNodeInput::SendCommit { to });
        }
    }

    /// Members that have not been sent the commit index.
    fn unnotified_members(&self) -> Vec<u64> {
        let mut members: Vec<u64> = self.node.peers_needing_commit_index().collect();
        if self.identity.plant == Some(InjectedBug::ForgetLastMember) {
            members.pop();
        }
        members
    }

    fn handle_outputs(&mut self, outputs: Vec<RaftNodeOutput>, round: &mut RoundOutput) {
        for output in outputs {
            match output {
                RaftNodeOutput::Persist(group) => {
                    if self.identity.plant == Some(InjectedBug::AcknowledgeBeforeSync) {
                        round.believed.push(group.number);
                    }
                    self.writing.push_back(WriterTask::Append(group));
                }
                RaftNodeOutput::Committed(entries) => {
                    self.applying.push_back(Batch::Entries(entries))
                }
                RaftNodeOutput::Proposed { ticket, position: mark } => {
                    // An older proposal at this index is in no leader's log any more.
                    let old = self.waiters.insert(mark.index, (mark.term, ticket));
                    round.told.extend(old.map(|(_, ticket)| (ticket, TicketResult::Refused)));
                }
                RaftNodeOutput::Refused { ticket, .. } | RaftNodeOutput::ReadFailed { ticket } => {
                    round.told.push((ticket, TicketResult::Refused));
                }
                RaftNodeOutput::ReadReady { ticket, index } => {
                    round.told.push((ticket, TicketResult::Readable(index)));
                }
                RaftNodeOutput::Role(role) => {
                    self.role = role;
                    round.role = Some(role);
                }
                RaftNodeOutput::Halted(why) => round.halted = Some(why),
                RaftNodeOutput::Send(envelopes) => round.sent.extend(envelopes),
                RaftNodeOutput::InstallSnapshot {
                    position: mark, membership, manifest, ..
                } => {
                    self.prepare_install(mark, membership, &manifest, round);
                }
                RaftNodeOutput::SnapshotWanted { .. } => round.wants_snapshot = true,
                RaftNodeOutput::MembersChanged { .. } | RaftNodeOutput::LogStalled(_) => {}
            }
        }
    }

    /// Queues a leader's snapshot, which the replica accepted, for the log writer.
    fn prepare_install(
        &mut self,
        mark: RaftLogPosition,
        membership: RaftMembership,
        manifest: &[u8],
        round: &mut RoundOutput,
    ) {
        self.applying.clear();
        (self.installed, self.installed_group) = (None, None);
        let covered: Vec<u64> = self.waiters.range(..=mark.index).map(|(at, _)| *at).collect();
        for index in covered {
            let gone = self.waiters.remove(&index);
            round.told.extend(gone.map(|(_, ticket)| (ticket, TicketResult::Unknown)));
        }
        let (fetched, body) = self.fetched.take().expect("chunks come before their message");
        assert_eq!(Some(&fetched), Manifest::decode(manifest).as_ref(), "the offer's own chunks");
        self.writing
            .push_back(WriterTask::Install(SnapshotMeta { position: mark, membership }, body));
    }

    /// Whether the log writer has something to do.
    pub(super) fn has_writes(&self) -> bool {
        !self.writing.is_empty()
    }

    /// Whether apply has something to do.
    pub(super) fn has_entries(&self) -> bool {
        !self.applying.is_empty()
    }

    /// Fails only if the process has crashed. Other errors of log maintenance are ignored.
    fn ignore_unless_crashed(&self, result: Result<(), RaftLogError>) -> Result<(), Halt> {
        if result.is_err() { self.check_alive() } else { Ok(()) }
    }

    fn check_alive(&self) -> Result<(), Halt> {
        if self.disk.triggered_crash_point().is_some() { Err(Halt::Died) } else { Ok(()) }
    }

    /// Passes a crash point.
    pub(super) fn crash_point(&mut self, point: &'static str) -> Result<(), Halt> {
        self.disk.crash_point(point).map_err(|_| Halt::Died)
    }

    /// Applies one batch. Pushes records to the history, then publishes the new State, then returns
    /// the responses.
    pub(super) fn apply(&mut self, ledger: &mut Ledger) -> Result<BatchOutput, Halt> {
        let mut shown = BatchOutput::default();
        let mut answers = Vec::new();
        let entries = match self.applying.pop_front() {
            Some(Batch::Entries(entries)) => entries,
            Some(Batch::Install(state, membership)) => {
                self.crash_point("install.apply.before")?;
                invariants::installed_states_are_known(ledger, &state)?;
                (self.state, self.membership) = (*state, membership);
                shown.due = true;
                self.since_snapshot = 0;
                Vec::new()
            }
            None => Vec::new(),
        };
        for entry in entries {
            self.crash_point("apply.before")?;
            let answer = self.apply_entry(&entry, ledger, &mut shown)?;
            self.crash_point("apply.after")?;
            if let Some((term, ticket)) = self.waiters.remove(&entry.index) {
                let took_effect =
                    term == entry.term || self.identity.plant == Some(InjectedBug::SkipTermCheck);
                let response = if took_effect {
                    TicketResult::Applied(entry.index, answer)
                } else {
                    TicketResult::Refused
                };
                answers.push((ticket, response));
            }
        }
        self.receive(RaftNodeInput::Applied { index: self.state.applied });
        if self.identity.plant != Some(InjectedBug::AnswerBeforeApply) {
            self.publish_state();
        }
        self.update_electable();
        self.crash_point("reply.before")?;
        shown.told = answers;
        Ok(shown)
    }

    /// Publishes the newest State to readers.
    pub(super) fn publish_state(&mut self) {
        let mut applied_state = self.state.clone();
        injected_bugs::forget_cancels(self.identity.plant, &mut applied_state);
        self.applied_state = Arc::new(applied_state);
    }

    fn apply_entry(
        &mut self,
        entry: &RaftLogEntry,
        ledger: &mut Ledger,
        shown: &mut BatchOutput,
    ) -> Result<ApplyResult, Halt> {
        let skipped = self.identity.plant == Some(InjectedBug::RestartWithoutReplay);
        if skipped && entry.index <= self.replay_to && entry.kind != RaftLogEntryKind::Conf {
            (self.state.applied, self.state.term) = (entry.index, entry.term);
            return Ok(ApplyResult::Done);
        }
        let before = self.state.clone();
        let AppliedOutcome { proposal, answer, effects, change } =
            apply_entry(&mut self.state, entry).map_err(Halt::Exits)?;
        if let Some((change, accepted)) = change {
            let reported = accepted && !injected_bugs::counts_removed(self.identity.plant, change);
            self.receive(RaftNodeInput::ConfApplied { index: entry.index, accepted: reported });
            if accepted {
                let next = self.membership.with_change(change).map_err(|e| e.to_string());
                self.membership = next.map_err(Halt::Exits)?;
                // A replica that halted takes nothing any more.
                if !self.log_failed {
                    let group = self.node.status().membership;
                    invariants::membership_matches_state(&self.state, &group)?;
                }
            }
        }
        let after = &self.state;
        let applied = Applied {
            entry,
            proposal: proposal.as_deref(),
            before: &before,
            after,
            answer: &answer,
            effects: &effects,
        };
        invariants::after_entry(ledger, &applied)?;
        self.since_snapshot += 1;
        for effect in effects {
            match effect {
                RaftApplyEffect::Archive(archived, record) => {
                    self.records += 1;
                    let dropped = self.identity.plant == Some(InjectedBug::DropRecord);
                    if !dropped || !self.records.is_multiple_of(7) {
                        self.archive.push(archived, record);
                    }
                }
                RaftApplyEffect::Revision(_) | RaftApplyEffect::Due => shown.due = true,
                RaftApplyEffect::Event(_) => {}
            }
        }
        Ok(answer)
    }

    /// Whether the entry at this index may be acknowledged.
    pub(super) fn may_acknowledge(&self, index: u64) -> bool {
        !self.log_failed || index <= self.durable_index
    }

    /// The history thread's turn.
    pub(super) fn sync_history(&mut self) -> Result<(), Halt> {
        let synced = self.archive.sync();
        self.exit_on_disk_error("the history", synced)
    }

    /// Turns a disk error into a process exit, unless the process has already crashed.
    pub(super) fn exit_on_disk_error(
        &self,
        what: &str,
        result: Result<(), DiskError>,
    ) -> Result<(), Halt> {
        if let Err(error) = result {
            self.check_alive()?;
            return Err(Halt::Exits(format!("{what} failed: {error}")));
        }
        Ok(())
    }

    /// Whether a snapshot is due.
    pub(super) fn wants_snapshot(&self) -> bool {
        self.since_snapshot >= SNAPSHOT_EVERY
    }

    /// The State to take a snapshot of: a pointer copy.
    pub(super) fn state_to_save(&mut self) -> (Box<State>, RaftMembership) {
        self.since_snapshot = 0;
        (Box::new(self.state.clone()), self.membership.clone())
    }

    /// Syncs the history, then saves the snapshot. The caller then runs `update_durable_ranges`,
    /// which may drop a log prefix.
    pub(super) fn snapshot(
        &mut self,
        (mut state, membership): (Box<State>, RaftMembership),
    ) -> Result<(), Halt> {
        self.crash_point("snapshot.begin")?;
        self.sync_history()?;
        self.crash_point("snapshot.history.after")?;
        if self.identity.plant == Some(InjectedBug::ForgetAppliedIndex) {
            state.applied -= 3;
        }
        let mark = RaftLogPosition { index: state.applied, term: state.term };
        if self.offered.as_ref().is_some_and(|(newest, _)| newest.index >= mark.index) {
            // A leader's snapshot was installed meanwhile.
            return Ok(());
        }
        let meta = SnapshotMeta { position: mark, membership };
        let body = state_bytes::encode(&state);
        if snapshot::save(self.disk.clone(), SNAPSHOT_FOLDER, meta.clone(), &body).is_err() {
            // The daemon reports it and tries again later.
            return self.check_alive();
        }
        // Offer the snapshot's own membership, which may differ from the current one.
        self.offer(meta, body);
        let place = SnapshotCompactionPoint { index: mark.index, record: state.chain.index };
        self.prefix.on_snapshot_taken(place);
        if self.identity.plant == Some(InjectedBug::DropLogUnasked) {
            // Fake a newer snapshot, so that compaction does not stop at the older of the last two.
            self.prefix
                .on_snapshot_taken(SnapshotCompactionPoint { index: place.index + 1, ..place });
        }
        Ok(())
    }

    /// Records the members' durable history ranges, by raft id, and compacts the log if possible.
    pub(super) fn update_durable_ranges(
        &mut self,
        held: BTreeMap<u64, DurableJobHistoryRange>,
    ) -> Result<(), Halt> {
        self.prefix.set_durable_history_ranges(held);
        self.compact()
    }

    /// Drops the log's prefix that neither a kept snapshot nor a history needs.
    fn compact(&mut self) -> Result<(), Halt> {
        let alone = BTreeSet::from([self.identity.raft]);
        let voters = match self.identity.plant {
            Some(InjectedBug::DropLogUnasked) => &alone,
            _ => &self.membership.voters,
        };
        if let Some(place) = self.prefix.take_compaction_target(voters) {
            self.crash_point("compact.before")?;
            self.dropped = self.dropped.max(Some(place.record));
            self.receive(RaftNodeInput::Compact { index: place.index });
            self.writing.push_back(WriterTask::Compact(place.index));
        }
        Ok(())
    }
}
