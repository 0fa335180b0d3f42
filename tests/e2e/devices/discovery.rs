//! BMC discovery, and parsing of Redfish trees recorded from real BMCs.

use super::lab::redfish::MockRedfishBmc;
use super::lab::{Lab, PASSWORD, bmc, device_fields, store_credential};
use super::{assert_fields, set_device, trust};
use serde_json::{Value, json};
use std::path::Path;
use tiebeam_tests::node::read;

/// Environment variable with a directory of recorded BMCs, which is not in the repository. Each
/// `<name>.json` in it maps paths to response bodies.
const TREES: &str = "TIEBEAM_REDFISH_TREES";
const COLUMNS: [&str; 6] = ["system", "maker", "model", "serial", "power", "reset_types"];
/// The expected [`COLUMNS`] of each recorded system, with the reset types sorted.
const RECORDED: [(&str, &[&str]); 7] = [
    ("CMM", &["- | HPE | CMM | HX21070007 | on | -"]),
    (
        "DL325",
        &["1 | HPE | ProLiant DL325 Gen10 Plus | MXQ019020B | on | \
           ForceOff ForceRestart GracefulRestart GracefulShutdown Nmi On PushPowerButton"],
    ),
    (
        "EX425",
        &[
            "Node0 | HPE | HPE CRAY EX425 (MILAN) | HA19340017 | on | ForceOff Off On",
            "Node1 | HPE | HPE CRAY EX425 (MILAN) | HA19340017 | on | ForceOff Off On",
        ],
    ),
    (
        "Gigabyte",
        &["Self | GIGABYTE | H262-Z63-00 | GJG9NF512A000302 | on | \
           ForceOff ForceRestart GracefulShutdown On"],
    ),
    (
        "Intel",
        &["QSBP74100021 | Intel Corporation | S2600BPB | QSBP74100021 | on | \
           ForceOff ForceOn ForceRestart GracefulShutdown Nmi On PushPowerButton"],
    ),
    (
        "OpenBMC-stock",
        &["system | - | - | - | off | \
           ForceOff ForceOn ForceRestart GracefulRestart GracefulShutdown Nmi On PowerCycle"],
    ),
    (
        "public-rackmount1",
        &["437XR1138R2 | Contoso | 3500 | 437XR1138R2 | on | \
           ForceOff ForceOn ForceRestart GracefulRestart GracefulShutdown Nmi On PushPowerButton"],
    ),
];

fn cell(value: &Value) -> String {
    match value {
        Value::Array(words) if !words.is_empty() => {
            let mut words: Vec<String> = words.iter().map(cell).collect();
            words.sort();
            words.join(" ")
        }
        other => other.as_str().unwrap_or("-").to_owned(),
    }
}

#[test]
fn the_recorded_trees_of_seven_bmcs_are_read_right() {
    let Some(folder) = std::env::var_os(TREES) else { return };
    let Some(lab) = Lab::open(&[]) else { return };
    let node = lab.start_node();
    println!("tree | {}", COLUMNS.join(" | "));
    for (machine, (name, expected)) in (1..).zip(RECORDED) {
        let tree = read(&Path::new(&folder).join(format!("{name}.json")));
        let recorded = MockRedfishBmc::start(&lab, machine);
        recorded.state().tree = serde_json::from_str(&tree).expect("JSON");
        let params = json!({"addresses": bmc(machine), "credentials": ["bmc-a"]});
        let found = node.output("device_discover", params);
        let line = |system: &Value| COLUMNS.map(|column| cell(&system[column])).join(" | ");
        let lines: Vec<_> = found["systems"].as_array().expect("rows").iter().map(line).collect();
        lines.iter().for_each(|line| println!("{name} | {line}"));
        assert_eq!(lines, expected, "{found}");
    }
}

#[test]
fn discovery_tries_credentials_only_on_redfish_and_registers_nothing() {
    let Some(lab) = Lab::open(&[]) else { return };
    let [_known, new, printer] = [1, 2, 3].map(|machine| MockRedfishBmc::start(&lab, machine));
    printer.state().tree = json!({"/redfish/v1": {"toner": "low"}});
    lab.silence(&[bmc(4)]);
    let node = lab.start_node();
    store_credential(&node, "factory", "factory-default");
    set_device(&node, "m1", device_fields(1, "redfish"));
    trust(&node, "m1");
    let before = node.output("config_get", json!({}));

    let params =
        json!({"addresses": format!("{}/29", bmc(0)), "credentials": ["factory", "bmc-a"]});
    let found = node.output("device_discover", params);
    println!("{found}");
    let [first, second] = &found["systems"].as_array().expect("rows")[..] else {
        panic!("not two systems: {found}")
    };
    assert_fields(first, json!({"address": bmc(1), "device": "m1", "serial": "S0001"}));
    assert_fields(
        second,
        json!({"address": bmc(2), "device": null, "credential": "bmc-a", "power": "on"}),
    );
    assert_eq!(first["pin"], node.output("config_get", json!({"path": "devices/m1/pins/bmc"})));
    assert_eq!(new.state().passwords[..2], ["factory-default", PASSWORD]);
    assert!(!printer.state().requests.is_empty());
    assert!(printer.state().passwords.is_empty());
    assert_eq!(node.output("config_get", json!({})), before);

    ["third", "fourth"].iter().for_each(|name| store_credential(&node, name, name));
    let params =
        json!({"addresses": bmc(2), "credentials": ["factory", "bmc-a", "third", "fourth"]});
    let answer =
        node.call(&node.admin(), "job_exec", json!(["device_discover", {"params": params}]));
    assert_fields(&answer.expect_err("three at most")["data"], json!({"field": "credentials"}));
}
