//! Reboots while parts of the cluster die: each request is sent once, each job has a definite end,
//! and no lock is left. One death meets several machines, each at another step.

use super::acting::{about, begin, begin_reboot, halt, is_unlocked, wait_until_missed, worked};
use super::lab::redfish_state::{SYSTEM, UPDATE};
use super::lab::stepped_machine::Puppet;
use super::lab::{Lab, Reach, sshd};
use super::{has, set};
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use serde_json::{Value, json};
use std::time::Duration;
use tiebeam_testkit::eventually;
use tiebeam_tests::cluster::TestCluster;
use tiebeam_tests::node::read;
use tiebeam_tests::program::command;
use tiebeam_tests::run;

/// Ample time for a member to do a small thing that no test can see.
const MOMENT: Duration = Duration::from_secs(2);

/// The places of the master and of the others. The first other one is the first to act.
fn roles(cluster: &TestCluster) -> [usize; 3] {
    let (master, mut places) = (cluster.master(), [0, 1, 2]);
    places.sort_by_key(|place| *place != master);
    places
}

fn via(places: [usize; 2]) -> Value {
    json!({"via": places.map(|place| format!("n{}", 11 + place))})
}

/// Reboots by ssh: before the intent, down, coming up, and with the request under way.
struct Steps<'a> {
    machines: &'a [Puppet<'a>],
    jobs: Vec<String>,
}

impl<'a> Steps<'a> {
    /// Brings each four of the machines to the four steps.
    fn reach(cluster: &TestCluster, machines: &'a [Puppet<'a>]) -> Steps<'a> {
        let mut jobs = vec![String::new(); machines.len()];
        let at_step = |step: usize| machines.iter().enumerate().skip(step).step_by(4);
        at_step(0).for_each(|(_, machine)| machine.bmc.firmware().show_update("Running"));
        for (at, machine) in (0..3).flat_map(at_step) {
            jobs[at] = begin_reboot(cluster, &machine.name);
        }
        for (at, machine) in (1..3).flat_map(at_step) {
            first_request_ends(cluster, &jobs[at], "ok");
            machine.reach(if at % 4 == 1 { Reach::Silent } else { Reach::Closed });
        }
        at_step(0).for_each(|(_, machine)| machine.bmc.wait_for_reads(UPDATE, 1));
        at_step(2).for_each(|(_, machine)| machine.bmc.wait_for_reads(SYSTEM, 2));
        // These come last, because ssh waits only seconds for its answer.
        for (at, machine) in at_step(3) {
            machine.hold_requests();
            jobs[at] = begin_reboot(cluster, &machine.name);
        }
        at_step(3).for_each(|(_, machine)| machine.wait_for_request());
        Steps { machines, jobs }
    }

    /// Lets all machines come up. Each has got one request, and each job ends ok.
    fn finish(&self, cluster: &TestCluster) {
        cluster.master();
        for four in self.machines.chunks(4) {
            // A master that had forgotten the requests would send them while nothing has changed.
            four[2].bmc.wait_for_reads(SYSTEM, 2);
            assert_eq!(four[0].requests(), 0);
            four[0].bmc.firmware().show_update("Completed");
        }
        for (machine, id) in self.machines.iter().zip(&self.jobs) {
            machine.wait_for_request();
            assert_eq!(about(cluster, "job_finished", id), false, "{}", machine.name);
            machine.come_up();
        }
        for (machine, id) in self.machines.iter().zip(&self.jobs) {
            let result = worked(cluster, id, &machine.name, "ssh");
            assert_eq!((machine.requests(), machine.bmc.firmware().resets.len()), (1, 0));
            let request = first_request(cluster, id);
            let (node, end) = (&request["node"], &request["result"]);
            println!("{}: one request, by node {node}, {end}: {result}", machine.name);
        }
    }
}

fn first_request(cluster: &TestCluster, id: &str) -> Value {
    about(cluster, "job_info", id)["commands"][0].clone()
}

#[track_caller]
fn first_request_ends(cluster: &TestCluster, id: &str, result: &str) {
    let what = format!("the request of {id} is {result}");
    cluster.wait_for(&what, |cluster| first_request(cluster, id)["result"] == result);
}

fn the_master_dies_at_each_step_of_its_own_and_of_another_members_reboots() {
    let Some(lab) = Lab::open(&[sshd::PROBE]) else { return };
    let mut cluster = lab.members(3);
    let [master, acting, third] = roles(&cluster);
    let machines: [Puppet; 8] = Puppet::start(&lab, &cluster.nodes[master]);
    set(&cluster.nodes[master], "m[1-4]", via([acting, third]));
    let steps = Steps::reach(&cluster, &machines);
    cluster.nodes[master].kill9();
    steps.finish(&cluster);
    has(&first_request(&cluster, &steps.jobs[3]), json!({"node": 11 + acting, "result": "ok"}));
    has(
        &first_request(&cluster, &steps.jobs[7]),
        json!({"node": 11 + master, "result": "expired"}),
    );
    is_unlocked(&cluster);
    halt(cluster);
}

fn the_acting_member_dies_at_each_step() {
    let Some(lab) = Lab::open(&[sshd::PROBE]) else { return };
    let mut cluster = lab.members(3);
    let [master, acting, third] = roles(&cluster);
    let machines: [Puppet; 4] = Puppet::start(&lab, &cluster.nodes[master]);
    set(&cluster.nodes[master], "all", via([acting, third]));
    let steps = Steps::reach(&cluster, &machines);
    cluster.nodes[acting].kill9();
    wait_until_missed(&cluster, acting);
    steps.finish(&cluster);
    has(&first_request(&cluster, &steps.jobs[0]), json!({"node": 11 + third}));
    has(
        &first_request(&cluster, &steps.jobs[3]),
        json!({"node": 11 + acting, "result": "expired"}),
    );
    is_unlocked(&cluster);
    halt(cluster);
}

/// A shim lives only while a request is under way.
fn the_shim_dies_during_a_request() {
    let Some(lab) = Lab::open(&[sshd::PROBE]) else { return };
    let cluster = lab.members(1);
    let [machine, cycled] = Puppet::start(&lab, &cluster.nodes[0]);
    machine.hold_requests();
    let id = begin_reboot(&cluster, "m1");
    machine.wait_for_request();
    kill(only_shim(&cluster), Signal::SIGKILL).expect("it is the node's");
    the_process_of_a_cycle_dies_between_off_and_on(&cluster, &cycled);

    first_request_ends(&cluster, &id, "expired");
    machine.bmc.wait_for_reads(SYSTEM, 2);
    machine.come_up();
    println!("m1, whose shim died: {}", worked(&cluster, &id, "m1", "ssh"));
    assert_eq!((machine.requests(), machine.bmc.firmware().resets.len()), (1, 0));
    is_unlocked(&cluster);
}

fn the_process_of_a_cycle_dies_between_off_and_on(cluster: &TestCluster, machine: &Puppet) {
    machine.bmc.firmware().holds_resets = true;
    let id = begin(cluster, "device_power", json!({"devices": machine.name, "to": "cycle"}));
    machine.bmc.wait_for_resets(1);
    let child = run(&mut command("pgrep", &["-P", &only_shim(cluster).to_string()]), "").ok();
    let child = Pid::from_raw(child.trim().parse().expect("one process"));
    kill(child, Signal::SIGKILL).expect("it is the shim's");
    machine.bmc.firmware().holds_resets = false;
    machine.bmc.wait_for_resets(2);
    machine.come_up();
    println!("m2, whose cycle died: {}", worked(cluster, &id, &machine.name, "cycle"));
    assert_eq!(machine.bmc.firmware().resets, ["ForceOff", "On"]);
}

#[track_caller]
fn only_shim(cluster: &TestCluster) -> Pid {
    eventually("there is one shim", || <[Pid; 1]>::try_from(cluster.nodes[0].shims()).ok())[0]
}

/// Begins a reboot, and returns while the BMC owes the last answer before the intent.
fn hold_last_look(cluster: &TestCluster, machine: &Puppet) -> String {
    // That look follows the one that reads the boot id.
    let (gate, boot) = (machine.write("gate", ""), machine.write("boot", "first"));
    let wait = format!("echo here >>{gate}; while ! grep -q open {gate}; do sleep 0.1; done");
    let ssh = json!({"boot_id": ["timeout", "8", "sh", "-c", format!("{wait}; cat {boot}")]});
    cluster.output("device_set", json!({"devices": machine.name, "ssh": ssh}));
    machine.bmc.firmware().show_update("Completed");
    let id = begin_reboot(cluster, &machine.name);
    eventually("the boot id is read", || read(gate.as_ref()).contains("here").then_some(()));
    machine.bmc.firmware().holds_update = true;
    machine.bmc.firmware().requests.clear();
    machine.write("gate", "open\n");
    let is_asked = || machine.bmc.firmware().requests.iter().any(|(_, path)| path == UPDATE);
    eventually("the task is read", || is_asked().then_some(()));
    id
}

fn a_member_that_stood_still_over_the_expiry_sends_nothing() {
    let Some(lab) = Lab::open(&[sshd::PROBE]) else { return };
    let cluster = lab.members(3);
    let [master, acting, third] = roles(&cluster);
    let [machine] = Puppet::start(&lab, &cluster.nodes[master]);
    set(&cluster.nodes[master], "m1", via([acting, third]));
    set(&cluster.nodes[master], "m1", json!({"ladder": ["ssh"], "down_s": 1}));
    let id = hold_last_look(&cluster, &machine);
    // The member answers the look, and stands still before the master can tell it the intent.
    cluster.nodes[master].signal(Signal::SIGSTOP);
    machine.bmc.firmware().holds_update = false;
    std::thread::sleep(MOMENT);
    cluster.nodes[acting].signal(Signal::SIGSTOP);
    cluster.nodes[master].signal(Signal::SIGCONT);

    first_request_ends(&cluster, &id, "expired");
    has(&first_request(&cluster, &id), json!({"node": 11 + acting}));
    cluster.nodes[acting].signal(Signal::SIGCONT);
    has(&cluster.result(&id)["result_output"]["m1"], json!({"result": "failed"}));
    is_unlocked(&cluster);

    // The member has caught up once it has sent a later request.
    set(&cluster.nodes[master], "m1", json!({"via": format!("n{}", 11 + acting), "down_s": 60}));
    cluster.output("device_power", json!({"devices": "m1", "to": "off"}));
    eventually("all shims have ended", || cluster.nodes[acting].shims().is_empty().then_some(()));
    assert_eq!(machine.requests(), 0);
    halt(cluster);
}

// Each case waits 25 s for a request to expire, so two of them share a test.

#[test]
fn a_reboot_outlives_its_master_and_its_shim() {
    std::thread::scope(|scope| {
        scope.spawn(the_shim_dies_during_a_request);
        the_master_dies_at_each_step_of_its_own_and_of_another_members_reboots();
    });
}

#[test]
fn a_reboot_ends_although_its_member_dies_or_stands_still() {
    std::thread::scope(|scope| {
        scope.spawn(a_member_that_stood_still_over_the_expiry_sends_nothing);
        the_acting_member_dies_at_each_step();
    });
}
