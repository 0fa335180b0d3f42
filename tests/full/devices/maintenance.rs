//! An operator's day with `tiebeam`, on machines that boot and on sushy-tools. Prints transcripts.

use super::acting::{halt, is_unlocked, wait_until_missed};
use super::lab::container::Container;
use super::lab::slurm::{self, Slurm};
use super::lab::sushy::{self, Sushy};
use super::lab::{Lab, Reach, host, ipmi, sshd, with_bmc};
use super::{Rows, has, mentions, set, trust};
use crate::e2e::command_line::Shell;
use serde_json::json;
use std::collections::BTreeSet;
use tiebeam_tests::program::command;
use tiebeam_tests::{Ended, TestNode, client_program, run};

/// Runs a command line as a user and prints the transcript.
#[track_caller]
fn typed_by(user: &str, node: &TestNode, line: &str) -> Ended {
    let mut shell = command("/bin/sh", &["-fc", &format!("exec \"$0\" {line}")]);
    Shell::new(node).prepare(shell.arg(client_program()).env_clear());
    if user != "admin" {
        std::fs::write(node.folder.join(user), format!("{user}-has-a-password")).expect("a file");
        shell.env("TIEBEAM_USER", user).env("TIEBEAM_PASSWORD_FILE", user);
    }
    let ended = run(&mut shell, "");
    print!("{user}$ tiebeam {line}\n{}{}", ended.out, ended.err);
    ended
}

#[track_caller]
fn typed(node: &TestNode, line: &str) -> String {
    typed_by("admin", node, line).ok()
}

#[track_caller]
fn fails(ended: &Ended, words: &str) {
    assert_ne!(ended.code, 0, "{ended:?}");
    mentions(&ended.err, words);
}

/// Registers and trusts so many containers.
#[track_caller]
pub fn register(lab: &Lab, node: &TestNode, count: u32) {
    sshd::store_key(lab, node, sshd::KEY);
    for machine in 1..=count {
        let mut fields = with_bmc(machine, "ipmi");
        fields["ssh"] = sshd::login();
        fields["up_s"] = json!(60);
        // Beside booting containers, `ipmitool` may get little of the processor.
        fields["bmc"]["answer_s"] = json!(30);
        set(node, &format!("n{machine:04}"), fields);
    }
    has(&trust(node, "all"), json!({"pinned": format!("n[0001-{count:04}]")}));
}

/// How many boot ids each machine has had.
pub fn boots(machines: &[Container]) -> Vec<usize> {
    machines.iter().map(|machine| BTreeSet::from_iter(machine.boots()).len()).collect()
}

fn reboot_a_hung_machine(lab: &Lab, node: &TestNode, machine: &Container) {
    lab.reach(1, Reach::Silent);
    let plan = typed(node, "exec device_reboot devices: n0001 --dry-run");
    mentions(&plan, "ssh left out");
    mentions(&plan, "reset by ipmi; then cycle by ipmi");
    assert_eq!(machine.bmc.requests(), [""; 0]);
    mentions(&typed(node, "exec device_reboot devices: n0001 --reason 'ticket 4711'"), "by: reset");
    assert_eq!(machine.bmc.requests(), ["reset"]);
    Rows::look(node, "n0001", &["boot"]).has("n0001", json!({"boot": machine.boots()[1]}));
}

fn let_bob_cycle(node: &TestNode, machine: &Container) {
    node.user("bob", 1301, "exausers");
    set(node, "n0002", json!({"groups": ["teaching"]}));
    let permit = "to: bob may: [device_power/cycle] devices: group:teaching ttl_s: 14400 uses: 3";
    typed(node, &format!("exec permit_issue {permit}"));
    fails(&typed_by("bob", node, "exec device_power devices: n0002 to: off"), "permit");
    fails(&typed_by("bob", node, "exec device_power devices: n0003 to: cycle"), "permit");
    mentions(
        &typed_by("bob", node, "exec device_power devices: n0002 to: cycle").ok(),
        "by: cycle",
    );
    assert_eq!(machine.bmc.switched(), [false, true]);
    has(&node.output("permit_list", json!({}))[0], json!({"uses": 2}));
}

/// The history of the device has a line with all of these words. Gives the history.
#[track_caller]
fn history_has(node: &TestNode, device: &str, words: &[&str]) -> String {
    let history = typed(node, &format!("history --device {device}"));
    assert!(history.lines().any(|line| words.iter().all(|word| line.contains(word))), "{words:?}");
    history
}

#[test]
fn containers_are_reset_cycled_by_permit_and_switched_off_without_losing_the_cluster() {
    let Some(lab) = Lab::open(&[sshd::PROBE, ipmi::PROBE]) else { return };
    let Some(machines) = Container::boot(&lab, 3) else { return };
    let mut cluster = lab.members(3);
    let master = cluster.master();
    cluster.nodes[(master + 2) % 3].kill9();
    let node = &cluster.nodes[master];
    register(&lab, node, 3);
    std::thread::scope(|scope| {
        scope.spawn(|| let_bob_cycle(node, &machines[1]));
        reboot_a_hung_machine(&lab, node, &machines[0]);
    });
    assert_eq!(boots(&machines), [2, 2, 1]);

    // One voter stands in the rack, and another is dead already.
    set(node, "all", json!({"labels": {"rack": "r1"}}));
    set(node, "n0003", json!({"node": 11 + (master + 1) % 3}));
    wait_until_missed(&cluster, (master + 2) % 3);
    fails(&typed_by("admin", node, "exec device_power devices: rack=r1 to: off"), "majority");
    let last: Vec<_> = machines.iter().map(|machine| machine.bmc.switched().pop()).collect();
    assert_eq!(last, [Some(false), Some(false), None]);
    is_unlocked(&cluster);

    history_has(node, "n0001", &["admin", "device_reboot", "ok", "ticket 4711"]);
    assert!(!history_has(node, "n0002", &["bob", "device_power", "ok"]).contains("ticket 4711"));
    halt(cluster);
}

#[test]
fn containers_are_drained_rebooted_and_resumed_while_a_user_works() {
    let Some(lab) = Lab::open(&[sshd::PROBE, ipmi::PROBE, slurm::PROBE]) else { return };
    let slurm = Slurm::for_containers(&lab, 3);
    let Some(machines) = Container::boot(&lab, 3) else { return };
    let node = lab.member();
    register(&lab, &node, 3);
    set(&node, "all", json!({"groups": ["compute"], "scheduler": "slurm"}));
    let job_file = slurm.occupy(&lab, "n0002");
    fails(&typed_by("admin", &node, "exec device_reboot devices: n0002"), "busy");

    let line = "exec device_reboot devices: group:compute drain: true resume: true batch: 5% \
                stop_after_failures: 3";
    let meanwhile = std::thread::scope(|scope| {
        scope.spawn(|| assert_eq!(typed(&node, line).matches("by: ssh").count(), 3));
        let look = || {
            slurm.wait_for("n0002", "draining");
            (Rows::look(&node, "n0002", &["jobs", "reason"]), boots(&machines))
        };
        // The batch job ends even if the look panics, or the reboot would wait for days.
        let meanwhile = scope.spawn(look).join();
        std::fs::remove_file(job_file).expect("it is ours");
        meanwhile.expect("the machine drains")
    });
    println!("meanwhile: {}", meanwhile.0.row("n0002"));
    meanwhile.0.has("n0002", json!({"state": "up", "jobs": 1}));
    mentions(&meanwhile.0.row("n0002")["reason"], "tiebeam job 11.");
    assert_eq!((meanwhile.1, boots(&machines)), (vec![2, 1, 1], vec![2, 2, 2]));
    assert_eq!(slurm.jobs(), ["COMPLETED"]);
    for name in ["n0001", "n0002", "n0003"] {
        slurm.wait_for(name, "idle");
        slurm.occupy(&lab, name);
    }
    assert!(machines.iter().all(|machine| machine.bmc.requests().is_empty()));
    history_has(&node, "n0002", &["device_reboot", "ok"]);
}

#[test]
fn blades_of_sushy_are_rebooted_and_switched_off() {
    let Some(lab) = Lab::open(&[]) else { return };
    let Some(bmc) = Sushy::start(&lab, &[(1, "On"), (2, "On"), (3, "On")]) else { return };
    let node = lab.member();
    for machine in 1..=3 {
        let mut fields = with_bmc(1, "redfish");
        fields["address"] = json!(host(machine));
        fields["bmc"]["system"] = json!(sushy::system(machine));
        set(&node, &format!("m{machine}"), fields);
    }
    set(&node, "m[2-3]", json!({"labels": {"rack": "r1"}}));
    trust(&node, "all");
    // No system runs on these blades, so only the power can show a restart.
    lab.silence(&[1, 2, 3].map(host));
    mentions(&typed(&node, "exec device_reboot devices: m1 --dry-run"), "reset by redfish");
    assert_eq!(bmc.resets(1), 0);
    std::thread::scope(|scope| {
        scope.spawn(|| typed(&node, "exec device_power devices: rack=r1 to: off"));
        let reboot = typed(&node, "exec device_reboot devices: m1 --reason 'ticket 4711'");
        mentions(&reboot, "by: reset");
    });
    let rows = Rows::look(&node, "all", &["power"]);
    assert_eq!(["m1", "m2", "m3"].map(|device| &rows.row(device)["power"]), ["on", "off", "off"]);
    assert_eq!([1, 2, 3].map(|machine| bmc.resets(machine)), [2, 1, 1]);
    history_has(&node, "m1", &["device_reboot", "ok", "ticket 4711"]);
    history_has(&node, "m2", &["device_power", "ok"]);
}

#[test]
fn blades_of_sushy_are_drained_for_a_reboot_and_cycled_by_permit() {
    let Some(lab) = Lab::open(&[slurm::PROBE]) else { return };
    let Some(bmc) = Sushy::start(&lab, &[(1, "On"), (2, "On")]) else { return };
    let (slurm, node) = (Slurm::start(&lab, 1, &["n0001"]), lab.member());
    for (machine, group) in [(1, "compute"), (2, "teaching")] {
        let mut fields = with_bmc(1, "redfish");
        (fields["address"], fields["groups"]) = (json!(host(10 + machine)), json!([group]));
        fields["bmc"]["system"] = json!(sushy::system(machine));
        set(&node, &format!("n{machine:04}"), fields);
    }
    set(&node, "n0001", json!({"scheduler": "slurm"}));
    trust(&node, "all");
    lab.silence(&[11, 12].map(host));
    node.user("bob", 1301, "exausers");
    typed(&node, "exec permit_issue to: bob may: [device_power/cycle] devices: group:teaching");
    slurm.wait_for("n0001", "idle");
    let line = "exec device_reboot devices: group:compute drain: true resume: true batch: 5%";
    std::thread::scope(|scope| {
        scope.spawn(|| typed_by("bob", &node, "exec device_power devices: n0002 to: cycle").ok());
        scope.spawn(|| mentions(&typed(&node, line), "by: reset"));
        slurm.wait_for("n0001", "drained");
    });
    assert_eq!(slurm.reason("n0001"), "none");
    assert_eq!([1, 2].map(|machine| bmc.resets(machine)), [2, 2]);
}
