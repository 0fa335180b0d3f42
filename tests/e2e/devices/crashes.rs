//! Reboots while cluster processes crash. Each request must be sent once, each job must have a
//! definite outcome, and no lock may remain. Each crash hits several reboots at different steps.

use super::acting::{
    assert_no_locks, assert_rebooted, call_on_job, kill_cluster, start_job, start_reboot,
    wait_until_offline,
};
use super::lab::redfish_state::{SYSTEM, UPDATE};
use super::lab::stepped_machine::SteppedMachine;
use super::lab::{Lab, Reach, sshd};
use super::{assert_fields, set_device};
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use serde_json::{Value, json};
use std::time::Duration;
use tiebeam_testkit::eventually;
use tiebeam_tests::cluster::TestCluster;
use tiebeam_tests::node::read;
use tiebeam_tests::program::command;
use tiebeam_tests::run;

/// Delay that lets a member finish a short step that the test cannot observe.
const SETTLE_DELAY: Duration = Duration::from_secs(2);

/// Returns the node indices of the master and the two followers. The first follower acts first.
fn master_and_followers(cluster: &TestCluster) -> [usize; 3] {
    let master = cluster.master();
    let mut places = [0, 1, 2];
    places.sort_by_key(|place| *place != master);
    places
}

fn via(places: [usize; 2]) -> Value {
    json!({"via": places.map(|place| format!("n{}", 11 + place))})
}

/// Reboots by ssh, paused at four steps: before the intent is recorded, machine down, machine
/// coming up, and request in flight.
struct PausedReboots<'a> {
    machines: &'a [SteppedMachine<'a>],
    jobs: Vec<String>,
}

impl<'a> PausedReboots<'a> {
    /// Starts the reboots and pauses each group of four machines at the four steps.
    fn start(cluster: &TestCluster, machines: &'a [SteppedMachine<'a>]) -> PausedReboots<'a> {
        let mut jobs = vec![String::new(); machines.len()];
        let at_step = |step: usize| machines.iter().enumerate().skip(step).step_by(4);
        at_step(0).for_each(|(_, machine)| machine.bmc.state().set_update_state("Running"));
        for (at, machine) in (0..3).flat_map(at_step) {
            jobs[at] = start_reboot(cluster, &machine.name);
        }
        for (at, machine) in (1..3).flat_map(at_step) {
            wait_for_first_request(cluster, &jobs[at], "ok");
            machine.set_reachability(if at % 4 == 1 { Reach::Silent } else { Reach::Closed });
        }
        at_step(0).for_each(|(_, machine)| machine.bmc.wait_for_reads(UPDATE, 1));
        at_step(2).for_each(|(_, machine)| machine.bmc.wait_for_reads(SYSTEM, 2));
        // These come last, because ssh waits only seconds for its answer.
        for (at, machine) in at_step(3) {
            machine.hold_requests();
            jobs[at] = start_reboot(cluster, &machine.name);
        }
        at_step(3).for_each(|(_, machine)| machine.wait_for_request());
        PausedReboots { machines, jobs }
    }

    /// Brings all machines up. Asserts that each got exactly one request and each job succeeds.
    fn finish(&self, cluster: &TestCluster) {
        cluster.master();
        for four in self.machines.chunks(4) {
            // Wait for two polls. A master that had lost track of the requests would resend them by
            // then.
            four[2].bmc.wait_for_reads(SYSTEM, 2);
            assert_eq!(four[0].requests(), 0);
            four[0].bmc.state().set_update_state("Completed");
        }
        for (machine, id) in self.machines.iter().zip(&self.jobs) {
            machine.wait_for_request();
            assert_eq!(call_on_job(cluster, "job_finished", id), false, "{}", machine.name);
            machine.finish_boot();
        }
        for (machine, id) in self.machines.iter().zip(&self.jobs) {
            let result = assert_rebooted(cluster, id, &machine.name, "ssh");
            assert_eq!((machine.requests(), machine.bmc.state().resets.len()), (1, 0));
            let request = first_request(cluster, id);
            let node = &request["node"];
            let end = &request["result"];
            println!("{}: one request, by node {node}, {end}: {result}", machine.name);
        }
    }
}

fn first_request(cluster: &TestCluster, id: &str) -> Value {
    call_on_job(cluster, "job_info", id)["commands"][0].clone()
}

#[track_caller]
fn wait_for_first_request(cluster: &TestCluster, id: &str, result: &str) {
    let what = format!("the request of {id} is {result}");
    cluster.wait_for(&what, |cluster| first_request(cluster, id)["result"] == result);
}

fn kill_master_at_each_step() {
    let Some(lab) = Lab::open(&[sshd::PROBE]) else { return };
    let mut cluster = lab.start_cluster(3);
    let [master, acting, third] = master_and_followers(&cluster);
    let machines: [SteppedMachine; 8] = SteppedMachine::start(&lab, &cluster.nodes[master]);
    set_device(&cluster.nodes[master], "m[1-4]", via([acting, third]));
    let steps = PausedReboots::start(&cluster, &machines);
    cluster.nodes[master].kill9();
    steps.finish(&cluster);
    assert_fields(
        &first_request(&cluster, &steps.jobs[3]),
        json!({"node": 11 + acting, "result": "ok"}),
    );
    assert_fields(
        &first_request(&cluster, &steps.jobs[7]),
        json!({"node": 11 + master, "result": "expired"}),
    );
    assert_no_locks(&cluster);
    kill_cluster(cluster);
}

fn kill_acting_member_at_each_step() {
    let Some(lab) = Lab::open(&[sshd::PROBE]) else { return };
    let mut cluster = lab.start_cluster(3);
    let [master, acting, third] = master_and_followers(&cluster);
    let machines: [SteppedMachine; 4] = SteppedMachine::start(&lab, &cluster.nodes[master]);
    set_device(&cluster.nodes[master], "all", via([acting, third]));
    let steps = PausedReboots::start(&cluster, &machines);
    cluster.nodes[acting].kill9();
    wait_until_offline(&cluster, acting);
    steps.finish(&cluster);
    assert_fields(&first_request(&cluster, &steps.jobs[0]), json!({"node": 11 + third}));
    assert_fields(
        &first_request(&cluster, &steps.jobs[3]),
        json!({"node": 11 + acting, "result": "expired"}),
    );
    assert_no_locks(&cluster);
    kill_cluster(cluster);
}

/// Kills the shim during a request, which is the only time that a shim exists.
fn kill_shim_during_request() {
    let Some(lab) = Lab::open(&[sshd::PROBE]) else { return };
    let cluster = lab.start_cluster(1);
    let [machine, cycled] = SteppedMachine::start(&lab, &cluster.nodes[0]);
    machine.hold_requests();
    let id = start_reboot(&cluster, "m1");
    machine.wait_for_request();
    kill(only_shim(&cluster), Signal::SIGKILL).expect("it is the node's");
    kill_power_cycle_midway(&cluster, &cycled);

    wait_for_first_request(&cluster, &id, "expired");
    machine.bmc.wait_for_reads(SYSTEM, 2);
    machine.finish_boot();
    println!("m1, whose shim died: {}", assert_rebooted(&cluster, &id, "m1", "ssh"));
    assert_eq!((machine.requests(), machine.bmc.state().resets.len()), (1, 0));
    assert_no_locks(&cluster);
}

fn kill_power_cycle_midway(cluster: &TestCluster, machine: &SteppedMachine) {
    machine.bmc.state().holds_resets = true;
    let id = start_job(cluster, "device_power", json!({"devices": machine.name, "to": "cycle"}));
    machine.bmc.wait_for_resets(1);
    let child = run(&mut command("pgrep", &["-P", &only_shim(cluster).to_string()]), "").ok();
    let child = Pid::from_raw(child.trim().parse().expect("one process"));
    kill(child, Signal::SIGKILL).expect("it is the shim's");
    machine.bmc.state().holds_resets = false;
    machine.bmc.wait_for_resets(2);
    machine.finish_boot();
    println!("m2, whose cycle died: {}", assert_rebooted(cluster, &id, &machine.name, "cycle"));
    assert_eq!(machine.bmc.state().resets, ["ForceOff", "On"]);
}

#[track_caller]
fn only_shim(cluster: &TestCluster) -> Pid {
    eventually("there is one shim", || <[Pid; 1]>::try_from(cluster.nodes[0].shims()).ok())[0]
}

/// Starts a reboot and returns while the BMC delays its response to the last probe before the
/// intent is recorded.
fn stall_last_probe(cluster: &TestCluster, machine: &SteppedMachine) -> String {
    // The last probe comes right after the one that reads the boot id.
    let gate = machine.write("gate", "");
    let boot = machine.write("boot", "first");
    let wait = format!("echo here >>{gate}; while ! grep -q open {gate}; do sleep 0.1; done");
    let ssh = json!({"boot_id": ["timeout", "8", "sh", "-c", format!("{wait}; cat {boot}")]});
    cluster.output("device_set", json!({"devices": machine.name, "ssh": ssh}));
    machine.bmc.state().set_update_state("Completed");
    let id = start_reboot(cluster, &machine.name);
    eventually("the boot id is read", || read(gate.as_ref()).contains("here").then_some(()));
    machine.bmc.state().holds_update = true;
    machine.bmc.state().requests.clear();
    machine.write("gate", "open\n");
    let is_asked = || machine.bmc.state().requests.iter().any(|(_, path)| path == UPDATE);
    eventually("the task is read", || is_asked().then_some(()));
    id
}

fn pause_member_past_expiry() {
    let Some(lab) = Lab::open(&[sshd::PROBE]) else { return };
    let cluster = lab.start_cluster(3);
    let [master, acting, third] = master_and_followers(&cluster);
    let [machine] = SteppedMachine::start(&lab, &cluster.nodes[master]);
    set_device(&cluster.nodes[master], "m1", via([acting, third]));
    set_device(&cluster.nodes[master], "m1", json!({"ladder": ["ssh"], "down_s": 1}));
    let id = stall_last_probe(&cluster, &machine);
    // Let the member report the probe's result, then pause it before the master sends the intent.
    cluster.nodes[master].signal(Signal::SIGSTOP);
    machine.bmc.state().holds_update = false;
    std::thread::sleep(SETTLE_DELAY);
    cluster.nodes[acting].signal(Signal::SIGSTOP);
    cluster.nodes[master].signal(Signal::SIGCONT);

    wait_for_first_request(&cluster, &id, "expired");
    assert_fields(&first_request(&cluster, &id), json!({"node": 11 + acting}));
    cluster.nodes[acting].signal(Signal::SIGCONT);
    assert_fields(&cluster.result(&id)["result_output"]["m1"], json!({"result": "failed"}));
    assert_no_locks(&cluster);

    // The member has caught up once it has sent a later request.
    set_device(
        &cluster.nodes[master],
        "m1",
        json!({"via": format!("n{}", 11 + acting), "down_s": 60}),
    );
    cluster.output("device_power", json!({"devices": "m1", "to": "off"}));
    eventually("all shims have ended", || cluster.nodes[acting].shims().is_empty().then_some(()));
    assert_eq!(machine.requests(), 0);
    kill_cluster(cluster);
}

// Each case waits 25 s for a request to expire, so two of them share a test.

#[test]
fn a_reboot_outlives_its_master_and_its_shim() {
    std::thread::scope(|scope| {
        scope.spawn(kill_shim_during_request);
        kill_master_at_each_step();
    });
}

#[test]
fn reboot_finishes_if_the_acting_member_dies_or_is_paused() {
    std::thread::scope(|scope| {
        scope.spawn(pause_member_past_expiry);
        kill_acting_member_at_each_step();
    });
}
