//! An operation is one target of one device, in the rows of a `firmware_update`.

use super::format::{self, NIL, items, text, without_nulls};
use crate::rpc::job_calls::JobInfo;
use serde_json::{Value, json};
use std::collections::BTreeMap;
use tiebeam_inventory::xname;
use tiebeam_proto::phrases::{NEEDS_NO_WAY_BACK, NEEDS_OLDER, NO_REDFISH, NO_SUCH_TARGET};

const STATES: [&str; 12] = [
    "initial",
    "configured",
    "blocked",
    "inProgress",
    "needsVerified",
    "verifying",
    "failed",
    "succeeded",
    "noOperation",
    "noSolution",
    "aborted",
    "unknown",
];
/// A declined row with one of these words lacks an image or a target. Any other is a fault.
const NO_SOLUTION: [&str; 4] = [NEEDS_OLDER, NEEDS_NO_WAY_BACK, NO_SUCH_TARGET, NO_REDFISH];
/// The service always has these keys, and a row has no value for them.
const EMPTY_KEYS: [&str; 9] = [
    "softwareId",
    "fromTag",
    "toTag",
    "fromSemanticFirmwareVersion",
    "toSemanticFirmwareVersion",
    "fromImageURL",
    "toImageURL",
    "refreshTime",
    "expirationTime",
];

pub struct Operation<'a> {
    record: &'a JobInfo,
    row: &'a Value,
    device: String,
}

/// Whether the job of this record updates machines, and does not only plan.
pub fn writes(record: &JobInfo) -> bool {
    let params = &record["parameters"];
    record["mode"] != "dry_run" && (params["unseen"] == true || params["plan"].is_string())
}

pub fn all(record: &JobInfo) -> impl Iterator<Item = Operation<'_>> {
    let rows = if record["rows"].is_null() { record.output("rows") } else { &record["rows"] };
    items(rows).flat_map(move |row| {
        format::names(&row["devices"]).into_iter().map(move |device| Operation {
            record,
            row,
            device,
        })
    })
}

pub fn counts(record: &JobInfo) -> Value {
    let mut counts = BTreeMap::from(STATES.map(|state| (state, 0_usize)));
    all(record).for_each(|operation| *counts.entry(operation.state()).or_default() += 1);
    counts.insert("total", counts.values().sum());
    json!(counts)
}

pub fn by_state<'a>(record: &'a JobInfo, show: impl Fn(&Operation<'a>) -> Value) -> Value {
    let mut lists = BTreeMap::from(STATES.map(|state| (state, Vec::new())));
    all(record)
        .for_each(|operation| lists.entry(operation.state()).or_default().push(show(&operation)));
    lists.into_iter().map(|(state, list)| (state, json!({"operationKeys": list}))).collect()
}

impl Operation<'_> {
    pub fn id(&self) -> String {
        format::operation_id(text(&self.record["job"]), &self.device, text(&self.row["target"]))
    }

    /// The reason why an updated machine is not back in service.
    fn held(&self) -> Option<&str> {
        let held = self.record.output("held");
        held[&self.device].as_str().filter(|_| self.row["result"] == "updated")
    }

    fn why(&self) -> &str {
        self.held().or(self.row["why"].as_str()).unwrap_or(text(&self.row["result"]))
    }

    fn state(&self) -> &'static str {
        let is_at_work = || {
            self.record["outcome"].is_null()
                || items(&self.record["parts"]).any(|part| part["key"] == self.device)
        };
        match text(&self.row["result"]) {
            "ready" if writes(self.record) => "configured",
            "ready" | "updated" if self.held().is_none() => "succeeded",
            "already" => "noOperation",
            "no_image" => "noSolution",
            "declined" if NO_SOLUTION.iter().any(|words| self.why().contains(words)) => {
                "noSolution"
            }
            "running" if is_at_work() => "inProgress",
            "running" | "not_run" => "aborted",
            // That includes `unknown`, because scripts look only for `failed`.
            _ => "failed",
        }
    }

    pub fn key(&self) -> Value {
        json!({
            "operationID": self.id(),
            "xname": self.device,
            "target": self.row["target"],
            "targetName": self.row["target"],
            "fromFirmwareVersion": text(&self.row["from"]),
            "stateHelper": self.why(),
        })
    }

    /// `devices` has the rows of `device_list`.
    pub fn details(&self, devices: &BTreeMap<String, Value>) -> Value {
        let device = devices.get(&self.device).unwrap_or(&Value::Null);
        let mut details = json!({
            "actionID": format::action_id(text(&self.record["job"])),
            "state": self.state(),
            "error": (self.state() == "failed").then(|| self.why()),
            "startTime": format::time(&self.record["stages"]["submitted"]),
            "endTime": format::time(&self.record["stages"]["finished"]),
            "deviceType": xname::device_type(&self.device).unwrap_or_default(),
            "manufacturer": text(&device["maker"]),
            "model": text(&device["model"]),
            "fromImageID": NIL,
            "toImageID": format::name_id(self.row["image"].as_str()),
            "toFirmwareVersion": text(&self.row["to"]),
            "blockedBy": [],
        });
        for (name, value) in self.key().as_object().into_iter().flatten() {
            details[name] = value.clone();
        }
        for name in EMPTY_KEYS {
            details[name] = json!("");
        }
        without_nulls(details)
    }
}
