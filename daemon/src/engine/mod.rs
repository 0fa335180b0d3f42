//! The engine: the shared state of a running node, which all tasks and handlers hold.
//!
//! One `Engine` lives as long as the daemon serves. It holds the components and makes no decisions.
//! The submodules contain small shared tables (`proposed_job_locks`, `waiting_call_limits`,
//! `event_subscriptions`, `unrecorded_read_results`, `cluster_yaml_revision`), lookups
//! (`record_lookup`, `login_validity`), and `propose_to_master`, which sends entries to the master.

pub mod account_job_ownership;
pub mod background_task_errors;
pub mod bucket_sync_queue;
pub mod checkpoint_signer;
mod clock_spans;
pub mod cluster_yaml_revision;
pub mod command_queue;
pub mod config_read_permission;
pub mod config_secrets;
pub mod database_statuses;
pub mod event_subscriptions;
pub mod events;
pub(crate) mod gauges;
pub mod history_scan_permits;
pub mod key_listings;
pub mod ldap_lookup;
pub mod lease_table;
pub mod login_validity;
pub mod old_members;
pub mod old_values;
pub mod one_time_browser_codes;
pub mod paged_history_search;
pub mod path_watchers;
pub mod peer_request;
pub mod per_user_hourly_quota;
pub mod probe_process;
pub mod probed_device_states;
pub mod propose_to_master;
pub mod proposed_job_locks;
pub mod record_lookup;
pub mod replicated_user_directory;
pub mod secret_reads;
pub mod server_reports;
pub mod settings_file;
pub mod shared_read_index;
pub mod sign_on;
pub mod support_bundle_header;
pub mod timeline_history_scan;
pub mod turn_calls;
pub mod unrecorded_read_results;
pub mod value_digests;
pub mod waiting_call_limits;
pub mod watcher_slots;

use crate::auth::Authenticator;
use crate::engine::cluster_yaml_revision::ClusterYamlRevisionWatch;
use crate::engine::proposed_job_locks::InflightJobLockTable;
use crate::engine::unrecorded_read_results::ReadJobResultCache;
use crate::engine::waiting_call_limits::JobWaiterLimiter;
use crate::local::disk_space::DiskSpaceMonitor;
use crate::local::keys::NodeKeys;
use crate::local::node_identity::NodeIdentity;
use crate::local::observation_spool::AuditEventSpool;
use crate::local::settings::NodeSettings;
use crate::state::applied_state_publisher::AppliedStatePublisher;
use crate::state::metrics::NodeMetrics;
use crate::state::proposer::{ProposeError, Proposer};
use crate::state::raft_role::RaftLeadershipView;
use arc_swap::ArcSwap;
use std::path::PathBuf;
use std::sync::Arc;
use tiebeam_core::State;
use tiebeam_jobs::shared::node_facts::NodeFacts;
use tiebeamd_front::listener::tls_config::TlsConfig;
use tiebeamd_host::LocalCommandRunner;
use tiebeamd_store::history::{History, HistoryWriterHandle};
use tokio::sync::watch;
use tokio_util::sync::CancellationToken;

/// The components of a running node.
pub struct Engine {
    /// The data folder.
    pub data: PathBuf,
    pub identity: NodeIdentity,
    /// The node's own settings.
    pub settings: ArcSwap<NodeSettings>,
    pub settings_file: settings_file::SettingsFile,
    /// The node's keys.
    pub keys: Arc<NodeKeys>,
    /// The replicated State as of the last applied entry.
    pub applied: Arc<AppliedStatePublisher>,
    /// Proposes entries to the raft log.
    pub proposer: Proposer,
    /// This node's view of the other members, and its connections to them.
    pub cluster: Arc<crate::cluster::ClusterHandle>,
    /// The information that each other member last reported about itself, by node id.
    pub members_facts: ArcSwap<std::collections::BTreeMap<u32, NodeFacts>>,
    /// This node's raft role.
    pub role: watch::Receiver<RaftLeadershipView>,
    /// Read access to the history.
    pub history: History,
    /// The handle of the thread that writes the history.
    pub history_thread: HistoryWriterHandle,
    pub job_files: Arc<tiebeamd_store::job_yaml::JobYamlWriterMetrics>,
    /// Held while the CAs' files change or are loaded. It has the rotation's number of steps, once
    /// clients are served as that step demands.
    pub ca_files: parking_lot::Mutex<Option<u64>>,
    pub checkpoints: checkpoint_signer::HistoryCheckpointSigningState,
    /// Runs processes on this node.
    pub host: LocalCommandRunner,
    /// The child process that polls devices.
    pub probe: probe_process::DeviceProbeProcessHandle,
    /// The device states from the last periodic probe. `None` unless this node is the master and
    /// `devices.probe_every_s` is set.
    pub device_states: arc_swap::ArcSwapOption<probed_device_states::ProbedDeviceStates>,
    pub database_statuses: database_statuses::LatestPostgresInstanceStatuses,
    /// This member's firmware images and bucket files.
    pub file_store: Arc<tiebeamd_store::file_store::ContentAddressedFileStore>,
    /// The bucket files that this member still has to fetch, copy or remove.
    pub pending_files: bucket_sync_queue::LocalBucketFileSyncQueue,
    /// The last errors of the background work that this master is retrying.
    pub background_task_errors: background_task_errors::LastErrorByTask,
    /// One-time codes for console logins and downloads.
    pub codes: one_time_browser_codes::OneTimeBrowserCodes,
    /// Events and logins that this node observed and that may not be replicated yet.
    pub observations: Arc<AuditEventSpool>,
    pub crashes: crate::local::crash_log::CrashLog,
    /// Authenticates callers.
    pub auth: Authenticator,
    pub sign_on: sign_on::SignOn,
    /// The locks of jobs whose changes have been proposed but not yet applied.
    pub inflight_locks: InflightJobLockTable,
    pub command_queue: command_queue::CommandQueue,
    /// Results of unrecorded (volatile) read jobs, which have no history record.
    pub volatile: ReadJobResultCache,
    /// Event subscriptions of polling clients.
    pub subscriptions: event_subscriptions::PolledEventSubscriptions,
    pub wait_limits: Arc<JobWaiterLimiter>,
    pub path_watchers: path_watchers::PathWatchers,
    pub leases: lease_table::LeaseTable,
    pub value_digests: value_digests::ValueDigests,
    pub server_reports: server_reports::ServerReports,
    pub secret_reads: secret_reads::SecretReads,
    pub shared_read_index: shared_read_index::SharedReadIndex,
    /// Caches the number of the first job that each account owns. Earlier jobs with the same user
    /// name belong to a deleted account.
    pub first_jobs: account_job_ownership::JobOwnershipCutoffCache,
    /// Per-user quota for the bytes of large parameters that read jobs add to the history.
    pub read_parameters: per_user_hourly_quota::PerUserHourlyQuota,
    /// Per-user quota for logouts. Each logout adds a revoked token to the replicated state, so the
    /// quota applies while that list is nearly full.
    pub logouts: per_user_hourly_quota::PerUserHourlyQuota,
    pub published: ClusterYamlRevisionWatch,
    /// Monitors the free disk space.
    pub space: Arc<DiskSpaceMonitor>,
    pub metrics: Arc<NodeMetrics>,
    /// The certificate that clients see.
    pub tls: Arc<TlsConfig>,
    /// The certificate that peers see.
    pub peer_tls: Arc<crate::cluster::peer::ReloadablePeerTlsConfig>,
    /// Cancelled when the node begins to shut down.
    pub stop: CancellationToken,
    /// When the daemon started.
    pub started: std::time::Instant,
}

impl Engine {
    /// Sleeps for `pause`. Returns false if the node stops first.
    pub async fn sleep_unless_stopped(&self, pause: std::time::Duration) -> bool {
        self.stop.run_until_cancelled(tokio::time::sleep(pause)).await.is_some()
    }

    /// Sleeps until the next poll, at most for `interval`. Returns false if the node stops first.
    pub async fn wait_for_next_poll(&self, interval: std::time::Duration) -> bool {
        self.stop.run_until_cancelled(crate::local::poll_timer::next_poll(interval)).await.is_some()
    }

    /// The current time for checking the expiry of tokens and of permits (temporary rights to act
    /// on devices).
    pub fn now_for_expiry(&self) -> tiebeam_core::access::credential_expiry::Now {
        self.cluster.now_for_expiry()
    }

    pub fn uptime_us(&self) -> u64 {
        u64::try_from(self.started.elapsed().as_micros()).unwrap_or(u64::MAX)
    }

    /// Whether this node is the master and has applied the first entry of its term.
    pub fn is_master(&self) -> bool {
        self.cluster.is_master()
    }

    pub fn is_in_safe_mode(&self) -> bool {
        self.settings.load().safe_mode
    }

    /// Whether this node starts work that no client has just asked for.
    pub fn runs_controllers(&self) -> bool {
        self.is_master() && !self.is_in_safe_mode()
    }

    /// Returns the newest State after confirming it with raft's read index, so that the read is
    /// linearizable.
    ///
    /// # Errors
    /// No master has confirmed its leadership in time.
    pub async fn linearizable_state(&self) -> Result<Arc<State>, ProposeError> {
        let index = self.proposer.read_index().await?;
        self.applied.wait_for_index(index).await;
        Ok(self.applied.state())
    }

    /// As [`Engine::linearizable_state`], for a read that only the master answers. It ends when
    /// this node loses the lead, because one whose disk hangs applies no more entries.
    ///
    /// # Errors
    /// This node is not the master, or could not confirm its leadership in time.
    pub async fn master_state(&self) -> Result<Arc<State>, ProposeError> {
        let mut role = self.role.clone();
        tokio::select! {
            biased;
            _ = role.wait_for(|role| !role.leads) => Err(ProposeError::NotMaster),
            state = self.linearizable_state() => self.ensure_master(state?),
        }
    }

    /// Passes a confirmed State on.
    ///
    /// # Errors
    /// This node has lost the lead. It may have applied changes that the new master has not applied
    /// yet, so a client could see a change here, and miss it in its next read there.
    pub fn ensure_master(&self, state: Arc<State>) -> Result<Arc<State>, ProposeError> {
        let is_master = self.role.borrow().leadership().is_master(&state);
        if is_master { Ok(state) } else { Err(ProposeError::NotMaster) }
    }
}
