//! The parameter `require` of reboots and firmware updates.

use super::probe_requests;
use crate::{JobError, Run};
use serde_json::Value;
use std::collections::BTreeMap;
use tiebeam_devices::check::kind::CheckKind;
use tiebeam_devices::config::Device;
use tiebeam_devices::probe_protocol::{DevicePollRequest, DeviceProbeOperation};
use tiebeam_devices::registry::DeviceRegistry;
use tiebeam_devices::selector::split_selectors;
use tiebeam_devices::status_report::StatusQuery;
use tiebeam_proto::RpcError;

pub fn parse_checks(
    registry: &DeviceRegistry,
    checks: &[String],
) -> Result<Option<StatusQuery>, RpcError> {
    let query = (!checks.is_empty()).then(|| StatusQuery::parse(registry, checks, &Value::Null));
    query.transpose().map_err(|error| error.field("require"))
}

/// Describes the first required check that this device cannot run. Such a check never fails.
pub fn impossible_check(Device { entry, target }: &Device, require: &[String]) -> Option<String> {
    split_selectors(require).map(CheckKind::from_name).find_map(|check| {
        let field = match check {
            CheckKind::Power | CheckKind::Health if target.bmc.is_none() => "bmc",
            _ if check.uses_ssh() && target.ssh.is_none() => "ssh",
            _ if check.uses_slurm() && entry.scheduler.is_none() => "scheduler",
            _ => return None,
        };
        Some(format!("{} has no `{field}`, so the required check {check} cannot run", target.name))
    })
}

/// Runs the checks that the parameter `require` lists, and returns a reason for each device that
/// fails them.
pub async fn unmet_requirements(
    run: &Run,
    registry: &DeviceRegistry,
    devices: &[Device],
    require: &[String],
) -> Result<BTreeMap<String, String>, JobError> {
    let Some(query) = parse_checks(registry, require)? else {
        return Ok(BTreeMap::new());
    };
    if let Some(why) = devices.iter().find_map(|device| impossible_check(device, require)) {
        run.warn_once(why);
    }
    let base = DevicePollRequest {
        timeout_s: DeviceProbeOperation::Checks.timeout_s(),
        ..DevicePollRequest::default()
    };
    let probes = probe_requests::collect_status_reports(
        run,
        registry,
        (&query, devices),
        &base,
        BTreeMap::new(),
    );
    let table = query.build_table(devices, Box::pin(probes).await, |_, _| {});
    let unmet = table["rows"].as_array().into_iter().flatten().filter_map(|row| {
        let counted = ["jobs", "users"].into_iter().find(|key| row[key].as_u64() > Some(0));
        let why =
            row["why"].as_str().map(str::to_owned).or(counted.map(|key| format!("it has {key}")))?;
        Some((row["device"].as_str()?.to_owned(), format!("`require` is not met: {why}")))
    });
    Ok(unmet.collect())
}
