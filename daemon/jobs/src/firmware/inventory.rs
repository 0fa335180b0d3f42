//! Polls firmware inventories from BMCs: for one machine during its update, or for many machines at
//! once.

use super::{device_filter, shared_job_params};
use crate::devices::action::action_context::DeviceActionContext;
use crate::devices::probe_requests;
use crate::{JobError, Run};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use tiebeam_core::job::declaration::Params;
use tiebeam_devices::check::kind::CheckKind;
use tiebeam_devices::check::{Failure, FailureKind};
use tiebeam_devices::config::Device;
use tiebeam_devices::firmware::bmc_inventory::{
    BmcFirmwareInventory, FirmwareInventoryItem, FirmwarePollDepth,
};
use tiebeam_devices::hostlist::compress_names;
use tiebeam_devices::inventory::xname;
use tiebeam_devices::probe_protocol::{
    BmcComputerSystem, DeviceCheckReport, DevicePollRequest, DeviceProbeOperation,
};
use tiebeam_devices::registry::DeviceRegistry;
use tiebeam_proto::phrases::{NO_REDFISH, NO_SUCH_TARGET};

/// Number of devices that are polled between two progress reports.
const BATCH_SIZE: usize = 200;
const WARNINGS_MAX: usize = 20;

#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct BmcFirmwarePollResult {
    /// The machine's identity and power state.
    pub system: BmcComputerSystem,
    /// The installed firmware and the BMC's update tasks.
    pub firmware: BmcFirmwareInventory,
}

impl BmcFirmwarePollResult {
    fn from_report(
        device: &Device,
        mut report: DeviceCheckReport,
    ) -> Result<BmcFirmwarePollResult, Failure> {
        report.cells.remove(&CheckKind::Bmc).transpose()?;
        let both = report.systems.pop().zip(report.firmware);
        let (mut system, firmware) =
            both.ok_or_else(|| FailureKind::Skipped.into_failure(format!("it has {NO_REDFISH}")))?;
        // A site may use the label `type` for its own words, which no image knows.
        let is_known =
            |it: &&str| xname::device_types().any(|known| known.eq_ignore_ascii_case(it));
        system.device_type = device_filter::device_type(device).filter(is_known).map(str::to_owned);
        Ok(BmcFirmwarePollResult { system, firmware })
    }

    /// Whether the BMC reports this power state.
    pub fn has_power_state(&self, state: &str) -> bool {
        self.system.power.as_deref() == Some(state)
    }

    /// The reason why the machine is busy: its BMC has an unfinished task, or the power-on
    /// self-test is running.
    pub fn busy_reason(&self) -> Option<String> {
        self.firmware.busy_reason().or(self
            .system
            .starting
            .as_ref()
            .map(|step| format!("it is starting ({step})")))
    }

    pub fn versions_by_target(&self) -> serde_json::Value {
        self.firmware.items.iter().map(|item| (&item.target, item.version.as_str())).collect()
    }

    /// Returns the firmware items that the parameter `targets` selects, or the reason why there are
    /// none.
    pub fn selected_firmware_items(
        &self,
        params: &Params,
    ) -> Result<Vec<&FirmwareInventoryItem>, String> {
        let wanted = shared_job_params::SharedArgs::read(params).targets.to_vec();
        let all = &self.firmware.items;
        let items = Vec::from_iter(
            all.iter().filter(|item| wanted.is_empty() || item.matches_name_patterns(&wanted)),
        );
        match () {
            () if all.is_empty() => {
                Err(self.firmware.obstacle.clone().unwrap_or("it lists no firmware".into()))
            }
            () if items.is_empty() => Err(self.unknown_target_message()),
            () => Ok(items),
        }
    }

    /// The error message for an unknown target.
    pub fn unknown_target_message(&self) -> String {
        let known = Vec::from_iter(self.firmware.items.iter().map(|item| item.target.as_str()));
        format!("it has {NO_SUCH_TARGET}, only {:.400}", known.join(", "))
    }
}

/// Polls the firmware status of one machine.
pub async fn poll_firmware_status(
    machine: &DeviceActionContext<'_>,
    depth: FirmwarePollDepth,
) -> Result<Result<BmcFirmwarePollResult, Failure>, JobError> {
    Ok(BmcFirmwarePollResult::from_report(
        machine.device,
        machine.probe_once(DeviceProbeOperation::Firmware(depth), &[CheckKind::Bmc]).await?,
    ))
}

/// Reads the full inventory of each device. The results are in the order of `devices`.
pub async fn poll_fleet_firmware(
    run: &Run,
    registry: &DeviceRegistry,
    devices: &[Device],
) -> Result<Vec<Result<BmcFirmwarePollResult, String>>, JobError> {
    let question = DeviceProbeOperation::Firmware(FirmwarePollDepth::Full);
    let base = DevicePollRequest {
        timeout_s: question.timeout_s(),
        question,
        ..DevicePollRequest::default()
    };
    let mut statuses = Vec::new();
    for batch in devices.chunks(BATCH_SIZE) {
        let done = statuses.len();
        let count = devices.len();
        run.report_progress(done, count, &format!("{done} of {count} BMCs read"));
        let mut found =
            probe_requests::probe_devices(run, registry, batch, &base, &|_| vec![CheckKind::Bmc])
                .await;
        run.ensure_not_stopped()?;
        statuses.extend(batch.iter().map(|one| {
            let report = found.remove(&one.target.name).unwrap_or_default();
            BmcFirmwarePollResult::from_report(one, report).map_err(|failure| failure.to_string())
        }));
    }
    let mut warnings = BTreeMap::<&str, Vec<&str>>::new();
    for (device, status) in devices.iter().zip(&statuses) {
        if let Ok(BmcFirmwarePollResult {
            firmware: BmcFirmwareInventory { warning: Some(text), .. },
            ..
        }) = status
        {
            warnings.entry(text).or_default().push(&device.target.name);
        }
    }
    for (text, names) in warnings.into_iter().take(WARNINGS_MAX) {
        run.warn(format!("{:.300}: {text}", compress_names(names)));
    }
    Ok(statuses)
}
