//! Spares the machines that a person has put aside, by a hold or by a reason in Slurm. A selector
//! or an alert includes them by accident.

use super::action_context::DeviceActionContext;
use super::action_params::{SharedArgs, selects_single_device};
use super::slurm_survey;
use crate::devices::shared_params::{DEVICES, device_selectors};
use crate::shared::batch_limits::{Work, has_safe_defaults};
use crate::{JobError, Run};
use serde::{Deserialize, Serialize};
use serde_json::json;
use std::collections::BTreeMap;
use tiebeam_core::State;
use tiebeam_core::job::declaration::Params;
use tiebeam_devices::check::Failure;
use tiebeam_devices::config::Device;
use tiebeam_devices::duplicates;
use tiebeam_devices::hold::Hold;
use tiebeam_devices::hostlist::compress_names;
use tiebeam_devices::selector::{SINFO, split_selectors};
use tiebeam_proto::Outcome;

/// The output of the error that declines such a machine.
const MARK: &str = "put aside";

/// Which machines a call leaves alone.
#[derive(Clone, Copy, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum Spared {
    #[default]
    None,
    Held,
    HeldOrDrained,
}

impl Spared {
    pub fn by_selectors(params: &Params) -> Spared {
        match () {
            () if selects_single_device(params) => Spared::None,
            () if split_selectors(&device_selectors(params)).any(|it| it == SINFO) => Spared::Held,
            () => Spared::HeldOrDrained,
        }
    }

    fn by_action(machine: &DeviceActionContext<'_>) -> Result<Spared, JobError> {
        let DeviceActionContext { run, registry, call, .. } = machine;
        let job = machine.current_job()?;
        // The steps of a firmware update work on one `device`, which its rollout has checked.
        let selects = run.params().contains_key(DEVICES.name);
        if !selects || !has_safe_defaults(run) || call.work() == Work::PowerOff {
            return Ok(Spared::None);
        }
        if let Some(name) = SharedArgs::read(run.params()).rule {
            let tests_reason = registry.find_advice_rule(name)?.tests_reason();
            return Ok(if tests_reason { Spared::Held } else { Spared::HeldOrDrained });
        }
        let state = run.environment().latest_state();
        let parent = job.record.part_of().and_then(|(id, _)| state.live_job(id));
        let parent = parent.filter(|parent| parent.record.name == job.record.name);
        Ok(Spared::by_selectors(parent.map_or(run.params(), |it| &it.record.parameters)))
    }

    /// Why each of these machines is put aside, or why Slurm does not tell.
    pub async fn find(
        self,
        run: &Run,
        devices: &[Device],
    ) -> BTreeMap<String, Result<String, Failure>> {
        let mut found = BTreeMap::new();
        if self == Spared::HeldOrDrained {
            found = slurm_survey::lasting_reasons(run, devices).await;
        }
        let state = run.environment().latest_state();
        for name in devices.iter().map(|it| &it.target.name).filter(|_| self != Spared::None) {
            found.extend(hold_of(&state, name).map(|why| (name.clone(), Ok(why))));
        }
        found
    }

    /// Why this machine is known to be put aside.
    pub async fn reason(self, run: &Run, device: &Device) -> Option<String> {
        let found = Box::pin(self.find(run, std::slice::from_ref(device))).await;
        found.into_values().next()?.ok()
    }
}

fn hold_of(state: &State, name: &str) -> Option<String> {
    Some(format!("it is {}", Hold::for_device(&state.config, name)?.user_hold()?))
}

pub(crate) fn explain(why: &str) -> String {
    format!("{why}. To act on it anyway, name it alone")
}

fn decline(text: String) -> JobError {
    JobError::Partly { outcome: Outcome::Declined, text, output: json!(MARK) }
}

pub(super) fn is_cause_of(error: &JobError) -> bool {
    error.partial_output().is_some_and(|output| output == MARK)
}

/// Declines a held machine, under any of its names. It needs no probe, so it can directly precede a
/// request.
pub(super) fn check_holds(machine: &DeviceActionContext<'_>) -> Result<(), JobError> {
    let state = machine.run.environment().latest_state();
    let mut names = duplicates::other_names(&state.config, machine.name());
    names.insert(0, machine.name());
    match names.into_iter().find_map(|name| hold_of(&state, name)) {
        Some(why) if Spared::by_action(machine)? != Spared::None => Err(decline(why)),
        _ => Ok(()),
    }
}

pub(super) async fn check_slurm(machine: &DeviceActionContext<'_>) -> Result<(), JobError> {
    if Spared::by_action(machine)? != Spared::HeldOrDrained {
        return Ok(());
    }
    let found = slurm_survey::lasting_reasons(machine.run, std::slice::from_ref(machine.device));
    let found = Box::pin(found).await.into_values().next();
    machine.ensure_not_stopped()?;
    match found {
        Some(Ok(why)) => Err(decline(explain(&why))),
        Some(Err(failure)) if !SharedArgs::read(machine.run.params()).busy => {
            Err(JobError::Declined(format!(
                "Slurm does not say whether it is put aside ({}); `busy` passes that",
                failure.why
            )))
        }
        _ => Ok(()),
    }
}

pub(crate) fn warn_of<'a>(run: &Run, names: impl IntoIterator<Item = &'a str>) {
    let names = compress_names(names);
    if !names.is_empty() {
        run.warn(format!("{names:.300}: left alone, for a hold or a reason in Slurm"));
    }
}
