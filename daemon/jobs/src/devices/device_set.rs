//! `device_set`: registers devices, or changes their fields.

use super::params::{self, DEVICES};
use super::registry_edit::{self, EditSummary};
use crate::Job;
use serde_json::Value;
use tiebeam_core::declaration::{Declaration, Param, ParamType, Params};
use tiebeam_core::tree::merge_patch;
use tiebeam_devices::registry::{DeviceRegistry, stringify_scalars};
use tiebeam_devices::select::DeviceSelector;
use tiebeam_proto::RpcError;

pub(crate) static JOB: Job = Job {
    declaration: Declaration {
        name: "device_set",
        group: "devices",
        summary: "Register devices, or change their fields",
        description: "An unknown name becomes a new device. Maps are merged, and a null in a map \
                      removes that key; lists are replaced. A device takes missing fields from its \
                      profile. Returns host lists: `{added, changed, kept, summary}`.",
        params: &[
            DEVICES,
            Param::optional("profile", ParamType::Line, "a profile of device_define"),
            Param::optional(
                "address",
                ParamType::Line,
                "name or IP address; may hold {name} and {label:x}",
            ),
            Param::optional(
                "bmc",
                ParamType::Dict,
                "{kind, address, credential, system, authority, answer_s}",
            )
            .strings_at(&["/address", "/credential", "/system"]),
            Param::optional("ssh", ParamType::Dict, "{user, port, credential, reboot, boot_id}")
                .strings_at(&["/boot_id", "/credential", "/reboot", "/user"]),
            Param::optional("groups", ParamType::Lines, "the groups that the device is in"),
            Param::optional("labels", ParamType::Dict, "texts by name: {rack: r12}")
                .strings_at(&[""]),
            Param::optional("also", ParamType::Lines, "other names of the device"),
            Param::optional("node", ParamType::Int, "the id of the member that runs on the device"),
            Param::optional("scheduler", ParamType::Line, "slurm"),
            Param::optional(
                "via",
                ParamType::Nodes,
                "the members that reach the device; the master",
            ),
            Param::optional(
                "checks",
                ParamType::Lines,
                "more columns: port:443, df:/scratch, a program",
            ),
            Param::optional("want", ParamType::Dict, "a condition for each check: {load: \"<8\"}"),
            Param::optional("down_s", ParamType::Int, "seconds that it gets to go down; 60"),
            Param::optional("up_s", ParamType::Int, "seconds that it gets to come up; 900"),
            Param::optional("per_day", ParamType::Int, "restarts within 24 hours, at most 8; 2"),
            Param::optional("ladder", ParamType::Lines, "the rungs of device_reboot"),
            Param::optional("outlets", ParamType::Lines, "its feeds: pdu7:12"),
            Param::optional(
                "pdu",
                ParamType::Dict,
                "if it has outlets: {kind, credential, port, oid, …}",
            )
            .strings_at(&["/credential"]),
            Param::optional("host", ParamType::Line, "VCENTER/HOST; see vcenter_sync"),
            Param::optional(
                "look_s",
                ParamType::Float,
                "seconds between looks at a firmware update; 30",
            ),
            Param::optional(
                "repin",
                ParamType::Line,
                "after_update: take the key that its BMC makes then",
            ),
            Param::optional(
                "pins",
                ParamType::Dict,
                "{bmc, ssh}: keys that you know; see device_trust",
            ),
            Param::optional("unset", ParamType::Lines, "fields to remove"),
        ],
        examples: &[
            r#"{"devices": "n[0001-0004]", "address": "127.0.0.1", "groups": ["compute"]}"#,
        ],
        state_check: |state, _, params| registry_edit::check_edit(state, params, set_fields),
        ..registry_edit::DECLARATION
    },
    run: |run| Box::pin(registry_edit::run_edit(run, "devices", set_fields)),
};

fn set_fields(registry: &mut DeviceRegistry, params: &Params) -> Result<EditSummary, RpcError> {
    let is_field = |name: &&str| !["devices", "unset"].contains(name);
    let fields = params.iter().filter(|(name, _)| is_field(&name.as_str()));
    let mut patch = Value::from_iter(fields.map(|(name, value)| (name.clone(), value.clone())));
    stringify_scalars(&mut patch);
    let known = JOB.declaration.params.iter().map(|param| param.name).filter(is_field);
    let known: Vec<&str> = known.chain(["is"]).collect();
    let mut removal = serde_json::json!({});
    for field in params::strings(params, "unset") {
        if !known.contains(&field.as_str()) {
            return Err(RpcError::no_such("unset", "field", &field, known));
        }
        removal[field] = Value::Null;
    }
    let mut selector = DeviceSelector::new(&registry.devices);
    selector.accepts_new = true;
    let names = selector.select(&params::selectors(params))?;
    registry_edit::check_size(names.len(), &patch)?;
    for name in &names {
        let rest = merge_patch(registry.devices.remove(name), &removal);
        registry.devices.insert(name.clone(), merge_patch(Some(rest), &patch));
    }
    Ok(EditSummary::from_names(names))
}
