//! Maintenance workflows with `tiebeam`, on bootable containers and sushy-tools. Prints
//! transcripts.

use super::acting::{assert_no_locks, kill_cluster, wait_until_offline};
use super::lab::container::Container;
use super::lab::slurm::{self, Slurm};
use super::lab::sushy::{self, Sushy};
use super::lab::{Lab, Reach, device_fields, host, ipmi, sshd};
use super::{StatusRows, assert_fields, assert_mentions, set_device, trust};
use crate::e2e::command_line::Shell;
use serde_json::json;
use std::collections::BTreeSet;
use tiebeam_tests::program::command;
use tiebeam_tests::{ProgramOutput, TestNode, client_program, run};

/// Runs a command line as a user and prints the transcript.
#[track_caller]
fn run_cli_as(user: &str, node: &TestNode, line: &str) -> ProgramOutput {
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
fn run_cli(node: &TestNode, line: &str) -> String {
    run_cli_as("admin", node, line).ok()
}

#[track_caller]
fn assert_fails(ended: &ProgramOutput, words: &str) {
    assert_ne!(ended.code, 0, "{ended:?}");
    assert_mentions(&ended.err, words);
}

/// Registers and trusts `count` containers.
#[track_caller]
pub fn register(lab: &Lab, node: &TestNode, count: u32) {
    sshd::store_key(lab, node, sshd::KEY);
    for machine in 1..=count {
        let mut fields = device_fields(machine, "ipmi");
        fields["ssh"] = sshd::login();
        fields["up_s"] = json!(60);
        // Use a long timeout, because booting containers may starve `ipmitool` of CPU.
        fields["bmc"]["answer_s"] = json!(30);
        set_device(node, &format!("n{machine:04}"), fields);
    }
    assert_fields(&trust(node, "all"), json!({"pinned": format!("n[0001-{count:04}]")}));
}

/// Returns the number of distinct boot ids of each machine.
pub fn boot_counts(machines: &[Container]) -> Vec<usize> {
    machines.iter().map(|machine| BTreeSet::from_iter(machine.boot_ids()).len()).collect()
}

fn reboot_a_hung_machine(lab: &Lab, node: &TestNode, machine: &Container) {
    lab.set_reachability(1, Reach::Silent);
    let plan = run_cli(node, "exec device_reboot devices: n0001 --dry-run");
    assert_mentions(&plan, "ssh left out");
    assert_mentions(&plan, "reset by ipmi; then cycle by ipmi");
    assert_eq!(machine.bmc.requests(), [""; 0]);
    assert_mentions(
        &run_cli(node, "exec device_reboot devices: n0001 --reason 'ticket 4711'"),
        "by: reset",
    );
    assert_eq!(machine.bmc.requests(), ["reset"]);
    StatusRows::probe(node, "n0001", &["boot"])
        .assert_cells("n0001", json!({"boot": machine.boot_ids()[1]}));
}

fn cycle_with_permit(node: &TestNode, machine: &Container) {
    node.create_user("bob", 1301, "exausers");
    set_device(node, "n0002", json!({"groups": ["teaching"]}));
    let permit = "to: bob may: [device_power/cycle] devices: group:teaching ttl_s: 14400 uses: 3";
    run_cli(node, &format!("exec permit_issue {permit}"));
    assert_fails(&run_cli_as("bob", node, "exec device_power devices: n0002 to: off"), "permit");
    assert_fails(&run_cli_as("bob", node, "exec device_power devices: n0003 to: cycle"), "permit");
    assert_mentions(
        &run_cli_as("bob", node, "exec device_power devices: n0002 to: cycle").ok(),
        "by: cycle",
    );
    assert_eq!(machine.bmc.power_requests(), [false, true]);
    assert_fields(&node.output("permit_list", json!({}))[0], json!({"uses": 2}));
}

/// Asserts that one line of the device's history contains all `words`. Returns the history.
#[track_caller]
fn assert_history_line(node: &TestNode, device: &str, words: &[&str]) -> String {
    let history = run_cli(node, &format!("history --device {device}"));
    assert!(history.lines().any(|line| words.iter().all(|word| line.contains(word))), "{words:?}");
    history
}

#[test]
fn containers_are_reset_cycled_by_permit_and_switched_off_without_losing_the_cluster() {
    let Some(lab) = Lab::open(&[sshd::PROBE, ipmi::PROBE]) else { return };
    let Some(machines) = Container::boot(&lab, 3) else { return };
    let mut cluster = lab.start_cluster(3);
    let master = cluster.master();
    cluster.nodes[(master + 2) % 3].kill9();
    let node = &cluster.nodes[master];
    register(&lab, node, 3);
    std::thread::scope(|scope| {
        scope.spawn(|| cycle_with_permit(node, &machines[1]));
        reboot_a_hung_machine(&lab, node, &machines[0]);
    });
    assert_eq!(boot_counts(&machines), [2, 2, 1]);

    // One voter is in the rack and another is already down, so powering it off would lose the
    // quorum.
    set_device(node, "all", json!({"labels": {"rack": "r1"}}));
    set_device(node, "n0003", json!({"node": 11 + (master + 1) % 3}));
    wait_until_offline(&cluster, (master + 2) % 3);
    assert_fails(
        &run_cli_as("admin", node, "exec device_power devices: rack=r1 to: off"),
        "majority",
    );
    let last: Vec<_> = machines.iter().map(|machine| machine.bmc.power_requests().pop()).collect();
    assert_eq!(last, [Some(false), Some(false), None]);
    assert_no_locks(&cluster);

    assert_history_line(node, "n0001", &["admin", "device_reboot", "ok", "ticket 4711"]);
    assert!(
        !assert_history_line(node, "n0002", &["bob", "device_power", "ok"]).contains("ticket 4711")
    );
    kill_cluster(cluster);
}

#[test]
fn containers_are_drained_rebooted_and_resumed_while_a_user_works() {
    let Some(lab) = Lab::open(&[sshd::PROBE, ipmi::PROBE, slurm::PROBE]) else { return };
    let slurm = Slurm::for_containers(&lab, 3);
    let Some(machines) = Container::boot(&lab, 3) else { return };
    let node = lab.start_node();
    register(&lab, &node, 3);
    set_device(&node, "all", json!({"groups": ["compute"], "scheduler": "slurm"}));
    let job_file = slurm.start_batch_job(&lab, "n0002");
    assert_fails(&run_cli_as("admin", &node, "exec device_reboot devices: n0002"), "busy");

    let line = "exec device_reboot devices: group:compute drain: true resume: true batch: 5% \
                stop_after_failures: 3";
    let meanwhile = std::thread::scope(|scope| {
        scope.spawn(|| assert_eq!(run_cli(&node, line).matches("by: ssh").count(), 3));
        let probe = || {
            slurm.wait_for("n0002", "draining");
            (StatusRows::probe(&node, "n0002", &["jobs", "reason"]), boot_counts(&machines))
        };
        // End the batch job even if the probe panics. Otherwise the reboot would wait for days.
        let meanwhile = scope.spawn(probe).join();
        std::fs::remove_file(job_file).expect("it is ours");
        meanwhile.expect("the machine drains")
    });
    println!("meanwhile: {}", meanwhile.0.row("n0002"));
    meanwhile.0.assert_cells("n0002", json!({"state": "up", "jobs": 1}));
    assert_mentions(&meanwhile.0.row("n0002")["reason"], "tiebeam job 11.");
    assert_eq!((meanwhile.1, boot_counts(&machines)), (vec![2, 1, 2], vec![2, 2, 2]));
    assert_eq!(slurm.jobs(), ["COMPLETED"]);
    for name in ["n0001", "n0002", "n0003"] {
        slurm.wait_for(name, "idle");
        slurm.start_batch_job(&lab, name);
    }
    assert!(machines.iter().all(|machine| machine.bmc.requests().is_empty()));
    assert_history_line(&node, "n0002", &["device_reboot", "ok"]);
}

#[test]
fn blades_of_sushy_are_rebooted_and_switched_off() {
    let Some(lab) = Lab::open(&[]) else { return };
    let Some(bmc) = Sushy::start(&lab, &[(1, "On"), (2, "On"), (3, "On")]) else { return };
    let node = lab.start_node();
    for machine in 1..=3 {
        let mut fields = device_fields(1, "redfish");
        fields["address"] = json!(host(machine));
        fields["bmc"]["system"] = json!(sushy::system(machine));
        set_device(&node, &format!("m{machine}"), fields);
    }
    set_device(&node, "m[2-3]", json!({"labels": {"rack": "r1"}}));
    trust(&node, "all");
    // These blades run no operating system, so only the power state can confirm a restart.
    lab.silence(&[1, 2, 3].map(host));
    assert_mentions(
        &run_cli(&node, "exec device_reboot devices: m1 --dry-run"),
        "reset by redfish",
    );
    assert_eq!(bmc.resets(1), 0);
    std::thread::scope(|scope| {
        scope.spawn(|| run_cli(&node, "exec device_power devices: rack=r1 to: off"));
        let reboot = run_cli(&node, "exec device_reboot devices: m1 --reason 'ticket 4711'");
        assert_mentions(&reboot, "by: reset");
    });
    let rows = StatusRows::probe(&node, "all", &["power"]);
    assert_eq!(["m1", "m2", "m3"].map(|device| &rows.row(device)["power"]), ["on", "off", "off"]);
    assert_eq!([1, 2, 3].map(|machine| bmc.resets(machine)), [2, 1, 1]);
    assert_history_line(&node, "m1", &["device_reboot", "ok", "ticket 4711"]);
    assert_history_line(&node, "m2", &["device_power", "ok"]);
}

mod long {
    use super::*;

    #[test]
    fn blades_of_sushy_are_drained_for_a_reboot_and_cycled_by_permit() {
        let Some(lab) = Lab::open(&[slurm::PROBE]) else { return };
        let Some(bmc) = Sushy::start(&lab, &[(1, "On"), (2, "On")]) else { return };
        let slurm = Slurm::start(&lab, 1, &["n0001"]);
        let node = lab.start_node();
        for (machine, group) in [(1, "compute"), (2, "teaching")] {
            let mut fields = device_fields(1, "redfish");
            (fields["address"], fields["groups"]) = (json!(host(10 + machine)), json!([group]));
            fields["bmc"]["system"] = json!(sushy::system(machine));
            set_device(&node, &format!("n{machine:04}"), fields);
        }
        set_device(&node, "n0001", json!({"scheduler": "slurm"}));
        trust(&node, "all");
        lab.silence(&[11, 12].map(host));
        node.create_user("bob", 1301, "exausers");
        run_cli(
            &node,
            "exec permit_issue to: bob may: [device_power/cycle] devices: group:teaching",
        );
        slurm.wait_for("n0001", "idle");
        let line = "exec device_reboot devices: group:compute drain: true resume: true batch: 5%";
        std::thread::scope(|scope| {
            scope.spawn(|| {
                run_cli_as("bob", &node, "exec device_power devices: n0002 to: cycle").ok()
            });
            scope.spawn(|| assert_mentions(&run_cli(&node, line), "by: reset"));
            slurm.wait_for("n0001", "drained");
        });
        assert_eq!(slurm.reason("n0001"), "none");
        assert_eq!([1, 2].map(|machine| bmc.resets(machine)), [2, 2]);
    }
}
