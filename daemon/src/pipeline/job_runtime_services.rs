//! The daemon's implementation of [`tiebeam_jobs::JobEnvironment`], the environment through which
//! job functions reach commands, clocks, secrets, the history, the cluster and devices.

use super::child_job;
use super::daemon_restart_request::RestartRequest;
use super::job_stop::wait_for_job_stop;
use super::leadership_transfer::transfer_leadership;
use super::node_command_dispatch::{self, log_internal_error};
use super::propose_job_entries::{memoize_job_value, propose_job_entry};
use crate::background::health;
use crate::cluster::master_succession;
use crate::cluster::peer_rpc::RESPONSE_TIMEOUT;
use crate::engine::history_scan_permits::{FULL_SCAN, SCANS, run_blocking_with_permit};
use crate::engine::{Engine, record_lookup, timeline_history_scan};
use crate::features::devices::{image_requests, probe_dispatch};
use crate::state::job_progress::JobProgressUpdate;
use async_trait::async_trait;
use serde_json::Value;
use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;
use tiebeam_core::access::credential_expiry::Now;
use tiebeam_core::apply::cluster_recovery::GAP;
use tiebeam_core::apply::history_truncation::TREE_EVERY;
use tiebeam_core::job::path_lock::PathLock;
use tiebeam_core::membership::MemberLiveness;
use tiebeam_core::raft_proposal::{AcquireJobLockProposal, Body};
use tiebeam_core::{ConfigPath, ConfigTree, State, config};
use tiebeam_devices::check::FailureKind;
use tiebeam_devices::firmware::image_store_protocol::FirmwareImageStoreRequest;
use tiebeam_devices::probe_protocol::{DevicePollRequest, DevicePollResult};
use tiebeam_executor::node_command_next_step::{find_unrequested_logged_command, recorded_value};
use tiebeam_jobs::JobError;
use tiebeam_jobs::framework::environment::{
    ChildJobRequest, Clock, Cluster, CommandRequest, Commands, DaemonProcessInfo, Databases,
    Devices, Files, History, JobEnvironment, Secrets, SupportArchiveRequest, TaskKind,
    WrittenSupportArchive,
};
use tiebeam_jobs::reader::HistoryReadFn;
use tiebeam_jobs::shared::node_facts::NodeFacts;
use tiebeam_proto::canonical;
use tiebeam_proto::checkpoint::SignedCheckpoint;
use tiebeam_proto::plugin::PluginResultFile;
use tiebeam_proto::record::{CommandRecord, JobRecord};
use tiebeam_proto::rollout::{TemplateRolloutStep, TemplateRolloutStepResult};
use tiebeam_proto::time::Time;
use tiebeam_proto::timeline::Seen;
use tokio::sync::watch;

/// The maximum number of changes that are undone to rebuild an old configuration from a later full
/// copy. The history stores a full copy every `TREE_EVERY` revisions. If the next copy has not
/// reached the history yet, the rebuild starts from the current configuration, which is further
/// away. The limit is therefore twice `TREE_EVERY`.
const UNDO_STEPS_MAX: u64 = 2 * TREE_EVERY;

#[derive(Clone, Debug, Default)]
pub struct JobExecutionIdentity {
    /// Only a job that may write needs to know this.
    pub has_api_token: bool,
    /// A random value of this job. The job's record shows each secret as a salted hash, and the
    /// salts are derived from this value.
    pub nonce: String,
    /// The handle of a job that is stored in the replicated state while it runs. It is `None` for a
    /// read job that leaves no history record, and for a job that a single log entry both submits
    /// and completes. Those jobs cannot run commands.
    pub live: Option<RunningJobHandle>,
}

impl JobExecutionIdentity {
    /// The login is read from the request's record, because a job may run long after its call.
    pub fn new(
        nonce: String,
        request: &tiebeam_proto::record::RequestFacts,
    ) -> JobExecutionIdentity {
        let has_api_token = tiebeam_history::cause::Cause::read(&request.headers).token.is_some();
        JobExecutionIdentity { has_api_token, nonce, live: None }
    }
}

/// A job that is stored in the replicated State while it runs, and so may run commands and child
/// jobs.
#[derive(Clone, Debug)]
pub struct RunningJobHandle {
    pub sequence: u64,
    pub id: String,
    /// Becomes true when the scheduler stops waiting for the job's commands.
    pub given_up: watch::Receiver<bool>,
}

/// The environment of one run of a job function. It implements the traits through which job code
/// reaches commands, clocks, secrets, the history and the cluster.
pub struct DaemonJobEnvironment {
    pub(super) engine: Arc<Engine>,
    pub(super) facts: JobExecutionIdentity,
    pub(super) is_dry_run: bool,
}

impl DaemonJobEnvironment {
    pub fn new(engine: Arc<Engine>, facts: JobExecutionIdentity) -> DaemonJobEnvironment {
        DaemonJobEnvironment { engine, facts, is_dry_run: false }
    }

    /// Returns the running job's handle if the job may run commands and child jobs. A dry run
    /// always gets an error, so that it has no side effects whatever its job function requests.
    pub(super) fn require_side_effects_allowed(&self) -> Result<RunningJobHandle, JobError> {
        if self.own_job().is_some_and(|job| job.record.is_preview()) {
            return Err(JobError::failed("a dry run has no commands and no child jobs"));
        }
        let none = || {
            JobError::failed("a job that is done in one log entry has no commands or child jobs")
        };
        self.facts.live.clone().ok_or_else(none)
    }

    /// Awaits `wait`, but returns `None` as soon as the job is being stopped. A cancelled job that
    /// is only waiting therefore ends at once, instead of after the grace period that running
    /// commands get.
    async fn await_unless_stopped<T>(&self, wait: impl Future<Output = T>) -> Option<T> {
        let Some(RunningJobHandle { sequence, .. }) = self.facts.live else {
            return Some(wait.await);
        };
        tokio::select! {
            done = wait => Some(done),
            () = wait_for_job_stop(&self.engine, sequence) => {
                // Once the job is being stopped, every sleep returns immediately. Yield here,
                // so that a job function that sleeps in a loop does not block the runtime's
                // thread.
                tokio::task::yield_now().await;
                None
            }
        }
    }
}

#[async_trait]
impl JobEnvironment for DaemonJobEnvironment {
    fn commands(&self) -> &dyn Commands {
        self
    }

    fn clock(&self) -> &dyn Clock {
        self
    }

    fn secrets(&self) -> &dyn Secrets {
        self
    }

    fn history(&self) -> &dyn History {
        self
    }

    fn cluster(&self) -> &dyn Cluster {
        self
    }

    fn devices(&self) -> &dyn Devices {
        self
    }

    fn files(&self) -> &dyn Files {
        self
    }

    fn databases(&self) -> &dyn Databases {
        self
    }

    fn own_job(&self) -> Option<Arc<tiebeam_core::Job>> {
        self.engine.applied.state().jobs.get(&self.facts.live.as_ref()?.sequence).cloned()
    }

    async fn try_acquire_lock(&self, lock: PathLock) -> Result<(), JobError> {
        let job = self.require_side_effects_allowed()?.sequence;
        propose_job_entry(&self.engine, job, Body::Acquire(AcquireJobLockProposal { job, lock }))
            .await
    }

    fn recorded_value(&self, key: &str) -> Option<Value> {
        let live = self.facts.live.as_ref()?;
        recorded_value(&self.engine.applied.state(), live.sequence, key)
    }

    async fn record_value(&self, key: &str, value: Value) -> Result<Value, JobError> {
        let live = self.facts.live.as_ref().ok_or_else(|| {
            JobError::failed("a job that is done in one entry is never run again")
        })?;
        memoize_job_value(&self.engine, live.sequence, key.to_owned(), value).await
    }

    async fn run_child(&self, child: ChildJobRequest) -> Result<Arc<JobRecord>, JobError> {
        let live = self.require_side_effects_allowed();
        child_job::run_child_job(&self.engine, live?.sequence, child).await
    }

    fn latest_state(&self) -> Arc<State> {
        self.engine.applied.state()
    }

    fn report_progress(&self, percent: u8, text: &str) {
        let Some(RunningJobHandle { id, .. }) = &self.facts.live else { return };
        let state = self.engine.applied.state();
        let Some(job) = state.live_job(id) else { return };
        let (job, user) = (id.clone(), job.record.user.to_string());
        self.engine.metrics.progress.record_update(JobProgressUpdate {
            job,
            user,
            percent,
            text: text.to_owned(),
        });
    }
}

#[async_trait]
impl Commands for DaemonJobEnvironment {
    async fn run_command(&self, request: CommandRequest) -> Result<CommandRecord, JobError> {
        // Two kinds of command are allowed even in a dry run, because they change nothing: a
        // plug-in whose sandbox has no writable folder, and the diff step of a template rollout.
        let is_confined = request.plugin.as_ref().is_some_and(|run| run.writes.is_empty());
        let is_diff =
            request.template.as_ref().is_some_and(|it| it.step == TemplateRolloutStep::Diff);
        let live = self.facts.live.clone().filter(|_| is_confined || is_diff);
        let live = live.map_or_else(|| self.require_side_effects_allowed(), Ok);
        node_command_dispatch::run_node_command(&self.engine, live?, request).await
    }

    async fn command_program_result(&self, key: &str) -> Result<PluginResultFile, JobError> {
        let sealed = self.own_job().and_then(|job| job.command_by_key(key)?.sealed_result.clone());
        node_command_dispatch::decrypt_program_result(self.engine.clone(), sealed).await
    }

    fn find_command_missed_by_replay(&self, asked: &BTreeSet<String>) -> Option<String> {
        let live = self.facts.live.as_ref()?;
        find_unrequested_logged_command(&self.engine.applied.state(), live.sequence, asked)
    }
}

#[async_trait]
impl Clock for DaemonJobEnvironment {
    fn now(&self) -> Time {
        self.engine.proposer.wall_now()
    }

    fn suspect_offset_us(&self) -> Option<i64> {
        self.engine.cluster.clocks.suspect_offset_us(&self.engine.applied.state())
    }

    fn clock_error_us(&self) -> i64 {
        self.engine.cluster.clocks.own_clock_error_us(&self.engine.applied.state())
    }

    fn now_for_expiry_checks(&self) -> Now {
        self.engine.now_for_expiry()
    }

    fn cluster_time_us(&self) -> u64 {
        self.engine.applied.cluster_time_us()
    }

    fn time_zone(&self, name: &str) -> Option<jiff::tz::TimeZone> {
        crate::local::wall_clock::time_zone(name)
    }

    async fn sleep(&self, milliseconds: u64) {
        self.await_unless_stopped(tokio::time::sleep(Duration::from_millis(milliseconds))).await;
    }

    async fn sleep_despite_stop(&self, milliseconds: u64) {
        tokio::time::sleep(Duration::from_millis(milliseconds)).await
    }
}

#[async_trait]
impl History for DaemonJobEnvironment {
    fn account_first_job_sequence(&self, user: &str) -> u64 {
        self.engine.first_job_sequence_of_account(user)
    }

    fn record_of_revision(&self, revision: u64) -> Result<Option<Arc<JobRecord>>, JobError> {
        record_lookup::find_revision_record(&self.engine, revision)
            .map_err(|error| log_internal_error("read the history", &error))
    }

    async fn read_history(&self, reading: HistoryReadFn) -> Result<Value, JobError> {
        let engine = self.engine.clone();
        let off_us = self.clock_error_us();
        let read = run_blocking_with_permit(&SCANS, move || {
            reading(&timeline_history_scan::HistoryScanner::new(&engine, off_us))
        })
        .await;
        read.unwrap_or_else(|_| Err(JobError::failed("the search was stopped")))
    }

    fn find_job_by_id(&self, id: &str) -> Result<Option<Seen>, JobError> {
        let found = self
            .engine
            .job_record(id)
            .map_err(|error| log_internal_error("read the history", &error))?;
        Ok(found.map(|(record, _)| Seen::read(&canonical::of_sorted(&*record))))
    }

    fn previous_successful_job(&self, job: &Seen) -> Result<Option<Seen>, JobError> {
        timeline_history_scan::find_previous_successful_job(&self.engine, job)
            .map_err(|error| log_internal_error("read the history", &error))
    }

    fn config_at_revision(&self, revision: u64) -> Result<ConfigTree, JobError> {
        let state = self.engine.applied.state();
        let unknown = || {
            let newest = state.revision;
            let text = format!(
                "unknown_revision: revision {revision} is not kept; the newest is {newest}"
            );
            JobError::Failed(text)
        };
        if revision == 0 || revision > state.revision {
            return Err(unknown());
        }
        let (mut tree, mut at) = self.nearest_full_config(&state, revision)?;
        let mut steps = 0;
        while at > revision {
            let records = record_lookup::list_revision_records(&self.engine, Some(at + 1), 256)
                .map_err(|error| log_internal_error("read the history", &error))?;
            for record in &records {
                if record.result.result_revision != Some(at) || steps > UNDO_STEPS_MAX {
                    return Err(unknown());
                }
                if at == revision {
                    break;
                }
                tree = config::diff::config_before_changes(&tree, &record.change, at)?;
                at = previous_revision(at, record);
                steps += 1;
            }
            if records.is_empty() {
                return Err(unknown());
            }
        }
        // A restore or recovery makes the revision numbers jump ahead. If the loop stepped past
        // `revision`, that number was skipped and never existed.
        if at == revision { Ok(tree) } else { Err(unknown()) }
    }

    async fn verify_history(&self) -> Result<Value, JobError> {
        let engine = self.engine.clone();
        let verified =
            run_blocking_with_permit(&FULL_SCAN, move || health::verify_history(&engine)).await;
        verified.unwrap_or_else(|_| Err(JobError::failed("the verification was stopped")))
    }

    async fn make_checkpoint(&self) -> Result<SignedCheckpoint, JobError> {
        let made = crate::background::history_checkpoints::make_checkpoint(&self.engine).await;
        made.map_err(|error| JobError::failed(error.to_string()))
    }

    fn job_record(&self, job: &str) -> Option<Arc<JobRecord>> {
        Some(self.engine.job_record(job).ok()??.0)
    }

    fn job_progress_text(&self, job: &str) -> Option<String> {
        Some(self.engine.metrics.progress.latest_for_job(job)?.1)
    }
}

#[async_trait]
impl Cluster for DaemonJobEnvironment {
    fn master_and_term(&self) -> (u32, u64) {
        (self.engine.identity.node_id, self.engine.role.borrow().term)
    }

    fn node_facts(&self, node: u32) -> NodeFacts {
        health::node_facts(&self.engine, node)
    }

    fn node_state(&self, node: u32) -> MemberLiveness {
        self.engine.cluster.node_liveness(node)
    }

    fn heard_from_node_since(&self, node: u32, since_us: u64) -> bool {
        let elapsed = Duration::from_micros(self.cluster_time_us().saturating_sub(since_us));
        let raft_id = self.latest_state().members.get(&node).map(|member| member.raft_id);
        let ago = raft_id.and_then(|raft_id| self.engine.cluster.since_last_contact(raft_id));
        node == self.engine.identity.node_id || ago.is_some_and(|ago| ago < elapsed)
    }

    fn has_applied(&self, node: u32, index: u64) -> bool {
        let raft_id = self.latest_state().members.get(&node).map(|member| member.raft_id);
        let report = raft_id.and_then(|raft_id| self.engine.cluster.last_member_report(raft_id));
        node == self.engine.identity.node_id || report.is_some_and(|it| it.applied >= index)
    }

    fn link_fault(&self, node: u32) -> Option<String> {
        health::links::fault_of_link_to(&self.engine, node)
    }

    fn survivable_losses(&self) -> usize {
        health::links::survivable_losses(&self.engine)
    }

    fn node_boot_time(&self, node: u32) -> Option<String> {
        health::node_facts(&self.engine, node).booted
    }

    fn health(&self) -> Value {
        health::health_report(&self.engine)
    }

    async fn wait_for_config_published(&self, node: u32, revision: u64, timeout_s: u64) -> bool {
        let wait = async move {
            let limit = std::time::Duration::from_secs(timeout_s);
            if node == self.engine.identity.node_id {
                let wait = self.engine.published.wait_for(revision);
                return tokio::time::timeout(limit, wait).await.is_ok();
            }
            let published = || {
                let state = self.engine.applied.state();
                let member = state.members.get(&node)?.raft_id;
                self.engine.cluster.last_member_report(member).map(|report| report.published)
            };
            let wait = async {
                while published() < Some(revision) {
                    tokio::time::sleep(std::time::Duration::from_millis(20)).await;
                }
            };
            tokio::time::timeout(limit, wait).await.is_ok()
        };
        self.await_unless_stopped(wait).await.unwrap_or(false)
    }

    async fn query_or_restart_daemon(
        &self,
        node: u32,
        ending: String,
    ) -> Option<DaemonProcessInfo> {
        self.engine.request(node, RestartRequest { ending }, RESPONSE_TIMEOUT).await.ok()
    }

    async fn preview_rollout(
        &self,
        node: u32,
        work: tiebeam_jobs::framework::environment::NodeWork,
    ) -> Option<TemplateRolloutStepResult> {
        crate::features::templates::preview::preview_on(&self.engine, node, work).await
    }

    async fn test_feed(&self, name: String) -> Result<(), String> {
        let job = self.require_side_effects_allowed().map(|live| live.id).unwrap_or_default();
        crate::features::feeds::send_test_notification(&self.engine, &name, &job).await
    }

    async fn test_directory(&self, name: Option<String>) -> Result<Vec<Value>, String> {
        self.engine.test_directory(name.as_deref()).await
    }

    fn last_background_task_error(&self, kind: TaskKind, subject: &str) -> Option<String> {
        self.engine.background_task_errors.errors_of_kind(kind).remove(subject)
    }

    fn is_caught_up(&self, node: u32) -> bool {
        master_succession::is_nearly_caught_up(
            &self.engine.cluster,
            &self.engine.applied.state(),
            node,
        )
    }

    async fn transfer_leadership(&self, to: &[u32]) -> Result<(), JobError> {
        transfer_leadership(&self.engine, to).await
    }

    async fn write_support_archive(
        &self,
        request: SupportArchiveRequest,
    ) -> Result<WrittenSupportArchive, JobError> {
        let job = self.facts.live.as_ref().map_or_else(String::new, |live| live.id.clone());
        health::support_archive::create_support_archive(&self.engine, &job, request).await
    }
}

#[async_trait]
impl Devices for DaemonJobEnvironment {
    async fn send_probe_request(&self, node: u32, survey: DevicePollRequest) -> DevicePollResult {
        let is_live = self.facts.live.is_some();
        let pending = self.await_unless_stopped(async move {
            tokio::select! {
                found = probe_dispatch::probe_from_node(&self.engine, node, survey) => {
                    Some(found)
                }
                // On shutdown, abort the device query only if the job exists just in this node's
                // memory. Such a job cannot continue elsewhere, and its caller is waiting for a
                // response. A job in the replicated state must not fail here, because the next
                // master continues it.
                () = self.engine.stop.cancelled(), if !is_live => None,
            }
        });
        let stopped = || Err(FailureKind::Late.into_failure("the probe was stopped"));
        pending.await.flatten().unwrap_or_else(stopped)
    }

    async fn call_image_store(
        &self,
        node: u32,
        request: FirmwareImageStoreRequest,
    ) -> Result<Value, String> {
        let sent = image_requests::send_image_request(&self.engine, node, request);
        self.await_unless_stopped(sent).await.ok_or("the job was stopped")?
    }
}

impl DaemonJobEnvironment {
    /// Returns the first full configuration that is available at or after `revision`, with its
    /// revision. That is either a copy stored in the history or the current configuration.
    fn nearest_full_config(
        &self,
        state: &State,
        revision: u64,
    ) -> Result<(ConfigTree, u64), JobError> {
        // The history stores a full configuration at every revision that is a multiple of
        // `TREE_EVERY`. It also stores one for the first revision after a restore or recovery, at
        // which the revision numbers jump to the next multiple of `GAP`.
        for full in [revision.next_multiple_of(TREE_EVERY), revision.next_multiple_of(GAP)] {
            if full >= state.revision {
                continue;
            }
            let found = record_lookup::stored_full_config_at(&self.engine, full);
            let found = found.map_err(|error| log_internal_error("read the history", &error))?;
            if let Some(record) = found {
                let tree = ConfigTree::new().set(&ConfigPath::root(), &record.tree.config, full)?;
                return Ok((tree, full));
            }
        }
        Ok((state.config.clone(), state.revision))
    }
}

/// Returns the config revision before `revision`. `record` is the job that created `revision`. The
/// result is not always `revision - 1`, because revision numbers jump when a restore or recovery
/// starts a new incarnation of the cluster.
fn previous_revision(revision: u64, record: &JobRecord) -> u64 {
    if revision.is_multiple_of(GAP) { record.scheduling.base_revision } else { revision - 1 }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn only_one_history_verification_runs_at_a_time() {
        let (go_on, waits) = std::sync::mpsc::channel::<()>();
        let (begun, begins) = tokio::sync::oneshot::channel();
        let first = tokio::spawn(run_blocking_with_permit(&FULL_SCAN, move || {
            let _ = begun.send(());
            let _ = waits.recv();
        }));
        begins.await.unwrap();
        let second = tokio::spawn(run_blocking_with_permit(&FULL_SCAN, || ()));
        assert!(FULL_SCAN.try_acquire().is_err(), "the second one waits");
        drop(go_on);
        first.await.unwrap().unwrap();
        second.await.unwrap().unwrap();
    }
}
