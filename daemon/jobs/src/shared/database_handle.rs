//! A job's handle to one database. It reads the database's health, proposes failover steps, and
//! waits for the instances. Jobs on nodes and devices use it too, so it is outside the `database`
//! module.

use crate::framework::params::params;
use crate::{JobError, Run};
use tiebeam_core::database_failover::{DatabaseFailoverStep, DatabaseFailoverStepProposal};
use tiebeam_databases::config::ResolvedDatabase;
use tiebeam_databases::health::{Health, RunState};

const TIMEOUT_DEFAULT_S: u64 = 600;
const POLL_INTERVAL_MS: u64 = 50;

params! { struct SharedArgs {
    timeout: Option<u64> = optional(Int);
}}

pub(crate) struct DatabaseHandle<'a> {
    pub run: &'a Run,
    pub name: String,
    pub id: String,
    /// The timeout of each wait.
    timeout_s: u64,
}

impl<'a> DatabaseHandle<'a> {
    pub(crate) fn new(run: &'a Run, database: &ResolvedDatabase) -> DatabaseHandle<'a> {
        let name = database.name.clone();
        DatabaseHandle { run, name, id: database.config.id.clone(), timeout_s: TIMEOUT_DEFAULT_S }
    }

    pub(crate) fn with_timeout_s(self, timeout_s: u64) -> DatabaseHandle<'a> {
        DatabaseHandle { timeout_s, ..self }
    }

    /// Takes the timeout from the job's parameter `timeout`. 0 means the default.
    pub(crate) fn with_timeout_param(self) -> DatabaseHandle<'a> {
        let given_s = SharedArgs::read(self.run.params()).timeout;
        let timeout_s = given_s.filter(|seconds| *seconds > 0).unwrap_or(self.timeout_s);
        self.with_timeout_s(timeout_s)
    }

    /// Returns the database's current configuration and the status of its instances. Fails if the
    /// database was deleted.
    pub(crate) async fn health(&self) -> Result<Health, JobError> {
        let health = self.run.environment().databases().health(self.name.clone()).await;
        let health = health.filter(|health| health.database.config.id == self.id);
        health.ok_or_else(|| JobError::Conflict(format!("{} was deleted meanwhile", self.name)))
    }

    pub(crate) fn node_name(&self, node: u32) -> String {
        self.run.state().node_name(node)
    }

    /// Proposes a failover step to raft. The state machine ignores the step unless the database is
    /// still in `epoch`, so the caller must check the replicated state for its effect.
    pub(crate) async fn propose_step(
        &self,
        epoch: u32,
        step: DatabaseFailoverStep,
    ) -> Result<(), JobError> {
        let name = self.name.clone();
        let proposal = DatabaseFailoverStepProposal { name, id: self.id.clone(), epoch, step };
        self.run.environment().databases().propose_failover_step(proposal).await
    }

    /// The database's problems, or else the role of each instance.
    pub(crate) fn describe_health(&self, health: &Health) -> String {
        let state = self.run.environment().latest_state();
        let problems = health.problems(&state);
        if problems.is_empty() {
            let nodes = Vec::from_iter(health.instances.keys().copied());
            return health.describe_instances(&state, &nodes);
        }
        problems.join(". ")
    }

    /// Waits for the first start on new data, which may have left no room for writes.
    pub(crate) async fn wait_for_new_primary(&self) -> Result<Health, JobError> {
        let health = self.wait_until("started", has_serving_primary).await?;
        if health.is_primary_disk_full() {
            let (name, why) = (&self.name, self.describe_health(&health));
            return Err(JobError::Failed(format!(
                "{name} has its new data, but is read-only until you free some space: {why}"
            )));
        }
        Ok(health)
    }

    /// Polls the database's health until `is_done` returns true. `goal` is a phrase such as
    /// "started" for the timeout message "NAME has not started".
    pub(crate) async fn wait_until(
        &self,
        goal: &str,
        is_done: impl Fn(&Health) -> Result<bool, JobError>,
    ) -> Result<Health, JobError> {
        let clock = self.run.clock();
        let deadline_us = clock.cluster_time_us() + self.timeout_s * 1_000_000;
        let mut reported = String::new();
        loop {
            let health = self.health().await?;
            if is_done(&health)? {
                return Ok(health);
            }
            self.run.ensure_not_stopped()?;
            let description = self.describe_health(&health);
            if clock.cluster_time_us() >= deadline_us {
                return Err(JobError::Timeout(format!(
                    "{} has not {goal} within {} s, and no change is taken back: {description}",
                    self.name, self.timeout_s
                )));
            }
            if description != reported {
                self.run.report_progress(0, 1, &description);
                reported = description;
            }
            clock.sleep(POLL_INTERVAL_MS).await;
        }
    }
}

/// Fails with a conflict unless the database's `running` setting has this value. A waiting job uses
/// this to detect that another job has started or stopped the database.
pub(crate) fn ensure_desired_run_state(health: &Health, running: bool) -> Result<(), JobError> {
    if health.database.config.running == running {
        return Ok(());
    }
    let verb = if running { "stopped" } else { "started" };
    Err(JobError::Conflict(format!("another job has {verb} {}", health.database.name)))
}

/// Whether the database takes writes. Fails if another job has stopped it.
pub(crate) fn database_accepts_writes(health: &Health) -> Result<bool, JobError> {
    ensure_desired_run_state(health, true)?;
    // Do not trust a status that the primary reported before it received the database's current
    // configuration. That primary may still be acting on an earlier `db_stop`, and be about to shut
    // down.
    let is_current = health.primary().is_none_or(|(_, s)| s.revision >= health.database.revision);
    Ok(is_current && health.run_state() == RunState::Running)
}

/// Like [`database_accepts_writes`], but a primary that is read-only for lack of disk space counts
/// too.
pub(crate) fn has_serving_primary(health: &Health) -> Result<bool, JobError> {
    Ok(database_accepts_writes(health)? || health.is_primary_disk_full())
}

/// Turns `Declined` into `Failed`, for an error that occurs after the job has changed something.
/// `Declined` would tell callers that nothing was done.
pub(crate) fn declined_to_failed(error: JobError) -> JobError {
    match error {
        JobError::Declined(why) => JobError::Failed(why),
        other => other,
    }
}
