//! The parameters that an update passes to its child jobs, and the declarations that firmware jobs
//! share.

use super::{device_claim, device_return, firmware_flash, firmware_snapshot_create};
use crate::devices::action::action_params::{DeviceActionParams, ParsedDeviceAction};
use crate::framework::params::{Strings, params};
use serde::Deserialize;
use serde_json::Value;
use tiebeam_core::job::declaration::{Declaration, Param, ParamType, Params};
use tiebeam_core::job::path_lock::PathLock;
use tiebeam_core::{State, feature_level};
use tiebeam_devices::config::Device;
use tiebeam_devices::duplicates;
use tiebeam_devices::firmware::image_selection::FirmwareSelectionOptions;
use tiebeam_devices::registry::DeviceRegistry;
use tiebeam_devices::selector::Resolver;
use tiebeam_proto::RpcError;

/// The default and the maximum time for flashing one image to one target, in seconds.
pub const LIMIT_S: (u64, u64) = (5400, 14_400);
/// One week in seconds. This is the deadline of a fleet update, and also of one machine's update
/// including its drain.
pub const WEEK_S: u64 = 7 * 86_400;

/// The parameter that names one device.
pub const DEVICE: Param = Param::mandatory("device", ParamType::Line, "the device's name");
/// The parameter that selects firmware targets.
pub const TARGETS: Param = Param::optional(
    "targets",
    ParamType::Lines,
    "the firmware targets, such as BIOS or NIC* (default: all)",
);
/// The parameter that selects images by tag.
pub const TAG: Param =
    Param::optional("tag", ParamType::Line, "use the images with this tag (default: `default`)");

// The parameters that `firmware_flash` inherits from its parent jobs.
params! { struct InheritedArgs<'a> {
    /// update even if there is no rollback image of the running version (default: false)
    no_way_back: Option<bool> = optional(Bool);
    /// update even if the image is older or its version cannot be ordered (default: false)
    older: Option<bool> = optional(Bool);
    /// update even if the image's version is already running (default: false)
    same: bool = optional(Bool);
    /// update even if the named image is for other models (default: false)
    any_device: bool = optional(Bool);
    /// update even if the machine's health is critical (default: false)
    unhealthy: bool = optional(Bool);
    busy: bool = crate::devices::action::action_params::BUSY;
    /// checks of device_status that must pass before each image and restart, and at the end
    require: Strings<'a> = optional(Lines);
    /// the time limit in seconds for one image on one target (default: 5400)
    limit_s: u64 = optional(Int).with_range(1, LIMIT_S.1.cast_signed()), default LIMIT_S.0;
    /// when the BMC applies the image: restart or now (default: restart)
    when: Option<&'a str> = optional(Line).with_choices(&["restart", "now"]);
    /// order versions of one form, such as C27 and C38, as text (default: false)
    text_order: Option<bool> = optional(Bool);
    /// a separate time limit in seconds for the restart; `limit_s` then covers only the write
    restart_limit_s: Option<u64> = optional(Int).with_range(1, LIMIT_S.1.cast_signed());
}}

params! { struct SharedArgs<'a> {
    filter: Option<&'a Value> = firmware_snapshot_create::Args::filter;
    image: &'a str = firmware_flash::Args::image;
    force: bool = device_return::Args::force;
    targets: Strings<'a> = TARGETS;
    neighbours: Strings<'a> = device_claim::Args::neighbours;
    device: &'a str = DEVICE;
}}

/// Appends the inherited parameters to a job's own parameter list.
pub const fn with_inherited_params<const ALL: usize>(own: &[Param]) -> [Param; ALL] {
    let mut all = [DEVICE; ALL];
    let (first, rest) = all.split_at_mut(own.len());
    first.copy_from_slice(own);
    rest.copy_from_slice(InheritedArgs::PARAMS);
    all
}

/// Base declaration for firmware jobs that modify the configuration.
pub const MODIFY: Declaration =
    Declaration { group: "firmware", since_level: feature_level::FIRMWARE, ..Declaration::MODIFY };
/// Base declaration for firmware jobs that poll or change devices.
pub const ACT: Declaration = Declaration {
    group: "firmware",
    since_level: feature_level::FIRMWARE,
    is_patient: true,
    targets: crate::devices::shared_params::resolve_job_targets,
    ..Declaration::ACT
};

/// The `DeviceActionParams` that all firmware jobs use. They classify the job as a restart of the
/// machine. If that machine is a cluster node, this classification makes another node send the
/// job's BMC requests, because the restart could interrupt the sender.
pub static ACT_PARAMS: DeviceActionParams = DeviceActionParams {
    job: "firmware_flash",
    verb_name: String::new(),
    verb: ParsedDeviceAction::Restart(None),
    is_forced: false,
    moves_work: false,
    boots_network: false,
};

/// Builds a child job's parameters from the inheritable entries of `params` and all entries of
/// `own`.
pub fn child_job_params(params: &Params, own: serde_json::Value) -> Params {
    let mut params = params.clone();
    params.retain(|name, _| InheritedArgs::PARAMS.iter().any(|param| param.name == name));
    params.extend(own.as_object().cloned().unwrap_or_default());
    params
}

/// Validates `when` and `limit_s`, parameters that a firmware job passes on to its child jobs.
pub fn check_inherited_params(params: &Params) -> Result<(), RpcError> {
    if !["", "restart", "now"].contains(&InheritedArgs::read(params).when.unwrap_or_default()) {
        return Err(RpcError::invalid("when", "give restart or now"));
    }
    Ok(())
}

/// Reads the parameters that select images.
pub fn image_selection_options(params: &Params) -> FirmwareSelectionOptions {
    FirmwareSelectionOptions::deserialize(params).unwrap_or_default()
}

/// Resolves the parameter `device`. Also returns a registry that contains at least that device.
pub fn resolve_device(
    state: &State,
    params: &Params,
) -> Result<(DeviceRegistry, Device), RpcError> {
    let name = SharedArgs::read(params).device;
    let registry = DeviceRegistry::from_config_for_device(&state.config, name);
    let own = Resolver::new(&registry.devices).canonical_name(name).unwrap_or(name);
    let device = registry.resolve_device(own).map_err(|error| error.field("device"))?;
    Ok((registry, device))
}

/// The locks of a job that takes a machine out of service or returns it to service. They cover the
/// devices in the parameters `device` and `neighbours` (blades that share a component with it), and
/// the device's BMC. The function `on_bmc` creates the BMC's lock. That lock serialises the jobs on
/// all blades behind one BMC without naming those blades, which the caller may not be allowed to
/// see.
pub fn maintenance_locks(
    state: &State,
    params: &Params,
    on_bmc: fn(String) -> PathLock,
) -> Vec<PathLock> {
    let (own, bmc) = resolve_device(state, params)
        .ok()
        .map(|(_, one)| (one.target.name, one.target.bmc))
        .unzip();
    let others = own.iter().flat_map(|own| duplicates::other_names(&state.config, own));
    let names = own
        .iter()
        .cloned()
        .chain(others.map(str::to_owned))
        .chain(SharedArgs::read(params).neighbours.to_vec());
    let bmc = bmc.flatten().map(|bmc| on_bmc(format!("firmware/bmcs/{}", bmc.address)));
    names.map(|name| PathLock::write(format!("firmware/devices/{name}"))).chain(bmc).collect()
}

/// The time limit for flashing one image to one target, in seconds.
pub fn flash_limit_s(params: &Params) -> u64 {
    InheritedArgs::read(params).limit_s
}
