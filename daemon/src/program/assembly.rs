//! Puts a node together: keys, snapshot and log, history, threads, peers, and the engine that
//! holds them. It starts nothing that answers a client; `run` does that.

use crate::auth::Authenticator;
use crate::cluster::peer::{PeerTls, Peers};
use crate::cluster::{Cluster, ClusterOutbox};
use crate::engine::Engine;
use crate::engine::users::StateUsers;
use crate::engine::volatile::VolatileResults;
use crate::home::ca;
use crate::home::identity::Identity;
use crate::home::keys::Keys;
use crate::home::notices::Notices;
use crate::home::settings::Settings;
use crate::program::error::NodeError;
use crate::program::tasks;
use crate::service::members::Desk;
use crate::state::board::Board;
use crate::state::counters::Metrics;
use crate::state::proposer::{Proposer, Stamp};
use crate::state::raft::ToRaft;
use crate::state::role::Role;
use crate::state::start::{Recovered, Replica, Wiring};
use crate::state::supervisor;
use crate::upkeep::certificates::serving;
use crate::upkeep::members::keeper;
use crate::upkeep::outputs::spread;
use arc_swap::ArcSwap;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::AtomicU64;
use std::sync::mpsc::{Receiver, Sender, channel};
use std::time::Duration;
use tiebeam_core::State;
use tiebeam_proto::chain::Head;
use tiebeamd_host::{ExecPolicy, Found, FoundState, Host};
use tiebeamd_store::history::{HistoryThread, Start};
use tiebeamd_store::jobfile;
use tokio::sync::watch;
use tokio_util::sync::CancellationToken;

/// Pause between two looks whether this node has caught up.
const LOOK_AGAIN: Duration = Duration::from_millis(20);

/// What has to be stopped in order, at the end.
pub struct Parts {
    /// What the parts have in common.
    pub engine: Arc<Engine>,
    /// The threads around the replica.
    pub replica: Replica,
    /// The history.
    pub history: HistoryThread,
    /// The job files.
    pub job_files: jobfile::Projection,
    /// The raft thread's queue.
    pub raft: Sender<ToRaft>,
    /// Whether this node is certainly the only voter.
    pub alone: bool,
    /// Ends the connections to other members: they outlast the drain, which needs them.
    pub peers_end: CancellationToken,
}

/// Recovers, and starts threads, peers and the engine.
///
/// All that can be refused is read first, so a node that finds damage takes no part. Raft sends as
/// soon as it runs, so the connections to the members come before it. The engine holds what runs,
/// so it comes last; requests of members are answered with 503 until then.
///
/// # Errors
/// See [`NodeError`].
pub fn assemble(data: PathBuf, identity: Identity, settings: Settings) -> Result<Parts, NodeError> {
    let own = Own { data, identity, settings };
    let (stored, host, found) = own.open()?;
    let board = Arc::new(Board::new(stored.recovered.state().clone()));
    let members = own.meet(&stored.keys, &board)?;
    let parts = own.start(stored, host, board, members)?;
    let cleanup = stop_forgotten(parts.engine.clone(), found);
    tokio::spawn(supervisor::stop_on_panic("command-cleanup", cleanup));
    Ok(parts)
}

/// What a node starts with.
struct Own {
    data: PathBuf,
    identity: Identity,
    settings: Settings,
}

/// The way to the other members, and what comes from them.
struct Members {
    cluster: Arc<Cluster>,
    desk: Arc<Desk>,
    tls: Arc<PeerTls>,
    end: CancellationToken,
    role: watch::Sender<Role>,
    queue: (Sender<ToRaft>, Receiver<ToRaft>),
}

impl Own {
    fn open(&self) -> Result<(Stored, Host, Vec<Found>), NodeError> {
        let (stored, host) = std::thread::scope(|scope| {
            // Thousands of small files, beside a few large ones.
            let host = scope.spawn(|| open_host(&self.data, &self.settings));
            (Stored::open(&self.data, &self.identity), host.join())
        });
        let stored = stored?;
        let (host, found) = host.unwrap_or_else(|panic| std::panic::resume_unwind(panic))?;
        Ok((stored, host, found))
    }

    fn meet(&self, keys: &Keys, board: &Arc<Board>) -> Result<Members, NodeError> {
        let queue = channel();
        let (role, role_seen) = watch::channel(Role::default());
        let cluster = Arc::new(Cluster::new(
            self.identity.raft_id(),
            self.identity.cluster_id.clone(),
            board.clone(),
            role_seen,
            election_timeout(&self.settings),
            self.settings.peer.addresses_by_node().unwrap_or_default(),
        ));
        let desk = Arc::new(Desk::new(cluster.clone(), queue.0.clone()));
        let end = CancellationToken::new();
        let tls = Arc::new(peer_tls(&self.data, keys)?);
        cluster.connect(Peers::start(tls.clone(), cluster.clone(), desk.clone(), end.clone()));
        Ok(Members { cluster, desk, tls, end, role, queue })
    }

    fn start(
        self,
        stored: Stored,
        host: Host,
        board: Arc<Board>,
        members: Members,
    ) -> Result<Parts, NodeError> {
        let Own { data, identity, settings } = self;
        let Stored { keys, recovered, alone, history } = stored;
        let tls = serving::tls(&data, &keys, recovered.state()).map_err(NodeError::Certificates)?;
        let cluster_id = identity.cluster_id.clone();
        let users = Arc::new(StateUsers::new(board.clone(), members.cluster.clone(), cluster_id));
        let notices = Arc::new(Notices::open(&data));
        let auth = Authenticator::new(users, keys.cluster.clone(), notices.clone());
        let auth = auth.map_err(NodeError::Keys)?;
        let jobs_waiting = Arc::new(AtomicU64::new(0));
        let job_files = start_job_files(&data, &history, &jobs_waiting)?;
        let (raft, stamp) = (members.queue.0.clone(), Arc::new(Stamp::default()));
        let wiring = Wiring {
            board: board.clone(),
            history: history.handle.clone(),
            metrics: Arc::new(Metrics::default()),
            stamp: stamp.clone(),
            outbox: Arc::new(ClusterOutbox(members.cluster.clone())),
            queue: members.queue,
            role: members.role,
        };
        let metrics = wiring.metrics.clone();
        let volatile = VolatileResults::new(identity.node_id, recovered.term());
        let replica = recovered.start(&settings, wiring).map_err(NodeError::Replica)?;
        let inbox = Box::new(replica.inbox());
        let engine = Arc::new(Engine {
            space: Arc::new(crate::home::space::Space::new(&data)),
            depot: Arc::new(tiebeamd_store::depot::Depot::new(&data)),
            codes: Default::default(),
            arrears: Default::default(),
            probe: crate::engine::probe::Probe::new(host.own_program().to_owned(), &data),
            data,
            settings: ArcSwap::from_pointee(settings),
            keys,
            board,
            proposer: Proposer::new(inbox, identity.node_id, jobs_waiting.clone(), stamp),
            cluster: members.cluster,
            members_facts: ArcSwap::default(),
            role: replica.role(),
            history: history.history.clone(),
            history_thread: history.handle.clone(),
            job_files: job_files.metrics.clone(),
            host,
            notices,
            auth,
            flight: Default::default(),
            volatile,
            subscriptions: Default::default(),
            waiting: Default::default(),
            first_jobs: Default::default(),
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
        members.desk.open(&engine);
        start_reports(&engine, jobs_waiting);
        Ok(Parts { engine, replica, history, job_files, raft, alone, peers_end: members.end })
    }
}

/// What the data folder held.
struct Stored {
    keys: Arc<Keys>,
    recovered: Recovered,
    alone: bool,
    history: HistoryThread,
}

impl Stored {
    fn open(data: &Path, identity: &Identity) -> Result<Stored, NodeError> {
        let keys = Arc::new(Keys::load(data).map_err(NodeError::Keys)?);
        let recovered = Recovered::load(data, identity).map_err(NodeError::Replica)?;
        let alone = recovered.is_alone();
        let chain = recovered.state().chain;
        // A node alone never jumps: a history that ends before its State is damage.
        let start = match alone {
            true => Start::at(data, None),
            false => Start::behind(data, Head { index: chain.index, hash: chain.head }),
        };
        let history = HistoryThread::spawn(&start).map_err(NodeError::History)?;
        report_opening(&history);
        Ok(Stored { keys, recovered, alone, history })
    }
}

fn open_host(data: &Path, settings: &Settings) -> Result<(Host, Vec<Found>), NodeError> {
    let program = std::env::current_exe().map_err(NodeError::Runtime)?;
    let (host, found) = Host::open(data, program, policy(settings)).map_err(NodeError::Host)?;
    tracing::info!(commands = found.len(), "command journal opened");
    Ok((host, found))
}

/// Stops what was found running for jobs that are over: State does not ask how it ends, so nobody
/// else looks at it, and what it works on may be another job's by now.
async fn stop_forgotten(engine: Arc<Engine>, found: Vec<Found>) {
    while !engine.cluster.is_caught_up() {
        tokio::select! {
            () = tokio::time::sleep(LOOK_AGAIN) => {}
            () = engine.stop.cancelled() => return,
        }
    }
    let forgotten = forgotten(&engine.board.state(), found);
    for Found { job, key, .. } in forgotten {
        tracing::warn!(job, key, "a command still runs, and its job is over: it is stopped");
        if let Err(error) = engine.host.stop(&job, &key).await {
            tracing::warn!(job, key, error = %error.chain(), "it cannot be stopped");
        }
    }
}

/// The commands that run for jobs which have left State, and of which no end is in doubt.
fn forgotten(state: &State, mut found: Vec<Found>) -> Vec<Found> {
    found.retain(|one| one.state == FoundState::Running && spread::is_past(state, &one.job));
    found
}

fn start_reports(engine: &Arc<Engine>, jobs_waiting: Arc<AtomicU64>) {
    tasks::spawn(engine, "load", keeper::note_load(engine.clone(), jobs_waiting));
    keeper::report_each_batch(engine);
}

fn start_job_files(
    data: &Path,
    history: &HistoryThread,
    jobs_waiting: &Arc<AtomicU64>,
) -> Result<jobfile::Projection, NodeError> {
    jobfile::Projection::spawn(jobfile::Start {
        folder: data.join("jobs"),
        history: history.history.clone(),
        handle: history.handle.clone(),
        jobs_waiting: jobs_waiting.clone(),
        limits: jobfile::Limits::default(),
    })
    .map_err(NodeError::JobFiles)
}

/// The shortest time without a leader after which a member asks for an election.
fn election_timeout(settings: &Settings) -> Duration {
    let raft = &settings.raft;
    Duration::from_millis(u64::from(raft.tick_ms) * u64::from(raft.election_ticks))
}

fn peer_tls(data: &Path, keys: &Keys) -> Result<PeerTls, NodeError> {
    let own = |name: &str| {
        let read = ca::read_certificate(data, name);
        read.map_err(|error| NodeError::Certificates(serving::CertificatesError::Read(error)))
    };
    let (node, authority) = (own(ca::NODE_CERTIFICATE)?, own(ca::CA_CERTIFICATE)?);
    PeerTls::new(&node, &keys.node_key, &authority).map_err(NodeError::Peers)
}

fn report_opening(history: &HistoryThread) {
    let opened = &history.opened;
    tracing::info!(
        newest = opened.last,
        torn_bytes = opened.torn_bytes,
        missing = ?opened.missing,
        index_rebuilt = opened.index_rebuilt.as_deref().unwrap_or("no"),
        "history opened"
    );
}

/// The settings' part about commands.
pub fn policy(settings: &Settings) -> ExecPolicy {
    ExecPolicy {
        enabled: settings.exec.enabled,
        allow: settings.exec.allow.iter().map(PathBuf::from).collect(),
        users: settings.exec.users.clone(),
        ..ExecPolicy::default()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use tiebeam_core::fixture;
    use tiebeam_core::proposal::Body;

    #[test]
    fn what_runs_for_a_job_that_is_over_is_stopped() {
        let mut state = fixture::state();
        let call = fixture::submission(&state);
        fixture::apply(&mut state, Body::Submit(Box::new(call)));
        let (job, key) = ("11.1".to_owned(), "run-n11".to_owned());
        let running = Found { job, key, epoch: 1, state: FoundState::Running };
        let found = vec![Found { state: FoundState::Ended, ..running.clone() }, running.clone()];
        assert!(forgotten(&state, found.clone()).is_empty(), "it is live");
        state.jobs.remove(&1);
        assert_eq!(forgotten(&state, found), [running]);
    }
}
