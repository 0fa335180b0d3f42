//! An operator's first steps with `tiebeam`: register and trust devices, find faults, fetch facts.

use super::lab::ipmi::{self, IpmiSim};
use super::lab::slurm::{self, Slurm};
use super::lab::sshd::{self, Sshd};
use super::lab::sushy::{self, Sushy};
use super::lab::{Lab, PASSWORD, bmc, host};
use super::{StatusRows, assert_mentions};
use crate::e2e::command_line::Shell;
use crate::e2e::terminal::screen;
use serde_json::{Value, json};
use tiebeam_tests::TestNode;

/// Runs `tiebeam` with piped output and prints the transcript. `values` are extra arguments.
#[track_caller]
fn run_piped(node: &TestNode, line: &str, values: &[&str]) -> String {
    let arguments: Vec<&str> = line.split(' ').chain(values.iter().copied()).collect();
    let ended = Shell::new(node).run(&arguments, "");
    let quoted: String = values.iter().map(|value| format!(" '{value}'")).collect();
    print!("$ tiebeam {line}{quoted} | cat\n{}{}", ended.out, ended.err);
    ended.ok()
}

/// Runs `tiebeam` on a terminal and prints the transcript. Returns the lines without padding.
#[track_caller]
fn run_on_terminal(node: &TestNode, line: &str) -> Vec<String> {
    let mut lines = screen(node, &line.split(' ').collect::<Vec<_>>());
    lines.retain(|line| !line.is_empty());
    println!("$ tiebeam {line}\n{}", lines.join("\n"));
    lines.iter().map(|line| line.split_whitespace().collect::<Vec<_>>().join(" ")).collect()
}

/// Machines 1 to 4 are blades behind one Redfish BMC; 5 and 6 speak IPMI.
fn inventory() -> String {
    let line = |machine: u32| {
        let bmc = match machine {
            1..=4 => json!({"address": bmc(1), "system": sushy::system(machine)}),
            5 | 6 => json!({"address": bmc(machine), "kind": "ipmi"}),
            _ => json!({"address": bmc(machine)}),
        };
        format!("n{machine:04}: {}\n", json!({"address": host(machine), "bmc": bmc}))
    };
    (1..=7).map(line).collect()
}

fn register(lab: &Lab, node: &TestNode) {
    let files = [("bmc-password", PASSWORD), ("genders", "n[0001,0005] r12,rack=r12\n")];
    for (name, text) in files.into_iter().chain([("inventory", inventory().as_str())]) {
        std::fs::write(node.folder.join(name), text).expect("a file in the test's folder");
    }
    sshd::store_key(lab, node, sshd::KEY);
    let credential = "exec credential_set name: bmc-a user: ops ipmi: true secret:";
    run_piped(node, credential, &["{< bmc-password}"]);
    let profile = "{bmc: {address: \"{name}-bmc\", credential: bmc-a}, \
                   ssh: {user: root, credential: ssh-a}, scheduler: slurm}";
    run_piped(node, "exec device_define what: profile name: r750 as:", &[profile]);
    let added = run_on_terminal(
        node,
        "exec device_set devices: n[0001-0007] profile: r750 groups: [compute]",
    );
    assert_mentions(&added.join("\n"), "added 7");
    assert_mentions(&added.join("\n"), "n[0001-0007]");
    run_piped(node, "exec device_import format: yaml text:", &["{< inventory}"]);
    run_piped(node, "exec device_import format: genders text:", &["{< genders}"]);
}

fn assert_status_table(node: &TestNode) {
    let table = [
        "DEVICE STATE POWER SSH SLURM REASON",
        "n0002 hung on silent down* Not responding",
        "n0007 unknown silent silent down* Not responding",
        "n0004 partly on refused idle -",
        "n0003 off off silent down* Not responding",
        "n0006 up on ok drained ib link flap",
        "2 more are up",
    ];
    let lines = run_on_terminal(node, "devices");
    let (rows, explanations) = lines.split_at(table.len());
    assert_eq!(rows, table);
    assert_mentions(&explanations.join("\n"), "n0004: ssh: the port of ssh is closed");
    let rows = run_piped(node, "devices n[0001,0004-0006]", &[]);
    assert_mentions(&rows, "n0004\tpartly\ton\trefused\tidle\t");
    assert_mentions(&rows, "n0005\tup\ton\tok\tidle\t");
}

fn fetch_facts(node: &TestNode) {
    let text = run_piped(node, "devices group:r12 --checks load,df:/dev -j", &[]);
    let rows = StatusRows::from_list(&serde_json::from_str::<Value>(&text).expect("JSON"));
    assert_eq!(rows.devices(), ["n0001", "n0005"]);
    // No other test fills this file system meanwhile.
    let space = nix::sys::statvfs::statvfs("/dev").expect("it is mounted");
    let free_gib = (space.blocks_available() * space.fragment_size()) as f64 / f64::from(1 << 30);
    for row in &rows.0 {
        assert!(row["state"] == "up" && row["load"].is_number(), "{row}");
        let reported = row["df:/dev"].as_f64().expect("a number");
        assert!((reported - free_gib).abs() <= 0.1, "{free_gib} GiB are free: {row}");
    }
}

#[test]
fn an_operator_registers_trusts_and_sees_all_five_states() {
    let Some(lab) = Lab::open(&[sshd::PROBE, ipmi::PROBE, slurm::PROBE]) else { return };
    let blades = [(1, "On"), (2, "On"), (3, "Off"), (4, "On")];
    let Some(_sushy) = Sushy::start(&lab, &blades) else { return };
    let slurm = Slurm::start(&lab, 7, &["n0001", "n0004", "n0005", "n0006"]);
    // Set the state explicitly, because Slurm takes minutes to mark a node as down.
    for state in ["down", "noresp"] {
        slurm.update("n[0002-0003,0007]", state, "Not responding");
    }
    slurm.update("n0006", "drain", "ib link flap");
    let _sims = [5, 6].map(|machine| IpmiSim::start(&lab, machine));
    let [_first, _second, _third, crashing, _fifth, _sixth] =
        [1, 2, 3, 4, 5, 6].map(|machine| Sshd::start(&lab, host(machine)));
    lab.silence(&[host(7), bmc(7)]);
    let node = TestNode::start(lab.options());

    register(&lab, &node);
    let trusted = run_on_terminal(&node, "exec device_trust devices: all").join("\n");
    assert_mentions(&trusted, "pinned: n[0001-0006]");
    assert_mentions(&trusted, "silent: n0007");

    lab.silence(&[host(2), host(3)]);
    drop(crashing);
    ["n0002", "n0003", "n0007"].iter().for_each(|name| slurm.wait_for(name, "down*"));
    assert_status_table(&node);
    fetch_facts(&node);
}
