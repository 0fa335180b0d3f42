//! Applies edits to the device registry. An edit is first tried on a copy when the job is
//! submitted, so that an invalid request creates no job. The job function then applies the edit
//! again and writes the changed entries.

use super::result_summary::MultiDeviceResultSummary;
use super::shared_params;
use crate::{JobError, Run};
use serde_json::{Value, json};
use tiebeam_core::config::path::path;
use tiebeam_core::job::declaration::{Declaration, Params};
use tiebeam_core::job::path_lock::PathLock;
use tiebeam_core::{State, config, feature_level};
use tiebeam_devices::config::Device;
use tiebeam_devices::hold::{EvacuationStep, Hold};
use tiebeam_devices::inventory::DeviceLineNumbers;
use tiebeam_devices::registry::{DeviceRegistry, DeviceRegistrySection};
use tiebeam_proto::RpcError;

#[derive(Default)]
pub(crate) struct DeviceRegistryEditSummary {
    /// The names of the entries that the edit affects.
    pub names: Vec<String>,
    /// Warnings to add to the job's result.
    pub warnings: Vec<String>,
    /// The line numbers of an imported file, for error messages.
    pub lines: DeviceLineNumbers,
}

impl DeviceRegistryEditSummary {
    /// Creates a summary of an edit that affects the named registry entries.
    pub fn from_names(
        names: impl IntoIterator<Item = impl Into<String>>,
    ) -> DeviceRegistryEditSummary {
        DeviceRegistryEditSummary {
            names: names.into_iter().map(Into::into).collect(),
            ..DeviceRegistryEditSummary::default()
        }
    }
}

/// A function that applies a job's parameters to a copy of the registry.
pub(crate) type DeviceRegistryEditFn =
    fn(&mut DeviceRegistry, &Params) -> Result<DeviceRegistryEditSummary, RpcError>;

/// The declaration fields shared by the jobs that edit the device registry. Each job locks all
/// device sections, because validation rules span the sections and an edit takes only milliseconds.
pub(crate) const DECLARATION: Declaration = Declaration {
    locks: |_, _| config::sections::device_sections().map(PathLock::write).collect(),
    since_level: feature_level::DEVICES,
    ..Declaration::MODIFY
};

fn edit_registry_copy(
    state: &State,
    params: &Params,
    edit: DeviceRegistryEditFn,
) -> Result<(DeviceRegistry, DeviceRegistryEditSummary), RpcError> {
    match try_single_device_edit(state, params, edit) {
        Some(edited) => Ok(edited),
        None => apply_and_validate(DeviceRegistry::from_config(&state.config), state, params, edit),
    }
}

/// Edits one registered device without validating the whole registry. This shortcut is safe if the
/// edit changes no name, BMC or outlet, because only those fields have rules that span devices.
fn try_single_device_edit(
    state: &State,
    params: &Params,
    edit: DeviceRegistryEditFn,
) -> Option<(DeviceRegistry, DeviceRegistryEditSummary)> {
    let [name] = &shared_params::SharedArgs::read(params).devices.unwrap_or_default().to_vec()[..]
    else {
        return None;
    };
    state.config.get_by_segments(&["devices", name])?;
    let shared = |registry: &DeviceRegistry| {
        let Device { entry, target } = registry.resolve_device(name).ok()?;
        Some((entry.also, entry.pdu, json!(target.bmc)))
    };
    let registry = DeviceRegistry::from_config_for_device(&state.config, name);
    let before = shared(&registry)?;
    let (registry, edited) = apply_and_validate(registry, state, params, edit).ok()?;
    (edited.names == [name.as_str()] && shared(&registry)? == before).then_some((registry, edited))
}

fn apply_and_validate(
    mut registry: DeviceRegistry,
    state: &State,
    params: &Params,
    edit: DeviceRegistryEditFn,
) -> Result<(DeviceRegistry, DeviceRegistryEditSummary), RpcError> {
    let edited = edit(&mut registry, params)?;
    let located = |error: RpcError| RpcError {
        message: edited.lines.prefix_with_device_line(&error.message),
        ..error
    };
    validate_edit(&registry, state).map_err(located)?;
    Ok((registry, edited))
}

/// Validates an edited copy of the registry of `state`.
pub(crate) fn validate_edit(registry: &DeviceRegistry, state: &State) -> Result<(), RpcError> {
    registry.validate()?;
    if state.feature_level < feature_level::LINE_READERS
        && registry.programs.values().any(|fields| fields["reads"] == "lines")
    {
        return Err(RpcError::invalid(
            "reads",
            "older nodes cannot read lines; finish the upgrade",
        ));
    }
    for (name, entry) in registry.devices.iter() {
        let is_moved = |field: &&str| conflicts_with_job_hold(state, name, field, &entry[field]);
        if let Some(field) = ["host", "node"].into_iter().find(is_moved) {
            return Err(RpcError::invalid(field, format!("a job holds {name}; see device_return")));
        }
    }
    Ok(())
}

/// Refuses a call whose edit would make the device registry invalid.
pub(crate) fn check_edit(
    state: &State,
    params: &Params,
    edit: DeviceRegistryEditFn,
) -> Result<(), RpcError> {
    edit_registry_copy(state, params, edit).map(drop)
}

/// Refuses a removal that would leave another entry with a dangling reference.
pub(crate) fn check_no_dangling_references(registry: &DeviceRegistry) -> Result<(), RpcError> {
    registry.validate().map_err(|error| {
        let why = format!("it is in use. Without it, {}", error.message);
        RpcError::invalid("name", why).hint("change or remove that entry first")
    })
}

/// Applies the edit to a copy of the registry, and adds all device sections to the job's read set.
/// The job function therefore runs again if the registry changes before the job commits.
pub(crate) fn edit_copy_and_track_reads(
    run: &Run,
    edit: DeviceRegistryEditFn,
) -> Result<(DeviceRegistry, DeviceRegistryEditSummary), JobError> {
    for section in config::sections::device_sections() {
        run.depend_on(&path(&[section]));
    }
    Ok(edit_registry_copy(&run.state(), run.params(), edit)?)
}

/// Applies an edit of devices, profiles, programs or advice, and writes the changed entries.
pub(crate) async fn apply_and_write_edit(
    run: Run,
    section: &str,
    edit: DeviceRegistryEditFn,
) -> Result<Value, JobError> {
    let (mut registry, DeviceRegistryEditSummary { names, warnings, .. }) =
        edit_copy_and_track_reads(&run, edit)?;
    warnings.into_iter().for_each(|warning| run.warn(warning));
    let before = run.state();
    let mut tally = MultiDeviceResultSummary::default();
    for name in &names {
        let at = path(&[section, name]);
        let result = match (
            before.config.redacted_value(&at),
            section_entries(&mut registry, section).remove(name),
        ) {
            (old, new) if old == new => "kept",
            (old, Some(new)) => {
                run.set_config(&at, new)?;
                if old.is_some() { "changed" } else { "added" }
            }
            (_, None) => {
                run.remove_config(&at)?;
                "removed"
            }
        };
        tally.add_device(result, name);
    }
    Ok(tally.to_job_output())
}

/// The entries of the named registry section: advice, profiles, programs or devices.
pub(crate) fn section_entries<'a>(
    registry: &'a mut DeviceRegistry,
    section: &str,
) -> &'a mut DeviceRegistrySection {
    match section {
        "advice" => &mut registry.advice,
        "profiles" => &mut registry.profiles,
        "programs" => &mut registry.programs,
        _ => &mut registry.devices,
    }
}

/// Returns an error if storing `fields` in each of `devices` device entries would be too much
/// for one change. Call this before copying the fields into the entries.
pub(crate) fn check_config_size_limit(devices: usize, fields: &Value) -> Result<(), RpcError> {
    if devices * fields.to_string().len() <= tiebeam_proto::limits::SMALL_CONFIG_BYTES {
        return Ok(());
    }
    let error = RpcError::invalid("devices", "one change has no room for so many entries");
    Err(error.hint("put the fields that devices share into a profile"))
}

/// Whether this change to a device's `host` or `node` field is unsafe because a job has a hold
/// (reservation) on the device. The job may have taken the vCenter host or cluster node that the
/// field names out of service. `device_return` reads the field to undo that, and after a change it
/// would act on the wrong host or node.
pub(crate) fn conflicts_with_job_hold(state: &State, name: &str, field: &str, new: &Value) -> bool {
    let Some(hold) = Hold::for_device(&state.config, name).filter(|hold| hold.job.is_some()) else {
        return false;
    };
    let step = if field == "host" { EvacuationStep::Vcenter } else { EvacuationStep::Node };
    (!new.is_null() || hold.undo.contains(&step))
        && state
            .config
            .get_by_segments(&["devices", name, field])
            .is_some_and(|old| old.to_redacted_value() != *new)
}
