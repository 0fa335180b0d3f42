//! The state that the steps of one update share: progress, deadline and polling.

use super::super::inventory::{self, BmcFirmwarePollResult};
use super::super::shared_job_params::flash_limit_s;
use super::preflight::DeviceStateBeforeFlash;
use crate::JobError;
use crate::devices::action::action_context::{DeviceActionContext, DeviceRequestResult};
use crate::devices::action::poll_timer::PollTimer;
use crate::devices::action::{preconditions, quorum_guard};
use crate::firmware::shared_job_params;
use crate::framework::environment::{ChildJobOptions, ChildJobRequest};
use serde_json::json;
use tiebeam_devices::check::kind::CheckKind;
use tiebeam_devices::check::{Failure, FailureKind};
use tiebeam_devices::config::Device;
use tiebeam_devices::firmware::bmc_inventory::FirmwarePollDepth;
use tiebeam_devices::firmware::flash_outcome::{
    ObservedFirmwareVersion, STALE_VERSION_POLLS, UNRESPONSIVE_POLLS,
};
use tiebeam_devices::firmware::image::{FirmwareComponentKind, FirmwareImageMetadata};
use tiebeam_devices::probe_action_request::BmcFirmwareUpdateResponse;
use tiebeam_devices::probe_protocol::DeviceProbeOperation;

/// The key under which the job memoizes the hash (pin) of the BMC's new TLS public key.
const REPIN_KEY: &str = "repin";
/// Number of poll intervals between login attempts while a freshly updated BMC rejects logins.
const DENIAL_PAUSE_POLLS: u64 = 2;

/// The state of one firmware update. A rerun of the job function rebuilds the same state from
/// memoized values.
pub struct FirmwareFlashState<'a> {
    /// The device that is being updated.
    pub machine: &'a DeviceActionContext<'a>,
    pub image: &'a FirmwareImageMetadata,
    /// The machine's state before the update.
    pub before: DeviceStateBeforeFlash,
    /// The path of the task that the BMC returned for the update request. This task is certain to
    /// belong to this update.
    pub task: Option<String>,
    /// One error message for each attempt that wrote nothing.
    pub attempts: Vec<String>,
    /// Whether the BMC may have received the image, and so may be writing it.
    pub may_write: bool,
    /// Whether the image waits in the BMC for a restart.
    pub is_staged: bool,
    /// Whether the job has seen the machine go down.
    pub was_down: bool,
    /// Whether the job has requested a shutdown and has not requested a power-on since.
    pub may_be_off: bool,
    /// Whether a restart has been requested and the machine has not gone down yet.
    pub may_go_down: bool,
    /// The boot id from before the restart. A different id proves that the machine restarted.
    pub old_boot: Option<String>,
    /// The sign of life or the check that did not return after the restart.
    pub not_back: Option<String>,
    deadline_s: u64,
    /// The parameter from which `deadline_s` comes.
    limit_param: &'static str,
}

/// Parses the BMC's response to an update request.
pub fn parse_update_response(answer: &DeviceRequestResult) -> BmcFirmwareUpdateResponse {
    serde_json::from_str(&answer.output).unwrap_or_else(|_| BmcFirmwareUpdateResponse {
        said: answer.message.clone(),
        ..BmcFirmwareUpdateResponse::default()
    })
}

impl<'a> FirmwareFlashState<'a> {
    /// Creates the state of an update that must finish by `deadline_s`, in cluster time.
    pub fn new(
        machine: &'a DeviceActionContext<'a>,
        image: &'a FirmwareImageMetadata,
        before: DeviceStateBeforeFlash,
        deadline_s: u64,
    ) -> Self {
        let may_write = false;
        let is_staged = false;
        let was_down = false;
        FirmwareFlashState {
            machine,
            image,
            before,
            task: None,
            attempts: Vec::new(),
            may_write,
            is_staged,
            was_down,
            may_be_off: false,
            may_go_down: false,
            old_boot: None,
            not_back: None,
            limit_param: "limit_s",
            deadline_s,
        }
    }

    /// With `restart_limit_s`, the steps after the write get a time limit of their own.
    pub async fn begin_restart_limit(&mut self) -> Result<(), JobError> {
        let args = shared_job_params::InheritedArgs::read(self.machine.run.params());
        if let Some(limit_s) = args.restart_limit_s {
            self.deadline_s = self.machine.memoize_cluster_time("restart-began").await? + limit_s;
            self.limit_param = "restart_limit_s";
        }
        Ok(())
    }

    /// Starts a new poll timer.
    pub fn start_poll_timer(&self) -> PollTimer<'a> {
        PollTimer::new(self.machine)
    }

    /// Reports `state` as progress and sleeps until the next poll. Fails if `limit_s` has expired.
    pub async fn sleep_until_next_poll(
        &self,
        wait: PollTimer<'_>,
        percent: u8,
        state: &str,
    ) -> Result<(), JobError> {
        if self.machine.now_s() >= self.deadline_s {
            return Err(JobError::Indeterminate(format!("{} is over: {state}", self.limit_param)));
        }
        // Memoize the current time periodically, only to append a raft log entry. The update's time
        // limit is measured in cluster time, a monotonic clock that a new master resumes from the
        // last log entry. Without recent entries, a failover would set that clock back and so
        // extend the time limit.
        let run = self.machine.run;
        let now_s = self.machine.now_s();
        if now_s
            > run.environment().latest_state().clock_us / 1_000_000
                + flash_limit_s(run.params()) / 16
        {
            self.machine.memoize_cluster_time(&format!("alive-{now_s}")).await?;
        }
        wait.report_progress_and_sleep(
            percent,
            &format!("{} {}: {state}", self.machine.name(), self.before.item.target),
        )
        .await
    }

    /// Classifies the firmware version that this poll reports for the target being updated.
    pub fn classify_running_version(
        &self,
        polled: &BmcFirmwarePollResult,
    ) -> Option<ObservedFirmwareVersion> {
        ObservedFirmwareVersion::from_polls(
            self.image,
            &self.before.item.target,
            &self.before.seen.firmware,
            &polled.firmware,
        )
    }

    /// Checks the preconditions of a request, and returns the node that should send it.
    pub async fn guard_quorum_and_choose_sender(&self, takes_down: bool) -> Result<u32, JobError> {
        quorum_guard::step_down_if_master_affected(self.machine).await?;
        if takes_down {
            quorum_guard::prepare_node_outage(self.machine).await?;
        }
        let sender = self.machine.choose_sender_node().await?;
        self.machine.ensure_not_stopped()?;
        preconditions::check_device_not_held(self.machine)?;
        Ok(sender)
    }

    /// The pin of the BMC's new TLS key, if the job has accepted a new key.
    pub fn accepted_bmc_pin(&self) -> Option<String> {
        Some(self.machine.run.environment().recorded_value(REPIN_KEY)?.as_str()?.to_owned())
    }

    fn bmc_may_restart(&self) -> bool {
        self.image.component == FirmwareComponentKind::Bmc && self.may_write
    }

    /// Whether the caller asked the BMC to apply the image immediately (`when: now`).
    pub fn applies_immediately(&self) -> bool {
        shared_job_params::InheritedArgs::read(self.machine.run.params()).when == Some("now")
    }

    fn device_with_bmc_pin(&self, pin: Option<String>) -> Device {
        let mut device = self.machine.device.clone();
        device.target.pins.bmc = pin;
        if let Some(bmc) = device.target.bmc.as_mut().filter(|_| self.bmc_may_restart()) {
            bmc.denial_pause_ms = Some(DENIAL_PAUSE_POLLS * device.entry.poll_interval_ms());
        }
        device
    }

    /// The device, with the key that its BMC has now.
    pub fn pinned_device(&self) -> Device {
        let stored = self.machine.device.target.pins.bmc.clone();
        self.device_with_bmc_pin(self.accepted_bmc_pin().or(stored))
    }

    /// Polls the BMC, and retries until it responds.
    pub async fn poll_bmc(&self) -> Result<BmcFirmwarePollResult, JobError> {
        let DeviceActionContext { run, registry, call, .. } = self.machine;
        let wait = self.start_poll_timer();
        let mut denied = None;
        loop {
            let pinned = self.pinned_device();
            let machine = DeviceActionContext::new(run, registry, call, &pinned);
            let mut failure = match inventory::poll_firmware_status(
                &machine,
                FirmwarePollDepth::Watch(self.task.clone()),
            )
            .await?
            {
                Ok(polled) => {
                    self.store_bmc_pin().await?;
                    return Ok(polled);
                }
                Err(failure) => failure,
            };
            if failure.fault == FailureKind::Changed && self.may_accept_new_bmc_key() {
                let Some(next) = self.accept_new_bmc_key().await? else { continue };
                failure = next;
            }
            // A BMC that is booting rejects correct passwords for some minutes.
            let is_starting = failure.is_login_denied()
                && self.bmc_may_restart()
                && !denied
                    .get_or_insert(self.start_poll_timer())
                    .has_elapsed_poll_intervals(STALE_VERSION_POLLS);
            if failure.is_permanent() && !is_starting
                || wait.has_elapsed_poll_intervals(UNRESPONSIVE_POLLS)
            {
                return Err(JobError::Indeterminate(format!("nothing can be read: {failure}")));
            }
            self.sleep_until_next_poll(wait, 70, &format!("its BMC is offline ({failure})"))
                .await?;
        }
    }

    fn may_accept_new_bmc_key(&self) -> bool {
        let entry = &self.machine.device.entry;
        entry.repin.is_some()
            && entry.is.uuid.as_ref().or(entry.is.serial.as_ref()).is_some()
            && self.bmc_may_restart()
            && self.accepted_bmc_pin().is_none()
    }

    /// Accepts the BMC's new TLS key if the BMC still reports the same UUID and serial number.
    /// Otherwise returns the failure.
    async fn accept_new_bmc_key(&self) -> Result<Option<Failure>, JobError> {
        let DeviceActionContext { run, registry, call, device, .. } = self.machine;
        let mut unpinned = self.device_with_bmc_pin(None);
        unpinned.target.ssh = None;
        let found = DeviceActionContext::new(run, registry, call, &unpinned)
            .probe_once(DeviceProbeOperation::Trust, &[CheckKind::Bmc])
            .await?;
        let identity = &device.entry.is;
        let is_same = found
            .systems
            .iter()
            .any(|one| (&one.is.uuid, &one.is.serial) == (&identity.uuid, &identity.serial));
        let mismatch = (!is_same).then(|| {
            FailureKind::Changed.into_failure("another machine answers; see device_trust")
        });
        match found.failures().next().cloned().or(mismatch) {
            None => {
                self.machine.memoize(REPIN_KEY, async { Ok(found.pins.bmc.clone()) }).await?;
                Ok(None)
            }
            failure => Ok(failure),
        }
    }

    /// Stores the pin of the BMC's new key in the device registry. The write runs as a child job,
    /// because the flash job's own changes are discarded on failure.
    async fn store_bmc_pin(&self) -> Result<(), JobError> {
        let Some(pin) = self.accepted_bmc_pin() else { return Ok(()) };
        let paid = self.machine.current_job()?.record.permit();
        let params = json!({"device": self.machine.name(), "pin": pin});
        let child = ChildJobRequest::for_config_write(
            "device_repin",
            params,
            &ChildJobOptions { charged_permit: paid, ..ChildJobOptions::default() },
        );
        let stored = self
            .machine
            .memoize("repinned", self.machine.run.run_child_job_or_decline(child))
            .await;
        stored
            .map_err(|error| JobError::Indeterminate(format!("the new key is not pinned: {error}")))
    }
}
