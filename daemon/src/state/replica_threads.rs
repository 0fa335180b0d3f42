//! Starts the raft, log and apply threads from a data directory, and stops them.

use super::apply_thread::RaftEntryApplier;
use super::entry_cache_budget::is_sole_member;
use super::proposal_queue::ProposalQueue;
use super::raft_inbox::RaftInbox;
use super::raft_thread::{RaftPeerSender, RaftThread, RaftThreadMessage, RaftThreadStartupState};
use super::snapshotter::Snapshotter;
use super::{exit_on_panic, log_writer};
use crate::local::node_identity::NodeIdentity;
use crate::local::raft_disk::{FilesystemRaftDisk, SystemRng};
use crate::local::settings::NodeSettings;
use crate::state::applied_state_publisher::AppliedStatePublisher;
use crate::state::metrics::NodeMetrics;
use crate::state::proposer::{ClusterClockDeltaTracker, LocalRaftRequest, RaftRequestSink};
use crate::state::raft_role::RaftLeadershipView;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::AtomicU64;
use std::sync::mpsc::{Receiver, Sender, channel, sync_channel};
use std::thread::JoinHandle;
use std::time::Duration;
use tiebeam_core::State;
use tiebeam_core::feature_level;
use tiebeam_core::membership::RaftId;
use tiebeam_core::raft_proposal::Proposal;
use tiebeam_core::state_snapshot::StateSnapshotDecodeError as StateError;
use tiebeam_replica::compaction::SnapshotCompactionPoint;
use tiebeam_replica::io_traits::Rng;
use tiebeam_replica::raft_log::{RaftLogSettings, RaftLogWriter};
use tiebeam_replica::raft_node::{self as replica, RaftNode, RaftNodeSettings};
use tiebeam_replica::recovery::{self, RaftNodeStartState, RaftRecoveryError};
use tiebeam_replica::{RaftLogEntry, RaftLogEntryKind};
use tiebeamd_store::history::HistoryWriterHandle;
use tokio::sync::watch;

/// The capacity of the queue from the raft thread to the apply thread. The bound applies
/// backpressure when apply lags.
const BATCHES_MAX: usize = 64;

#[derive(Debug, thiserror::Error)]
pub enum RaftReplicaStartError {
    /// Snapshot or log are damaged or cannot be read.
    #[error("snapshot and log cannot be recovered")]
    Recover(#[source] RaftRecoveryError),
    /// The snapshot does not decode to a State.
    #[error("the snapshot cannot be read")]
    State(#[source] StateError),
    /// The cluster's feature level is higher than this version supports.
    #[error(
        "the cluster has feature level {0}; this version supports levels up to {supported}: \
         install the newer version again",
        supported = feature_level::supported()
    )]
    Level(u32),
    /// The raft node cannot be created.
    #[error("the replica cannot start")]
    Node(#[source] replica::RaftNodeError),
    /// A thread cannot be started.
    #[error("a thread cannot be started")]
    Thread(#[source] std::io::Error),
}

pub struct LoadedRaftReplica {
    data: PathBuf,
    raft_id: u64,
    state: State,
    start: RaftNodeStartState,
    log: RaftLogWriter<FilesystemRaftDisk>,
}

pub struct RaftReplicaDependencies {
    pub applied: Arc<AppliedStatePublisher>,
    pub history: HistoryWriterHandle,
    pub metrics: Arc<NodeMetrics>,
    /// Tracks the real time that has passed but has not yet been added to the replicated cluster
    /// clock.
    pub stamp: Arc<ClusterClockDeltaTracker>,
    /// Sends raft messages to the peers.
    pub outbox: Arc<dyn RaftPeerSender>,
    /// The raft thread's queue, both ends.
    pub queue: (Sender<RaftThreadMessage>, Receiver<RaftThreadMessage>),
    /// Publishes this node's raft role.
    pub role: watch::Sender<RaftLeadershipView>,
    /// Sends to `queue`.
    pub inbox: Arc<RaftInbox>,
}

/// Tests may ask for small segments, because they run dozens of nodes with their data in memory.
fn log_settings() -> RaftLogSettings {
    let mut settings = RaftLogSettings::default();
    if cfg!(feature = "crash-points") && std::env::var_os("TIEBEAM_SMALL_SEGMENTS").is_some() {
        settings.segment_bytes = 8 << 20;
    }
    settings
}

impl LoadedRaftReplica {
    /// Loads the newest snapshot and the log entries after it.
    ///
    /// # Errors
    /// The files are corrupt, or an I/O error occurs.
    pub fn load(
        data: &Path,
        identity: &NodeIdentity,
    ) -> Result<LoadedRaftReplica, RaftReplicaStartError> {
        let disk = FilesystemRaftDisk::new(data);
        let recovered = recovery::recover_data_folder(disk, log_settings(), Box::new(SystemRng))
            .map_err(RaftReplicaStartError::Recover)?;
        for finding in &recovered.findings {
            tracing::warn!(path = finding.path, at = finding.offset, "{}", finding.description);
        }
        let state = tiebeam_core::state_snapshot::decode(&recovered.body)
            .map_err(RaftReplicaStartError::State)?;
        check_feature_level(&recovered.start)?;
        tracing::info!(
            snapshot = state.applied,
            entries = recovered.start.entries.len(),
            torn_bytes = recovered.torn_bytes,
            "log and snapshot recovered"
        );
        Ok(LoadedRaftReplica {
            data: data.to_owned(),
            raft_id: identity.raft_id(),
            state,
            start: recovered.start,
            log: recovered.log,
        })
    }

    /// The State in the snapshot.
    pub fn snapshot_state(&self) -> &State {
        &self.state
    }

    /// The newest term that this node knew when it stopped. Any term in which this node leads after
    /// the restart is higher.
    pub fn last_known_term(&self) -> u64 {
        self.start.hard_state.term
    }

    /// Whether this node is certainly the only voter: the snapshot lists no other voter, and the
    /// log after the snapshot has no membership change.
    pub fn is_only_voter(&self) -> bool {
        let changes = |entry: &RaftLogEntry| entry.kind == RaftLogEntryKind::Conf;
        self.start.snapshot.membership.is_only_voter(self.raft_id)
            && !self.start.entries.iter().any(changes)
    }

    /// Starts the raft, log writer and apply threads.
    ///
    /// # Errors
    /// The raft node or a thread cannot be created.
    pub fn spawn_threads(
        self,
        settings: &NodeSettings,
        wiring: RaftReplicaDependencies,
    ) -> Result<ReplicaThreads, RaftReplicaStartError> {
        let raft = &settings.raft;
        let node_settings = RaftNodeSettings {
            election_tick: raft.election_ticks as usize,
            heartbeat_tick: raft.heartbeat_ticks as usize,
            stall_ticks: u64::from(raft.election_ticks),
            ..RaftNodeSettings::new(self.raft_id, SystemRng.next_u64())
        };
        let alone = is_sole_member(&self.start.snapshot.membership, self.raft_id);
        let floor = self.start.floor.index;
        let node = RaftNode::new(node_settings, self.start).map_err(RaftReplicaStartError::Node)?;
        let (to_raft, from_all) = wiring.queue;
        let (to_log, for_log) = channel();
        let (to_apply, for_apply) = sync_channel(BATCHES_MAX);
        let role_receiver = wiring.role.subscribe();
        let snapshotter = Snapshotter::new(
            self.data,
            wiring.history.clone(),
            wiring.metrics.clone(),
            to_raft.clone(),
            (self.state.chain, self.log.last_position().index),
        );
        let snapshot =
            SnapshotCompactionPoint { index: self.state.applied, record: self.state.chain.index };
        let applier = RaftEntryApplier {
            own: RaftId(self.raft_id).node(),
            state: self.state,
            applied: wiring.applied,
            history: wiring.history,
            metrics: wiring.metrics,
            elapsed: wiring.stamp,
            snapshotter,
            role: role_receiver.clone(),
        };
        let log_metrics = applier.metrics.clone();
        let log = self.log;
        let inbox = wiring.inbox;
        let writer_to_raft = inbox.clone();
        let of_thread = inbox.clone();
        let apply_to_raft = to_raft.clone();
        let tick = Duration::from_millis(u64::from(raft.tick_ms));
        let metrics = log_metrics.clone();
        let proposals = Arc::<ProposalQueue>::default();
        let applied = Arc::<AtomicU64>::default();
        let by_apply = applied.clone();
        let queued = proposals.clone();
        metrics.commit_at_start.store(node.status().commit, std::sync::atomic::Ordering::Relaxed);
        let options =
            RaftThreadStartupState { tick, floor, snapshot, alone, metrics, proposals, applied };
        let outbox = wiring.outbox;
        let role = wiring.role;
        let threads = vec![
            spawn_critical_thread("log", move || {
                log_writer::run_writer_loop(log, &for_log, &writer_to_raft, &log_metrics)
            })?,
            spawn_critical_thread("apply", move || {
                applier.run_apply_loop(&for_apply, &apply_to_raft, &by_apply)
            })?,
            spawn_critical_thread("raft", move || {
                let raft = RaftThread::new(node, to_log, to_apply, role, outbox, options);
                of_thread.run_event_loop(raft, &from_all);
            })?,
        ];
        Ok(ReplicaThreads { to_raft, inbox, proposals: queued, role: role_receiver, threads })
    }
}

/// Fails if a committed entry raises the feature level beyond this version's. Entries that may be
/// uncommitted are checked when they are applied.
fn check_feature_level(start: &RaftNodeStartState) -> Result<(), RaftReplicaStartError> {
    let commit = start.hard_state.commit;
    let committed = start.entries.iter().filter(|entry| entry.index <= commit);
    let highest =
        committed.filter_map(|entry| Proposal::peek_raised_feature_level(&entry.payload)).max();
    match highest.filter(|level| *level > feature_level::supported()) {
        Some(level) => Err(RaftReplicaStartError::Level(level)),
        None => Ok(()),
    }
}

/// Spawns a thread that exits the process if it panics.
pub(super) fn spawn_critical_thread(
    name: &'static str,
    work: impl FnOnce() + Send + 'static,
) -> Result<JoinHandle<()>, RaftReplicaStartError> {
    let work = move || exit_on_panic(|| format!("the thread `{name}` failed"), work);
    std::thread::Builder::new()
        .name(name.to_owned())
        .stack_size(tiebeam_core::config::schema_check::THREAD_STACK_BYTES)
        .spawn(work)
        .map_err(RaftReplicaStartError::Thread)
}

/// Handles to the running raft, log writer and apply threads.
pub struct ReplicaThreads {
    to_raft: Sender<RaftThreadMessage>,
    inbox: Arc<RaftInbox>,
    proposals: Arc<ProposalQueue>,
    role: watch::Receiver<RaftLeadershipView>,
    threads: Vec<JoinHandle<()>>,
}

struct RaftRequestSender(Arc<RaftInbox>, Arc<ProposalQueue>);

impl RaftRequestSink for RaftRequestSender {
    fn enqueue(&self, request: LocalRaftRequest) -> bool {
        match request {
            LocalRaftRequest::Propose(proposed) => {
                !self.1.push(*proposed) || self.0.step_or_send(RaftThreadMessage::ProposalsQueued)
            }
            other => self.0.send(RaftThreadMessage::Request(other)),
        }
    }
}

impl ReplicaThreads {
    /// A handle for sending requests to the raft thread.
    pub fn request_sender(&self) -> impl RaftRequestSink + use<> {
        RaftRequestSender(self.inbox.clone(), self.proposals.clone())
    }

    /// Subscribes to this node's raft role.
    pub fn subscribe_to_role(&self) -> watch::Receiver<RaftLeadershipView> {
        self.role.clone()
    }

    /// Stops the raft thread first, then the log writer and the apply thread, which drain their
    /// queues.
    pub fn stop(self) {
        let _ = self.to_raft.send(RaftThreadMessage::Request(LocalRaftRequest::Stop));
        drop(self.to_raft);
        for thread in self.threads.into_iter().rev() {
            if thread.join().is_err() {
                tracing::error!("a thread of the replica panicked");
            }
        }
    }
}
