//! A job's handle to one device. It polls the device, and sends each request at most once.

use super::action_params::{DeviceActionParams, SharedArgs};
use crate::devices::probe_requests;
use crate::{CommandRequest, JobError, Run};
use serde::Serialize;
use serde::de::DeserializeOwned;
use serde_json::{Value, json};
use std::sync::Arc;
use tiebeam_core::Job;
use tiebeam_core::device_action_state::{DeviceCommandExecutionFlags, EXPIRED};
use tiebeam_devices::check::kind::CheckKind;
use tiebeam_devices::check::{self, Failure, FailureKind};
use tiebeam_devices::config::Device;
use tiebeam_devices::polled_machine_status::{self, MachinePowerAndBootStatus};
use tiebeam_devices::probe_action_request::{
    BmcPowerAction, DeviceActionRequest, NOT_SENT, PreparedDeviceRequest,
};
use tiebeam_devices::probe_protocol::{DeviceCheckReport, DevicePollRequest, DeviceProbeOperation};
use tiebeam_devices::registry::DeviceRegistry;
use tiebeam_proto::Outcome;
use tiebeam_proto::record::CommandRecord;

/// Seconds to wait for an online node that can reach the device. A newly elected master reports
/// nodes as offline until it hears from them.
pub(super) const CONTACT_WAIT_S: u64 = 3;
const POLL_MS_MIN: u64 = 500;
/// Number of trailing lines of a command's output that a request's summary message includes.
const MESSAGE_LINES: usize = 8;
/// Leaves room for a prefix within the 500 characters of a device's error.
const MESSAGE_BYTES: usize = 450;
/// The key under which a job memoizes the error with which it aborts. If a new master runs the job
/// function again, the job must end with that error instead of resuming its work.
pub(crate) const GAVE_UP_KEY: &str = "gave-up";

/// The execution flags for a request to the device itself. Nothing is sent after the request's
/// deadline. If the job runs under a permit (a delegated right that may have a limited number of
/// uses), the job's first such request consumes one use.
pub(crate) const DEVICE_POLICY: DeviceCommandExecutionFlags =
    DeviceCommandExecutionFlags { expires: true, counts: true, restores: false };
/// The execution flags for a request to a system other than the device, such as a workload
/// scheduler or a ticket system. Such a request consumes no use of the caller's permit (delegated
/// right).
pub(crate) const EXTERNAL_POLICY: DeviceCommandExecutionFlags =
    DeviceCommandExecutionFlags { counts: false, ..DEVICE_POLICY };
/// The execution flags for a request that undoes an earlier step of the job. Such a request is sent
/// even while the job is being stopped.
pub(crate) const RESTORE_POLICY: DeviceCommandExecutionFlags =
    DeviceCommandExecutionFlags { restores: true, ..EXTERNAL_POLICY };

/// The extent to which a request reached the device.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum DeviceRequestDeliveryStatus {
    /// No part of the request was sent to the device. This is known for certain.
    NotSent,
    /// The request was carried out completely.
    Complete,
    /// The device may have received part or all of the request, and nothing more will be sent.
    Partial,
    /// The command that sends the request may still be running, so the request may yet reach the
    /// device. This can happen only to a request that may be sent after its deadline (`expires:
    /// false`).
    InDoubt,
}

pub(crate) struct DeviceRequestResult {
    pub sent: DeviceRequestDeliveryStatus,
    /// A one-line summary for messages.
    pub message: String,
    pub output: String,
}

impl DeviceRequestResult {
    pub fn lacks_reset_type(&self) -> bool {
        self.sent == DeviceRequestDeliveryStatus::NotSent
            && self.message.contains(check::OFFERS_ONLY)
    }

    /// Whether a power cycle has never seen the power off.
    pub fn has_stayed_on(&self) -> bool {
        let off = BmcPowerAction::Off.resulting_power_state();
        self.output.contains(&format!("{} {off}", check::NEVER_READ))
    }

    pub fn is_refused_by_bmc(&self) -> bool {
        self.output.starts_with(&FailureKind::Refused.into_failure(check::THE_BMC).to_string())
    }

    fn from_record(record: CommandRecord) -> DeviceRequestResult {
        let sent = match record.status {
            _ if !record.is_definite() => DeviceRequestDeliveryStatus::InDoubt,
            _ if record.result == EXPIRED => DeviceRequestDeliveryStatus::Partial,
            Some(0) => DeviceRequestDeliveryStatus::Complete,
            status if status == Some(NOT_SENT.into()) || record.started.is_none() => {
                DeviceRequestDeliveryStatus::NotSent
            }
            _ => DeviceRequestDeliveryStatus::Partial,
        };
        let lines = Vec::from_iter(record.output.lines().chain(record.evidence.as_deref()));
        let (left_out, last) = lines.split_at(lines.len().saturating_sub(MESSAGE_LINES));
        let message = check::sanitize_line(&match last {
            [only] => (*only).to_owned(),
            _ => {
                let mark = if left_out.is_empty() { "" } else { "…\n" };
                check::tail(&[mark, &last.join("\n")].concat(), MESSAGE_BYTES).replace('\n', "; ")
            }
        });
        let message = match sent {
            DeviceRequestDeliveryStatus::NotSent => {
                format!("node {} sent nothing: {message}", record.node)
            }
            _ => message,
        };
        DeviceRequestResult { sent, message, output: record.output }
    }

    fn without_record(sent: DeviceRequestDeliveryStatus, message: String) -> DeviceRequestResult {
        DeviceRequestResult { sent, message, output: String::new() }
    }
}

/// Converts a failed device health check into a job error whose output is the failure's kind.
pub(crate) fn failed_check_to_job_error(failure: &Failure) -> JobError {
    let text = format!("nothing more is sent: {failure}");
    JobError::Partly { outcome: Outcome::Failed, text, output: json!(failure.fault.as_str()) }
}

/// One device and the job that acts on it.
pub(crate) struct DeviceActionContext<'a> {
    /// The context of the running job.
    pub run: &'a Run,
    /// The device registry as of the job's start, so that every replay of the job function issues
    /// the same commands.
    pub registry: &'a DeviceRegistry,
    pub call: &'a DeviceActionParams,
    /// The device.
    pub device: &'a Device,
    term: u64,
}

impl<'a> DeviceActionContext<'a> {
    /// Creates a handle for one execution of the job function, bound to the current raft term.
    pub fn new(
        run: &'a Run,
        registry: &'a DeviceRegistry,
        call: &'a DeviceActionParams,
        device: &'a Device,
    ) -> Self {
        DeviceActionContext { run, registry, call, device, term: run.raft_term() }
    }

    /// The same handle for a copy of the device that has other pins.
    pub fn with_device(&self, device: &'a Device) -> Self {
        DeviceActionContext { device, ..*self }
    }

    pub fn resumes_in_slurm(&self) -> bool {
        SharedArgs::read(self.run.params()).resume && self.device.entry.scheduler.is_some()
    }

    /// The device's canonical name in the registry.
    pub fn name(&self) -> &str {
        &self.device.target.name
    }

    /// The job's current state. Fails if the raft term has changed since this handle was created.
    /// The master of the new term runs the job function again from the start, so this older
    /// execution must stop making decisions, even if the same node was re-elected.
    pub fn current_job(&self) -> Result<Arc<Job>, JobError> {
        let job = self.run.environment().own_job().filter(|_| self.run.raft_term() == self.term);
        job.ok_or_else(|| JobError::Indeterminate("another master goes on with the job".to_owned()))
    }

    /// Fails if the job has recorded that it aborted, was cancelled or has passed its deadline, so
    /// that the job starts no further work on the device.
    pub fn ensure_not_stopped(&self) -> Result<(), JobError> {
        let job = self.current_job()?;
        let gave_up = job.recorded.get(GAVE_UP_KEY).cloned().map(serde_json::from_value);
        if let Some(Ok((outcome, text))) = gave_up {
            return Err(JobError::Partly { outcome, text, output: Value::Null });
        }
        JobError::from_cancel_or_deadline(&job, self.run.clock().cluster_time_us())
            .map_or(Ok(()), Err)
    }

    pub fn may_have_reached_device(&self) -> Result<bool, JobError> {
        let job = self.current_job()?;
        let is_to_device = |key: &str| job.command_by_key(key).is_some_and(|it| it.terms.counts);
        Ok(job.record.commands.iter().filter(|it| is_to_device(&it.name)).any(|record| {
            DeviceRequestResult::from_record(CommandRecord::clone(record)).sent
                != DeviceRequestDeliveryStatus::NotSent
        }))
    }

    /// Adds a warning about this device, once.
    pub fn warn(&self, text: impl std::fmt::Display) {
        self.run.warn_once(format!("{}: {text}", self.name()));
    }

    /// Records that the job ends with `error`. Call this before undoing a step. Otherwise a new
    /// master could go on as if that step were still in effect.
    pub async fn give_up(&self, error: &JobError) -> Result<(), JobError> {
        let ended = async { Ok((error.outcome(), error.to_string())) };
        self.memoize(GAVE_UP_KEY, ended).await.map(drop)
    }

    /// Cluster time in seconds.
    pub fn now_s(&self) -> u64 {
        self.run.clock().cluster_time_us() / 1_000_000
    }

    /// Records the current cluster time under `key`, or returns the time that is already recorded.
    /// A new master therefore continues a wait instead of restarting it.
    pub async fn memoize_cluster_time(&self, key: &str) -> Result<u64, JobError> {
        self.memoize(key, async { Ok(self.now_s()) }).await
    }

    /// Sleeps between two polls. The interval grows with the time since `began_s`.
    pub async fn backoff(&self, began_s: u64) -> Result<(), JobError> {
        let pause_ms = (self.now_s().saturating_sub(began_s) * 100).clamp(POLL_MS_MIN, 5000);
        self.run.clock().sleep(pause_ms).await;
        self.ensure_not_stopped()
    }

    /// Like [`Run::memoize_across_reruns`], but records nothing if the raft term has changed since
    /// this handle was created.
    pub async fn memoize<T: Serialize + DeserializeOwned>(
        &self,
        key: &str,
        decide: impl Future<Output = Result<T, JobError>>,
    ) -> Result<T, JobError> {
        let decide = Box::pin(decide);
        self.run
            .memoize_across_reruns(key, async {
                let value = decide.await?;
                self.current_job()?;
                Ok(value)
            })
            .await
    }

    /// Probes the device once. Fails if the probe was cut short because the job must stop.
    pub async fn probe_once(
        &self,
        question: DeviceProbeOperation,
        checks: &[CheckKind],
    ) -> Result<DeviceCheckReport, JobError> {
        let base = DevicePollRequest {
            timeout_s: question.timeout_s(),
            question,
            ..DevicePollRequest::default()
        };
        let devices = std::slice::from_ref(self.device);
        let checks = |_: &Device| checks.to_vec();
        self.wait_briefly_until(|| !self.online_proxy_nodes().is_empty()).await;
        let found = Box::pin(probe_requests::probe_devices(
            self.run,
            self.registry,
            devices,
            &base,
            &checks,
        ))
        .await;
        self.ensure_not_stopped()?;
        Ok(found.into_values().next().unwrap_or_default())
    }

    /// Probes the device until some cluster node manages to run the health check `state` on it. A
    /// check that could not run says nothing about the machine, and must not count as a machine
    /// that does not respond. Otherwise a reboot would skip the gentle methods and force a healthy
    /// machine to restart.
    pub async fn probe_until_state_check_runs(
        &self,
        checks: &[CheckKind],
    ) -> Result<DeviceCheckReport, JobError> {
        let began_s = self.now_s();
        loop {
            let report = self.probe_once(DeviceProbeOperation::Checks, checks).await?;
            let Some(Err(failure)) = report.cells.get(&CheckKind::State) else {
                return Ok(report);
            };
            match self.now_s() >= began_s + self.device.entry.shutdown_timeout_s() {
                true if self.current_job()?.has_logged_device_request() => {
                    return Err(JobError::Indeterminate(format!(
                        "nothing can be read: {}",
                        failure.why
                    )));
                }
                true => return Err(failed_check_to_job_error(failure)),
                false => self.backoff(began_s).await?,
            }
        }
    }

    /// Probes the machine's current status.
    pub async fn probe_status(&self) -> Result<MachinePowerAndBootStatus, JobError> {
        Ok(MachinePowerAndBootStatus::from_report(
            &self.probe_once(DeviceProbeOperation::Checks, &polled_machine_status::CHECKS).await?,
        ))
    }

    /// Waits a few seconds for a condition that depends on which nodes are online.
    pub async fn wait_briefly_until(&self, condition: impl Fn() -> bool) {
        let began_s = self.now_s();
        while !condition()
            && self.now_s() < began_s + CONTACT_WAIT_S
            && self.backoff(began_s).await.is_ok()
        {}
    }

    fn online_proxy_nodes(&self) -> Vec<u32> {
        probe_requests::online_nodes_reaching_device(
            self.run,
            &self.device.entry.gateway_node_selectors(),
        )
        .unwrap_or_default()
    }

    /// Chooses the cluster node that sends a request to the device. For a disruptive action this
    /// excludes the node that runs on the device, which would cut itself off midway.
    pub async fn choose_sender_node(&self) -> Result<u32, JobError> {
        self.choose_node_other_than(self.device.entry.node.filter(|_| self.call.is_disruptive()))
            .await
    }

    pub async fn choose_reader_node(&self) -> Result<u32, JobError> {
        self.choose_node_other_than(None).await
    }

    async fn choose_node_other_than(&self, own: Option<u32>) -> Result<u32, JobError> {
        let found = || self.online_proxy_nodes().into_iter().find(|node| Some(*node) != own);
        // A stopped job waits too, because a new master may have to switch the power back on before
        // it has heard from any node.
        let began_s = self.now_s();
        while found().is_none() && self.now_s() < began_s + CONTACT_WAIT_S {
            self.run.clock().sleep_despite_stop(POLL_MS_MIN).await;
            self.current_job()?;
        }
        found().ok_or_else(|| JobError::failed("no other node of `via` is online"))
    }

    /// Sends a request to the device at most once. `choose` selects the sending node, and is
    /// awaited only if the raft log has no entry for this request yet.
    pub async fn send_at_most_once(
        &self,
        key: &str,
        (step, policy): (DeviceActionRequest, DeviceCommandExecutionFlags),
        choose: impl Future<Output = Result<u32, JobError>>,
    ) -> Result<DeviceRequestResult, JobError> {
        let job = self.current_job()?;
        let unsent = format!("unsent-{key}");
        if let Some(Value::String(message)) = job.recorded.get(&unsent) {
            return Ok(DeviceRequestResult::without_record(
                DeviceRequestDeliveryStatus::NotSent,
                message.clone(),
            ));
        }
        let node = match job.command_by_key(key) {
            Some(known) => known.node,
            None => Box::pin(choose).await?,
        };
        // Drop the request's execution flags (`policy`) if the job was submitted before the whole
        // cluster supported such flags. Some nodes may still run a daemon version that does not
        // know them.
        let policy =
            if self.current_job()?.direct_device_action().is_some() || job.is_firmware_job() {
                policy
            } else {
                DeviceCommandExecutionFlags::default()
            };
        match self
            .run
            .run_command(CommandRequest {
                node,
                terms: policy,
                ..self.build_command_request(key, step)
            })
            .await
        {
            Ok(record) => Ok(DeviceRequestResult::from_record(record)),
            Err(JobError::Silent(why)) => Ok(DeviceRequestResult::without_record(
                DeviceRequestDeliveryStatus::InDoubt,
                format!("node {node} {why}"),
            )),
            Err(JobError::NotRun(why)) => {
                let message =
                    self.memoize(&unsent, async { Ok(format!("node {node} {why}")) }).await?;
                Ok(DeviceRequestResult::without_record(
                    DeviceRequestDeliveryStatus::NotSent,
                    message,
                ))
            }
            Err(error) => Err(error),
        }
    }

    fn build_command_request(&self, key: &str, mut to: DeviceActionRequest) -> CommandRequest {
        if let DeviceActionRequest::Program { words, .. } = &mut to {
            let reason = self.current_job().ok().and_then(|job| job.record.reason.clone());
            words.insert("reason".to_owned(), reason.unwrap_or_default());
            words.insert("user".to_owned(), self.run.caller().to_owned());
        }
        let target = self.device.target.clone();
        let logins = self.registry.credentials_by_names(to.required_credential_names(&target));
        let timeout_s = to.time_limit_s();
        let act = Some(Box::new(PreparedDeviceRequest { target, logins, to, grant: None }));
        CommandRequest { key: key.to_owned(), act, timeout_s, ..CommandRequest::default() }
    }
}
