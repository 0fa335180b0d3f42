//! Flashes one image on one target, as short requests with polls between them.
//!
//! The job runs `preflight`, has the BMC `write` the image, `restart`s what needs that, and has the
//! version `confirm`ed. The `operation` is what these steps share.

mod confirm;
mod operation;
mod preflight;
mod restart;
mod write;

pub use operation::receipt;
pub use preflight::first_poll;

use super::options::{self, CALL};
use super::references;
use crate::devices::act::device_handle::{Delivery, DeviceHandle, GAVE_UP, RESTORING};
use crate::firmware::row_result::RowResult;
use crate::{JobError, Run};
use operation::Operation;
use serde_json::{Value, json};
use tiebeam_devices::act::{DeviceRequest, Update};
use tiebeam_devices::firmware::image::Restart;
use tiebeam_devices::registry::Registry;
use tiebeam_proto::Outcome;

/// The function of `firmware_flash`.
pub async fn run(run: Run) -> Result<Value, JobError> {
    let (mut registry, device) = options::device(&run.state(), run.params())?;
    let image = references::image(&run.state(), run.params())?;
    if image.restart() == Restart::Outlet {
        registry = Registry::of(&run.state().config).around(&device);
    }
    let machine = DeviceHandle::new(&run, &registry, &CALL, &device);
    let mut output = json!({"to": image.version});
    let ended = async {
        let ends_s = machine.mark("began").await? + options::limit_s(run.params());
        let before = machine.memoize("before", preflight::preflight(&machine, &image)).await?;
        output["from"] = json!(before.item.version);
        if image.is_run_by(&before.item.version) && !run.flag("same", false) {
            return Ok(RowResult::Already);
        }
        let mut operation = Operation::new(&machine, &image, before, ends_s);
        let ended = match Box::pin(steps(&mut operation)).await {
            Ok(version) => Ok(version),
            Err(error) => Err(settle(&operation, error).await?),
        };
        (output["task"], output["attempts"]) = (json!(operation.task), json!(operation.attempts));
        output["to"] = json!(ended?);
        Ok(RowResult::Updated)
    };
    let error: JobError = match ended.await {
        Ok(result) => {
            output["result"] = json!(result);
            return Ok(output);
        }
        Err(error) => error,
    };
    let (outcome, result) = match (error.outcome(), machine.job()?.has_acted()) {
        (Outcome::Indeterminate, true) => (Outcome::Indeterminate, RowResult::Unknown),
        (_, true) => (Outcome::Failed, RowResult::Failed),
        (stop @ (Outcome::Cancelled | Outcome::Timeout), _) => (stop, RowResult::NotRun),
        (Outcome::Conflict, _) => (Outcome::Conflict, RowResult::Declined),
        _ => (Outcome::Declined, RowResult::Declined),
    };
    output["result"] = json!(result);
    Err(JobError::Partly { outcome, text: error.to_string(), output })
}

async fn steps(operation: &mut Operation<'_>) -> Result<String, JobError> {
    Box::pin(write::write(operation)).await?;
    Box::pin(restart::restart(operation)).await?;
    let version = match Box::pin(confirm::confirm(operation)).await {
        Err(error) if error.outcome() != Outcome::Failed => return Err(error),
        definite => definite,
    };
    operation.may_write = false;
    Box::pin(confirm::wait_for_vcenter(operation)).await?;
    if let Err(error) = Box::pin(restart::leave_as_found(operation)).await {
        operation.machine.run.warn(error.to_string());
    }
    version
}

/// The end of a job that cannot go on, by what the BMC may still do with the image.
async fn settle(operation: &Operation<'_>, error: JobError) -> Result<JobError, JobError> {
    let machine = operation.machine;
    let is_definite = matches!(error.outcome(), Outcome::Failed | Outcome::Declined);
    if !operation.may_write || is_definite && !operation.is_staged {
        return Ok(error);
    }
    let is_stopped = machine.run.stop_reason().is_some();
    // No later run may restart a machine for an image that was withdrawn.
    let (_, why): (Outcome, String) =
        machine.memoize(GAVE_UP, async { Ok((error.outcome(), error.to_string())) }).await?;
    let why = if operation.may_be_off { format!("{why}; it may be left off") } else { why };
    let mut said = "it named no task".to_owned();
    let mut is_staged = operation.is_staged;
    if let Some(task) =
        operation.task.clone().filter(|_| operation.is_staged || is_stopped && !operation.was_down)
    {
        let step = DeviceRequest::Update(Update::Withdraw { task });
        let answer = machine.send("withdraw", (step, RESTORING), machine.sending_member()).await?;
        if answer.sent == Delivery::All {
            let text = format!("{why}; the task that waited in the BMC is deleted");
            return Ok(if (operation.may_be_off || operation.may_go_down) && !is_definite {
                JobError::Indeterminate(text)
            } else {
                JobError::Failed(text)
            });
        }
        // The deletion is only sent for a task that waits.
        let receipt = operation::receipt(&answer);
        (said, is_staged) = (receipt.said, is_staged || receipt.status.is_some());
    }
    Ok(JobError::Indeterminate(match is_staged {
        true => {
            format!("{why}; the next restart will write the image, since the BMC keeps it ({said})")
        }
        false if is_stopped => {
            format!("{why}; the BMC goes on, and device_return tells what came of it")
        }
        false => why,
    }))
}
