//! Parameters that the device jobs share. Admission and the job parse them in the same way.

use super::rights;
use serde_json::Value;
use tiebeam_core::State;
use tiebeam_core::declaration::{Param, ParamType, Params, Principal};
use tiebeam_devices::device_config::Device;
use tiebeam_devices::registry::DeviceRegistry;
use tiebeam_devices::select::{self, DeviceSelector};
use tiebeam_proto::RpcError;

/// The parameter that chooses devices.
pub(crate) const DEVICES: Param = Param::mandatory(
    "devices",
    ParamType::Lines,
    "the devices: names, ranges such as n[01-20], `all`, `group:g`, `label=value`, `maker=GIGA*`, \
        `!not-these`",
);
/// `devices` as an optional parameter, whose default is all devices.
pub(crate) const DEVICES_OR_ALL: Param = Param { mandatory: false, ..DEVICES };

/// A string parameter, or the empty string if it was not given.
pub(crate) fn text<'a>(params: &'a Params, name: &str) -> &'a str {
    params.get(name).and_then(Value::as_str).unwrap_or_default()
}

/// A flag; false if it was not given.
pub(crate) fn flag(params: &Params, name: &str) -> bool {
    params.get(name) == Some(&Value::Bool(true))
}

/// The strings of a list parameter.
pub(crate) fn strings(params: &Params, name: &str) -> Vec<String> {
    params.get(name).into_iter().flat_map(select::string_items).map(str::to_owned).collect()
}

/// The selectors of `devices`.
pub(crate) fn selectors(params: &Params) -> Vec<String> {
    if params.contains_key("devices") { strings(params, "devices") } else { vec!["all".to_owned()] }
}

/// The devices that the `devices` parameter selects.
pub(crate) fn selected_devices(
    registry: &DeviceRegistry,
    params: &Params,
) -> Result<Vec<Device>, RpcError> {
    let names = DeviceSelector::new(&registry.devices).select(&selectors(params))?;
    names.iter().map(|name| registry.device(name)).collect()
}

/// Refuses a call whose `devices` names something unknown.
pub(crate) fn check_devices(
    state: &State,
    caller: Principal<'_>,
    params: &Params,
) -> Result<(), RpcError> {
    DeviceSelector::new(&rights::visible_registry(state, caller).devices)
        .select(&selectors(params))
        .map(drop)
}
