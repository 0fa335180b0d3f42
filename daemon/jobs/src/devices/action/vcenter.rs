//! The requests to vCenter about a machine that is an ESXi host, for reboots and firmware updates.

use super::action_context::{
    DeviceActionContext, DeviceRequestDeliveryStatus, DeviceRequestResult, EXTERNAL_POLICY,
};
use super::poll_timer::{PollTimer, STALL_POLLS};
use super::preconditions::decline_if;
use crate::JobError;
use tiebeam_core::device_action_state::DeviceCommandExecutionFlags;
use tiebeam_devices::check::Failure;
use tiebeam_devices::check::kind::CheckKind;
use tiebeam_devices::probe_action_request::DeviceActionRequest;
use tiebeam_devices::probe_protocol::DeviceProbeOperation;
use tiebeam_devices::vcenter::VcenterHost;

/// The keys of the commands that enter and leave maintenance mode.
pub const ENTER: &str = "enter";
pub const EXIT: &str = "exit";

/// Asks vCenter for the status of the machine's ESXi host. Returns `None` if the device has no
/// `host` field.
pub async fn poll_host(
    machine: &DeviceActionContext<'_>,
) -> Result<Option<Result<VcenterHost, Failure>>, JobError> {
    let Some(host) = &machine.device.entry.host else { return Ok(None) };
    let (vcenter, name) = machine.registry.resolve_vcenter_host(host)?;
    let vcenter = DeviceActionContext::new(machine.run, machine.registry, machine.call, &vcenter);
    let mut found =
        vcenter.probe_once(DeviceProbeOperation::Hosts(Some(name)), &[CheckKind::Bmc]).await?;
    let failure = found.failures().next().cloned();
    Ok(Some(failure.map_or_else(|| Ok(found.hosts.pop().unwrap_or_default()), Err)))
}

/// Asks vCenter to enter or exit maintenance mode on the host. The request is idempotent, so it is
/// retried once.
pub async fn set_maintenance_mode(
    machine: &DeviceActionContext<'_>,
    key: &str,
    policy: DeviceCommandExecutionFlags,
) -> Result<DeviceRequestResult, JobError> {
    let (vcenter, host) = machine
        .registry
        .resolve_vcenter_host(machine.device.entry.host.as_deref().unwrap_or_default())?;
    let vcenter = DeviceActionContext::new(machine.run, machine.registry, machine.call, &vcenter);
    let request = (DeviceActionRequest::Maintenance { host, enters: key == ENTER }, policy);
    match vcenter.send_at_most_once(key, request.clone(), vcenter.choose_sender_node()).await? {
        answer if answer.sent == DeviceRequestDeliveryStatus::Complete => Ok(answer),
        _ => {
            vcenter
                .send_at_most_once(&format!("{key}-again"), request, vcenter.choose_sender_node())
                .await
        }
    }
}

/// Waits until the host is in maintenance mode. Stops early if `check` fails.
pub async fn wait_for_vm_evacuation(
    machine: &DeviceActionContext<'_>,
    vcenter_message: &str,
    check: &(dyn Fn() -> Result<(), JobError> + Sync),
) -> Result<(), JobError> {
    let mut wait = PollTimer::new(machine);
    let mut fewest = usize::MAX;
    let mut furthest = None;
    while let Some(polled) = poll_host(machine).await? {
        let state = match polled {
            Ok(host) if host.is_in_maintenance => break,
            Ok(VcenterHost { guests, failure, progress, .. }) => {
                // Restart the stall timer when a VM leaves or the task's progress rises. On vSAN,
                // the maintenance mode task still moves data after the last VM has left.
                if guests.len() < fewest || progress > furthest {
                    wait = PollTimer::new(machine);
                    fewest = fewest.min(guests.len());
                    furthest = furthest.max(progress);
                }
                let state = format!(
                    "VMs that vCenter has to move: {} ({:.200})",
                    guests.len(),
                    guests.join(", ")
                );
                decline_if(failure.map(|why| format!("{state}, and fails: {why}")))?;
                state
            }
            Err(failure) => failure.why,
        };
        decline_if(
            wait.has_elapsed_poll_intervals(STALL_POLLS)
                .then(|| format!("no maintenance mode: {state}. {vcenter_message}")),
        )?;
        wait.report_progress_and_sleep(0, &format!("{}: {state}", machine.name()))
            .await
            .and(check())?;
    }
    Ok(())
}

/// Takes the host out of maintenance mode, once vCenter reaches it.
pub async fn return_to_service(machine: &DeviceActionContext<'_>) -> Result<(), JobError> {
    machine.memoize("connected", wait_for_host(machine, false)).await?;
    set_maintenance_mode(machine, EXIT, EXTERNAL_POLICY).await?;
    machine.memoize("exited", wait_for_host(machine, true)).await
}

/// Waits until vCenter is connected to the host again. If `must_serve` is set, also waits until the
/// host has left maintenance mode.
async fn wait_for_host(
    machine: &DeviceActionContext<'_>,
    must_serve: bool,
) -> Result<(), JobError> {
    let wait = PollTimer::new(machine);
    loop {
        let why = match poll_host(machine).await? {
            Some(Err(failure)) if failure.is_permanent() || machine.call.is_forced => {
                return Err(JobError::Failed(failure.why));
            }
            Some(Err(failure)) => failure.why,
            Some(Ok(host)) if !host.is_connected => "vCenter does not reach the host".to_owned(),
            Some(Ok(host)) if must_serve && !host.is_in_service() => {
                let detail = host.failure.map(|why| format!(": {why}")).unwrap_or_default();
                format!("vCenter keeps the host in maintenance mode{detail}")
            }
            _ => return Ok(()),
        };
        if wait.has_elapsed_poll_intervals(STALL_POLLS) || machine.call.is_forced && !must_serve {
            return Err(JobError::Failed(why));
        }
        wait.report_progress_and_sleep(50, &format!("{}: {why}", machine.name())).await?;
    }
}
