//! Flashes one image to one firmware target, using short BMC requests with polls between them.
//!
//! The steps are `preflight`, `write_image` (the BMC writes the image), `restart` (if needed) and
//! `confirm_version`. `flash_state` holds the state that the steps share.

mod confirm_version;
mod flash_state;
mod preflight;
mod restart;
mod write_image;

pub use flash_state::parse_update_response;
pub use preflight::poll_full_inventory;

use super::image_and_plan_lookup;
use super::shared_job_params::{self, ACT_PARAMS};
use crate::devices::action::action_context::{
    DeviceActionContext, DeviceRequestDeliveryStatus, GAVE_UP_KEY, RESTORE_POLICY,
};
use crate::firmware::target_result::FirmwareTargetOutcome;
use crate::{JobError, Run};
use flash_state::FirmwareFlashState;
use serde::Serialize;
use serde_json::{Value, json};
use tiebeam_devices::firmware::image::FirmwareRestartKind;
use tiebeam_devices::probe_action_request::{BmcFirmwareUpdateOperation, DeviceActionRequest};
use tiebeam_devices::registry::DeviceRegistry;
use tiebeam_proto::Outcome;

/// The output of `firmware_flash`.
#[derive(Default, Serialize)]
struct FirmwareFlashOutput {
    result: FirmwareTargetOutcome,
    #[serde(skip_serializing_if = "Option::is_none")]
    from: Option<String>,
    to: String,
    /// The BMC task and the errors of the write attempts. `None` if the job ended before its first
    /// attempt.
    #[serde(flatten)]
    write: Option<FirmwareWriteAttemptsOutput>,
}

#[derive(Serialize)]
struct FirmwareWriteAttemptsOutput {
    task: Option<String>,
    attempts: Vec<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    not_back: Option<String>,
}

/// The job function of `firmware_flash`.
pub async fn run_flash_job(run: Run) -> Result<Value, JobError> {
    let (mut registry, device) = shared_job_params::resolve_device(&run.state(), run.params())?;
    let image = image_and_plan_lookup::find_image(&run.state(), run.params())?;
    if image.required_restart() == FirmwareRestartKind::Outlet {
        registry =
            DeviceRegistry::from_config(&run.state().config).retain_devices_sharing_pdus(&device);
    }
    let machine = DeviceActionContext::new(&run, &registry, &ACT_PARAMS, &device);
    let mut output =
        FirmwareFlashOutput { to: image.version.clone(), ..FirmwareFlashOutput::default() };
    let ended = async {
        let ends_s = machine.memoize_cluster_time("began").await?
            + shared_job_params::flash_limit_s(run.params());
        let before =
            machine.memoize("before", preflight::run_preflight_checks(&machine, &image)).await?;
        output.from = Some(before.item.version.clone());
        if image.matches_version(&before.item.version)
            && !shared_job_params::InheritedArgs::read(run.params()).same
        {
            return Ok(FirmwareTargetOutcome::Already);
        }
        let mut operation = FirmwareFlashState::new(&machine, &image, before, ends_s);
        let ended = match Box::pin(write_restart_and_confirm(&mut operation)).await {
            Ok(version) => Ok(version),
            Err(error) => Err(abort_flash(&operation, error).await?),
        };
        output.write = Some(FirmwareWriteAttemptsOutput {
            task: operation.task,
            attempts: operation.attempts,
            not_back: operation.not_back,
        });
        output.to = ended?;
        Ok(FirmwareTargetOutcome::Updated)
    };
    let error: JobError = match ended.await {
        Ok(result) => return Ok(json!(FirmwareFlashOutput { result, ..output })),
        Err(error) => error,
    };
    let (outcome, result) =
        match (error.outcome(), machine.current_job()?.has_logged_device_request()) {
            (Outcome::Indeterminate, true) => {
                (Outcome::Indeterminate, FirmwareTargetOutcome::Unknown)
            }
            (_, true) => (Outcome::Failed, FirmwareTargetOutcome::Failed),
            (stop @ (Outcome::Cancelled | Outcome::Timeout), _) => {
                (stop, FirmwareTargetOutcome::NotRun)
            }
            (Outcome::Conflict, _) => (Outcome::Conflict, FirmwareTargetOutcome::Declined),
            _ => (Outcome::Declined, FirmwareTargetOutcome::Declined),
        };
    let output = json!(FirmwareFlashOutput { result, ..output });
    Err(JobError::Partly { outcome, text: error.to_string(), output })
}

async fn write_restart_and_confirm(
    operation: &mut FirmwareFlashState<'_>,
) -> Result<String, JobError> {
    Box::pin(write_image::write_image(operation)).await?;
    operation.begin_restart_limit().await?;
    Box::pin(restart::restart_if_needed(operation)).await?;
    let version = match Box::pin(confirm_version::confirm_version(operation)).await {
        Err(error) if error.outcome() != Outcome::Failed => return Err(error),
        definite => definite,
    };
    operation.may_write = false;
    operation.not_back = Box::pin(confirm_version::wait_until_back(operation)).await?;
    if let Some(why) = &operation.not_back {
        operation.machine.run.warn(format!("it is not back after up_s: {why}"));
    }
    if let Err(error) = Box::pin(restart::restore_power_state(operation)).await {
        operation.machine.run.warn(error.to_string());
    }
    version
}

/// Cleans up after a failed step. Returns the job's final error, which depends on whether the BMC
/// may still write the image.
async fn abort_flash(
    operation: &FirmwareFlashState<'_>,
    error: JobError,
) -> Result<JobError, JobError> {
    let machine = operation.machine;
    let is_definite = matches!(error.outcome(), Outcome::Failed | Outcome::Declined);
    if !operation.may_write || is_definite && !operation.is_staged {
        return Ok(error);
    }
    let is_stopped = machine.run.stop_reason().is_some();
    // Record the abort before removing the image from the BMC. A rerun of the job function then
    // ends with the same error. Otherwise it could resume the update, and restart the machine to
    // activate an image that is gone.
    let (_, why): (Outcome, String) =
        machine.memoize(GAVE_UP_KEY, async { Ok((error.outcome(), error.to_string())) }).await?;
    let why = if operation.may_be_off { format!("{why}; it may be left off") } else { why };
    let mut message = "it named no task".to_owned();
    let mut is_staged = operation.is_staged;
    if let Some(task) =
        operation.task.clone().filter(|_| operation.is_staged || is_stopped && !operation.was_down)
    {
        let step = DeviceActionRequest::Update(BmcFirmwareUpdateOperation::Withdraw { task });
        let answer = machine
            .send_at_most_once("withdraw", (step, RESTORE_POLICY), machine.choose_sender_node())
            .await?;
        if answer.sent == DeviceRequestDeliveryStatus::Complete {
            let text = format!("{why}; the task that waited in the BMC is deleted");
            return Ok(if (operation.may_be_off || operation.may_go_down) && !is_definite {
                JobError::Indeterminate(text)
            } else {
                JobError::Failed(text)
            });
        }
        // Deleting the BMC's update task failed. The node sends the HTTP DELETE only for a task
        // that is waiting for a restart. If the result has any HTTP status, the DELETE was sent, so
        // the BMC holds the image and will write it at the next restart.
        let receipt = flash_state::parse_update_response(&answer);
        (message, is_staged) = (receipt.said, is_staged || receipt.status.is_some());
    }
    Ok(JobError::Indeterminate(match is_staged {
        true => {
            format!(
                "{why}; the next restart will write the image, since the BMC keeps it ({message})"
            )
        }
        false if is_stopped => {
            format!("{why}; the BMC goes on, and device_return reports the result")
        }
        false => why,
    }))
}
