//! Tests that a paused node does not block changes, is listed as pending, and catches up.

use super::{follower, post, request};
use nix::sys::signal::Signal;
use serde_json::{Value, json};
use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::time::{Duration, Instant};
use tiebeam_proto::limits::BATCH_MAX;
use tiebeam_testkit::{assert_time_limit, eventually};
use tiebeam_tests::cluster::TestCluster;
use tiebeam_tests::failover::consistency;
use tiebeam_tests::{Options, TestNode};

/// Minimum duration of the node's pause.
const PAUSE: Duration = Duration::from_secs(10);
/// The setting `commit_wait_ms`.
const COMMIT_WAIT: Duration = Duration::from_secs(1);
/// Extra latency allowed on a busy machine. A call that waited for the paused node would take ten
/// seconds.
const SLACK: Duration = Duration::from_secs(3);
/// The number of clients that write during the test.
const WRITERS: usize = 8;
/// Time for which the clients write before the pause, to measure the baseline latency.
const BASELINE_TIME: Duration = Duration::from_secs(2);
/// Time after its last message when the node is certain to be offline. This is one election timeout
/// plus a margin for a busy machine.
const OFFLINE_AFTER: Duration = Duration::from_secs(5);

/// A call that was answered.
struct TimedCall {
    begun: Instant,
    took: Duration,
    result: Value,
}

impl TimedCall {
    fn is_within(&self, from: Instant, to: Instant) -> bool {
        self.begun > from && self.begun + self.took < to
    }
}

/// Returns the number of calls between `from` and `to`, and their median latency.
fn median(answered: &[TimedCall], from: Instant, to: Instant) -> (usize, Duration) {
    let then = answered.iter().filter(|one| one.is_within(from, to));
    let mut times: Vec<Duration> = then.map(|one| one.took).collect();
    times.sort();
    (times.len(), *times.get(times.len() / 2).expect("calls were answered then"))
}

fn spawn_writer(
    node: &TestNode,
    number: usize,
    stop: &Arc<AtomicBool>,
    counts: &Arc<[AtomicUsize; WRITERS]>,
) -> std::thread::JoinHandle<Vec<TimedCall>> {
    let mut wire = node.connect();
    let login = node.admin();
    let stop = stop.clone();
    let counts = counts.clone();
    std::thread::spawn(move || {
        let mut answered = Vec::new();
        while !stop.load(Ordering::Relaxed) {
            let params = json!({"path": format!("app/w{number}"), "value": answered.len()});
            let begun = Instant::now();
            let result = wire.call(&login, "job_exec", json!(["config_set", {"params": params}]));
            let result = result.expect("the master stays the master");
            answered.push(TimedCall { begun, took: begun.elapsed(), result });
            counts[number].fetch_add(1, Ordering::SeqCst);
        }
        answered
    })
}

/// Waits until each writer has begun a new call and has its answer.
#[track_caller]
fn wait_for_answers(counts: &[AtomicUsize; WRITERS]) {
    for count in counts {
        let before = count.load(Ordering::SeqCst);
        eventually("the writer is answered", || count.load(Ordering::SeqCst) > before + 1);
    }
}

/// Whether `nodes` contains `node`. On a busy machine, other nodes may lag too.
fn contains_node(nodes: &Value, node: u64) -> bool {
    nodes.as_array().is_some_and(|nodes| nodes.contains(&json!(node)))
}

/// Asserts that a job reported as committed after the commit wait has the same result on a later
/// query.
fn assert_result_is_stable(master: &TestNode) {
    let mut wire = master.connect();
    let login = master.admin();
    let change = json!(["config_set", {"params": {"path": "app/stays", "value": 1}}]);
    let first = wire.call(&login, "job_exec", change).expect("a result");
    let again = wire.call(&login, "job_result", json!([first["result_jobid"]])).expect("a result");
    assert_eq!((&first["result_code"], &again), (&json!(0), &first));
}

/// Fetches the records of the jobs, in the order of `ids`.
fn records(node: &TestNode, ids: &[&Value]) -> Vec<Value> {
    let ask = |ids: &[&Value]| -> Vec<Value> {
        let calls: Value = ids.iter().map(|id| request("job_info", json!([id]))).collect();
        let answers = post(node, &node.admin(), "/", &calls).json();
        answers.as_array().expect("a batch").iter().map(|one| one["result"].clone()).collect()
    };
    let records: Vec<Value> = ids.chunks(BATCH_MAX).flat_map(ask).collect();
    assert!(records.iter().map(|record| &record["job"]).eq(ids.iter().copied()), "each its own");
    records
}

/// Asserts that the records from `time` list the node as lagging until it has been silent for an
/// election timeout, and as offline afterwards.
#[track_caller]
fn assert_records_list_node(
    master: &TestNode,
    answered: &[TimedCall],
    node: u64,
    time: Range<Instant>,
    offline: Instant,
) {
    let then = answered.iter().filter(|one| one.is_within(time.start, time.end));
    let (late, early): (Vec<_>, Vec<_>) = then.partition(|one| one.begun > offline);
    let records_for = |calls: &[&TimedCall]| {
        let ids: Vec<&Value> = calls.iter().map(|one| &one.result["result_jobid"]).collect();
        records(master, &ids)
    };
    let reason = |record: &Value| record["nodes"]["reasons"][node.to_string()].clone();
    for record in records_for(&early) {
        // Entries that were in flight when the node was paused may have reached it.
        let reason = reason(&record);
        assert!(reason.is_null() || reason == "lagging" || reason == "offline", "{record}");
    }
    for record in records_for(&late) {
        assert!(contains_node(&record["nodes"]["pending"], node), "{record}");
        assert_eq!(reason(&record), "offline", "{record}");
    }
    println!("{} records while it fell silent, {} without it", early.len(), late.len());
    assert!(!late.is_empty());
}

mod timed {
    use super::*;

    #[test]
    fn changes_do_not_wait_for_a_paused_node_and_records_list_it() {
        let mut cluster = TestCluster::start(3, &Options::default());
        let master = &cluster.nodes[cluster.master()];
        let still = follower(&cluster);
        let node_id = 11 + still as u64;
        let stop = Arc::new(AtomicBool::new(false));
        let counts = Arc::default();
        let writing: Vec<_> =
            (0..WRITERS).map(|number| spawn_writer(master, number, &stop, &counts)).collect();
        let begun = Instant::now();
        std::thread::sleep(BASELINE_TIME);
        wait_for_answers(&counts);
        let paused = Instant::now();
        cluster.nodes[still].signal(Signal::SIGSTOP);
        assert_result_is_stable(master);
        eventually("the node is offline", || {
            master.output("node_state", json!({}))[node_id.to_string()] == "offline"
        });
        assert_time_limit("noticing the pause", paused.elapsed(), OFFLINE_AFTER);
        let offline = Instant::now().max(paused + OFFLINE_AFTER);
        std::thread::sleep(PAUSE.saturating_sub(paused.elapsed()));
        wait_for_answers(&counts);
        let recorded = Instant::now();
        // Records become final in log order, so this one follows those of all answered calls.
        let last = master.exec("config_set", json!({"path": "app/last", "value": "two"}));
        master.final_record(&last["result_jobid"]);
        cluster.nodes[still].signal(Signal::SIGCONT);
        std::thread::sleep(Duration::from_millis(500));
        stop.store(true, Ordering::Relaxed);
        let answered: Vec<TimedCall> =
            writing.into_iter().flat_map(|one| one.join().expect("a writer")).collect();
        let longest = answered.iter().map(|one| one.took).max().expect("calls");
        assert_time_limit("the longest call", longest, COMMIT_WAIT + SLACK);
        assert!(answered.iter().all(|one| one.result["result_code"] == 0));
        let (_, before) = median(&answered, begun, paused);
        let (count, during) = median(&answered, offline, recorded);
        println!("median {before:?}, {during:?} of {count} without the node; at most {longest:?}");
        // A call that waits for the node takes all of `COMMIT_WAIT`.
        assert_time_limit("the median call without the node", during, COMMIT_WAIT / 2);
        for one in answered.iter().filter(|one| one.is_within(offline, recorded)) {
            assert!(contains_node(&one.result["result_nodes_pending"], node_id), "{}", one.result);
        }
        assert_records_list_node(master, &answered, node_id, paused..recorded, offline);
        eventually("a call that awaits all three", || {
            let result = cluster.exec("config_set", json!({"path": "app/last", "value": "all"}));
            result["result_nodes_pending"].as_array().is_none_or(Vec::is_empty).then_some(())
        });
        let compared =
            consistency::stop_and_compare(&mut cluster).expect("they come to the same index");
        assert_eq!(compared.findings, Vec::<String>::new());
    }
}
