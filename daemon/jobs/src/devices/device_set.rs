//! `device_set`: registers devices, or changes their fields.

use super::edit::{self, Edited};
use super::given::{self, DEVICES};
use crate::Job;
use serde_json::Value;
use tiebeam_core::declaration::{Declaration, Param, Params, Type};
use tiebeam_core::tree::merge_patch;
use tiebeam_devices::registry::{Registry, numbers_as_texts};
use tiebeam_devices::select::Selector;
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
            Param::may("profile", Type::Line, "a profile of device_define"),
            Param::may("address", Type::Line, "name or IP address; may hold {name} and {label:x}"),
            Param::may(
                "bmc",
                Type::Dict,
                "{kind, address, credential, system, authority, answer_s}",
            )
            .strings_at(&["/address", "/credential", "/system"]),
            Param::may("ssh", Type::Dict, "{user, port, credential, reboot, boot_id}")
                .strings_at(&["/boot_id", "/credential", "/reboot", "/user"]),
            Param::may("groups", Type::Lines, "the groups that the device is in"),
            Param::may("labels", Type::Dict, "texts by name: {rack: r12}").strings_at(&[""]),
            Param::may("also", Type::Lines, "other names of the device"),
            Param::may("node", Type::Int, "the id of the member that runs on the device"),
            Param::may("scheduler", Type::Line, "slurm"),
            Param::may("via", Type::Nodes, "the members that reach the device; the master"),
            Param::may("checks", Type::Lines, "more columns: port:443, df:/scratch, a program"),
            Param::may("want", Type::Dict, "a condition for each check: {load: \"<8\"}"),
            Param::may("down_s", Type::Int, "seconds that it gets to go down; 60"),
            Param::may("up_s", Type::Int, "seconds that it gets to come up; 900"),
            Param::may("per_day", Type::Int, "restarts within 24 hours, at most 8; 2"),
            Param::may("ladder", Type::Lines, "the rungs of device_reboot"),
            Param::may("outlets", Type::Lines, "its feeds: pdu7:12"),
            Param::may("pdu", Type::Dict, "if it has outlets: {kind, credential, port, oid, …}")
                .strings_at(&["/credential"]),
            Param::may("host", Type::Line, "VCENTER/HOST; see vcenter_sync"),
            Param::may("look_s", Type::Float, "seconds between looks at a firmware update; 30"),
            Param::may("repin", Type::Line, "after_update: take the key that its BMC makes then"),
            Param::may("pins", Type::Dict, "{bmc, ssh}: keys that you know; see device_trust"),
            Param::may("unset", Type::Lines, "fields to remove"),
        ],
        examples: &[
            r#"{"devices": "n[0001-0004]", "address": "127.0.0.1", "groups": ["compute"]}"#,
        ],
        state_check: |state, _, params| edit::check(state, params, set),
        ..edit::DECLARATION
    },
    run: |run| Box::pin(edit::run(run, "devices", set)),
};

fn set(registry: &mut Registry, params: &Params) -> Result<Edited, RpcError> {
    let is_field = |name: &&str| !["devices", "unset"].contains(name);
    let fields = params.iter().filter(|(name, _)| is_field(&name.as_str()));
    let mut patch = Value::from_iter(fields.map(|(name, value)| (name.clone(), value.clone())));
    numbers_as_texts(&mut patch);
    let known = JOB.declaration.params.iter().map(|param| param.name).filter(is_field);
    let known: Vec<&str> = known.chain(["is"]).collect();
    let mut removal = serde_json::json!({});
    for field in given::texts(params, "unset") {
        if !known.contains(&field.as_str()) {
            return Err(RpcError::no_such("unset", "field", &field, known));
        }
        removal[field] = Value::Null;
    }
    let mut selector = Selector::new(&registry.devices);
    selector.takes_new = true;
    let names = selector.choose(&given::selectors(params))?;
    edit::check_room(names.len(), &patch)?;
    for name in &names {
        let rest = merge_patch(registry.devices.remove(name), &removal);
        registry.devices.insert(name.clone(), merge_patch(Some(rest), &patch));
    }
    Ok(Edited::of(names))
}
