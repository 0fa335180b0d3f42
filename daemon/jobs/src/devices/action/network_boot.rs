//! `boot: network`. The override must not outlive its job, because a later, ordinary reboot would
//! then reinstall the machine.

use super::action_context::{
    DEVICE_POLICY, DeviceActionContext, DeviceRequestDeliveryStatus, DeviceRequestResult,
    EXTERNAL_POLICY, RESTORE_POLICY,
};
use super::{action_params, preconditions, set_power};
use crate::JobError;
use crate::shared::batch_limits::has_safe_defaults;
use tiebeam_devices::polled_machine_status::MachinePowerAndBootStatus;
use tiebeam_devices::probe_action_request::{
    BmcPowerAction, BootOverride, BootOverrideReport, DeviceActionRequest,
};
use tiebeam_devices::reboot_escalation_step::RebootEscalationStep;
use tiebeam_proto::Outcome;

/// A request may be repeated if its node died, because it does the same each time.
const TRIES: u32 = 2;

fn parse_report(answer: &DeviceRequestResult) -> BootOverrideReport {
    serde_json::from_str(&answer.output).unwrap_or_else(|_| BootOverrideReport {
        failure: Some(answer.message.clone()),
        is_unconfirmed: true,
        ..BootOverrideReport::default()
    })
}

#[derive(Default)]
pub(super) struct NetworkBoot {
    /// The report of the first request that may have set the override.
    first: Option<BootOverrideReport>,
    /// Whether the BMC's last refusal was for the machine's self-test.
    needs_power_off: bool,
    /// Whether the machine was switched off for the override, and no restart has followed.
    pub owes_power_on: bool,
}

impl NetworkBoot {
    /// Fails if an earlier step may have used the override, although no poll saw the machine down.
    /// Another restart would interrupt the installer.
    pub async fn check_unused(
        &self,
        machine: &DeviceActionContext<'_>,
        step: &str,
    ) -> Result<(), JobError> {
        let request = (DeviceActionRequest::Boot(BootOverride::Verify), EXTERNAL_POLICY);
        let key = format!("{step}-boot-verify");
        let answer = machine.send_at_most_once(&key, request, machine.choose_sender_node()).await?;
        let Some(why) = parse_report(&answer).failure else { return Ok(()) };
        Err(JobError::Indeterminate(format!(
            "no restart was seen, but the network boot may be used: {why}; look at its console"
        )))
    }

    /// Sets the override. Each escalation step renews it, because a BMC may drop it after a time.
    /// Returns false if this step must give way to `cycle`, which sets it while the power is off.
    pub async fn set(
        &mut self,
        machine: &DeviceActionContext<'_>,
        step: &RebootEscalationStep,
        key: &str,
    ) -> Result<bool, JobError> {
        let refused = |why| JobError::Failed(format!("the network boot cannot be set: {why}"));
        if !self.needs_power_off {
            let Err(why) = self.send(machine, key).await? else { return Ok(true) };
            let steps = machine.call.escalation_steps(machine.device);
            let may_cycle = steps.contains(&RebootEscalationStep::Cycle);
            if !(self.needs_power_off && may_cycle) {
                return Err(refused(why));
            }
        }
        if *step != RebootEscalationStep::Cycle {
            return Ok(false);
        }
        let key = format!("{key}-off");
        let request = (DeviceActionRequest::Power(BmcPowerAction::Off), DEVICE_POLICY);
        let sender = preconditions::prepare_send_and_choose_node(machine);
        let answer = machine.send_at_most_once(&key, request, sender).await?;
        if answer.sent == DeviceRequestDeliveryStatus::NotSent {
            return Err(refused(answer.message));
        }
        self.owes_power_on = true;
        let down_s = machine.device.entry.shutdown_timeout_s();
        let wait = set_power::wait_for_power_state(machine, BmcPowerAction::Off, down_s);
        // If the power stays on, the BMC refuses again.
        machine.memoize(&key, async { wait.await.map(drop) }).await?;
        self.send(machine, &key).await?.map(|()| true).map_err(refused)
    }

    /// The inner error says why the override is not set.
    async fn send(
        &mut self,
        machine: &DeviceActionContext<'_>,
        step: &str,
    ) -> Result<Result<(), String>, JobError> {
        let given = action_params::SharedArgs::read(machine.run.params()).boot_mode;
        let mut why = String::new();
        for nth in 1..=TRIES {
            // A request that has failed halfway may have cost the BMC its mode.
            let failed = self.first.as_ref().filter(|first| first.is_unconfirmed);
            let mode = given.or(failed.and_then(|first| first.previous_mode.as_deref()));
            let uefi = mode.map(|mode| mode.eq_ignore_ascii_case("uefi"));
            let request =
                (DeviceActionRequest::Boot(BootOverride::Network { uefi }), EXTERNAL_POLICY);
            let sender = preconditions::prepare_send_and_choose_node(machine);
            let key = format!("{step}-boot-{nth}");
            let answer = machine.send_at_most_once(&key, request, sender).await?;
            let report = parse_report(&answer);
            if answer.sent != DeviceRequestDeliveryStatus::NotSent {
                let first = self.first.get_or_insert(report.clone());
                first.is_permanent |= report.is_permanent;
                first.is_unconfirmed |= report.is_unconfirmed;
            }
            self.needs_power_off = report.needs_power_off;
            let Some(failure) = report.failure else { return Ok(Ok(())) };
            why = failure;
            if self.needs_power_off && !self.owes_power_on {
                break;
            }
        }
        Ok(Err(why))
    }

    /// Call this after [`Self::finish`]. Returns false if the machine may be left off.
    pub async fn restore_power(&self, machine: &DeviceActionContext<'_>) -> bool {
        if !self.owes_power_on {
            return true;
        }
        let request = (DeviceActionRequest::Power(BmcPowerAction::On), RESTORE_POLICY);
        let answer =
            machine.send_at_most_once("boot-on", request, machine.choose_sender_node()).await;
        let down_s = machine.device.entry.shutdown_timeout_s();
        match set_power::wait_for_power_state(machine, BmcPowerAction::On, down_s).await {
            Ok((_, power)) => power.is_ok_and(|power| power == "on"),
            // A job that was stopped cannot poll any more.
            Err(_) => answer.is_ok_and(|it| it.sent == DeviceRequestDeliveryStatus::Complete),
        }
    }

    /// Takes the override back if it is left. `ended` says whether the machine is known to have
    /// booted. Before that, its firmware may not have read the override yet. Returns whether it has
    /// booted without using the override.
    pub async fn finish(
        &self,
        machine: &DeviceActionContext<'_>,
        ended: Result<bool, &JobError>,
    ) -> Result<bool, JobError> {
        let Some(BootOverrideReport {
            previous, previous_mode, is_permanent, is_unconfirmed, ..
        }) = self.first.clone()
        else {
            return Ok(false);
        };
        let has_acted = machine.current_job()?.has_logged_device_request();
        match ended {
            Ok(true) => {}
            Ok(false) => {
                if is_permanent {
                    machine.warn("its BMC has made the network boot Continuous; end that there");
                } else if let Some(previous) = previous {
                    machine.warn(format!("its earlier boot override is replaced: {previous}"));
                }
                return Ok(false);
            }
            // The master is handing the job over.
            Err(error) if error.outcome() == Outcome::Indeterminate && !has_acted => {
                return Ok(false);
            }
            Err(error) => machine.give_up(error).await?,
        }
        // A system that was installed in the new mode needs that mode to boot.
        let mode = previous_mode.filter(|_| ended.is_err());
        let revert = BootOverride::Revert { previous, mode, always: is_unconfirmed };
        let request = (DeviceActionRequest::Boot(revert), RESTORE_POLICY);
        let mut why = String::new();
        for nth in 1..=TRIES {
            let key = format!("boot-revert-{nth}");
            why = match machine
                .send_at_most_once(&key, request.clone(), machine.choose_sender_node())
                .await
            {
                Ok(answer) if answer.sent == DeviceRequestDeliveryStatus::Complete => {
                    return Ok(ended.is_ok() && parse_report(&answer).was_unused);
                }
                Ok(answer) => parse_report(&answer).failure.unwrap_or_default(),
                Err(error) => error.to_string(),
            };
        }
        machine.warn(format!("its next boot may still be from the network: {why}"));
        Ok(false)
    }
}

/// Some BMCs never clear `Once`, so only the old host key proves that the old system runs.
pub(super) fn report_unused(
    machine: &DeviceActionContext<'_>,
    status: &MachinePowerAndBootStatus,
) -> Result<(), JobError> {
    if status.login.is_ok() && status.host_key.is_none() && has_safe_defaults(machine.run) {
        return Err(JobError::failed(
            "it has not used the network boot, and has its old host key. Check that its firmware \
             allows PXE in this boot mode. A diskless machine needs no `boot`",
        ));
    }
    if status.host_key.is_none() {
        machine.warn("it has not used the network boot, and probably runs from its disk");
    }
    Ok(())
}
