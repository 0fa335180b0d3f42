//! `device_list`: lists registered devices, without contacting them.

use super::access_rights::{self, VIEWER_GROUPS};
use super::shared_params::{self, DEVICES_OR_ALL};
use crate::framework::params::{Strings, params};
use crate::{Job, JobError, Run};
use serde_json::{Value, json};
use std::collections::BTreeMap;
use tiebeam_core::feature_level;
use tiebeam_core::job::declaration::Declaration;
use tiebeam_devices::config::Device;
use tiebeam_devices::hostlist::compress_names;
use tiebeam_proto::RpcError;

params! { struct Args<'a> {
    devices: Option<Strings<'a>> = DEVICES_OR_ALL;
    /// list by device or by group, or list the checks (default: device)
    by: Option<&'a str> = optional(Line).with_choices(&["device", "group", "check"]);
    /// add each device's `labels` (default: false)
    details: bool = optional(Bool);
}}

pub(crate) static JOB: Job = Job {
    declaration: Declaration {
        name: "device_list",
        group: "devices",
        summary: "List the registered devices, or their groups",
        description: "Reads the registry without contacting any machine. Returns `{columns, \
            rows}` with flat rows.",
        params: Args::PARAMS,
        groups: VIEWER_GROUPS,
        examples: &["{}", r#"{"by": "group"}"#],
        precheck: |params| match Args::read(params).by.unwrap_or_default() {
            "" | "device" | "group" | "check" => Ok(()),
            _ => Err(RpcError::invalid("by", "give device, group or check")),
        },
        state_check: shared_params::check_device_selectors,
        scope: Some(access_rights::permit_scope_for_read_job),
        since_level: feature_level::DEVICES,
        ..Declaration::READ
    },
    run: |run| Box::pin(device_list(run)),
};

async fn device_list(run: Run) -> Result<Value, JobError> {
    let args = Args::read(run.params());
    let registry = access_rights::visible_registry(&run.state(), run.caller_and_time());
    if args.by == Some("check") {
        let row =
            |check: &str| json!({"check": check, "program": registry.programs.contains_key(check)});
        let rows = Value::from_iter(registry.check_names().map(row));
        return Ok(json!({"columns": ["check", "program"], "rows": rows}));
    }
    let devices = shared_params::selected_devices(&registry, run.params())?;
    if args.by == Some("group") {
        return Ok(build_group_table(&devices));
    }
    let mut columns =
        vec!["device", "address", "bmc", "profile", "groups", "maker", "model", "serial"];
    let mut rows = Vec::from_iter(devices.iter().map(device_row));
    if args.details {
        columns.push("labels");
        for (row, device) in rows.iter_mut().zip(&devices) {
            row["labels"] = json!(device.entry.labels);
        }
    }
    Ok(json!({"columns": columns, "rows": rows}))
}

fn device_row(Device { entry, target }: &Device) -> Value {
    json!({
        "device": target.name,
        "address": target.address.to_string(),
        "bmc": target.bmc.as_ref().map(|bmc| bmc.address.to_string()),
        "profile": entry.profile,
        "groups": entry.groups.join(","),
        "maker": entry.is.maker,
        "model": entry.is.model,
        "serial": entry.is.serial,
    })
}

fn build_group_table(devices: &[Device]) -> Value {
    let mut groups: BTreeMap<&str, Vec<&str>> = BTreeMap::new();
    for Device { entry, target } in devices {
        entry.groups.iter().for_each(|group| groups.entry(group).or_default().push(&target.name));
    }
    let rows = groups.into_iter().map(
        |(group, names)| {
json!({"group": group, "count": names.len(), "devices": compress_names(names)})
},
    );
    json!({"columns": ["group", "count", "devices"], "rows": Value::from_iter(rows)})
}
