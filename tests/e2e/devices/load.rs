//! Load test with a thousand devices. It asserts the check results and only prints the timings.

use super::lab::redfish::MockRedfishBmc;
use super::lab::sshd::{self, Sshd};
use super::lab::{Lab, bmc, host};
use super::{StatusRows, trust};
use nix::sys::resource::{Resource, getrlimit, setrlimit};
use serde_json::{Value, json};
use std::net::Ipv4Addr;
use std::time::{Duration, Instant};
use tiebeam_tests::TestNode;

const DEVICES: u32 = 1_000;

fn is_silent(machine: &u32) -> bool {
    machine.is_multiple_of(20)
}

/// Runs `act` alongside a loop of read jobs. Prints its duration and the latency of the reads.
fn measure<T: Send>(node: &TestNode, title: &str, act: impl FnOnce() -> T + Send) -> T {
    let mut wire = node.connect();
    let login = node.admin();
    std::thread::scope(|scope| {
        let begun = Instant::now();
        let acting = scope.spawn(move || (act(), begun.elapsed()));
        let mut reads = Vec::new();
        while reads.is_empty() || !acting.is_finished() {
            let asked = Instant::now();
            wire.call(&login, "job_exec", json!(["node_list", {"volatile": true}])).expect("read");
            reads.push(asked.elapsed());
            std::thread::sleep(Duration::from_millis(5));
        }
        reads.sort();
        let [p50, p99] = [50, 99].map(|percent| reads[reads.len() * percent / 100]);
        let (done, took) = acting.join().expect("it does not panic");
        println!("{title}: {took:.1?}; {} other reads: p50 {p50:.2?}, p99 {p99:.2?}", reads.len());
        done
    })
}

/// Probes all devices and asserts the expected cells of responsive and unresponsive ones.
fn probe_all(node: &TestNode, checks: &[&str], answering: Value, silent: Value) -> StatusRows {
    let kwargs = json!({"params": {"checks": checks, "max_age_s": 0}, "volatile": true});
    let call = || node.call(&node.admin(), "job_exec", json!(["device_status", kwargs]));
    let result = measure(node, &checks.join(","), call).expect("a result");
    let rows = StatusRows::from_list(&result["result_output"]["rows"]);
    for machine in 1..=DEVICES {
        let cells = if is_silent(&machine) { &silent } else { &answering };
        rows.assert_cells(&format!("n{machine:04}"), cells.clone());
    }
    rows
}

fn register(lab: &Lab, node: &TestNode) {
    sshd::store_key(lab, node, sshd::KEY);
    let profile = json!({"bmc": {"credential": "bmc-a"}, "ssh": sshd::login()});
    node.output("device_define", json!({"what": "profile", "name": "default", "as": profile}));
    let line =
        |n| format!("n{n:04}: {}\n", json!({"address": host(n), "bmc": {"address": bmc(n)}}));
    let text: String = (1..=DEVICES).map(line).collect();
    node.output("device_import", json!({"format": "yaml", "text": text}));
    let trusted = measure(node, "device_trust, no BMC slow or silent", || trust(node, "all"));
    assert_eq!(trusted["pinned"], "n[0001-1000]", "{trusted}");
}

#[test]
#[ignore = "a measurement: it wants the machine to itself for a minute"]
fn status_of_1000_devices_is_correct_with_50_unresponsive() {
    let Some(lab) = Lab::open(&[sshd::PROBE]) else { return };
    let node = lab.start_node();
    // Raise the file limit only after the member has started, so that it inherits the default
    // limit.
    let (_, files_max) = getrlimit(Resource::RLIMIT_NOFILE).expect("a limit");
    setrlimit(Resource::RLIMIT_NOFILE, files_max, files_max).expect("up to the hard limit");
    let _sshd = Sshd::start(&lab, Ipv4Addr::UNSPECIFIED);
    let bmcs: Vec<MockRedfishBmc> =
        (1..=DEVICES).map(|machine| MockRedfishBmc::start(&lab, machine)).collect();
    // Use a plain listener for the port check. `sshd` would fork per connection and take CPU from
    // the member.
    let web = lab.listen(Ipv4Addr::UNSPECIFIED, 80);
    nix::sys::socket::listen(&web, nix::sys::socket::Backlog::MAXCONN).expect("a longer queue");
    register(&lab, &node);
    for (at, bmc) in (0..).zip(&bmcs) {
        bmc.state().delay = Duration::from_millis(200 + at * 701 % 1_801);
    }
    let silent = (1..=DEVICES).filter(is_silent).flat_map(|machine| [host(machine), bmc(machine)]);
    lab.silence(&silent.collect::<Vec<_>>());

    measure(&node, "at rest", || std::thread::sleep(Duration::from_secs(5)));
    for _ in 0..2 {
        let answering = json!({"echo": "ok", "port:80": "ok", "power": "on"});
        let silent = json!({"echo": "silent", "port:80": "silent", "power": "silent"});
        probe_all(&node, &["echo", "port:80", "power"], answering, silent);
    }
    let answering = json!({"state": "up", "power": "on", "ssh": "ok", "why": null});
    let silent = json!({"state": "unknown", "ssh": "silent", "load": "skipped"});
    let rows = probe_all(&node, &["power", "ssh", "uptime", "load", "df:/"], answering, silent);
    assert_eq!(rows.0.iter().filter(|row| row["df:/"].is_number()).count(), 950);
}
