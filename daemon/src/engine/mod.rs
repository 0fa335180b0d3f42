//! The engine: the shared state of a running node, which all tasks and handlers hold.
//!
//! One value of this type lives as long as the daemon serves. It holds the parts together and
//! decides nothing itself. Beside it are the small tables that several of its users share: locks in
//! `inflight_locks`, calls that are `wait_limits`, `subscriptions`, results that are `volatile_results`,
//! the `published_revision` revision; and how they ask it for `records` and `login_validity`, or tell the cluster
//! something (`propose`).

pub mod history_scan;
pub mod inflight_locks;
pub mod job_ownership;
pub mod login_codes;
pub mod login_validity;
pub mod probe_process;
pub mod propose;
pub mod published_revision;
pub mod quota;
pub mod records;
pub mod retry_errors;
pub mod subscriptions;
pub mod user_directory;
pub mod volatile_results;
pub mod wait_limits;

use crate::auth::Authenticator;
use crate::engine::inflight_locks::SharedInflightLocks;
use crate::engine::published_revision::PublishedRevision;
use crate::engine::volatile_results::VolatileResults;
use crate::engine::wait_limits::WaitLimits;
use crate::local::disk_space::DiskSpace;
use crate::local::identity::Identity;
use crate::local::keys::NodeKeys;
use crate::local::observation_spool::ObservationSpool;
use crate::local::settings::Settings;
use crate::state::applied::AppliedState;
use crate::state::metrics::Metrics;
use crate::state::proposer::Proposer;
use crate::state::role::RaftRole;
use arc_swap::ArcSwap;
use std::path::PathBuf;
use std::sync::Arc;
use tiebeam_core::State;
use tiebeamd_front::tls::TlsState;
use tiebeamd_host::CommandHost;
use tiebeamd_store::history::{History, HistoryHandle};
use tokio::sync::watch;
use tokio_util::sync::CancellationToken;

/// The parts of a running node.
pub struct Engine {
    /// The data folder.
    pub data: PathBuf,
    pub identity: Identity,
    /// The node's own settings.
    pub settings: ArcSwap<Settings>,
    /// Its keys.
    pub keys: Arc<NodeKeys>,
    /// The newest State.
    pub applied: Arc<AppliedState>,
    /// The way into the log.
    pub proposer: Proposer,
    /// The other members.
    pub cluster: Arc<crate::cluster::Cluster>,
    /// The last facts of the other members, by node id.
    pub members_facts: ArcSwap<std::collections::BTreeMap<u32, serde_json::Value>>,
    /// This node's part.
    pub role: watch::Receiver<RaftRole>,
    /// The history, to read.
    pub history: History,
    /// The history's thread.
    pub history_thread: HistoryHandle,
    pub job_files: Arc<tiebeamd_store::jobfile::JobFileMetrics>,
    /// Processes on this node.
    pub host: CommandHost,
    /// The process that looks at devices.
    pub probe: probe_process::ProbeHandle,
    /// This member's firmware files.
    pub image_store: Arc<tiebeamd_store::images::ImageStore>,
    /// The errors of work that this master retries.
    pub retry_errors: retry_errors::RetryErrors,
    /// The console's codes.
    pub codes: login_codes::LoginCodes,
    /// The observations that the cluster may not have yet.
    pub observations: Arc<ObservationSpool>,
    /// Logins.
    pub auth: Authenticator,
    /// Locks of plans that are on their way into the log.
    pub inflight_locks: SharedInflightLocks,
    /// Results that no record keeps.
    pub volatile: VolatileResults,
    /// Subscriptions that are polled.
    pub subscriptions: subscriptions::Subscriptions,
    pub wait_limits: Arc<WaitLimits>,
    /// The first job of each account.
    pub first_jobs: job_ownership::FirstJobCache,
    /// Bytes of large parameters that each user's reads put into the history.
    pub read_parameters: quota::HourlyQuota,
    /// Logouts of each user while State has little room for more.
    pub logouts: quota::HourlyQuota,
    pub published: PublishedRevision,
    /// Room on the disk.
    pub space: Arc<DiskSpace>,
    /// Counters.
    pub metrics: Arc<Metrics>,
    /// The certificate that clients see.
    pub tls: Arc<TlsState>,
    /// The one that peers see.
    pub peer_tls: Arc<crate::cluster::peer::PeerTls>,
    /// Fires when the node drains.
    pub stop: CancellationToken,
    /// When the daemon started.
    pub started: std::time::Instant,
}

impl Engine {
    /// Pauses a loop; false once the node stops.
    pub async fn sleep_unless_stopped(&self, pause: std::time::Duration) -> bool {
        self.stop.run_until_cancelled(tokio::time::sleep(pause)).await.is_some()
    }

    /// The moment by which permits and tokens expire.
    pub fn expiry_clock(&self) -> tiebeam_core::expiry::Now {
        self.cluster.expiry_clock()
    }

    /// Whether this node is the master and has applied the first entry of its term.
    pub fn is_master(&self) -> bool {
        self.cluster.is_master()
    }

    /// The newest State that is safe to read: confirmed by a read index.
    ///
    /// # Errors
    /// This node is not the master, or could not confirm it in time.
    pub async fn confirmed_state(
        &self,
    ) -> Result<Arc<State>, crate::state::proposer::ProposeError> {
        let index = self.proposer.read_index().await?;
        self.applied.wait_for_index(index).await;
        Ok(self.applied.state())
    }
}
