//! What declines a whole machine, alike in the plan and before each image.

use super::look::Seen;
use crate::devices::act::machine::Machine;
use crate::devices::{given, survey};
use crate::{JobError, Run};
use serde_json::Value;
use std::collections::BTreeMap;
use tiebeam_core::State;
use tiebeam_core::declaration::Params;
use tiebeam_devices::entry::Device;
use tiebeam_devices::hold::Hold;
use tiebeam_devices::order::{Question, Survey};
use tiebeam_devices::registry::Registry;
use tiebeam_devices::table::Query;
use tiebeam_proto::RpcError;

/// Why a BMC gets no image now.
pub fn of_bmc(Seen { firmware, .. }: &Seen, params: &Params) -> Option<String> {
    let defect = firmware.defect.as_ref().filter(|_| !given::flag(params, "unhealthy"));
    let defect = defect.map(|what| format!("{what}; `unhealthy: true` passes that"));
    firmware.obstacle.clone().or(firmware.unrest()).or(defect)
}

/// Why a user's update does not get a device. The hold of a job that has ended is taken over.
pub fn of_hold(state: &State, device: &str, user: &str) -> Option<String> {
    let hold = Hold::on(&state.config, device)?;
    let is_live =
        hold.job.as_ref().and_then(|job| state.live_job(job)).is_some_and(|job| !job.has_ended());
    let other = hold.personal().filter(|person| person.by != user).or(is_live.then_some(&hold))?;
    Some(format!("{device} is {other}"))
}

/// The checks of `require`.
pub fn required(registry: &Registry, params: &Params) -> Result<Option<Query>, RpcError> {
    let checks = Some(given::texts(params, "require")).filter(|checks| !checks.is_empty());
    let query = checks.map(|checks| Query::read(registry, &checks, &Value::Null));
    query.transpose().map_err(|error| error.field("require"))
}

/// Why `require` is not met, by device.
pub async fn unmet(
    run: &Run,
    registry: &Registry,
    devices: &[Device],
) -> Result<BTreeMap<String, String>, JobError> {
    let Some(query) = required(registry, run.params())? else { return Ok(BTreeMap::new()) };
    let base = Survey { timeout_s: Question::Checks.seconds(), ..Survey::default() };
    let looks = survey::for_table(run, registry, (&query, devices), &base, BTreeMap::new());
    let table = query.table(devices, Box::pin(looks).await, |_, _| {});
    let unmet = table["rows"].as_array().into_iter().flatten().filter_map(|row| {
        let counted = ["jobs", "users"].into_iter().find(|key| row[key].as_u64() > Some(0));
        let why =
            row["why"].as_str().map(str::to_owned).or(counted.map(|key| format!("it has {key}")))?;
        Some((row["device"].as_str()?.to_owned(), format!("`require` is not met: {why}")))
    });
    Ok(unmet.collect())
}

/// Declines one machine that does not meet `require`.
pub async fn check_required(machine: &Machine<'_>) -> Result<(), JobError> {
    let unmet = unmet(machine.run, machine.registry, std::slice::from_ref(machine.device)).await?;
    machine
        .go_on()
        .and(unmet.into_values().next().map_or(Ok(()), |why| Err(JobError::Declined(why))))
}
