//! An intent stores the digest of its command. If a newer version serialized the same command
//! differently, a `device_power` that runs during an upgrade would end as indeterminate.

use super::callers::kwargs;
use super::clock::SECOND;
use super::setup;
use super::site::{Sim, SimulatedSite};
use serde_json::{Value, json};

#[test]
fn a_power_request_serializes_as_at_the_feature_level_before_acts() {
    let sim = Sim::new(setup::state(), 0, None);
    let call = kwargs(json!({"devices": "d1", "to": "off"}));
    let id = sim.site().start("admin", "device_power", call).unwrap();
    let waiter = sim.clone();
    let has_intent =
        |site: &SimulatedSite| site.state.jobs.values().any(|job| job.has_logged_device_request());
    sim.run(async move { assert!(waiter.wait_until(60 * SECOND, has_intent).await) });
    let state = sim.site().state.clone();
    let command = &state.live_job(&id).unwrap().commands[0];
    let revision = state.config.get_by_segments(&["credentials", "a"]).unwrap().revision();
    let target = json!({"name": "d1", "address": {"host": "d1", "port": null},
        "bmc": {"kind": "redfish", "address": {"host": "d1-bmc", "port": 443}, "credential": "a",
            "system": null, "authority": null, "answer_s": null},
        "ssh": {"user": null, "credential": "a"},
        "pins": {"bmc": null, "system": null, "cipher": null, "ssh": null},
        "is": {"maker": null, "model": null, "serial": null, "uuid": null},
        "labels": {}, "ports": []});
    let login = json!({"user": "ops", "secret": "sealed", "ipmi": false, "revision": revision});
    let before = json!({"key": "power-1", "node": command.node, "argv": [], "user": null,
        "cwd": null, "env": {}, "stdin": "", "timeout_s": 60, "output_bytes_max": null,
        "own": false, "act": {"target": target, "logins": {"a": login}, "to": "off"}});
    assert_eq!(serde_json::from_str::<Value>(&command.spec).unwrap(), before);
}
