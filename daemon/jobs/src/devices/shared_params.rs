//! Parameters that the device jobs share. The checks at submission and the job functions parse them
//! in the same way.

use super::access_rights;
use crate::framework::params::{Strings, params};
use serde_json::Value;
use std::collections::{BTreeMap, BTreeSet};
use tiebeam_core::State;
use tiebeam_core::job::declaration::{Caller, Param, ParamType, Params};
use tiebeam_core::saved_plan_targets::JobTargets;
use tiebeam_devices::check::Failure;
use tiebeam_devices::check::kind::CheckKind;
use tiebeam_devices::config::Device;
use tiebeam_devices::probe_protocol::DeviceCheckReport;
use tiebeam_devices::registry::DeviceRegistry;
use tiebeam_devices::selector::{Resolver, SINFO, split_selectors};
use tiebeam_proto::RpcError;

/// The parameter that chooses devices.
pub(crate) const DEVICES: Param = Param::mandatory(
    "devices",
    ParamType::Lines,
    "the devices: names, ranges such as n[01-20], `all`, `group:g`, `label=value`, `maker=GIGA*`, \
        `failed:JOB`, `!not-these`",
);
/// `devices` as an optional parameter, whose default is all devices.
pub(crate) const DEVICES_OR_ALL: Param = Param { mandatory: false, ..DEVICES };

params! { struct SharedArgs<'a> {
    devices: Option<Strings<'a>> = DEVICES;
    device: Option<&'a str> = optional(Line);
    rows: Option<&'a Value> = optional(List);
}}

/// The device selectors in the `devices` parameter. Defaults to `all`.
pub(crate) fn device_selectors(params: &Params) -> Vec<String> {
    // An unchecked value of another type must not select all.
    if params.contains_key(DEVICES.name) {
        SharedArgs::read(params).devices.unwrap_or_default().to_vec()
    } else {
        vec!["all".to_owned()]
    }
}

/// The devices that the `devices` parameter selects.
pub(crate) fn selected_devices(
    registry: &DeviceRegistry,
    params: &Params,
) -> Result<Vec<Device>, RpcError> {
    let names = Resolver::new(&registry.devices).select_device_names(&device_selectors(params))?;
    names.iter().map(|name| registry.resolve_device(name)).collect()
}

pub(crate) fn names_sinfo(params: &Params) -> bool {
    split_selectors(&device_selectors(params)).any(|item| item.trim_start_matches('!') == SINFO)
}

/// The devices that have a reason in Slurm. An unreachable controller must not look like none.
pub(crate) fn sinfo_group(
    reports: &BTreeMap<String, Result<DeviceCheckReport, Failure>>,
) -> Result<Vec<&str>, &Failure> {
    let mut names = Vec::new();
    for (name, report) in reports {
        let has_reason = report.as_ref()?.value_of_check(&CheckKind::Reason).is_string();
        names.extend(has_reason.then_some(name.as_str()));
    }
    Ok(names)
}

pub(crate) fn select_with_sinfo(
    registry: &DeviceRegistry,
    params: &Params,
    sinfo: Vec<&str>,
) -> Result<BTreeSet<String>, RpcError> {
    let mut resolver = Resolver::new(&registry.devices);
    resolver.sinfo = Some(sinfo);
    resolver.select_device_names(&device_selectors(params))
}

/// The devices that the parameter `devices` may select, whatever Slurm says for `group:sinfo`.
/// Rights and approvals must cover all of them.
fn possible_names(
    registry: &DeviceRegistry,
    params: &Params,
) -> Result<BTreeSet<String>, RpcError> {
    let mut names = select_with_sinfo(registry, params, Vec::new())?;
    if names_sinfo(params) {
        let is_in_slurm = |name: &&str| {
            registry.resolve_device(name).is_ok_and(|it| it.entry.scheduler.is_some())
        };
        let all = registry.devices.keys().map(String::as_str).filter(is_in_slurm);
        names.extend(select_with_sinfo(registry, params, all.collect())?);
    }
    Ok(names)
}

/// See [`possible_names`].
pub(crate) fn possible_devices(
    registry: &DeviceRegistry,
    params: &Params,
) -> Result<Vec<Device>, RpcError> {
    possible_names(registry, params)?.iter().map(|name| registry.resolve_device(name)).collect()
}

/// Job parameters whose value names a config entry, such as a program or an image, each with the
/// config section of that entry. A dry run records the revisions of these entries among the job's
/// targets.
const USED_ENTRIES: [(&str, &[&str]); 6] = [
    ("program", &["programs"]),
    ("tell", &["programs"]),
    ("image", &["firmware", "images"]),
    ("to", &["firmware", "images"]),
    ("snapshot", &["firmware", "snapshots"]),
    ("vcenter", &["vcenters"]),
];

/// Resolves the devices that the parameter `devices` or `device` selects, and the config entries
/// that the job uses, such as programs and images.
pub(crate) fn resolve_job_targets(
    state: &State,
    caller: Caller<'_>,
    params: &Params,
) -> Result<JobTargets, RpcError> {
    let args = SharedArgs::read(params);
    let mut targets = JobTargets::default();
    if args.devices.is_some() {
        let registry = access_rights::visible_registry(state, caller);
        targets.devices.extend(possible_names(&registry, params)?);
    }
    targets.devices.extend(args.device.map(str::to_owned));
    for (param, section) in USED_ENTRIES {
        let name = params.get(param).and_then(Value::as_str).unwrap_or_default();
        targets = targets.with_config_dependency(state, &[section, &[name]].concat());
    }
    let rows = args.rows.and_then(Value::as_array).into_iter().flatten();
    for image in rows.filter_map(|row| row["image"].as_str()) {
        targets = targets.with_config_dependency(state, &["firmware", "images", image]);
    }
    Ok(targets)
}

/// Resolves the devices that a job acts on. Selects all devices that the caller may see if the
/// parameter `devices` is absent.
pub(crate) fn resolve_targets_default_all(
    state: &State,
    caller: Caller<'_>,
    params: &Params,
) -> Result<JobTargets, RpcError> {
    let registry = access_rights::visible_registry(state, caller);
    let names = Resolver::new(&registry.devices).select_device_names(&device_selectors(params))?;
    Ok(JobTargets { devices: names.into_iter().collect(), ..JobTargets::default() })
}

/// Refuses a call whose `devices` parameter has a selector that is unknown among the devices that
/// the caller may see.
pub(crate) fn check_device_selectors(
    state: &State,
    caller: Caller<'_>,
    params: &Params,
) -> Result<(), RpcError> {
    resolve_targets_default_all(state, caller, params).map(drop)
}
