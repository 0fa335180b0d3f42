//! Running a site's program for a device, and pinning the host key that a new installation brings.

use super::device_handle::{Delivery, DeviceHandle, REQUEST};
use super::preconditions;
use crate::JobError;
use serde_json::{Value, json};
use std::collections::BTreeMap;
use tiebeam_core::act::RequestPolicy;
use tiebeam_core::path::path;
use tiebeam_devices::act::DeviceRequest;
use tiebeam_devices::probe_protocol::SurveyKind;

/// Bytes of the output that the result has; the record has more.
const OUTPUT_BYTES: usize = 2000;

/// The act of `device_run`.
pub(super) async fn run(
    machine: &DeviceHandle<'_>,
    name: &str,
    job_output: &mut Value,
) -> Result<(), JobError> {
    let program = machine.registry.task("program", name)?;
    let rekeys = program.rekeys && machine.device.target.ssh.is_some();
    let mut boot = None;
    if rekeys {
        boot = machine.memoize("sight", machine.status()).await?.boot;
    }
    // A program's effects are unknown, so its end is never assumed.
    let request = (
        DeviceRequest::Program { program, words: BTreeMap::new() },
        RequestPolicy { expires: false, ..REQUEST },
    );
    let answer = machine.send("run", request, preconditions::gate(machine)).await?;
    let start = answer.output.floor_char_boundary(answer.output.len().saturating_sub(OUTPUT_BYTES));
    *job_output = json!({"by": name, "output": answer.output[start..]});
    match answer.sent {
        Delivery::All if rekeys => repin(machine, boot).await,
        Delivery::All => Ok(()),
        Delivery::InDoubt => Err(JobError::Indeterminate(answer.said)),
        Delivery::Nothing | Delivery::Some => Err(JobError::Failed(answer.said)),
    }
}

async fn repin(machine: &DeviceHandle<'_>, boot: Option<String>) -> Result<(), JobError> {
    let began_s = machine.mark("rekeying").await?;
    let key = machine.memoize("host-key", new_key(machine, boot, began_s)).await?;
    let is_registered =
        machine.run.world().latest_state().config.at(&["devices", machine.name()]).is_some();
    match key.filter(|_| is_registered) {
        Some(key) => {
            machine.run.set(&path(&["devices", machine.name(), "pins", "ssh"]), json!(key))?
        }
        None => machine.run.warn(format!("{} has shown no new host key", machine.name())),
    }
    Ok(())
}

/// The first host key other than the pinned one; `None` if the machine restarts with its old key.
async fn new_key(
    machine: &DeviceHandle<'_>,
    boot: Option<String>,
    began_s: u64,
) -> Result<Option<String>, JobError> {
    let mut stranger = machine.device.clone();
    stranger.target.bmc = None;
    let old = stranger.target.pins.ssh.take();
    let unpinned = DeviceHandle::new(machine.run, machine.registry, machine.call, &stranger);
    loop {
        let key = unpinned.poll(SurveyKind::Trust, &[]).await?.pins.ssh;
        if key.is_some() && key != old {
            return Ok(key);
        }
        let now = machine.status().await?.boot;
        if now.is_some() && now != boot || machine.now_s() >= began_s + machine.device.entry.up_s()
        {
            return Ok(None);
        }
        machine.pause(began_s).await?;
    }
}
