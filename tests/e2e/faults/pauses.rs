//! Suspends the master for longer than an election takes, so that it resumes believing it still
//! leads.

use super::{ELECTION, NamespacedCluster, RESPONSE_TIMEOUT, call_node};
use nix::sys::signal::Signal;
use serde_json::{Value, json};
use std::collections::BTreeSet;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::{Duration, Instant};
use tiebeam_testkit::{StopOnDrop, eventually};
use tiebeam_tests::{Options, TestNode, Wire};

/// Minimum time for which the master is suspended.
const PAUSE: Duration = Duration::from_secs(5);
/// Number of connections that each send a read to the suspended master.
const PENDING_READS: usize = 16;

fn set_counter_call(number: u64) -> Value {
    let params = json!({"path": "app/counter", "value": number});
    json!(["config_set", {"params": params, "request_id": format!("count-{number}")}])
}

/// The counter in the answer to a volatile read; `None` if the node did not answer it.
fn counter_value(answer: &Value) -> Option<u64> {
    let result = &answer["result"];
    (result["result_code"] == 0).then(|| result["result_output"].as_u64())?
}

fn read_call() -> Value {
    json!(["config_get", {"params": {"path": "app/counter"}, "volatile": true}])
}

/// Increments the counter on the current master until stopped, one acknowledged call at a time.
/// Stores the last value in `counted` and returns the job ids.
fn increment_counter(nodes: &[&TestNode], counted: &AtomicU64, stop: &AtomicBool) -> Vec<String> {
    let mut ids = Vec::new();
    let mut number = counted.load(Ordering::SeqCst);
    let mut served_by = 0;
    while !stop.load(Ordering::SeqCst) {
        let result = eventually("a step of the counter", || {
            (0..nodes.len()).find_map(|further| {
                let at = (served_by + further) % nodes.len();
                let node = nodes[at];
                let mut wire =
                    Wire::tls_within(node.address, &node.ca_file, None, Duration::from_secs(2));
                let body = json!({"jsonrpc": "2.0", "id": 1, "method": "job_exec",
                                  "params": set_counter_call(number + 1)});
                let reply = wire.as_mut().ok()?.request(
                    "POST",
                    "/",
                    &node.admin(),
                    &[],
                    body.to_string().as_bytes(),
                );
                let reply = reply.ok().filter(|reply| reply.status == 200)?.json();
                served_by = at;
                (reply["result"]["result_code"] == 0).then(|| reply["result"].clone())
            })
        });
        number += 1;
        counted.store(number, Ordering::SeqCst);
        ids.push(result["result_jobid"].as_str().expect("an id").to_owned());
    }
    ids
}

/// Reads from one node until stopped. No read may return less than the value acknowledged before it
/// began.
fn check_reads(node: &TestNode, counted: &AtomicU64, stop: &AtomicBool) -> u64 {
    let mut reads = 0;
    while !stop.load(Ordering::SeqCst) {
        let least = counted.load(Ordering::SeqCst);
        let answer = call_node(node, "job_exec", &read_call()).filter(|reply| reply.status == 200);
        if let Some(value) = answer.and_then(|reply| counter_value(&reply.json())) {
            assert!(value >= least, "{} read {value}, {least} was acknowledged", node.url);
            reads += 1;
        }
        std::thread::sleep(Duration::from_millis(5));
    }
    reads
}

/// Sends a read on each connection while the node is suspended. Returns the lowest acceptable value
/// for each read.
fn send_reads(node: &TestNode, wires: &mut [Wire], counted: &AtomicU64) -> Vec<u64> {
    let call = json!({"jsonrpc": "2.0", "id": 1, "method": "job_exec", "params": read_call()});
    let mut least = Vec::new();
    let pause = PAUSE / (wires.len() as u32 + 1);
    for wire in wires {
        least.push(counted.load(Ordering::SeqCst));
        let sent = wire.send("POST", "/", &node.admin(), &[], call.to_string().as_bytes());
        sent.expect("the kernel takes it");
        std::thread::sleep(pause);
    }
    least
}

#[test]
fn a_resumed_master_serves_no_stale_reads() {
    let Some(mut site) = NamespacedCluster::start(&Options::default().fast_elections()) else {
        return;
    };
    assert_eq!(
        site.cluster.exec("config_set", set_counter_call(0)[1]["params"].clone())["result_code"],
        0
    );
    let counted = AtomicU64::new(0);
    let stop = AtomicBool::new(false);
    let master = site.cluster.master();
    let nodes: Vec<&TestNode> = site.cluster.nodes.iter().collect();
    let old = nodes[master];
    let open = || {
        Wire::tls_within(old.address, &old.ca_file, None, RESPONSE_TIMEOUT).expect("a connection")
    };
    let mut wires: Vec<Wire> = (0..PENDING_READS).map(|_| open()).collect();
    let (ids, reads) = std::thread::scope(|scope| {
        let _stop = StopOnDrop(&stop);
        let counting = scope.spawn(|| increment_counter(&nodes, &counted, &stop));
        let watching: Vec<_> = nodes
            .iter()
            .map(|node| {
                let counted = &counted;
                let stop = &stop;
                scope.spawn(move || check_reads(node, counted, stop))
            })
            .collect();
        std::thread::sleep(2 * ELECTION);
        old.signal(Signal::SIGSTOP);
        let paused = Instant::now();
        let before = counted.load(Ordering::SeqCst);
        let least = send_reads(old, &mut wires, &counted);
        let during = eventually("the others elect a master and go on", || {
            Some(counted.load(Ordering::SeqCst) - before).filter(|steps| *steps > 0)
        });
        old.signal(Signal::SIGCONT);
        println!("stood still for {:?}; {during} steps meanwhile", paused.elapsed());
        let mut answered = 0;
        for (wire, least) in wires.iter_mut().zip(&least) {
            let reply = wire.read_reply().expect("a request that was read is answered");
            assert!(matches!(reply.status, 200 | 302 | 503), "{}", reply.status);
            let value = (reply.status == 200).then(|| counter_value(&reply.json())).flatten();
            assert!(value.is_none_or(|value| value >= *least), "{value:?}, {least} was there");
            answered += usize::from(value.is_some());
        }
        println!("{answered} of {PENDING_READS} reads that waited in it had a value");
        std::thread::sleep(2 * ELECTION);
        stop.store(true, Ordering::SeqCst);
        let reads = watching.into_iter().map(|one| one.join().expect("no stale read")).sum::<u64>();
        (counting.join().expect("a counter"), reads)
    });
    println!("{} steps, {reads} volatile reads, none stale", ids.len());
    let different: BTreeSet<&String> = ids.iter().collect();
    assert_eq!(different.len(), ids.len(), "no step was acknowledged as another's job");
    for (number, id) in ids.iter().enumerate().rev().take(200) {
        let call = set_counter_call(number as u64 + 1);
        let again = site.cluster.call(&site.cluster.admin(), "job_start", call);
        assert_eq!(again, Ok(json!(id)), "the key of step {}", number + 1);
    }
    drop(nodes);
    site.wait_ready();
    site.stop_and_compare();
}
