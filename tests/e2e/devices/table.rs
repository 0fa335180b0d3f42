//! The device status table is accurate, and a faulty device does not affect other devices' rows.

use super::lab::ipmi::{self, IpmiSim};
use super::lab::redfish::{FLOOD_BYTES, MockRedfishBmc};
use super::lab::redfish_state::{RedfishFault, SYSTEM};
use super::lab::sshd::{self, Sshd};
use super::lab::{Lab, bmc, device_fields, host, store_credential};
use super::{StatusRows, assert_mentions, set_device, set_power, trust};
use serde_json::json;
use std::path::Path;
use tiebeam_tests::node::read;

#[test]
fn a_wrong_bmc_password_is_refused_and_a_dead_bmc_is_silent() {
    let Some(lab) = Lab::open(&[ipmi::PROBE]) else { return };
    let _sims = [1, 2, 3].map(|machine| IpmiSim::start(&lab, machine));
    let _bmcs = [4, 5, 6].map(|machine| MockRedfishBmc::start(&lab, machine));
    let node = lab.start_node();
    for machine in 1..=6 {
        let kind = if machine <= 3 { "ipmi" } else { "redfish" };
        set_device(&node, &format!("m{machine}"), device_fields(machine, kind));
    }
    trust(&node, "all");
    store_credential(&node, "outdated", "last-years");
    set_device(&node, "m2,m5", json!({"bmc": {"credential": "outdated"}}));
    lab.silence(&[bmc(3), bmc(6)]);
    let rows = StatusRows::probe(&node, "all", &["bmc", "power"]);
    for [well, denied, dead] in [["m1", "m2", "m3"], ["m4", "m5", "m6"]] {
        rows.assert_cells(well, json!({"bmc": "ok", "power": "on", "why": null}));
        rows.assert_cells(denied, json!({"bmc": "ok", "power": "refused"}));
        rows.assert_cells(dead, json!({"bmc": "silent", "power": "silent"}));
    }
}

#[test]
fn ipmitool_always_gets_a_cipher_suite_and_never_waits_for_a_dead_bmc() {
    let Some(lab) = Lab::open(&[ipmi::PROBE]) else { return };
    lab.record("ipmitool");
    let _sim = IpmiSim::start(&lab, 1);
    let node = lab.start_node();
    lab.silence(&[bmc(2)]);
    set_device(&node, "m1", device_fields(1, "ipmi"));
    set_device(&node, "m2", device_fields(2, "ipmi"));
    let rows = StatusRows::probe(&node, "all", &["power"]);
    rows.assert_cells("m1", json!({"power": "on"}));
    rows.assert_cells("m2", json!({"power": "silent"}));
    trust(&node, "m1");
    let before = lab.calls("ipmitool").len();
    assert_eq!(set_power(&node, "m1", "off")["result_code"], 0);

    let calls = lab.calls("ipmitool");
    assert_mentions(&calls.join("\n"), "power off");
    for (at, call) in calls.iter().enumerate() {
        // `device_trust` stores the working cipher suite, so only earlier calls may try suite 17.
        assert!(call.contains("-C 3") || (at < before && call.contains("-C 17")), "{call}");
        assert_mentions(call, &bmc(1).to_string());
    }
}

#[test]
fn hung_device_delays_no_other_and_ping_alone_does_not_mean_up() {
    let Some(lab) = Lab::open(&[sshd::PROBE]) else { return };
    let [frozen, _well] = [1, 2].map(|machine| Sshd::start(&lab, host(machine)));
    let node = lab.start_node();
    sshd::store_key(&lab, &node, sshd::KEY);
    // If probed sequentially, these ten would use up the deadline before `well` is probed.
    set_device(&node, "mute[0-9]", json!({"address": host(1), "ssh": sshd::login()}));
    set_device(&node, "well", json!({"address": host(2), "ssh": sshd::login()}));
    trust(&node, "all");
    frozen.freeze();
    set_device(&node, "echo-only", json!({"address": host(3)}));
    set_device(&node, "port-open", json!({"address": host(2), "checks": ["port:22"]}));
    set_device(&node, "port-closed", json!({"address": host(3), "checks": ["port:22"]}));

    let rows = StatusRows::probe(&node, "all", &["state", "echo", "ssh", "load"]);
    rows.assert_cells("well", json!({"state": "up", "ssh": "ok"}));
    for at in 0..10 {
        let cells = json!({"state": "partly", "echo": "ok", "ssh": "silent", "load": "skipped"});
        rows.assert_cells(&format!("mute{at}"), cells);
    }
    rows.assert_cells("echo-only", json!({"state": "partly", "echo": "ok", "ssh": null}));
    rows.assert_cells("port-closed", json!({"state": "partly"}));
    rows.assert_cells("port-open", json!({"state": "up"}));
}

#[test]
fn flooding_or_redirecting_bmc_fails_only_its_own_check() {
    let Some(lab) = Lab::open(&[]) else { return };
    let [flood, maze, moved, _well, elsewhere] =
        [1, 2, 3, 4, 5].map(|machine| MockRedfishBmc::start(&lab, machine));
    let node = lab.start_node();
    for (machine, device) in (1..).zip(["flood", "maze", "moved", "well"]) {
        set_device(&node, device, device_fields(machine, "redfish"));
    }
    trust(&node, "all");
    flood.state().fault = Some(RedfishFault::Flood);
    maze.state().fault = Some(RedfishFault::EndlessRedirects);
    moved.state().fault = Some(RedfishFault::Moved(format!("https://{}", bmc(5))));

    let rows = StatusRows::probe(&node, "all", &["echo", "power"]);
    rows.assert_cells("well", json!({"echo": "ok", "power": "on"}));
    for (device, words) in [("flood", "MiB"), ("maze", "redirect"), ("moved", "redirect")] {
        rows.assert_cells(device, json!({"echo": "ok", "power": "failed"}));
        rows.assert_why(device, words);
    }
    // Allow for some megabytes of unread data in the socket buffers.
    assert!(flood.state().flooded_bytes < FLOOD_BYTES / 2);
    let followed = maze.state().requests.iter().filter(|(_, to)| to.contains("Maze")).count();
    assert_eq!(followed, 3);
    assert_eq!(elsewhere.state().requests, []);
}

#[test]
fn all_ssh_checks_share_one_login() {
    let Some(lab) = Lab::open(&[sshd::PROBE]) else { return };
    let daemon = Sshd::start(&lab, host(1));
    let node = lab.start_node();
    sshd::store_key(&lab, &node, sshd::KEY);
    set_device(
        &node,
        "m1",
        json!({"address": host(1), "ssh": sshd::login(), "want": {"uptime": "<1"}}),
    );
    trust(&node, "m1");
    let before = daemon.login_count();
    let checks = ["boot", "uptime", "load", "users", "df:/", "mount:/proc", "mount:/proc/self"];
    let rows = StatusRows::probe(&node, "m1", &checks);
    assert_eq!(daemon.login_count(), before + 1);
    let boot = read(Path::new("/proc/sys/kernel/random/boot_id"));
    rows.assert_cells("m1", json!({"state": "up", "boot": boot.trim(), "bad": 2}));
    rows.assert_cells("m1", json!({"mount:/proc": "ok", "mount:/proc/self": "bad"}));
    rows.assert_why("m1", "uptime");
    for check in ["uptime", "load", "users", "df:/"] {
        assert!(rows.row("m1")[check].is_number(), "{check} of {}", rows.row("m1"));
    }
}

#[test]
fn probe_results_are_cached_up_to_max_age() {
    let Some(lab) = Lab::open(&[]) else { return };
    let bmc = MockRedfishBmc::start(&lab, 1);
    let node = lab.start_node();
    set_device(&node, "m1", device_fields(1, "redfish"));
    trust(&node, "m1");
    let probe = |max_age_s: u32| {
        let params = json!({"checks": ["power", "health"], "max_age_s": max_age_s});
        StatusRows::from_list(&node.output("device_status", params)["rows"])
    };
    probe(60).assert_cells("m1", json!({"power": "on", "health": "ok"}));
    bmc.state().tree[SYSTEM]["PowerState"] = json!("Off");
    bmc.state().tree[SYSTEM]["Status"]["HealthRollup"] = json!("Critical");
    probe(60).assert_cells("m1", json!({"power": "on", "health": "ok"}));
    probe(0).assert_cells("m1", json!({"power": "off", "health": "bad", "bad": 1}));
}

#[test]
fn via_selects_the_member_that_probes() {
    let Some(lab) = Lab::open(&[ipmi::PROBE]) else { return };
    let _sims = [1, 2, 3].map(|machine| IpmiSim::start(&lab, machine));
    let mut cluster = lab.start_cluster(1);
    // Only the second member finds `ipmitool`.
    cluster.nodes[0].set_env("PATH", &lab.folder.display().to_string());
    cluster.nodes[0].restart();
    cluster.add_node(&lab.options());
    cluster.output("node_label", json!({"nid": 12, "set": {"net": "mgmt"}}));
    let master = &cluster.nodes[cluster.master()];
    for (machine, via) in [(1, "n11"), (2, "n12"), (3, "net=mgmt")] {
        set_device(master, &format!("m{machine}"), device_fields(machine, "ipmi"));
        set_device(master, &format!("m{machine}"), json!({"via": via}));
    }
    let rows = StatusRows::probe(master, "all", &["power"]);
    rows.assert_cells("m1", json!({"power": "failed"}));
    rows.assert_why("m1", "ipmitool");
    rows.assert_cells("m2", json!({"power": "on"}));
    rows.assert_cells("m3", json!({"power": "on"}));
}
