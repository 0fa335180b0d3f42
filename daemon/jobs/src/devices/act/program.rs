//! Running a site's program for a device, and pinning the host key that a new installation brings.

use super::machine::{Machine, REQUEST, Sent};
use super::rules;
use crate::JobError;
use serde_json::{Value, json};
use std::collections::BTreeMap;
use tiebeam_core::act::Terms;
use tiebeam_core::path::path;
use tiebeam_devices::act::Step;
use tiebeam_devices::order::Question;

/// Bytes of the output that the result has; the record has more.
const OUTPUT_BYTES: usize = 2000;

/// The act of `device_run`.
pub(super) async fn run(
    machine: &Machine<'_>,
    name: &str,
    told: &mut Value,
) -> Result<(), JobError> {
    let program = machine.registry.task("program", name)?;
    let rekeys = program.rekeys && machine.device.target.ssh.is_some();
    let mut boot = None;
    if rekeys {
        boot = machine.decided("sight", machine.sight()).await?.boot;
    }
    // Nobody knows what a program has set in motion, so its end is never taken for granted.
    let request =
        (Step::Program { program, words: BTreeMap::new() }, Terms { expires: false, ..REQUEST });
    let answer = machine.send("run", request, rules::gate(machine)).await?;
    let start = answer.output.floor_char_boundary(answer.output.len().saturating_sub(OUTPUT_BYTES));
    *told = json!({"by": name, "output": answer.output[start..]});
    match answer.sent {
        Sent::All if rekeys => repin(machine, boot).await,
        Sent::All => Ok(()),
        Sent::InDoubt => Err(JobError::Indeterminate(answer.said)),
        Sent::Nothing | Sent::Some => Err(JobError::Failed(answer.said)),
    }
}

async fn repin(machine: &Machine<'_>, boot: Option<String>) -> Result<(), JobError> {
    let began_s = machine.mark("rekeying").await?;
    let key = machine.decided("host-key", new_key(machine, boot, began_s)).await?;
    let is_registered =
        machine.run.world().newest().config.at(&["devices", machine.name()]).is_some();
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
    machine: &Machine<'_>,
    boot: Option<String>,
    began_s: u64,
) -> Result<Option<String>, JobError> {
    let mut stranger = machine.device.clone();
    stranger.target.bmc = None;
    let old = stranger.target.pins.ssh.take();
    let unpinned = Machine::new(machine.run, machine.registry, machine.call, &stranger);
    loop {
        let key = unpinned.look(Question::Trust, &[]).await?.pins.ssh;
        if key.is_some() && key != old {
            return Ok(key);
        }
        let now = machine.sight().await?.boot;
        if now.is_some() && now != boot || machine.now_s() >= began_s + machine.device.entry.up_s()
        {
            return Ok(None);
        }
        machine.pause(began_s).await?;
    }
}
