//! Assembles a node: keys, snapshot and log, history, threads, peers, and the engine that holds
//! them. `run` starts the client listeners afterwards.

use crate::auth::Authenticator;
use crate::background::certificates::served_certificate;
use crate::background::membership::membership_loop;
use crate::cluster::peer::{PeerConnectionManager, ReloadablePeerTlsConfig};
use crate::cluster::{ClusterHandle, ClusterRaftSender};
use crate::engine::Engine;
use crate::engine::probe_process::DeviceProbeProcessHandle;
use crate::engine::record_lookup::is_job_archived;
use crate::engine::replicated_user_directory::ReplicatedUserDirectory;
use crate::engine::unrecorded_read_results::ReadJobResultCache;
use crate::local::ca;
use crate::local::keys::NodeKeys;
use crate::local::node_identity::NodeIdentity;
use crate::local::observation_spool::AuditEventSpool;
use crate::local::settings::NodeSettings;
use crate::program::background_tasks;
use crate::program::daemon_run_error::DaemonRunError;
use crate::service::peer_handler::PeerRequestHandler;
use crate::state::applied_state_publisher::AppliedStatePublisher;
use crate::state::metrics::NodeMetrics;
use crate::state::proposer::{ClusterClockDeltaTracker, Proposer};
use crate::state::raft_inbox::RaftInbox;
use crate::state::raft_role::RaftLeadershipView;
use crate::state::raft_thread::RaftThreadMessage;
use crate::state::replica_threads::{LoadedRaftReplica, RaftReplicaDependencies, ReplicaThreads};
use crate::state::task_supervisor;
use arc_swap::ArcSwap;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::AtomicU64;
use std::sync::mpsc::{Sender, channel};
use std::time::Duration;
use tiebeam_core::State;
use tiebeam_proto::chain::Head;
use tiebeamd_host::{ExecPolicy, LocalCommandRunner, RecoveredCommand, RecoveredCommandState};
use tiebeamd_store::history::{HistoryStoreOpenOptions, RunningHistoryStore};
use tiebeamd_store::job_yaml;
use tokio::sync::watch;
use tokio_util::sync::CancellationToken;

/// Interval for polling whether this node has caught up.
const POLL_INTERVAL: Duration = Duration::from_millis(20);

/// The parts of a node that shutdown stops in order.
pub struct RunningNodeComponents {
    pub engine: Arc<Engine>,
    /// The threads that run raft, write the log and apply entries.
    pub replica: ReplicaThreads,
    pub history: RunningHistoryStore,
    /// The thread that writes the YAML copies of job records.
    pub job_files: job_yaml::JobFileWriterThread,
    /// The raft thread's queue.
    pub raft: Sender<RaftThreadMessage>,
    /// Whether this node is certainly the only voter.
    pub alone: bool,
    /// Closes the peer connections when cancelled. The connections stay open while in-flight
    /// requests drain, because those requests need the peers.
    pub peers_end: CancellationToken,
}

/// Recovers the node's state from disk, and starts its threads, peer connections and engine.
///
/// Everything that can fail validation is read first, so that a damaged node never takes part in
/// raft. The peer connections start before raft, which sends messages immediately. The engine is
/// built last, because it holds the running components. Until then, peer requests get a 503.
///
/// # Errors
/// See [`DaemonRunError`].
pub fn assemble_node(
    data: PathBuf,
    identity: NodeIdentity,
    settings: NodeSettings,
) -> Result<RunningNodeComponents, DaemonRunError> {
    let startup = DaemonStartupBuilder { data, identity, settings };
    let (stored, host, commands) = startup.open_storage()?;
    let applied = Arc::new(AppliedStatePublisher::new(stored.recovered.snapshot_state().clone()));
    let (members, parts) = startup.connect_peers(&stored, &applied)?;
    let node = startup.start_node(stored, host, applied, members, parts)?;
    start_load_and_progress_tracking(&node.engine, node.engine.metrics.jobs_waiting.clone());
    let cleanup = stop_orphaned_commands(node.engine.clone(), commands);
    tokio::spawn(task_supervisor::exit_on_task_panic("command-cleanup", cleanup));
    Ok(node)
}

struct DaemonStartupBuilder {
    data: PathBuf,
    identity: NodeIdentity,
    settings: NodeSettings,
}

/// The peer connections, and the channels between them and raft.
struct PeerNetworkComponents {
    cluster: Arc<ClusterHandle>,
    peer_handler: Arc<PeerRequestHandler>,
    tls: Arc<ReloadablePeerTlsConfig>,
    end: CancellationToken,
}

impl DaemonStartupBuilder {
    fn open_storage(
        &self,
    ) -> Result<(OpenedNodeStorage, LocalCommandRunner, Vec<RecoveredCommand>), DaemonRunError>
    {
        let (stored, host) = std::thread::scope(|scope| {
            // Open the command journal, which has thousands of small files, in parallel with the
            // snapshot, the log and the history.
            let host = scope.spawn(|| open_command_runner(&self.data, &self.settings));
            (OpenedNodeStorage::open(&self.data, &self.identity), host.join())
        });
        let stored = stored?;
        let (host, found) = host.unwrap_or_else(|panic| std::panic::resume_unwind(panic))?;
        Ok((stored, host, found))
    }

    fn connect_peers(
        &self,
        stored: &OpenedNodeStorage,
        applied: &Arc<AppliedStatePublisher>,
    ) -> Result<(PeerNetworkComponents, RaftReplicaDependencies), DaemonRunError> {
        let queue = channel();
        let (role, role_receiver) = watch::channel(RaftLeadershipView::default());
        let cluster = Arc::new(ClusterHandle::new(
            self.identity.raft_id(),
            self.identity.cluster_id.clone(),
            applied.clone(),
            role_receiver,
            election_timeout(&self.settings),
            self.settings.peer.addresses_by_node().unwrap_or_default(),
        ));
        let inbox = Arc::new(RaftInbox::new(queue.0.clone()));
        let peer_handler = Arc::new(PeerRequestHandler::new(cluster.clone(), inbox.clone()));
        let end = CancellationToken::new();
        let tls = Arc::new(load_peer_tls(&self.data, &stored.keys)?);
        cluster.set_peers(PeerConnectionManager::start(
            tls.clone(),
            cluster.clone(),
            peer_handler.clone(),
            end.clone(),
        ));
        let parts = RaftReplicaDependencies {
            applied: applied.clone(),
            history: stored.history.handle.clone(),
            metrics: Arc::new(NodeMetrics::default()),
            stamp: Arc::new(ClusterClockDeltaTracker::default()),
            outbox: Arc::new(ClusterRaftSender(cluster.clone())),
            queue,
            role,
            inbox,
        };
        Ok((PeerNetworkComponents { cluster, peer_handler, tls, end }, parts))
    }

    fn start_node(
        self,
        OpenedNodeStorage { keys, recovered, alone, history }: OpenedNodeStorage,
        host: LocalCommandRunner,
        applied: Arc<AppliedStatePublisher>,
        members: PeerNetworkComponents,
        parts: RaftReplicaDependencies,
    ) -> Result<RunningNodeComponents, DaemonRunError> {
        let DaemonStartupBuilder { data, identity, settings } = self;
        let tls = served_certificate::build_tls_config(&data, &keys, recovered.snapshot_state())?;
        let (observations, stamp) = (Arc::new(AuditEventSpool::open(&data)), parts.stamp.clone());
        let auth = new_authenticator(&identity, &keys, &applied, &members, &observations)?;
        let (metrics, raft) = (parts.metrics.clone(), parts.queue.0.clone());
        let job_files = spawn_job_file_writer(&data, &settings, &history, &metrics.jobs_waiting)?;
        let volatile = ReadJobResultCache::new(identity.node_id, recovered.last_known_term());
        let replica = recovered.spawn_threads(&settings, parts).map_err(DaemonRunError::Replica)?;
        let (sink, peers_end) = (Box::new(replica.request_sender()), members.end);
        let engine = Arc::new(Engine {
            space: Arc::new(crate::local::disk_space::DiskSpaceMonitor::new(&data)),
            file_store: Arc::new(tiebeamd_store::file_store::ContentAddressedFileStore::new(&data)),
            crashes: crate::local::crash_log::CrashLog::open(&data),
            pending_files: Default::default(),
            codes: Default::default(),
            database_statuses: Default::default(),
            device_states: Default::default(),
            background_task_errors: Default::default(),
            probe: DeviceProbeProcessHandle::new(host.daemon_binary_path().to_owned(), &data),
            data,
            settings: ArcSwap::from_pointee(settings),
            settings_file: Default::default(),
            keys,
            proposer: Proposer::new(sink, identity.node_id, &applied, &metrics.jobs_waiting, stamp),
            applied,
            cluster: members.cluster,
            members_facts: ArcSwap::default(),
            role: replica.subscribe_to_role(),
            history: history.history.clone(),
            history_thread: history.handle.clone(),
            job_files: job_files.metrics.clone(),
            host,
            observations,
            auth,
            sign_on: Default::default(),
            inflight_locks: Default::default(),
            command_queue: Default::default(),
            volatile,
            subscriptions: Default::default(),
            wait_limits: Default::default(),
            path_watchers: Default::default(),
            leases: Default::default(),
            value_digests: Default::default(),
            server_reports: Default::default(),
            secret_reads: Default::default(),
            shared_read_index: Default::default(),
            first_jobs: Default::default(),
            ca_files: Default::default(),
            checkpoints: Default::default(),
            read_parameters: Default::default(),
            logouts: Default::default(),
            published: Default::default(),
            metrics,
            tls,
            peer_tls: members.tls,
            stop: CancellationToken::new(),
            started: std::time::Instant::now(),
            identity,
        });
        members.peer_handler.attach_engine(&engine);
        Ok(RunningNodeComponents { engine, replica, history, job_files, raft, alone, peers_end })
    }
}

struct OpenedNodeStorage {
    keys: Arc<NodeKeys>,
    recovered: LoadedRaftReplica,
    alone: bool,
    history: RunningHistoryStore,
}

impl OpenedNodeStorage {
    fn open(data: &Path, identity: &NodeIdentity) -> Result<OpenedNodeStorage, DaemonRunError> {
        let keys = Arc::new(NodeKeys::load(data).map_err(DaemonRunError::Keys)?);
        NodeKeys::remove_drafts(data);
        let recovered = LoadedRaftReplica::load(data, identity).map_err(DaemonRunError::Replica)?;
        let alone = recovered.is_only_voter();
        let chain = recovered.snapshot_state().chain;
        // The job history may lack records for log entries that the raft snapshot covers. That is
        // normal if the leader sent the snapshot, because this node then never applied those
        // entries. The missing records are later fetched from other members. A sole voter takes all
        // its snapshots itself, so its history must be complete.
        let start = match alone {
            true => HistoryStoreOpenOptions::in_data_dir(data, None),
            false => HistoryStoreOpenOptions::for_recovery(
                data,
                Head { index: chain.index, hash: chain.head },
            ),
        };
        let history = RunningHistoryStore::spawn(&start).map_err(DaemonRunError::History)?;
        log_history_opened(&history);
        // Without this check the history thread would stop the node at the next record, possibly
        // after the node has begun to serve. An empty history accepts any first record.
        let newest = history.history.newest_index();
        if alone && (1..chain.index).contains(&newest) {
            return Err(DaemonRunError::HistoryLost {
                data: data.to_owned(),
                history: newest,
                snapshot: chain.index,
            });
        }
        Ok(OpenedNodeStorage { keys, recovered, alone, history })
    }
}

fn open_command_runner(
    data: &Path,
    settings: &NodeSettings,
) -> Result<(LocalCommandRunner, Vec<RecoveredCommand>), DaemonRunError> {
    let program = std::env::current_exe().map_err(DaemonRunError::Runtime)?;
    let (host, found) = LocalCommandRunner::open(data, program, exec_policy(settings))
        .map_err(DaemonRunError::Host)?;
    tracing::info!(commands = found.len(), "command journal opened");
    Ok((host, found))
}

/// Stops the commands from before a restart that are still running although their jobs have ended.
/// Nothing else tracks these commands, and another job may by now hold the locks that protected
/// them.
async fn stop_orphaned_commands(engine: Arc<Engine>, commands: Vec<RecoveredCommand>) {
    while !engine.cluster.is_caught_up() {
        tokio::select! {
            () = tokio::time::sleep(POLL_INTERVAL) => {}
            () = engine.stop.cancelled() => return,
        }
    }
    let orphaned = orphaned_commands(&engine.applied.state(), commands);
    for RecoveredCommand { job, key, .. } in orphaned {
        tracing::warn!(job, key, "a command still runs, and its job is over: it is stopped");
        if let Err(error) = engine.host.stop(&job, &key).await {
            tracing::warn!(job, key, error = %error.format_with_sources(), "it cannot be stopped");
        }
    }
}

/// Returns the running commands whose job is no longer in the replicated state. A job that ended
/// with an unknown (indeterminate) outcome keeps its locks in the state, so its commands are not
/// returned.
fn orphaned_commands(state: &State, mut commands: Vec<RecoveredCommand>) -> Vec<RecoveredCommand> {
    commands.retain(|one| {
        one.state == RecoveredCommandState::Running && is_job_archived(state, &one.job)
    });
    commands
}

fn start_load_and_progress_tracking(engine: &Arc<Engine>, jobs_waiting: Arc<AtomicU64>) {
    background_tasks::spawn_supervised(
        engine,
        "load",
        membership_loop::defer_job_files_while_applying(engine.clone(), jobs_waiting),
    );
    membership_loop::install_progress_report_hook(engine);
}

fn spawn_job_file_writer(
    data: &Path,
    settings: &NodeSettings,
    history: &RunningHistoryStore,
    jobs_waiting: &Arc<AtomicU64>,
) -> Result<job_yaml::JobFileWriterThread, DaemonRunError> {
    let mut limits = job_yaml::JobYamlRetentionLimits {
        chain_days: settings.history.chain_days,
        ..Default::default()
    };
    if !settings.history.job_files {
        limits.files = 0;
    }
    job_yaml::JobFileWriterThread::spawn(job_yaml::JobFileWriterOptions {
        folder: data.join("jobs"),
        history: history.history.clone(),
        handle: history.handle.clone(),
        jobs_waiting: jobs_waiting.clone(),
        limits,
    })
    .map_err(DaemonRunError::JobFiles)
}

/// The shortest time without a leader after which a member asks for an election.
fn election_timeout(settings: &NodeSettings) -> Duration {
    let raft = &settings.raft;
    Duration::from_millis(u64::from(raft.tick_ms) * u64::from(raft.election_ticks))
}

fn load_peer_tls(data: &Path, keys: &NodeKeys) -> Result<ReloadablePeerTlsConfig, DaemonRunError> {
    let node = ca::read_certificate(data, ca::NODE_CERTIFICATE).map_err(|error| {
        DaemonRunError::Certificates(served_certificate::ClientListenerTlsLoadError::Read(error))
    })?;
    ReloadablePeerTlsConfig::new(&node, &keys.node_key).map_err(DaemonRunError::Peers)
}

fn log_history_opened(history: &RunningHistoryStore) {
    let opened = &history.opened;
    tracing::info!(
        newest = opened.last,
        torn_bytes = opened.torn_bytes,
        missing = ?opened.missing,
        index_rebuilt = opened.index_rebuilt.as_deref().unwrap_or("no"),
        "history opened"
    );
}

/// The policy for running commands, from the `exec` settings.
pub fn exec_policy(settings: &NodeSettings) -> ExecPolicy {
    ExecPolicy {
        enabled: settings.exec.enabled,
        allow: settings.exec.allow.iter().map(PathBuf::from).collect(),
        users: settings.exec.users.clone(),
        ..ExecPolicy::default()
    }
}

fn new_authenticator(
    identity: &NodeIdentity,
    keys: &Arc<NodeKeys>,
    applied: &Arc<AppliedStatePublisher>,
    members: &PeerNetworkComponents,
    observations: &Arc<AuditEventSpool>,
) -> Result<Authenticator, DaemonRunError> {
    let cluster_id = identity.cluster_id.clone();
    let users = Arc::new(ReplicatedUserDirectory::new(
        applied.clone(),
        members.cluster.clone(),
        cluster_id,
    ));
    Authenticator::new(users, keys.cluster.clone(), observations.clone())
        .map_err(DaemonRunError::Keys)
}

#[cfg(test)]
mod tests {
    use super::*;
    use tiebeam_core::fixture;
    use tiebeam_core::raft_proposal::Body;

    #[test]
    fn running_command_of_an_ended_job_is_orphaned() {
        let mut state = fixture::single_node_state();
        let call = fixture::config_set_submission(&state);
        fixture::apply_next_entry(&mut state, Body::Submit(Box::new(call)));
        let job = "11.1".to_owned();
        let key = "run-n11".to_owned();
        let running =
            RecoveredCommand { job, key, epoch: 1, state: RecoveredCommandState::Running };
        let found = vec![
            RecoveredCommand { state: RecoveredCommandState::Ended, ..running.clone() },
            running.clone(),
        ];
        assert!(orphaned_commands(&state, found.clone()).is_empty(), "it is live");
        state.jobs.remove(&1);
        assert_eq!(orphaned_commands(&state, found), [running]);
    }
}
