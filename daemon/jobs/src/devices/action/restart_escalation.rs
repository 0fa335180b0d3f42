//! Restarts a machine by trying increasingly forceful methods (escalation steps) until the machine
//! is up again. Each step polls the machine, sends a restart request and watches the result.

use super::action_context::{
    DEVICE_POLICY, DeviceActionContext, DeviceRequestDeliveryStatus, EXTERNAL_POLICY,
    RESTORE_POLICY,
};
use super::action_result::DeviceActionOutput;
use super::network_boot::{self, NetworkBoot};
use super::restart_baseline::{Before, verify_checks, wait_until_back};
use super::slurm_resume::Standing;
use super::{
    boot_wait, gentle_step, host_key, preconditions, quorum_guard, run_program, set_power,
};
use crate::JobError;
use futures_util::future::try_join;
use serde_json::json;
use tiebeam_devices::liveness::Liveness;
use tiebeam_devices::polled_machine_status::{self, MachinePowerAndBootStatus};
use tiebeam_devices::probe_action_request::{BmcPowerAction, DeviceActionRequest};
use tiebeam_devices::probe_protocol::BmcComputerSystem;
use tiebeam_devices::reboot_escalation_step::RebootEscalationStep;
use tiebeam_devices::restart_detection::{DeviceRestartOutcome, DeviceRestartTracker};
use tiebeam_devices::signs_of_life::Sign;

/// An escalation step whose request may have reached the machine.
struct AttemptedRebootEscalationStep {
    rung: RebootEscalationStep,
    /// The key prefix of this attempt's memoized values and commands.
    key: String,
    before: MachinePowerAndBootStatus,
    step: DeviceActionRequest,
    sent: DeviceRequestDeliveryStatus,
    /// The cluster time, in seconds, of the log entry that started the restart request.
    began_s: u64,
    /// Whether an unheeded shutdown, of this step or an earlier one, may still switch it off.
    may_go_off: bool,
}

/// The outcome of a restart attempt, the status that it is based on, and the cluster time of that
/// status.
type RestartOutcomeAndStatus = (DeviceRestartOutcome, MachinePowerAndBootStatus, u64);

struct RebootEscalationRunner<'a> {
    machine: &'a DeviceActionContext<'a>,
    job_output: &'a mut DeviceActionOutput,
    /// One message for each escalation step that failed.
    failures: Vec<String>,
    /// The most recently polled status.
    status: MachinePowerAndBootStatus,
    last: Option<AttemptedRebootEscalationStep>,
    /// Whether the job has cut the power and no later poll has shown that the power is on.
    is_left_off: bool,
    network_boot: NetworkBoot,
    /// Whether a network boot may have begun. A further step would interrupt its installer.
    may_be_installing: bool,
    /// Whether a running system was found when the step `shutdown` was due.
    is_running: bool,
    /// Whether the system has not yet obeyed a shutdown.
    may_go_off: bool,
}

/// Performs `device_reboot`, and `device_power` with reset or cycle.
pub(super) async fn restart_device(
    machine: &DeviceActionContext<'_>,
    job_output: &mut DeviceActionOutput,
) -> Result<Standing, JobError> {
    let before = async {
        let system = prepare_outage(machine).await?;
        let (status, checks) = try_join(probe(machine), boot_wait::passing_checks(machine)).await?;
        Before::new(machine, status, &system, checks).await
    };
    let Before { status, mut signs, checks, standing } = machine.memoize("sight", before).await?;
    job_output.was_down = status.has_power_state("off")
        || status.state == Some(Liveness::Hung) && machine.device.target.has_liveness_check();
    let mut escalation = RebootEscalationRunner {
        machine,
        job_output,
        failures: Vec::new(),
        status,
        last: None,
        is_left_off: false,
        network_boot: NetworkBoot::default(),
        may_be_installing: false,
        is_running: false,
        may_go_off: false,
    };
    let mut ended = escalation.try_all_steps().await;
    if ended.is_err() && escalation.is_left_off {
        escalation.job_output.result = Some("left off".to_owned());
    }
    escalation.job_output.attempts = escalation.failures;
    let RebootEscalationRunner { status, network_boot, may_go_off, .. } = escalation;
    if machine.call.boots_network {
        // Another system runs now, so only the BMC's signs must return.
        signs.0.retain(|sign| *sign <= Sign::NoSelfTest);
    }
    if ended.is_ok() {
        ended = Box::pin(wait_until_back(machine, &signs, &status, job_output)).await;
    }
    let has_booted = ended.as_ref().map(|()| status.is_up() || status.has_new_host_key());
    let was_unused = Box::pin(network_boot.finish(machine, has_booted)).await?;
    if let Some(error) = ended.as_ref().err().filter(|_| may_go_off) {
        let _ = Box::pin(gentle_step::cover_late_shutdown(machine, error)).await;
    }
    if !Box::pin(network_boot.restore_power(machine)).await {
        job_output.result = Some("left off".to_owned());
    }
    ended?;
    if was_unused {
        network_boot::report_unused(machine, &status)?;
    }
    job_output.host_key.clone_from(&status.host_key);
    // The verdict of an older master has no key.
    if machine.call.boots_network && status.has_new_host_key() && status.host_key.is_none() {
        Box::pin(run_program::repin_host_key(machine, None)).await?;
    }
    let device = host_key::device_with(machine.device, status.host_key.as_ref());
    Box::pin(verify_checks(&machine.with_device(&device), &checks)).await.map(|()| standing)
}

/// Waits until the BMC is idle, and prepares the cluster for the outage if the machine is one of
/// its nodes. Poll the machine afterwards, because it may come up during those waits.
async fn prepare_outage(machine: &DeviceActionContext<'_>) -> Result<BmcComputerSystem, JobError> {
    let system = preconditions::wait_until_bmc_idle(machine).await?;
    if !machine.current_job()?.has_logged_device_request() {
        quorum_guard::prepare_node_outage(machine).await?;
    }
    Ok(system)
}

async fn probe(machine: &DeviceActionContext<'_>) -> Result<MachinePowerAndBootStatus, JobError> {
    let report = machine.probe_until_state_check_runs(&polled_machine_status::CHECKS).await?;
    host_key::retry_with_new(machine, MachinePowerAndBootStatus::from_report(&report)).await
}

fn failure_of(
    machine: &DeviceActionContext<'_>,
    verdict: DeviceRestartOutcome,
    status: &MachinePowerAndBootStatus,
) -> Option<String> {
    let entry = &machine.device.entry;
    Some(match (verdict, &status.login) {
        (DeviceRestartOutcome::Up, _) => return None,
        (DeviceRestartOutcome::Off, _) => "the power stays off".to_owned(),
        (DeviceRestartOutcome::NotDown, _) => {
            format!("not down within {} s", entry.shutdown_timeout_s())
        }
        (DeviceRestartOutcome::NotUp, Err(failure)) if status.is_ssh_login_or_key_rejected() => {
            format!("it answers, but {}", failure.why)
        }
        (DeviceRestartOutcome::NotUp, _) => format!("not up within {} s", entry.boot_timeout_s()),
    })
}

impl RebootEscalationRunner<'_> {
    async fn try_all_steps(&mut self) -> Result<(), JobError> {
        let rungs = self.machine.call.escalation_steps(self.machine.device);
        for (at, rung) in
            rungs.iter().enumerate().filter(|(_, rung)| **rung != RebootEscalationStep::Tell)
        {
            // Use the step's index as the command key of a program step. Command keys appear in
            // file names and URLs, where a program's name may not be valid.
            let key = if matches!(rung, RebootEscalationStep::Program(_)) {
                format!("program-{at}")
            } else {
                rung.to_string()
            };
            if *rung == RebootEscalationStep::Shutdown && !self.takes_gentle_step().await? {
                continue;
            }
            if self.has_previous_step_worked(&key).await?
                || Box::pin(self.try_step(rung, key)).await?
            {
                return Ok(());
            }
            if self.may_be_installing
                || self.network_boot.owes_power_on
                || self.last.as_ref().is_some_and(|last| !last.is_unheeded_shutdown())
                    && self.status.is_ssh_login_or_key_rejected()
            {
                break;
            }
        }
        let text = format!("no escalation step worked. {}", self.failures.join(". "));
        if rungs.contains(&RebootEscalationStep::Tell) {
            self.run_failure_notifier(&text).await?;
        }
        let is_unreachable = self.status.power.is_err() && !self.status.is_responsive();
        Err(match self.last {
            _ if self.is_left_off => JobError::Failed(format!("it is left off; {text}")),
            Some(_) if is_unreachable => {
                JobError::Indeterminate(format!("nothing can be read; {text}"))
            }
            _ => JobError::Failed(text),
        })
    }

    async fn takes_gentle_step(&mut self) -> Result<bool, JobError> {
        let machine = self.machine;
        if gentle_step::is_known(machine.run) {
            self.is_running =
                machine.memoize("running", gentle_step::is_due(machine, &self.status)).await?;
        }
        Ok(self.is_running || gentle_step::has_own_ladder(machine))
    }

    /// Whoever lists only hard steps knows that they are hard.
    fn warn_if_hard(&self, rung: &RebootEscalationStep) {
        use RebootEscalationStep::{Cycle, Outlet, Reset, Shutdown, Ssh};
        let steps = self.machine.call.escalation_steps(self.machine.device);
        let is_first =
            self.last.as_ref().is_none_or(|it| it.rung == Ssh || it.is_unheeded_shutdown());
        if matches!(rung, Reset | Cycle | Outlet)
            && steps.iter().any(|step| matches!(step, Ssh | Shutdown))
            && (self.status.is_up() || self.is_running && is_first)
            && !self.status.has_power_state("off")
        {
            self.machine.warn("its running system was reset, because no gentler step worked");
        }
    }

    /// Polls the machine once more before a more forceful restart method is tried. Returns true if
    /// the previous method has restarted the machine after all.
    async fn has_previous_step_worked(&mut self, key: &str) -> Result<bool, JobError> {
        let Some(last) = &self.last else { return Ok(false) };
        let machine = self.machine;
        let poll = async {
            prepare_outage(machine).await?;
            Ok((probe(machine).await?, machine.now_s()))
        };
        let (mut status, mut at_s) = machine.memoize(&format!("{key}-sight"), poll).await?;
        let has_obeyed =
            last.is_unheeded_shutdown() && self.may_go_off && status.has_power_state("off");
        if has_obeyed {
            machine.memoize_cluster_time(&last.first_seen_down_key()).await?;
            set_power::power_back_on(machine, &last.key).await?;
            (_, status, at_s) = Box::pin(last.poll_until_outcome(machine, 2)).await?;
            (self.may_go_off, self.is_left_off) = (false, status.has_power_state("off"));
        }
        let is_back = last.rebuild_restart_tracker(machine, at_s).process_poll(&status, 0)
            == Some(DeviceRestartOutcome::Up);
        // A slow login that works at last is no restart.
        let is_back =
            is_back && (has_obeyed || !last.is_unheeded_shutdown() || last.before.boot.is_some());
        if is_back {
            *self.job_output = last.success_output(machine, at_s);
        }
        self.status = status;
        Ok(is_back)
    }

    /// Tries one escalation step. Returns true if the machine is up again.
    async fn try_step(
        &mut self,
        rung: &RebootEscalationStep,
        key: String,
    ) -> Result<bool, JobError> {
        let machine = self.machine;
        let step = match rung.to_device_request(machine.registry, machine.device, &self.status) {
            Ok(step) => step,
            Err(why) => return Ok(self.record_failure(rung, &format!("left out ({why})"))),
        };
        machine.run.environment().report_progress(
            0,
            &format!("{}: {}", machine.name(), rung.describe_for_dry_run(machine.device)),
        );
        if machine.call.boots_network {
            if self.last.is_some() {
                self.network_boot.check_unused(machine, &key).await?;
            }
            if !Box::pin(self.network_boot.set(machine, rung, &key)).await? {
                return Ok(self.record_failure(rung, "left out (it hangs in its self-test)"));
            }
        }
        let answer = machine
            .send_at_most_once(
                &key,
                (step.clone(), DEVICE_POLICY),
                preconditions::prepare_send_and_choose_node(machine),
            )
            .await?;
        if answer.sent == DeviceRequestDeliveryStatus::NotSent {
            return Ok(self.record_failure(rung, &answer.message));
        }
        self.network_boot.owes_power_on = false;
        self.warn_if_hard(rung);
        self.may_go_off |= *rung == RebootEscalationStep::Shutdown && answer.has_stayed_on();
        let expires_us =
            machine.current_job()?.command_by_key(&key).map_or(0, |command| command.deadline_us);
        let began_s = (expires_us / 1_000_000).saturating_sub(step.time_limit_s());
        let rung = rung.clone();
        let before = self.status.clone();
        let attempt = AttemptedRebootEscalationStep {
            rung,
            key,
            before,
            step,
            sent: answer.sent,
            began_s,
            may_go_off: self.may_go_off,
        };
        let (verdict, status, at_s) = self.watch_and_restore_power(&attempt).await?;
        self.may_go_off &= verdict == DeviceRestartOutcome::NotDown;
        let Some(why) = failure_of(machine, verdict, &status) else {
            *self.job_output = attempt.success_output(machine, at_s);
            self.status = status;
            return Ok(true);
        };
        if attempt.rung == RebootEscalationStep::Ssh && verdict == DeviceRestartOutcome::NotDown {
            machine.warn(format!("its reboot command did not work ({})", answer.message));
        }
        self.record_failure(&attempt.rung, &format!("{why} ({})", answer.message));
        self.may_be_installing =
            machine.call.boots_network && verdict == DeviceRestartOutcome::NotUp;
        (self.status, self.last) = (status, Some(attempt));
        Ok(false)
    }

    /// Records an escalation step that did not work. Always returns false, for the caller to pass
    /// on.
    fn record_failure(&mut self, rung: &RebootEscalationStep, why: &str) -> bool {
        self.failures.push(format!("{rung}: {why}"));
        false
    }

    /// Watches the machine, and restores its power if a power cycle left it off.
    async fn watch_and_restore_power(
        &mut self,
        attempt: &AttemptedRebootEscalationStep,
    ) -> Result<RestartOutcomeAndStatus, JobError> {
        let machine = self.machine;
        let key = &attempt.key;
        let feeds = match &attempt.step {
            // The request itself has waited for `down_s`.
            _ if attempt.is_unheeded_shutdown() => {
                if !Box::pin(gentle_step::goes_off_late(machine, key, &attempt.before)).await? {
                    return Ok((
                        DeviceRestartOutcome::NotDown,
                        self.status.clone(),
                        machine.now_s(),
                    ));
                }
                machine.memoize_cluster_time(&attempt.first_seen_down_key()).await?;
                self.is_left_off = true;
                set_power::power_back_on(machine, key).await?;
                self.may_go_off = false;
                let watched = Box::pin(attempt.poll_until_outcome(machine, 2)).await;
                self.is_left_off = watched.as_ref().is_ok_and(|it| it.1.has_power_state("off"));
                return watched;
            }
            DeviceActionRequest::Cycle { feeds, .. } => {
                self.is_left_off = attempt.sent != DeviceRequestDeliveryStatus::Complete;
                feeds
            }
            _ if attempt.may_go_off => &Vec::new(),
            _ => return attempt.poll_until_outcome(machine, 1).await,
        };
        if self.is_left_off && !feeds.is_empty() {
            let feed = DeviceActionRequest::Feed(feeds.clone());
            self.restore_power(&format!("{key}-feed"), feed).await?;
        }
        let mut watched = attempt.poll_until_outcome(machine, 1).await;
        let may_be_off = self.is_left_off || !feeds.is_empty();
        if let Ok((DeviceRestartOutcome::Off, ..)) = watched {
            self.is_left_off = true;
            set_power::power_back_on(machine, key).await?;
            watched = attempt.poll_until_outcome(machine, 2).await;
        } else if watched.is_err() && may_be_off && machine.device.target.bmc.is_some() {
            // A job that was cancelled or timed out cannot poll any more, so send a power-on
            // request without reading the power state. Power-on does not harm a running machine.
            let on = DeviceActionRequest::Power(BmcPowerAction::On);
            self.restore_power(&format!("{key}-on"), on).await?;
        }
        if watched
            .as_ref()
            .is_ok_and(|(_, seen, _)| seen.has_power_state("on") || seen.is_responsive())
        {
            self.is_left_off = false;
        }
        watched
    }

    /// The machine counts as left off unless the request completes, also if no node can send it.
    async fn restore_power(
        &mut self,
        key: &str,
        step: DeviceActionRequest,
    ) -> Result<(), JobError> {
        let machine = self.machine;
        self.is_left_off = true;
        let sender = machine.choose_sender_node();
        let answer = machine.send_at_most_once(key, (step, RESTORE_POLICY), sender).await?;
        self.is_left_off = answer.sent != DeviceRequestDeliveryStatus::Complete;
        Ok(())
    }

    async fn run_failure_notifier(&mut self, error: &str) -> Result<(), JobError> {
        let machine = self.machine;
        let Ok(DeviceActionRequest::Program { program, mut words }) = RebootEscalationStep::Tell
            .to_device_request(machine.registry, machine.device, &self.status)
        else {
            return Ok(());
        };
        words.insert("error".to_owned(), error.to_owned());
        let step = DeviceActionRequest::Program { program, words };
        let master = async { Ok(machine.run.master_node_id()) };
        let answer = machine.send_at_most_once("tell", (step, EXTERNAL_POLICY), master).await?;
        self.record_failure(
            &RebootEscalationStep::Tell,
            if answer.sent == DeviceRequestDeliveryStatus::Complete {
                "done"
            } else {
                &answer.message
            },
        );
        Ok(())
    }
}

impl AttemptedRebootEscalationStep {
    fn is_unheeded_shutdown(&self) -> bool {
        self.may_go_off && self.rung == RebootEscalationStep::Shutdown
    }

    fn first_seen_down_key(&self) -> String {
        format!("{}-down", self.key)
    }

    /// The recorded cluster time, in seconds, at which the machine was first seen down, possibly by
    /// an earlier master.
    fn recorded_first_seen_down_s(&self, machine: &DeviceActionContext<'_>) -> Option<u64> {
        machine.run.environment().recorded_value(&self.first_seen_down_key())?.as_u64()
    }

    fn rebuild_restart_tracker<'a>(
        &'a self,
        machine: &'a DeviceActionContext<'_>,
        since_s: u64,
    ) -> DeviceRestartTracker<'a> {
        let mut watch = DeviceRestartTracker::new(machine.device, &self.before);
        watch.has_cut_power =
            self.may_go_off || matches!(self.step, DeviceActionRequest::Cycle { .. });
        watch.down_after_s =
            self.recorded_first_seen_down_s(machine).map(|down_s| down_s.saturating_sub(since_s));
        watch
    }

    /// Polls until the restart attempt has an outcome. The time at which the machine went down is
    /// memoized immediately. Without that record, a new master that finds the machine up would
    /// assume that it had never restarted, and would restart it again.
    async fn poll_until_outcome(
        &self,
        machine: &DeviceActionContext<'_>,
        nth: u32,
    ) -> Result<RestartOutcomeAndStatus, JobError> {
        if self.sent == DeviceRequestDeliveryStatus::Complete
            && matches!(self.step, DeviceActionRequest::Cycle { .. })
        {
            // Record that the machine went down, without polling it. The power cycle command has
            // completed, and it completes only after it has read the power state as off.
            machine.memoize_cluster_time(&self.first_seen_down_key()).await?;
        }
        let since_s = machine.memoize_cluster_time(&format!("{}-since-{nth}", self.key)).await?;
        let mut watch = self.rebuild_restart_tracker(machine, since_s);
        let is_by_bmc =
            matches!(&self.step, DeviceActionRequest::Cycle { feeds, .. } if feeds.is_empty());
        watch.may_be_off =
            is_by_bmc && self.sent != DeviceRequestDeliveryStatus::Complete && nth == 1;
        let poll = async {
            loop {
                let status =
                    host_key::retry_with_new(machine, machine.probe_status().await?).await?;
                let verdict = watch.process_poll(&status, machine.now_s().saturating_sub(since_s));
                if watch.down_after_s.is_some() {
                    machine.memoize_cluster_time(&self.first_seen_down_key()).await?;
                }
                match verdict {
                    Some(verdict) => return Ok((verdict, status, machine.now_s())),
                    None => machine.backoff(since_s).await?,
                }
            }
        };
        machine.memoize(&format!("{}-verdict-{nth}", self.key), poll).await
    }

    fn success_output(&self, machine: &DeviceActionContext<'_>, up_s: u64) -> DeviceActionOutput {
        let after = |at_s: u64| at_s.saturating_sub(self.began_s);
        DeviceActionOutput {
            by: Some(json!(self.rung.to_string())),
            down_after_s: self.recorded_first_seen_down_s(machine).map(after),
            up_after_s: Some(after(up_s)),
            ..DeviceActionOutput::default()
        }
    }
}
