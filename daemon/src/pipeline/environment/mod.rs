//! The daemon's implementation of [`tiebeam_jobs::JobEnvironment`], the environment through which
//! job functions reach commands, clocks, secrets, the history, the cluster and devices.

mod clock;
mod cluster;
mod commands;
mod databases;
mod devices;
mod files;
mod history;
mod rotation;
mod secrets;

use crate::engine::Engine;
use crate::pipeline::child_job;
use crate::pipeline::job_stop::wait_for_job_stop;
use crate::pipeline::propose_job_entries::{memoize_job_value, propose_job_entry};
use crate::state::job_progress::JobProgressUpdate;
use async_trait::async_trait;
use serde_json::Value;
use std::sync::Arc;
use tiebeam_core::State;
use tiebeam_core::job::path_lock::PathLock;
use tiebeam_core::raft_proposal::{AcquireJobLockProposal, Body};
use tiebeam_executor::node_command_next_step::recorded_value;
use tiebeam_history::cause::Exemption;
use tiebeam_jobs::JobError;
use tiebeam_jobs::framework::environment::{
    ChildJobRequest, Clock, Cluster, Commands, Databases, Devices, Files, History, JobEnvironment,
    Secrets,
};
use tiebeam_proto::record::JobRecord;
use tokio::sync::watch;

#[derive(Clone, Debug, Default)]
pub struct JobExecutionIdentity {
    /// Only a job that may write needs to know this.
    pub has_api_token: bool,
    pub has_stale_code: bool,
    pub is_unrecorded: bool,
    /// See [`tiebeam_jobs::Run::is_follow_up`].
    pub is_follow_up: bool,
    pub admission_warning: Option<String>,
    pub exemption: Option<Exemption>,
    pub reason: Option<String>,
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
        is_run_of_schedule: bool,
    ) -> JobExecutionIdentity {
        let has_api_token = tiebeam_core::access::api_tokens::is_behind(request);
        let admission_warning =
            request.headers.get(tiebeam_proto::request_headers::WARNING).cloned();
        JobExecutionIdentity {
            has_api_token,
            has_stale_code: request
                .headers
                .contains_key(tiebeam_proto::request_headers::STALE_CODE),
            is_unrecorded: false,
            is_follow_up: request.is_internal() && !is_run_of_schedule,
            admission_warning,
            exemption: Exemption::read(&request.headers),
            reason: None,
            nonce,
            live: None,
        }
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
