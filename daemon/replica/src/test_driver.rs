//! Drives one node on one thread, without a network or a real disk, for tests.
//!
//! [`RaftTestDriver`] owns a [`RaftNode`], a [`RaftLogWriter`] on a [`MemDisk`], and a state
//! machine that implements [`TestStateMachine`]. It does the work of the daemon's three threads
//! sequentially, in the same order and with the same crash points. It supports only a single voter.
//! The cluster simulation has a network and drives its nodes itself.

use crate::io_traits::memory_disk::{MemDisk, SeededRng};
use crate::io_traits::{Disk, DiskError};
use crate::log_types::{RaftLogEntry, RaftLogEntryKind, RaftLogPosition, RaftLogWriteBatch};
use crate::membership::{RaftMembership, decode_member_change};
use crate::raft_log::{RaftLogError, RaftLogSettings, RaftLogWriter};
use crate::raft_node::{
    RaftNode, RaftNodeError, RaftNodeInput, RaftNodeOutput, RaftNodeSettings, RaftNodeStatus,
    RaftRequestRefusalReason,
};
use crate::recovery::{
    RaftRecoveryError, SNAPSHOT_FOLDER, bootstrap, initial_snapshot_meta, recover_data_folder,
};
use crate::snapshot::{self, SnapshotError, SnapshotMeta};
use bytes::Bytes;
use std::collections::{BTreeMap, VecDeque};

/// The state that entries are applied to.
pub trait TestStateMachine {
    /// Applies an entry of kind `Normal` and returns the answer for its proposer.
    fn apply(&mut self, entry: &RaftLogEntry) -> Bytes;
    /// Whether the state accepts a membership change. The result must be the same on all nodes.
    fn accepts_conf_change(&mut self, entry: &RaftLogEntry) -> bool {
        let _ = entry;
        true
    }
    /// Serializes the complete state.
    fn snapshot(&self) -> Vec<u8>;
    /// Replaces the state with the result of an earlier [`TestStateMachine::snapshot`].
    fn restore(&mut self, body: &[u8]);
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub enum RaftTestDriverResponse {
    /// The proposal took effect at `index`.
    Applied {
        /// The log index of the proposal's entry.
        index: u64,
        /// The reply of [`TestStateMachine::apply`].
        reply: Bytes,
    },
    /// Another leader's entry replaced the proposal, so it never takes effect.
    Superseded,
    /// Nothing was proposed.
    Refused(RaftRequestRefusalReason),
    /// The read succeeded. The state includes every write that was acknowledged before the read was
    /// requested.
    Read {
        /// The read index.
        index: u64,
    },
    /// No quorum confirmed the read.
    ReadFailed,
}

#[derive(Debug, thiserror::Error)]
pub enum RaftTestDriverError {
    /// A crash point was reached.
    #[error("the node was stopped")]
    Stopped(#[source] DiskError),
    /// The data folder could not be made or recovered.
    #[error("the node could not be recovered")]
    Recovery(#[source] RaftRecoveryError),
    /// The node could not be made.
    #[error("the node could not be made")]
    Node(#[source] RaftNodeError),
    /// A log operation failed. After a failed append, the node halts and acknowledges nothing
    /// further.
    #[error("the log failed")]
    Log(#[source] RaftLogError),
    /// A snapshot failed.
    #[error("a snapshot failed")]
    Snapshot(#[source] SnapshotError),
}

/// The settings of a test driver.
#[derive(Debug, Clone)]
pub struct RaftTestDriverSettings {
    pub node: RaftNodeSettings,
    pub log: RaftLogSettings,
    /// Entries between snapshots (100,000 in production).
    pub snapshot_every: u64,
    /// The seed of the random numbers that the log writer stores in segment headers and records.
    pub seed: u64,
}

/// A node with its log and its state.
#[derive(Debug)]
pub struct RaftTestDriver<A> {
    settings: RaftTestDriverSettings,
    disk: MemDisk,
    node: RaftNode,
    log: RaftLogWriter<MemDisk>,
    state: A,
    applied: RaftLogPosition,
    membership: RaftMembership,
    snapshot_index: u64,
    /// The term and the ticket of each pending proposal, by log index.
    waiting: BTreeMap<u64, (u64, u64)>,
    reads: Vec<(u64, u64)>,
    responses: Vec<(u64, RaftTestDriverResponse)>,
}

impl<A: TestStateMachine> RaftTestDriver<A> {
    /// Creates the files of a new single-node cluster with the initial state `state`.
    pub fn bootstrap_cluster(
        disk: &MemDisk,
        settings: &RaftTestDriverSettings,
        state: &A,
    ) -> Result<(), RaftTestDriverError> {
        let rng = Box::new(SeededRng::new(settings.seed));
        let meta = initial_snapshot_meta(settings.node.raft_id);
        bootstrap(disk.clone(), settings.log.clone(), rng, meta, &state.snapshot())
            .map_err(RaftTestDriverError::Recovery)
    }

    /// Starts the node from its files. The content of `state` is replaced by the recovered state.
    pub fn start(
        disk: &MemDisk,
        settings: RaftTestDriverSettings,
        mut state: A,
    ) -> Result<Self, RaftTestDriverError> {
        let rng = Box::new(SeededRng::new(settings.seed ^ settings.node.run_nonce));
        let found = recover_data_folder(disk.clone(), settings.log.clone(), rng)
            .map_err(RaftTestDriverError::Recovery)?;
        state.restore(&found.body);
        let SnapshotMeta { position: mark, membership } = found.start.snapshot.clone();
        let node =
            RaftNode::new(settings.node.clone(), found.start).map_err(RaftTestDriverError::Node)?;
        let mut driver = RaftTestDriver {
            settings,
            disk: disk.clone(),
            node,
            log: found.log,
            state,
            applied: mark,
            membership,
            snapshot_index: mark.index,
            waiting: BTreeMap::new(),
            reads: Vec::new(),
            responses: Vec::new(),
        };
        driver.process_inputs([])?;
        Ok(driver)
    }

    /// Passes all `inputs` to the node at once, as the daemon's raft thread does with its queue,
    /// and carries out the resulting outputs. Returns the responses with their request ids
    /// (tickets).
    pub fn process_inputs(
        &mut self,
        inputs: impl IntoIterator<Item = RaftNodeInput>,
    ) -> Result<Vec<(u64, RaftTestDriverResponse)>, RaftTestDriverError> {
        for input in inputs {
            self.node.receive_input(input);
        }
        let mut queue = VecDeque::from(self.node.ready());
        while let Some(output) = queue.pop_front() {
            for input in self.handle_output(output)? {
                self.node.receive_input(input);
            }
            queue.extend(self.node.ready());
        }
        self.snapshot_if_due()?;
        self.log.preallocate_step().map_err(map_log_error)?;
        Ok(std::mem::take(&mut self.responses))
    }

    /// Proposes a payload.
    pub fn propose(
        &mut self,
        ticket: u64,
        payload: Bytes,
    ) -> Result<Vec<(u64, RaftTestDriverResponse)>, RaftTestDriverError> {
        self.process_inputs([RaftNodeInput::Propose { ticket, payload }])
    }

    pub fn state(&self) -> &A {
        &self.state
    }

    /// The status of the raft node.
    pub fn status(&self) -> RaftNodeStatus {
        self.node.status()
    }

    fn handle_output(
        &mut self,
        output: RaftNodeOutput,
    ) -> Result<Vec<RaftNodeInput>, RaftTestDriverError> {
        match output {
            RaftNodeOutput::Persist(group) => self.persist_batch(&group),
            RaftNodeOutput::Committed(entries) => self.apply_entries(&entries),
            RaftNodeOutput::Proposed { ticket, position: mark } => {
                self.waiting.insert(mark.index, (mark.term, ticket));
                Ok(Vec::new())
            }
            RaftNodeOutput::Refused { ticket, reason } => {
                self.reply(ticket, RaftTestDriverResponse::Refused(reason))
            }
            RaftNodeOutput::ReadFailed { ticket } => {
                self.reply(ticket, RaftTestDriverResponse::ReadFailed)
            }
            RaftNodeOutput::ReadReady { ticket, index } => {
                self.reads.push((index, ticket));
                self.answer_reads()
            }
            RaftNodeOutput::Role(_)
            | RaftNodeOutput::MembersChanged { .. }
            | RaftNodeOutput::LogStalled(_)
            | RaftNodeOutput::Halted(_) => Ok(Vec::new()),
            RaftNodeOutput::Send(_)
            | RaftNodeOutput::InstallSnapshot { .. }
            | RaftNodeOutput::SnapshotWanted { .. } => {
                // Learners that a test adds do not exist, so messages and snapshots for them are
                // dropped.
                Ok(Vec::new())
            }
        }
    }

    /// Does the work of the log-writer thread.
    fn persist_batch(
        &mut self,
        batch: &RaftLogWriteBatch,
    ) -> Result<Vec<RaftNodeInput>, RaftTestDriverError> {
        self.crash_point("persist.before")?;
        if let Err(error) = self.log.append(batch) {
            self.node.receive_input(RaftNodeInput::PersistFailed);
            return Err(map_log_error(error));
        }
        self.crash_point("persist.after")?;
        Ok(vec![RaftNodeInput::Persisted { group: batch.number }])
    }

    /// Does the work of the apply thread.
    fn apply_entries(
        &mut self,
        entries: &[RaftLogEntry],
    ) -> Result<Vec<RaftNodeInput>, RaftTestDriverError> {
        let mut inputs = Vec::new();
        for entry in entries {
            assert_eq!(entry.index, self.applied.index + 1, "entries are applied without a gap");
            self.crash_point("apply.before")?;
            let reply = match entry.kind {
                RaftLogEntryKind::Normal => self.state.apply(entry),
                RaftLogEntryKind::Empty => Bytes::new(),
                RaftLogEntryKind::Conf => {
                    let accepted = self.state.accepts_conf_change(entry);
                    if accepted {
                        let (change, _) = decode_member_change(&entry.payload)
                            .expect("checked before it was proposed");
                        self.membership = self
                            .membership
                            .with_change(change)
                            .expect("checked before it was proposed");
                    }
                    inputs.push(RaftNodeInput::ConfApplied { index: entry.index, accepted });
                    Bytes::new()
                }
            };
            self.applied = entry.position();
            self.crash_point("apply.after")?;
            if let Some((term, ticket)) = self.waiting.remove(&entry.index) {
                let answer = if term == entry.term {
                    RaftTestDriverResponse::Applied { index: entry.index, reply }
                } else {
                    RaftTestDriverResponse::Superseded
                };
                self.reply(ticket, answer)?;
            }
        }
        inputs.push(RaftNodeInput::Applied { index: self.applied.index });
        self.answer_reads()?;
        Ok(inputs)
    }

    fn answer_reads(&mut self) -> Result<Vec<RaftNodeInput>, RaftTestDriverError> {
        let applied = self.applied.index;
        let (ready, waiting): (Vec<_>, Vec<_>) =
            std::mem::take(&mut self.reads).into_iter().partition(|(index, _)| *index <= applied);
        self.reads = waiting;
        for (index, ticket) in ready {
            self.reply(ticket, RaftTestDriverResponse::Read { index })?;
        }
        Ok(Vec::new())
    }

    fn reply(
        &mut self,
        ticket: u64,
        answer: RaftTestDriverResponse,
    ) -> Result<Vec<RaftNodeInput>, RaftTestDriverError> {
        self.crash_point("reply.before")?;
        self.responses.push((ticket, answer));
        self.crash_point("reply.after")?;
        Ok(Vec::new())
    }

    /// Takes a snapshot if one is due, and only then compacts the log.
    fn snapshot_if_due(&mut self) -> Result<(), RaftTestDriverError> {
        if self.applied.index < self.snapshot_index + self.settings.snapshot_every {
            return Ok(());
        }
        let meta = SnapshotMeta { position: self.applied, membership: self.membership.clone() };
        let body = self.state.snapshot();
        snapshot::save(self.disk.clone(), SNAPSHOT_FOLDER, meta, &body)
            .map_err(map_snapshot_error)?;
        self.snapshot_index = self.applied.index;
        self.node.receive_input(RaftNodeInput::SnapshotTaken {
            position: self.applied,
            membership: self.membership.clone(),
            manifest: Bytes::new(),
        });
        let oldest = snapshot::oldest_retained_index(&mut self.disk, SNAPSHOT_FOLDER)
            .map_err(map_snapshot_error)?;
        if let Some(index) = oldest {
            self.node.receive_input(RaftNodeInput::Compact { index });
            self.log.compact_to(index).map_err(map_log_error)?;
        }
        Ok(())
    }

    fn crash_point(&mut self, point: &'static str) -> Result<(), RaftTestDriverError> {
        self.disk.crash_point(point).map_err(RaftTestDriverError::Stopped)
    }

    /// Takes the responses that were sent before a crash. Clients have received them even though
    /// the node is down.
    pub fn take_responses(&mut self) -> Vec<(u64, RaftTestDriverResponse)> {
        std::mem::take(&mut self.responses)
    }
}

fn map_log_error(error: RaftLogError) -> RaftTestDriverError {
    match error {
        RaftLogError::Append { source, .. }
        | RaftLogError::Persist { source, .. }
        | RaftLogError::Compact(source)
        | RaftLogError::Prepare(source)
            if matches!(source, DiskError::Crashed { .. }) =>
        {
            RaftTestDriverError::Stopped(source)
        }
        other => RaftTestDriverError::Log(other),
    }
}

fn map_snapshot_error(error: SnapshotError) -> RaftTestDriverError {
    match error {
        SnapshotError::Write { source, .. } | SnapshotError::Read { source, .. }
            if matches!(source, DiskError::Crashed { .. }) =>
        {
            RaftTestDriverError::Stopped(source)
        }
        other => RaftTestDriverError::Snapshot(other),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::io_traits::CRASH_POINTS;
    use crate::io_traits::Rng;
    use crate::io_traits::memory_disk::SimulatedCrashMode;
    use crate::raft_node::{RaftHaltReason, RaftRole};

    /// A state machine that records the applied numbers in order.
    #[derive(Debug, Clone, Default, PartialEq)]
    struct Journal(Vec<u64>);

    impl TestStateMachine for Journal {
        fn apply(&mut self, entry: &RaftLogEntry) -> Bytes {
            let mut number = [0; 8];
            number.copy_from_slice(&entry.payload[..8]);
            self.0.push(u64::from_le_bytes(number));
            Bytes::from(self.0.len().to_string())
        }

        fn snapshot(&self) -> Vec<u8> {
            self.0.iter().flat_map(|number| number.to_le_bytes()).collect()
        }

        fn restore(&mut self, body: &[u8]) {
            let number = |part: &[u8]| u64::from_le_bytes(part.try_into().unwrap());
            self.0 = body.chunks(8).map(number).collect();
        }
    }

    fn settings(seed: u64) -> RaftTestDriverSettings {
        RaftTestDriverSettings {
            node: RaftNodeSettings::new(65_537, seed),
            log: RaftLogSettings {
                segment_bytes: 16 << 10,
                first_segment_bytes: 16 << 10,
                syncs_per_watermark: 1,
            },
            snapshot_every: 15,
            seed,
        }
    }

    fn payload(number: u64) -> Bytes {
        let mut bytes = number.to_le_bytes().to_vec();
        bytes.resize(200, number as u8);
        bytes.into()
    }

    fn start_driver(disk: &MemDisk) -> RaftTestDriver<Journal> {
        RaftTestDriver::bootstrap_cluster(disk, &settings(1), &Journal::default()).unwrap();
        RaftTestDriver::start(disk, settings(1), Journal::default()).unwrap()
    }

    #[test]
    fn a_single_node_answers_at_once_and_reads_what_it_acknowledged() {
        let disk = MemDisk::new();
        let mut drive = start_driver(&disk);
        assert_eq!(drive.status().role.role, RaftRole::Leader, "no election timeout for one voter");
        let answers = drive.propose(9, payload(42)).unwrap();
        let reply = Bytes::from_static(b"1");
        assert_eq!(answers, [(9, RaftTestDriverResponse::Applied { index: 3, reply })]);
        let read = drive.process_inputs([RaftNodeInput::Read { ticket: 10 }]).unwrap();
        assert_eq!(read, [(10, RaftTestDriverResponse::Read { index: 3 })]);
    }

    #[test]
    fn calls_that_come_together_share_one_sync() {
        let disk = MemDisk::new();
        let mut drive = start_driver(&disk);
        while drive.log.preallocate_step().unwrap() {}
        let before = disk.call_counts().syncs;
        let call = |ticket| RaftNodeInput::Propose { ticket, payload: payload(ticket) };
        let answers = drive.process_inputs((0..32).map(call)).unwrap();
        assert_eq!(answers.len(), 32);
        // Entries 3 to 34 trigger one snapshot. Expect one sync for the entries and one for the
        // snapshot.
        assert_eq!(disk.call_counts().syncs - before, 2);
    }

    #[test]
    fn a_disk_that_fails_stops_the_node_and_loses_nothing_acknowledged() {
        let disk = MemDisk::new();
        let mut drive = start_driver(&disk);
        drive.propose(1, payload(1)).unwrap();
        disk.fail_sync_after(0);
        let failed = drive.propose(2, payload(2));
        assert!(matches!(failed, Err(RaftTestDriverError::Log(_))), "{failed:?}");
        assert_eq!(drive.status().halted, Some(RaftHaltReason::PersistFailed));
        let answers = drive.node.step(RaftNodeInput::Propose { ticket: 3, payload: payload(3) });
        assert!(answers.iter().any(|one| matches!(one, RaftNodeOutput::Refused { ticket: 3, .. })));
        disk.crash_and_restart(SimulatedCrashMode::LoseAll);
        let drive = RaftTestDriver::start(&disk, settings(2), Journal::default()).unwrap();
        assert_eq!(drive.state().0, [1]);
    }

    /// Repeatedly crashes a node at `point`, or at a random disk call if that is `None`. After each
    /// restart, checks that every acknowledged entry is present exactly once and in order, and that
    /// every entry was proposed. Returns the number of crashes.
    fn run_with_crashes(
        seed: u64,
        point: Option<&str>,
        ignores_syncs: bool,
    ) -> Result<u32, String> {
        let mut rng = SeededRng::new(seed);
        let disk = MemDisk::new();
        RaftTestDriver::bootstrap_cluster(&disk, &settings(seed), &Journal::default()).unwrap();
        if ignores_syncs {
            disk.ignore_syncs();
        }
        let mut acknowledged: Vec<u64> = Vec::new();
        let mut next = 1;
        let mut stopped = 0;
        for run in 0..6 {
            let mut node = settings(seed);
            node.node.run_nonce = rng.next_u64();
            let mut drive = RaftTestDriver::start(&disk, node, Journal::default())
                .map_err(|error| format!("run {run}: {error}: {:?}", disk.paths()))?;
            let journal = drive.state().0.clone();
            let survivors = journal.iter().filter(|number| acknowledged.contains(number));
            if !survivors.eq(acknowledged.iter()) {
                return Err(format!("run {run}: {acknowledged:?} became {journal:?}"));
            }
            let ascending = journal.windows(2).all(|pair| pair[0] < pair[1]);
            if !ascending || journal.last().is_some_and(|last| *last >= next) {
                return Err(format!("run {run}: twice or never proposed: {journal:?}"));
            }
            match point {
                Some(point) => disk.arm_crash_point(point, rng.random_below(4)),
                None => disk.crash_after_mutations(rng.random_below(120)),
            }
            for _ in 0..60 {
                let group = next..next + 1 + rng.random_below(3);
                next = group.end;
                let calls =
                    group.map(|nr| RaftNodeInput::Propose { ticket: nr, payload: payload(nr) });
                let outcome = drive.process_inputs(calls.chain([RaftNodeInput::Tick]));
                let answers = match &outcome {
                    Ok(answers) => answers.clone(),
                    Err(_) => drive.take_responses(),
                };
                for (ticket, answer) in answers {
                    if matches!(answer, RaftTestDriverResponse::Applied { .. }) {
                        acknowledged.push(ticket);
                    }
                }
                if outcome.is_err() {
                    stopped += 1;
                    break;
                }
            }
            disk.crash_and_restart(SimulatedCrashMode::choose(&mut rng));
        }
        Ok(stopped)
    }

    #[test]
    fn a_stop_at_every_crash_point_loses_and_invents_nothing() {
        for point in CRASH_POINTS {
            let mut stopped = 0;
            for seed in 0..4 {
                stopped += run_with_crashes(seed, Some(point), false)
                    .unwrap_or_else(|found| panic!("{point}, seed {seed}: {found}"));
            }
            assert!(stopped > 0, "no node ever came to {point}");
        }
    }

    #[test]
    fn a_stop_at_any_disk_call_loses_and_invents_nothing() {
        for seed in 100..160 {
            run_with_crashes(seed, None, false)
                .unwrap_or_else(|found| panic!("seed {seed}: {found}"));
        }
    }

    #[test]
    fn the_crash_test_detects_a_disk_that_ignores_syncs() {
        let caught = (100..160).filter(|seed| run_with_crashes(*seed, None, true).is_err()).count();
        assert!(caught > 20, "only {caught} of 60");
    }

    #[test]
    fn the_same_seed_gives_the_same_bytes() {
        let contents = |seed| {
            let disk = MemDisk::new();
            let mut drive = start_driver(&disk);
            for number in 0..50 {
                drive.propose(number, payload(number + seed)).unwrap();
            }
            disk.paths()
                .into_iter()
                .map(|path| (disk.file_content(&path), path))
                .collect::<Vec<_>>()
        };
        assert_eq!(contents(1), contents(1));
        assert_ne!(contents(1), contents(2));
    }
}
