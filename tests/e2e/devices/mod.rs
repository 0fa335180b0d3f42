//! Device tests. Real nodes probe real ssh daemons, BMC simulators and Slurm, and control the
//! devices' power. Every test has its own isolated network.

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

/// The rows of a `device_status` result.
struct StatusRows(Vec<Value>);

impl StatusRows {
    /// Probes the devices, bypassing cached results.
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

    /// Asserts that the device's row has these cells.
    #[track_caller]
    fn assert_cells(&self, device: &str, cells: Value) {
        assert_fields(self.row(device), cells);
    }

    /// Asserts that the `why` cell of the device's row contains `words`.
    #[track_caller]
    fn assert_why(&self, device: &str, words: &str) {
        assert_mentions(&self.row(device)["why"], words);
    }
}

/// Asserts that the map has at least these entries. Null also matches a missing key.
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

/// Runs `device_trust` and returns its output, even if the job fails.
#[track_caller]
fn trust(node: &TestNode, devices: &str) -> Value {
    node.exec("device_trust", json!({"devices": devices}))["result_output"].take()
}

/// Runs `device_power` and returns the result object.
#[track_caller]
fn set_power(node: &TestNode, device: &str, to: &str) -> Value {
    node.exec("device_power", json!({"devices": device, "to": to}))
}

/// Starts a job that powers the device off, and returns its id.
#[track_caller]
fn start_power_off(node: &TestNode, device: &str) -> String {
    let call = json!(["device_power", {"params": {"devices": device, "to": "off"}}]);
    let id = node.call(&node.admin(), "job_start", call).expect("a job");
    id.as_str().expect("an id").to_owned()
}
