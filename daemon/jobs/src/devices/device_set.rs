//! `device_set`: registers devices, or changes their fields.

use super::registry_edit::{self, DeviceRegistryEditSummary};
use super::shared_params::{self, DEVICES};
use crate::Job;
use crate::framework::params::{Strings, params};
use serde_json::Value;
use tiebeam_core::config::tree::merge_patch;
use tiebeam_core::device_action_state::PAST_ACTS_MAX;
use tiebeam_core::job::declaration::{Declaration, Params};
use tiebeam_devices::registry::{DeviceRegistry, stringify_scalars};
use tiebeam_devices::selector::Resolver;
use tiebeam_proto::RpcError;

params! { struct Args<'a> {
    devices: Strings<'a> = DEVICES;
    /// a profile stored with device_define
    profile: Option<&'a str> = optional(Line);
    /// the host name or IP address, which may contain {name} and {label:x}
    address: Option<&'a str> = optional(Line);
    /// the BMC settings: {kind, address, credential, system, authority, answer_s}
    bmc: Option<&'a Value> = optional(Dict)
        .with_string_only_pointers(&["/address", "/credential", "/system"]);
    /// the ssh settings: {user, port, credential, reboot, boot_id}
    ssh: Option<&'a Value> = optional(Dict)
        .with_string_only_pointers(&["/boot_id", "/credential", "/reboot", "/user"]);
    /// the groups that the device is in
    groups: Option<Strings<'a>> = optional(Lines);
    /// labels with string values, such as {rack: r12}
    labels: Option<&'a Value> = optional(Dict).with_string_only_pointers(&[""]);
    /// other names of the device
    also: Option<Strings<'a>> = optional(Lines);
    /// the id of the cluster node that runs on the device
    node: Option<i64> = optional(Int);
    /// the scheduler that manages the device: slurm
    scheduler: Option<&'a str> = optional(Line);
    /// the nodes that can reach the device (default: the master)
    via: Option<&'a Value> = optional(Nodes);
    /// additional status columns, such as port:443, df:/scratch or a program
    checks: Option<Strings<'a>> = optional(Lines);
    /// a condition for each check, such as {load: "<8"}
    want: Option<&'a Value> = optional(Dict);
    /// seconds to wait for the device to go down (default: 60)
    down_s: Option<i64> = optional(Int);
    /// seconds to wait for the device to come up (default: 900)
    up_s: Option<i64> = optional(Int);
    /// restarts allowed within 24 hours, at most 8 (default: 2)
    per_day: Option<i64> = optional(Int).with_range(0, PAST_ACTS_MAX as i64);
    /// the escalation steps for device_reboot
    ladder: Option<Strings<'a>> = optional(Lines);
    /// the outlets that power the device, such as pdu7:12
    outlets: Option<Strings<'a>> = optional(Lines);
    /// the settings of a device that has outlets: {kind, credential, port, oid, …}
    pdu: Option<&'a Value> = optional(Dict).with_string_only_pointers(&["/credential"]);
    /// the matching vCenter host, as VCENTER/HOST (see vcenter_sync)
    host: Option<&'a str> = optional(Line);
    /// seconds between polls during a firmware update (default: 30)
    look_s: Option<&'a Value> = optional(Float);
    /// with after_update, accept the new key that the BMC generates after an update
    repin: Option<&'a str> = optional(Line);
    /// keys that you already know, as {bmc, ssh} (see device_trust)
    pins: Option<&'a Value> = optional(Dict);
    /// fields to remove
    unset: Strings<'a> = optional(Lines);
}}

pub(crate) static JOB: Job = Job {
    declaration: Declaration {
        name: "device_set",
        group: "devices",
        summary: "Register devices, or change their fields",
        description: "An unknown name creates a new device. Maps are merged, a null in a map \
            removes that key, and lists are replaced. A device inherits missing fields from \
            its profile. Returns the host lists `{added, changed, kept, summary}`.",
        params: Args::PARAMS,
        examples: &[
            r#"{"devices": "n[0001-0004]", "address": "127.0.0.1", "groups": ["compute"]}"#,
        ],
        state_check: |state, _, params| registry_edit::check_edit(state, params, set_device_fields),
        ..registry_edit::DECLARATION
    },
    run: |run| Box::pin(registry_edit::apply_and_write_edit(run, "devices", set_device_fields)),
};

pub(crate) fn set_device_fields(
    registry: &mut DeviceRegistry,
    params: &Params,
) -> Result<DeviceRegistryEditSummary, RpcError> {
    let is_field = |name: &&str| !["devices", "unset"].contains(name);
    let fields = params.iter().filter(|(name, _)| is_field(&name.as_str()));
    let mut patch = Value::from_iter(fields.map(|(name, value)| (name.clone(), value.clone())));
    stringify_scalars(&mut patch);
    let known = JOB.declaration.params.iter().map(|param| param.name).filter(is_field);
    let known: Vec<&str> = known.chain(["is"]).collect();
    let mut removal = serde_json::json!({});
    for field in Args::read(params).unset.to_vec() {
        if !known.contains(&field.as_str()) {
            return Err(RpcError::no_such("unset", "field", &field, known));
        }
        removal[field] = Value::Null;
    }
    let mut selector = Resolver::new(&registry.devices);
    selector.accepts_new = true;
    let names = selector.select_device_names(&shared_params::device_selectors(params))?;
    registry_edit::check_config_size_limit(names.len(), &patch)?;
    for name in &names {
        let rest = merge_patch(registry.devices.remove(name), &removal);
        registry.devices.insert(name.clone(), merge_patch(Some(rest), &patch));
    }
    Ok(DeviceRegistryEditSummary::from_names(names))
}
