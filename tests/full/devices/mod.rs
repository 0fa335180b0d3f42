//! Devices: real members look at real ssh daemons, BMC simulators and Slurm, and switch their
//! power. Every test has a network of its own, from which no packet leaves.

mod acting;
mod advice;
mod api_post;
mod crashes;
mod custom_checks;
mod discovery;
mod drain;
mod examples;
mod lab;
mod load;
mod maintenance;
mod members;
mod outlets;
mod permit_fixture;
mod permits;
mod power;
mod programs;
mod reboot;
mod routes;
mod scheduler;
mod table;
mod trust;
mod upgrade;

use serde_json::{Value, json};
use tiebeam_tests::TestNode;

/// The rows of one look at devices.
struct StatusRows(Vec<Value>);

impl StatusRows {
    /// A fresh look, which shares no earlier answer.
    #[track_caller]
    fn probe(node: &TestNode, devices: &str, checks: &[&str]) -> StatusRows {
        let params = json!({"devices": devices, "checks": checks, "max_age_s": 0});
        StatusRows::from_list(&node.output("device_status", params)["rows"])
    }

    #[track_caller]
    fn from_list(rows: &Value) -> StatusRows {
        StatusRows(rows.as_array().unwrap_or_else(|| panic!("no list of rows: {rows}")).clone())
    }

    fn devices(&self) -> Vec<&str> {
        self.0.iter().map(|row| row["device"].as_str().expect("a name")).collect()
    }

    #[track_caller]
    fn row(&self, device: &str) -> &Value {
        let row = self.0.iter().find(|row| row["device"] == device);
        row.unwrap_or_else(|| panic!("{device} is not among {:?}", self.devices()))
    }

    /// The row of the device has these cells.
    #[track_caller]
    fn assert_cells(&self, device: &str, cells: Value) {
        assert_fields(self.row(device), cells);
    }

    /// The row of the device explains itself with these words.
    #[track_caller]
    fn assert_why(&self, device: &str, words: &str) {
        assert_mentions(&self.row(device)["why"], words);
    }
}

/// The map has these entries, and maybe more. Null stands for an absent entry, too.
#[track_caller]
fn assert_fields(map: &Value, entries: Value) {
    for (key, value) in entries.as_object().expect("a map") {
        assert_eq!(&map[key], value, "{key} of {map}");
    }
}

#[track_caller]
fn assert_mentions(text: &impl ToString, words: &str) {
    let text = text.to_string();
    assert!(text.contains(words), "{words:?} is not in {text}");
}

/// Registers devices, or changes their fields.
#[track_caller]
fn set_device(node: &TestNode, devices: &str, mut fields: Value) {
    fields["devices"] = json!(devices);
    node.output("device_set", fields);
}

/// The output of `device_trust`, also if no device could be trusted.
#[track_caller]
fn trust(node: &TestNode, devices: &str) -> Value {
    node.exec("device_trust", json!({"devices": devices}))["result_output"].take()
}

/// Switches the power, and gives the result object.
#[track_caller]
fn set_power(node: &TestNode, device: &str, to: &str) -> Value {
    node.exec("device_power", json!({"devices": device, "to": to}))
}

/// Begins to switch the power off, and gives the id of the job.
#[track_caller]
fn start_power_off(node: &TestNode, device: &str) -> String {
    let call = json!(["device_power", {"params": {"devices": device, "to": "off"}}]);
    let id = node.call(&node.admin(), "job_start", call).expect("a job");
    id.as_str().expect("an id").to_owned()
}
