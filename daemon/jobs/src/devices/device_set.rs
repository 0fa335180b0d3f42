//! `device_set`: registers devices, or changes their fields.

use super::registry_edit::{self, DeviceRegistryEditSummary};
use super::shared_params::{self, DEVICES};
use crate::Job;
use serde_json::Value;
use tiebeam_core::config_tree::merge_patch;
use tiebeam_core::device_action_state::PAST_ACTS_MAX;
use tiebeam_core::job_declaration::{JobDeclaration, Param, ParamType, Params};
use tiebeam_devices::device_selector::DeviceSelectorResolver;
use tiebeam_devices::registry::{DeviceRegistry, stringify_scalars};
use tiebeam_proto::RpcError;

pub(crate) static JOB: Job = Job {
    declaration: JobDeclaration {
        name: "device_set",
        group: "devices",
        summary: "Register devices, or change their fields",
        description: "An unknown name creates a new device. Maps are merged, a null in a map \
            removes that key, and lists are replaced. A device inherits missing fields from \
            its profile. Returns the host lists `{added, changed, kept, summary}`.",
        params: &[
            DEVICES,
            Param::optional("profile", ParamType::Line, "a profile stored with device_define"),
            Param::optional(
                "address",
                ParamType::Line,
                "the host name or IP address, which may contain {name} and {label:x}",
            ),
            Param::optional(
                "bmc",
                ParamType::Dict,
                "the BMC settings: {kind, address, credential, system, authority, answer_s}",
            )
            .with_string_only_pointers(&["/address", "/credential", "/system"]),
            Param::optional(
                "ssh",
                ParamType::Dict,
                "the ssh settings: {user, port, credential, reboot, boot_id}",
            )
            .with_string_only_pointers(&[
                "/boot_id",
                "/credential",
                "/reboot",
                "/user",
            ]),
            Param::optional("groups", ParamType::Lines, "the groups that the device is in"),
            Param::optional(
                "labels",
                ParamType::Dict,
                "labels with string values, such as {rack: r12}",
            )
            .with_string_only_pointers(&[""]),
            Param::optional("also", ParamType::Lines, "other names of the device"),
            Param::optional(
                "node",
                ParamType::Int,
                "the id of the cluster node that runs on the device",
            ),
            Param::optional(
                "scheduler",
                ParamType::Line,
                "the scheduler that manages the device: slurm",
            ),
            Param::optional(
                "via",
                ParamType::Nodes,
                "the nodes that can reach the device (default: the master)",
            ),
            Param::optional(
                "checks",
                ParamType::Lines,
                "additional status columns, such as port:443, df:/scratch or a program",
            ),
            Param::optional(
                "want",
                ParamType::Dict,
                "a condition for each check, such as {load: \"<8\"}",
            ),
            Param::optional(
                "down_s",
                ParamType::Int,
                "seconds to wait for the device to go down (default: 60)",
            ),
            Param::optional(
                "up_s",
                ParamType::Int,
                "seconds to wait for the device to come up (default: 900)",
            ),
            Param::optional(
                "per_day",
                ParamType::Int,
                "restarts allowed within 24 hours, at most 8 (default: 2)",
            )
            .with_range(0, PAST_ACTS_MAX as i64),
            Param::optional("ladder", ParamType::Lines, "the escalation steps for device_reboot"),
            Param::optional(
                "outlets",
                ParamType::Lines,
                "the outlets that power the device, such as pdu7:12",
            ),
            Param::optional(
                "pdu",
                ParamType::Dict,
                "the settings of a device that has outlets: {kind, credential, port, oid, …}",
            )
            .with_string_only_pointers(&["/credential"]),
            Param::optional(
                "host",
                ParamType::Line,
                "the matching vCenter host, as VCENTER/HOST (see vcenter_sync)",
            ),
            Param::optional(
                "look_s",
                ParamType::Float,
                "seconds between polls during a firmware update (default: 30)",
            ),
            Param::optional(
                "repin",
                ParamType::Line,
                "with after_update, accept the new key that the BMC generates after an update",
            ),
            Param::optional(
                "pins",
                ParamType::Dict,
                "keys that you already know, as {bmc, ssh} (see device_trust)",
            ),
            Param::optional("unset", ParamType::Lines, "fields to remove"),
        ],
        examples: &[
            r#"{"devices": "n[0001-0004]", "address": "127.0.0.1", "groups": ["compute"]}"#,
        ],
        state_check: |state, _, params| registry_edit::check_edit(state, params, set_device_fields),
        ..registry_edit::DECLARATION
    },
    run: |run| Box::pin(registry_edit::apply_and_write_edit(run, "devices", set_device_fields)),
};

fn set_device_fields(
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
    for field in shared_params::string_list_param(params, "unset") {
        if !known.contains(&field.as_str()) {
            return Err(RpcError::no_such("unset", "field", &field, known));
        }
        removal[field] = Value::Null;
    }
    let mut selector = DeviceSelectorResolver::new(&registry.devices);
    selector.accepts_new = true;
    let names = selector.select_device_names(&shared_params::device_selectors(params))?;
    registry_edit::check_config_size_limit(names.len(), &patch)?;
    for name in &names {
        let rest = merge_patch(registry.devices.remove(name), &removal);
        registry.devices.insert(name.clone(), merge_patch(Some(rest), &patch));
    }
    Ok(DeviceRegistryEditSummary::from_names(names))
}
