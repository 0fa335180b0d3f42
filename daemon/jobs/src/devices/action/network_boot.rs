//! `boot: network`. The override must not outlive its job, because a later, ordinary reboot would
//! then reinstall the machine.

use super::action_context::{
    DeviceActionContext, DeviceRequestDeliveryStatus, DeviceRequestResult, EXTERNAL_POLICY,
    RESTORE_POLICY,
};
use super::{action_params, preconditions};
use crate::JobError;
use tiebeam_devices::probe_action_request::{
    BootOverride, BootOverrideReport, DeviceActionRequest,
};
use tiebeam_proto::Outcome;

/// A request may be repeated if its node died, because it does the same each time.
const TRIES: u32 = 2;

fn parse_report(answer: &DeviceRequestResult) -> BootOverrideReport {
    serde_json::from_str(&answer.output).unwrap_or_else(|_| BootOverrideReport {
        failure: Some(answer.message.clone()),
        ..BootOverrideReport::default()
    })
}

/// The report of the first request that may have set the override.
#[derive(Default)]
pub(super) struct NetworkBoot(Option<BootOverrideReport>);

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
    pub async fn set(
        &mut self,
        machine: &DeviceActionContext<'_>,
        step: &str,
    ) -> Result<(), JobError> {
        let uefi = action_params::SharedArgs::read(machine.run.params())
            .boot_mode
            .map(|mode| mode == "uefi");
        let request = (DeviceActionRequest::Boot(BootOverride::Network { uefi }), EXTERNAL_POLICY);
        let mut why = String::new();
        for nth in 1..=TRIES {
            let sender = preconditions::prepare_send_and_choose_node(machine);
            let key = format!("{step}-boot-{nth}");
            let answer = machine.send_at_most_once(&key, request.clone(), sender).await?;
            let report = parse_report(&answer);
            if answer.sent != DeviceRequestDeliveryStatus::NotSent {
                self.0.get_or_insert(report.clone()).is_permanent |= report.is_permanent;
            }
            let Some(failure) = report.failure else { return Ok(()) };
            why = failure;
        }
        Err(JobError::Failed(format!("the network boot cannot be set: {why}")))
    }

    /// Takes the override back if it is left. `ended` says whether the machine is known to have
    /// booted. Before that, its firmware may not have read the override yet.
    pub async fn finish(
        self,
        machine: &DeviceActionContext<'_>,
        ended: Result<bool, &JobError>,
    ) -> Result<(), JobError> {
        let Some(BootOverrideReport { previous, previous_mode, is_permanent, .. }) = self.0 else {
            return Ok(());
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
                return Ok(());
            }
            // The master is handing the job over.
            Err(error) if error.outcome() == Outcome::Indeterminate && !has_acted => return Ok(()),
            Err(error) => machine.give_up(error).await?,
        }
        // A system that was installed in the new mode needs that mode to boot.
        let mode = previous_mode.filter(|_| ended.is_err());
        let request =
            (DeviceActionRequest::Boot(BootOverride::Revert { previous, mode }), RESTORE_POLICY);
        let mut why = String::new();
        for nth in 1..=TRIES {
            let key = format!("boot-revert-{nth}");
            why = match machine
                .send_at_most_once(&key, request.clone(), machine.choose_sender_node())
                .await
            {
                Ok(answer) if answer.sent == DeviceRequestDeliveryStatus::Complete => {
                    if ended.is_ok() && parse_report(&answer).was_unused {
                        machine.warn(
                            "it has not used the network boot, and probably runs from its disk",
                        );
                    }
                    return Ok(());
                }
                Ok(answer) => parse_report(&answer).failure.unwrap_or_default(),
                Err(error) => error.to_string(),
            };
        }
        machine.warn(format!("its next boot may still be from the network: {why}"));
        Ok(())
    }
}
