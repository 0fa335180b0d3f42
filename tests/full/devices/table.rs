//! The cells of the table tell the truth, and no device spoils the row of another.

use super::lab::ipmi::{self, IpmiSim};
use super::lab::redfish::{FLOOD_BYTES, Redfish};
use super::lab::redfish_state::{Fault, SYSTEM};
use super::lab::sshd::{self, Sshd};
use super::lab::{Lab, bmc, host, store_credential, with_bmc};
use super::{Rows, mentions, set, switch, trust};
use serde_json::json;
use std::path::Path;
use tiebeam_tests::node::read;

#[test]
fn a_wrong_bmc_password_is_refused_and_a_dead_bmc_is_silent() {
    let Some(lab) = Lab::open(&[ipmi::PROBE]) else { return };
    let _sims = [1, 2, 3].map(|machine| IpmiSim::start(&lab, machine));
    let _bmcs = [4, 5, 6].map(|machine| Redfish::start(&lab, machine));
    let node = lab.member();
    for machine in 1..=6 {
        let kind = if machine <= 3 { "ipmi" } else { "redfish" };
        set(&node, &format!("m{machine}"), with_bmc(machine, kind));
    }
    trust(&node, "all");
    store_credential(&node, "outdated", "last-years");
    set(&node, "m2,m5", json!({"bmc": {"credential": "outdated"}}));
    lab.silence(&[bmc(3), bmc(6)]);
    let rows = Rows::look(&node, "all", &["bmc", "power"]);
    for [well, denied, dead] in [["m1", "m2", "m3"], ["m4", "m5", "m6"]] {
        rows.has(well, json!({"bmc": "ok", "power": "on", "why": null}));
        rows.has(denied, json!({"bmc": "ok", "power": "refused"}));
        rows.has(dead, json!({"bmc": "silent", "power": "silent"}));
    }
}

#[test]
fn ipmitool_always_gets_a_cipher_suite_and_never_waits_for_a_dead_bmc() {
    let Some(lab) = Lab::open(&[ipmi::PROBE]) else { return };
    lab.record("ipmitool");
    let (_sim, node) = (IpmiSim::start(&lab, 1), lab.member());
    lab.silence(&[bmc(2)]);
    set(&node, "m1", with_bmc(1, "ipmi"));
    set(&node, "m2", with_bmc(2, "ipmi"));
    let rows = Rows::look(&node, "all", &["power"]);
    rows.has("m1", json!({"power": "on"}));
    rows.has("m2", json!({"power": "silent"}));
    trust(&node, "m1");
    let before = lab.calls("ipmitool").len();
    assert_eq!(switch(&node, "m1", "off")["result_code"], 0);

    let calls = lab.calls("ipmitool");
    mentions(&calls.join("\n"), "power off");
    for (at, call) in calls.iter().enumerate() {
        // Trust has noted the suite that works.
        assert!(call.contains("-C 3") || (at < before && call.contains("-C 17")), "{call}");
        mentions(call, &bmc(1).to_string());
    }
}

#[test]
fn a_device_that_accepts_and_says_nothing_delays_no_other_and_an_echo_is_never_up() {
    let Some(lab) = Lab::open(&[sshd::PROBE]) else { return };
    let [frozen, _well] = [1, 2].map(|machine| Sshd::start(&lab, host(machine)));
    let node = lab.member();
    sshd::store_key(&lab, &node, sshd::KEY);
    // One after the other, these ten would use up the time of the look before `well` has its turn.
    set(&node, "mute[0-9]", json!({"address": host(1), "ssh": sshd::login()}));
    set(&node, "well", json!({"address": host(2), "ssh": sshd::login()}));
    trust(&node, "all");
    frozen.freeze();
    set(&node, "echo-only", json!({"address": host(3)}));
    set(&node, "port-open", json!({"address": host(2), "checks": ["port:22"]}));
    set(&node, "port-closed", json!({"address": host(3), "checks": ["port:22"]}));

    let rows = Rows::look(&node, "all", &["state", "echo", "ssh", "load"]);
    rows.has("well", json!({"state": "up", "ssh": "ok"}));
    for at in 0..10 {
        let cells = json!({"state": "partly", "echo": "ok", "ssh": "silent", "load": "skipped"});
        rows.has(&format!("mute{at}"), cells);
    }
    rows.has("echo-only", json!({"state": "partly", "echo": "ok", "ssh": null}));
    rows.has("port-closed", json!({"state": "partly"}));
    rows.has("port-open", json!({"state": "up"}));
}

#[test]
fn a_bmc_that_floods_or_redirects_for_ever_costs_its_own_cell_and_nothing_else() {
    let Some(lab) = Lab::open(&[]) else { return };
    let [flood, maze, moved, _well, elsewhere] =
        [1, 2, 3, 4, 5].map(|machine| Redfish::start(&lab, machine));
    let node = lab.member();
    for (machine, device) in (1..).zip(["flood", "maze", "moved", "well"]) {
        set(&node, device, with_bmc(machine, "redfish"));
    }
    trust(&node, "all");
    flood.firmware().fault = Some(Fault::Flood);
    maze.firmware().fault = Some(Fault::Maze);
    moved.firmware().fault = Some(Fault::Moved(format!("https://{}", bmc(5))));

    let rows = Rows::look(&node, "all", &["echo", "power"]);
    rows.has("well", json!({"echo": "ok", "power": "on"}));
    for (device, words) in [("flood", "MiB"), ("maze", "redirect"), ("moved", "redirect")] {
        rows.has(device, json!({"echo": "ok", "power": "failed"}));
        rows.explains(device, words);
    }
    // The buffers of the two sockets take some megabytes that nobody reads.
    assert!(flood.firmware().flooded_bytes < FLOOD_BYTES / 2);
    let followed = maze.firmware().requests.iter().filter(|(_, to)| to.contains("Maze")).count();
    assert_eq!(followed, 3);
    assert_eq!(elsewhere.firmware().requests, []);
}

#[test]
fn one_ssh_login_brings_all_facts() {
    let Some(lab) = Lab::open(&[sshd::PROBE]) else { return };
    let (daemon, node) = (Sshd::start(&lab, host(1)), lab.member());
    sshd::store_key(&lab, &node, sshd::KEY);
    set(&node, "m1", json!({"address": host(1), "ssh": sshd::login(), "want": {"uptime": "<1"}}));
    trust(&node, "m1");
    let before = daemon.logins();
    let checks = ["boot", "uptime", "load", "users", "df:/", "mount:/proc", "mount:/proc/self"];
    let rows = Rows::look(&node, "m1", &checks);
    assert_eq!(daemon.logins(), before + 1);
    let boot = read(Path::new("/proc/sys/kernel/random/boot_id"));
    rows.has("m1", json!({"state": "up", "boot": boot.trim(), "bad": 2}));
    rows.has("m1", json!({"mount:/proc": "ok", "mount:/proc/self": "bad"}));
    rows.explains("m1", "uptime");
    for check in ["uptime", "load", "users", "df:/"] {
        assert!(rows.row("m1")[check].is_number(), "{check} of {}", rows.row("m1"));
    }
}

#[test]
fn callers_share_an_answer_that_is_young_enough() {
    let Some(lab) = Lab::open(&[]) else { return };
    let (bmc, node) = (Redfish::start(&lab, 1), lab.member());
    set(&node, "m1", with_bmc(1, "redfish"));
    trust(&node, "m1");
    let look = |max_age_s: u32| {
        let params = json!({"checks": ["power", "health"], "max_age_s": max_age_s});
        Rows::from_list(&node.output("device_status", params)["rows"])
    };
    look(60).has("m1", json!({"power": "on", "health": "ok"}));
    bmc.firmware().tree[SYSTEM]["PowerState"] = json!("Off");
    bmc.firmware().tree[SYSTEM]["Status"]["HealthRollup"] = json!("Critical");
    look(60).has("m1", json!({"power": "on", "health": "ok"}));
    look(0).has("m1", json!({"power": "off", "health": "bad", "bad": 1}));
}

#[test]
fn the_member_that_via_names_looks() {
    let Some(lab) = Lab::open(&[ipmi::PROBE]) else { return };
    let _sims = [1, 2, 3].map(|machine| IpmiSim::start(&lab, machine));
    let mut cluster = lab.members(1);
    // Only the second member finds `ipmitool`.
    cluster.nodes[0].surround("PATH", &lab.folder.display().to_string());
    cluster.nodes[0].restart();
    cluster.grow(&lab.options().set("raft.election_ticks", "60"));
    cluster.output("node_label", json!({"nid": 12, "set": {"net": "mgmt"}}));
    let master = &cluster.nodes[cluster.master()];
    for (machine, via) in [(1, "n11"), (2, "n12"), (3, "net=mgmt")] {
        set(master, &format!("m{machine}"), with_bmc(machine, "ipmi"));
        set(master, &format!("m{machine}"), json!({"via": via}));
    }
    let rows = Rows::look(master, "all", &["power"]);
    rows.has("m1", json!({"power": "failed"}));
    rows.explains("m1", "ipmitool");
    rows.has("m2", json!({"power": "on"}));
    rows.has("m3", json!({"power": "on"}));
}
