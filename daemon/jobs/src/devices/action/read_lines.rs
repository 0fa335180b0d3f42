//! Runs a program with `reads: lines`, such as `journalctl -f`. It changes nothing, so none of an
//! action's preconditions apply.

use super::action_context::{DeviceActionContext, DeviceRequestDeliveryStatus, EXTERNAL_POLICY};
use super::action_params::SharedArgs;
use super::preconditions;
use crate::JobError;
use serde_json::{Value, json};
use tiebeam_devices::probe_action_request::DeviceActionRequest;
use tiebeam_proto::phrases::LINES_COMMAND;

pub(super) async fn read_lines(machine: &DeviceActionContext<'_>) -> Result<Value, JobError> {
    let name = &machine.call.verb_name;
    let program = machine.registry.find_runnable_program("program", name)?;
    let words = program.bind(SharedArgs::read(machine.run.params()).with)?;
    let request = (DeviceActionRequest::Program { program, words }, EXTERNAL_POLICY);
    let choose = async {
        preconditions::check_permit_covers_device(machine)?;
        machine.choose_reader_node().await
    };
    let answer = machine.send_at_most_once(LINES_COMMAND, request, choose).await?;
    machine.ensure_not_stopped()?;
    match answer.sent {
        DeviceRequestDeliveryStatus::Complete => {
            Ok(json!({machine.name(): {"result": "ok", "by": name, "command": LINES_COMMAND}}))
        }
        _ => Err(JobError::Failed(format!("{}: {}", machine.name(), answer.message))),
    }
}
