//! Reads firmware inventories: of one machine during its update, and of a fleet for a table.

use crate::devices::act::device_handle::DeviceHandle;
use crate::devices::{params, survey};
use crate::{JobError, Run};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use tiebeam_core::declaration::Params;
use tiebeam_devices::cell::{CheckFailure, CheckFailureKind, TRIED_AGAIN};
use tiebeam_devices::check::Check;
use tiebeam_devices::entry::Device;
use tiebeam_devices::firmware::inventory::{Depth, Inventory, Item};
use tiebeam_devices::hostlist::fold;
use tiebeam_devices::probe_protocol::{DeviceReport, Survey, SurveyKind, System};
use tiebeam_devices::registry::Registry;

/// Devices that are looked at between two words of progress.
const AT_ONCE: usize = 200;
const WARNINGS_MAX: usize = 20;

#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct FirmwareStatus {
    /// The machine.
    pub system: System,
    /// The firmware.
    pub firmware: Inventory,
}

impl FirmwareStatus {
    fn of(mut finding: DeviceReport) -> Result<FirmwareStatus, CheckFailure> {
        finding.cells.remove(&Check::Bmc).transpose()?;
        let both = finding.systems.pop().zip(finding.firmware);
        let (system, firmware) =
            both.ok_or_else(|| CheckFailureKind::Skipped.because("it has no BMC with Redfish"))?;
        Ok(FirmwareStatus { system, firmware })
    }

    /// Whether the BMC says this word of the power.
    pub fn has_power(&self, word: &str) -> bool {
        self.system.power.as_deref() == Some(word)
    }

    /// The reason why the machine is busy: its BMC has an open task, or its self-test runs.
    pub fn busy_reason(&self) -> Option<String> {
        self.firmware.busy_reason().or(self
            .system
            .starting
            .as_ref()
            .map(|step| format!("it is starting ({step})")))
    }

    /// The items that `targets` names, or why there are none.
    pub fn items(&self, params: &Params) -> Result<Vec<&Item>, String> {
        let wanted = params::texts(params, "targets");
        let all = &self.firmware.items;
        let items = Vec::from_iter(
            all.iter().filter(|item| wanted.is_empty() || item.is_named_by(&wanted)),
        );
        match () {
            () if all.is_empty() => {
                Err(self.firmware.obstacle.clone().unwrap_or("it lists no firmware".into()))
            }
            () if items.is_empty() => Err(self.no_such_target()),
            () => Ok(items),
        }
    }

    /// The refusal of an unknown target.
    pub fn no_such_target(&self) -> String {
        let known = Vec::from_iter(self.firmware.items.iter().map(|item| item.target.as_str()));
        format!("it has no such target, only {:.400}", known.join(", "))
    }
}

/// Whether looking again is of no use, and would only send a password where it does not belong.
pub fn is_lasting(failure: &CheckFailure) -> bool {
    match failure.fault {
        // A BMC that restarts closes its port.
        CheckFailureKind::Refused => {
            !failure.why.contains("closed") && !failure.why.contains(TRIED_AGAIN)
        }
        fault => matches!(fault, CheckFailureKind::Changed | CheckFailureKind::Skipped),
    }
}

/// One fresh look.
pub async fn one(
    machine: &DeviceHandle<'_>,
    depth: Depth,
) -> Result<Result<FirmwareStatus, CheckFailure>, JobError> {
    Ok(FirmwareStatus::of(machine.poll(SurveyKind::Firmware(depth), &[Check::Bmc]).await?))
}

/// A full look at each device, in their order.
pub async fn all(
    run: &Run,
    registry: &Registry,
    devices: &[Device],
) -> Result<Vec<Result<FirmwareStatus, String>>, JobError> {
    let question = SurveyKind::Firmware(Depth::Full);
    let base = Survey { timeout_s: question.seconds(), question, ..Survey::default() };
    let mut seen = Vec::new();
    for some in devices.chunks(AT_ONCE) {
        let done = seen.len();
        let count = devices.len();
        run.progress(done, count, &format!("{done} of {count} BMCs read"));
        let mut found = survey::devices(run, registry, some, &base, &|_| vec![Check::Bmc]).await;
        run.ensure_not_stopped()?;
        let findings = some.iter().map(|one| found.remove(&one.target.name).unwrap_or_default());
        seen.extend(
            findings
                .map(|finding| FirmwareStatus::of(finding).map_err(|failure| failure.to_string())),
        );
    }
    let mut warnings = BTreeMap::<&str, Vec<&str>>::new();
    for (device, seen) in devices.iter().zip(&seen) {
        if let Ok(FirmwareStatus { firmware: Inventory { warning: Some(text), .. }, .. }) = seen {
            warnings.entry(text).or_default().push(&device.target.name);
        }
    }
    for (text, names) in warnings.into_iter().take(WARNINGS_MAX) {
        run.warn(format!("{:.300}: {text}", fold(names)));
    }
    Ok(seen)
}
