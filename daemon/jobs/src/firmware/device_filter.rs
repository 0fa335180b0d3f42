//! The parameter `filter`. Selectors add devices, whereas each key of a filter takes some away.

use super::inventory::{self, BmcFirmwarePollResult};
use super::shared_job_params;
use crate::{JobError, Run};
use serde::Deserialize;
use std::collections::BTreeSet;
use tiebeam_core::job::declaration::{Param, ParamType, Params};
use tiebeam_devices::config::Device;
use tiebeam_devices::inventory::xname;
use tiebeam_devices::probe_protocol::BmcComputerSystem;
use tiebeam_devices::registry::DeviceRegistry;
use tiebeam_devices::selector::json_array_strings;
use tiebeam_proto::RpcError;

pub const FILTER: Param = Param::optional(
    "filter",
    ParamType::Dict,
    "only the devices that match all of {groups, partitions, types, maker, model}",
)
.with_string_only_pointers(&[""]);

pub const FAS_REQUEST: Param = Param::optional(
    "fas_request",
    ParamType::Dict,
    "the request to /apis/fas/v1 that started this job; it is only recorded",
);

#[derive(Default, Deserialize)]
#[serde(deny_unknown_fields)]
struct Filter {
    groups: Option<BTreeSet<String>>,
    partitions: Option<BTreeSet<String>>,
    types: Option<BTreeSet<String>>,
    maker: Option<String>,
    model: Option<String>,
}

pub fn device_type(device: &Device) -> Option<&str> {
    device.entry.labels.get("type").map(String::as_str).or(xname::device_type(&device.target.name))
}

impl Filter {
    fn parse(params: &Params) -> Result<Filter, RpcError> {
        let parsed =
            shared_job_params::SharedArgs::read(params).filter.map(Filter::deserialize).transpose();
        let mut filter =
            parsed.map_err(|why| RpcError::invalid("filter", why))?.unwrap_or_default();
        filter.types = filter.types.map(|all| all.iter().map(|one| one.to_lowercase()).collect());
        Ok(filter)
    }

    fn matches_entry(&self, device: &Device) -> bool {
        let entry = &device.entry;
        let label = |name: &str| entry.labels.get(name).map(String::as_str);
        let has = |wanted: &Option<BTreeSet<String>>, own: Option<&str>| {
            wanted.as_ref().is_none_or(|wanted| own.is_some_and(|own| wanted.contains(own)))
        };
        let kind = device_type(device).map(str::to_lowercase);
        self.groups
            .as_ref()
            .is_none_or(|wanted| entry.groups.iter().any(|own| wanted.contains(own)))
            && has(&self.partitions, label("partition"))
            && has(&self.types, kind.as_deref())
    }

    /// A Cray EX reports the maker HPE, as a ProLiant does. Only its alias tells them apart.
    fn matches_hardware(&self, system: &BmcComputerSystem) -> bool {
        let own = system.alias.as_ref().unwrap_or(&system.is);
        let maker = own.maker.as_deref().unwrap_or_default();
        let makers = [Some(maker), maker.split(' ').next()];
        let models = [own.model.as_deref(), system.is.model.as_deref()];
        [(&self.maker, makers), (&self.model, models)].into_iter().all(|(wanted, names)| {
            wanted
                .iter()
                .all(|wanted| names.iter().flatten().any(|name| name.eq_ignore_ascii_case(wanted)))
        })
    }
}

/// Refuses a filter with a name that no device has, because that is probably a typo.
pub fn check(registry: &DeviceRegistry, params: &Params) -> Result<(), RpcError> {
    if shared_job_params::SharedArgs::read(params).filter.is_none() {
        return Ok(());
    }
    let Filter { groups, partitions, types, .. } = Filter::parse(params)?;
    let entries = || registry.devices.values();
    let labels = |name| entries().filter_map(move |entry| entry["labels"][name].as_str());
    let all_groups = entries().flat_map(|entry| json_array_strings(&entry["groups"]));
    let all_types =
        labels("type").map(str::to_lowercase).chain(xname::device_types().map(str::to_lowercase));
    let keys: [(_, _, BTreeSet<String>); 3] = [
        ("group", groups, all_groups.map(str::to_owned).collect()),
        ("partition", partitions, labels("partition").map(str::to_owned).collect()),
        ("type", types, all_types.collect()),
    ];
    for (kind, wanted, known) in keys {
        if let Some(name) = wanted.unwrap_or_default().difference(&known).next() {
            let known = known.iter().map(String::as_str);
            return Err(RpcError::no_such(&format!("filter.{kind}s"), kind, name, known));
        }
    }
    Ok(())
}

/// Reads the inventories of those `devices` that pass the job's filter. A BMC that cannot be read
/// stays, so that the result reports it.
pub async fn poll_matching(
    run: &Run,
    registry: &DeviceRegistry,
    mut devices: Vec<Device>,
) -> Result<(Vec<Device>, Vec<Result<BmcFirmwarePollResult, String>>), JobError> {
    let filter = Filter::parse(run.params())?;
    devices.retain(|device| filter.matches_entry(device));
    let polls = inventory::poll_fleet_firmware(run, registry, &devices).await?;
    let mut matching = Vec::from_iter(devices.into_iter().zip(polls));
    matching.retain(|(_, poll)| poll.iter().all(|polled| filter.matches_hardware(&polled.system)));
    if matching.is_empty() && shared_job_params::SharedArgs::read(run.params()).filter.is_some() {
        run.warn("no device matches the filter");
    }
    Ok(matching.into_iter().unzip())
}
