//! Disks that fail, are slow, or are full, under one node of three.

use super::load::Load;
use super::{GROUP, NamespacedCluster, health, metric, reports_problem};
use crate::e2e::incidents::{make_master, node_name, wait_for_facts};
use crate::e2e::reserve::{can_mount, fill_disk, mount_small_disk};
use serde_json::{Value, json};
use std::process::{Child, Stdio};
use std::time::{Duration, Instant};
use tiebeam_testkit::{assert_time_limit, eventually};
use tiebeam_tests::cluster::is_confirmed_master;
use tiebeam_tests::program::command;
use tiebeam_tests::{Options, TestNode, need, node};

const MIB: u64 = 1 << 20;
const WRITERS: u64 = 6;
/// Number of successful calls that shows that clients are served again.
const MIN_SERVED_CALLS: u64 = 200;
/// Duration of a sync on the slow disk.
const SLOW_SYNC: Duration = Duration::from_secs(1);
/// Exit status of a node whose disk failed.
const EXIT_DISK_FAILED: i32 = 70;

/// An strace process that injects faults into a node until it is dropped.
pub(super) struct SyncFaultInjector(Child);

impl SyncFaultInjector {
    /// Injects `fault`, in the syntax of strace's `inject=`, into every `fdatasync` of the node.
    #[track_caller]
    pub(super) fn attach(node: &TestNode, fault: &str) -> SyncFaultInjector {
        let inject = format!("inject=fdatasync:{fault}");
        let mut strace = command("strace", &["-f", "-qq", "-o", "/dev/null"]);
        strace.args(["-e", "trace=fdatasync", "-e", &inject, "-p", &node.pid().to_string()]);
        strace.stdin(Stdio::null()).stdout(Stdio::null()).stderr(Stdio::piped());
        let mut injected = SyncFaultInjector(strace.spawn().expect("strace can be started"));
        let status = format!("/proc/{}/status", node.pid());
        eventually("strace is attached", || {
            let ended = !matches!(injected.0.try_wait(), Ok(None));
            let status = node::read(status.as_ref());
            let tracer = status.lines().find_map(|line| line.strip_prefix("TracerPid:\t"));
            // A node whose first sync fails may exit before this check runs.
            let gone = status.lines().any(|line| line.starts_with("State:\tZ"));
            assert!(gone || !ended, "strace ended");
            (gone || tracer.is_some_and(|pid| pid != "0")).then_some(())
        });
        injected
    }
}

impl Drop for SyncFaultInjector {
    fn drop(&mut self) {
        // Use SIGTERM rather than SIGKILL, so that strace detaches from the node.
        let _ = nix::sys::signal::kill(
            nix::unistd::Pid::from_raw(self.0.id() as i32),
            nix::sys::signal::Signal::SIGTERM,
        );
        let _ = self.0.wait();
    }
}

pub(super) fn can_trace() -> bool {
    need(GROUP, &["strace", "-qq", "-o", "/dev/null", "-e", "inject=fdatasync:error=EIO", "true"])
}

/// Asserts that the node exits with the status for a disk failure and logs the failed sync.
#[track_caller]
fn assert_exits_on_sync_error(node: &mut TestNode) {
    let begun = Instant::now();
    assert_eq!(node.wait_for_exit(), EXIT_DISK_FAILED);
    println!("ended {:?} after the injection", begun.elapsed());
    let log = node::read(&node.log_file());
    let logged = log.lines().rev().take(20).any(|line| line.contains("sync"));
    assert!(logged, "{log}");
}

#[test]
fn a_follower_whose_sync_fails_exits_and_the_others_continue() {
    if !can_trace() {
        return;
    }
    let Some(mut site) = NamespacedCluster::start(&Options::default()) else { return };
    let load = Load::start(&site.cluster, WRITERS);
    std::thread::sleep(Duration::from_secs(1));
    let master = site.cluster.master();
    let follower = site.follower();
    let injected = SyncFaultInjector::attach(site.node(follower), "error=EIO");
    assert_exits_on_sync_error(&mut site.cluster.nodes[follower]);
    drop(injected);
    let before = load.pulse.ack_count();
    eventually("the others go on", || {
        (load.pulse.ack_count() > before + MIN_SERVED_CALLS).then_some(())
    });
    assert!(is_confirmed_master(site.node(master)), "it has nothing to do with the master");
    site.run(follower);
    load.stop_and_verify("EIO under a follower");
    // The third node also received the stop reason. It must not record it again when it becomes
    // master.
    make_master(&site.cluster, 3 - master - follower);
    let failed = node_name(follower);
    let stopped = [failed, "stopped", "sync"];
    let started = [failed, "started", "failed"];
    let answer = wait_for_facts(&site.cluster, json!({"about": failed}), &[&stopped, &started]);
    answer.assert_in_order(&[&stopped, &started]);
    answer.single_row(&stopped);
    answer.assert_first_line(&[failed, "was offline", "Input/output error"]);
    site.stop_and_compare();
}

#[test]
fn a_master_whose_sync_fails_exits_and_is_replaced() {
    if !can_trace() {
        return;
    }
    let Some(mut site) = NamespacedCluster::start(&Options::default().fast_elections()) else {
        return;
    };
    let load = Load::start(&site.cluster, WRITERS);
    std::thread::sleep(Duration::from_secs(1));
    let master = site.cluster.master();
    let injected = SyncFaultInjector::attach(site.node(master), "error=EIO");
    assert_exits_on_sync_error(&mut site.cluster.nodes[master]);
    drop(injected);
    let next = site.master_among(&site.others(master));
    println!("node {} leads", 11 + next);
    site.run(master);
    load.stop_and_verify("EIO under the master");
    // Query only after the load has ended, because its ledger treats any other job as a fault.
    let failed = node_name(master);
    let successor = node_name(next);
    let stopped = [failed, "stopped", "sync"];
    let new = [successor, "master", failed, "sync"];
    let answer = wait_for_facts(&site.cluster, json!({"about": failed}), &[&stopped, &new]);
    // The failing master hands over, so its successor may lead shortly before the process exits.
    answer.assert_in_order(&[&stopped]);
    answer.assert_in_order(&[&new]);
    answer.assert_first_line(&[failed, "Input/output error", "It was the master", successor]);
    site.stop_and_compare();
}

/// Returns the median latency of `calls` sequential calls.
#[track_caller]
fn median_latency(node: &TestNode, method: &str, calls: u32) -> Duration {
    let mut wire = node.connect();
    let mut times: Vec<Duration> = (0..calls)
        .map(|value| {
            let kwargs = json!({"params": {"path": "app/timed", "value": value}});
            let begun = Instant::now();
            let answer = wire.call(&node.admin(), method, json!(["config_set", kwargs]));
            assert!(answer.is_ok(), "{answer:?}");
            begun.elapsed()
        })
        .collect();
    times.sort();
    times[times.len() / 2]
}

fn set_value(site: &NamespacedCluster, value: u64) -> Result<Value, Value> {
    let kwargs = json!({"params": {"path": "app/a", "value": value}});
    site.cluster.call(&site.cluster.admin(), "job_exec", json!(["config_set", kwargs]))
}

/// Nodes with a small reserve, each on a small file system of its own.
#[track_caller]
fn start_on_small_disks() -> Option<NamespacedCluster> {
    let options = Options::default().set("disk.free_bytes_min", "24MiB");
    let options = options.set("disk.reserve_bytes", "16MiB");
    let site = NamespacedCluster::start_with(&options, |node| mount_small_disk(node, 400))?;
    let reserved = |place| metric(site.node(place), "tiebeam_disk_reserve_bytes");
    eventually("room is reserved", || {
        (0..3).all(|place| reserved(place) == Some(16 * MIB)).then_some(())
    });
    // Wait until each log has preallocated its spare segment. Later, that would use the space that
    // the test leaves free.
    eventually("spare segments", || {
        (0..3).all(|place| segment_count(site.node(place)) > 1).then_some(())
    });
    Some(site)
}

/// Counts the segments of a node's log, excluding any that is still being preallocated.
fn segment_count(node: &TestNode) -> usize {
    let files = std::fs::read_dir(node.data.join("log")).expect("a log").flatten();
    files.filter(|file| file.file_name().to_string_lossy().starts_with("seg-")).count()
}

/// Whether the node reports a nearly full or a full disk. Either can occur, because preallocating
/// the next log segment may have used the remaining space.
fn reports_low_disk(node: &TestNode) -> bool {
    reports_problem(node, "the disk is nearly full")
        || reports_problem(node, "reserve is given back")
}

#[test]
fn a_master_with_a_full_disk_hands_over_and_changes_are_refused_once_all_disks_are_full() {
    if !can_mount(GROUP) {
        return;
    }
    let Some(mut site) = start_on_small_disks() else { return };
    let first_master = site.cluster.master();
    assert!(set_value(&site, 1).is_ok());
    fill_disk(site.node(first_master), 20 * MIB);
    eventually("a voter with room takes over", || {
        (site.cluster.master() != first_master).then_some(())
    });
    eventually("the old master tells", || reports_low_disk(site.node(first_master)));
    assert!(set_value(&site, 2).is_ok(), "the cluster goes on");

    // The master's disk fills last, so that it has nobody to hand over to.
    let master = site.cluster.master();
    let third = (0..3).find(|place| ![first_master, master].contains(place)).expect("three nodes");
    for place in [third, master] {
        fill_disk(site.node(place), 20 * MIB);
        eventually("the node tells", || reports_low_disk(site.node(place)).then_some(()));
    }
    let refused = eventually("changes are refused", || {
        set_value(&site, 3).err().filter(|error| error["data"]["name"] == "too_busy")
    });
    assert!(refused.to_string().contains("disk"), "{refused}");
    let read = site.cluster.call(&site.cluster.admin(), "job_exec", json!(["node_list"]));
    assert!(read.is_ok(), "{read:?}");

    // With even less space, the master releases its reserve. It either steps down or keeps refusing
    // changes.
    let master = site.cluster.master();
    fill_disk(site.node(master), 6 * MIB);
    eventually("it tells", || {
        reports_problem(site.node(master), "reserve is given back").then_some(())
    });
    let kwargs = json!({"volatile": true});
    let read = site.cluster.call(&site.cluster.admin(), "job_exec", json!(["node_list", kwargs]));
    assert!(read.is_ok(), "{read:?}");

    for node in &site.cluster.nodes {
        std::fs::remove_file(node.data.join("filler")).expect("the filler is removed");
    }
    eventually("changes are taken again", || set_value(&site, 4).is_ok().then_some(()));
    for node in &site.cluster.nodes {
        eventually("nothing is wrong any more", || {
            health(node).filter(|about| about["problems"] == json!([]))
        });
    }
    site.stop_and_compare();
}

#[test]
fn a_follower_reports_its_full_disk_and_the_others_continue() {
    if !can_mount(GROUP) {
        return;
    }
    let Some(mut site) = start_on_small_disks() else { return };
    let master = site.cluster.master();
    let follower = site.follower();
    assert!(set_value(&site, 1).is_ok());
    fill_disk(site.node(follower), 20 * MIB);
    eventually("it tells", || reports_low_disk(site.node(follower)).then_some(()));
    assert!(set_value(&site, 2).is_ok(), "the cluster goes on");
    fill_disk(site.node(follower), 2 * MIB);
    eventually("it gives its reserve back", || {
        reports_problem(site.node(follower), "reserve is given back").then_some(())
    });
    // Write more than the preallocated segment holds, so that the log has to grow.
    let large = "x".repeat(60_000);
    for number in 0..400 {
        let kwargs = json!({"params": {"path": "app/large", "value": format!("{number} {large}")}});
        let set = json!(["config_set", kwargs]);
        let answer = site.cluster.call(&site.cluster.admin(), "job_start", set);
        assert!(answer.is_ok(), "{answer:?}");
    }
    assert!(is_confirmed_master(site.node(master)), "the master is the same");
    let node = &mut site.cluster.nodes[follower];
    let ended = eventually("it stops acknowledging, and says why", || {
        let ended = node.exit_code();
        (ended.is_some() || reports_problem(node, "reserve is given back")).then_some(ended)
    });
    println!(
        "the follower: {}",
        ended.map_or("runs on".to_owned(), |code| format!("ended, {code}"))
    );
    std::fs::remove_file(site.node(follower).data.join("filler")).expect("it is removed");
    eventually("nothing is wrong any more", || {
        // The follower may still exit because of an earlier write that ran out of space.
        if site.cluster.nodes[follower].exit_code().is_some() {
            assert_eq!(site.cluster.nodes[follower].wait_for_exit(), EXIT_DISK_FAILED);
            site.run(follower);
        }
        health(site.node(follower)).filter(|about| about["problems"] == json!([]))
    });
    site.wait_ready();
    site.stop_and_compare();
}

mod long {
    use super::*;

    #[test]
    fn a_follower_that_applies_nothing_is_not_ready_and_does_not_count() {
        if !can_mount(GROUP) {
            return;
        }
        let Some(mut site) = start_on_small_disks() else { return };
        let follower = site.follower();
        let info = |site: &NamespacedCluster| site.cluster.output("cluster_info", json!({}));
        eventually("it survives a loss", || (info(&site)["survives"] == 1).then_some(()));
        fill_disk(site.node(follower), 2 * MIB);
        eventually("it gives its reserve back", || {
            reports_problem(site.node(follower), "reserve is given back").then_some(())
        });
        fill_disk(site.node(follower), 0);
        // These records fill the history's queue, and still fit into the log's preallocated
        // segments.
        for number in 0..200 {
            let value = format!("{number} {}", "x".repeat(60_000));
            let set = json!(["config_set", {"params": {"path": "app/large", "value": value}}]);
            site.cluster.call(&site.cluster.admin(), "job_start", set).expect("the others go on");
        }
        let stalled = eventually("the master tells", || {
            Some(info(&site)).filter(|it| it["health"].to_string().contains("has stopped applying"))
        });
        assert_eq!(stalled["survives"], 0, "{stalled}");
        let wait = json!({"nids": [11 + follower], "timeout": 1});
        assert_eq!(site.cluster.exec("node_wait_ready", wait)["result_name"], "TIMEOUT");
        assert_eq!(health(site.node(follower)).expect("it answers")["ready"], false);
        std::fs::remove_file(site.node(follower).data.join("filler")).expect("it is removed");
        eventually("it counts again", || (info(&site)["survives"] == 1).then_some(()));
        site.wait_ready();
        site.stop_and_compare();
    }
}

mod timed {
    use super::*;

    #[test]
    fn a_follower_with_a_slow_disk_does_not_slow_clients() {
        if !can_trace() {
            return;
        }
        let Some(mut site) = NamespacedCluster::start(&Options::default()) else { return };
        let master = site.cluster.master();
        let follower = site.follower();
        let before = median_latency(site.node(master), "job_start", 60);
        let injected = SyncFaultInjector::attach(
            site.node(follower),
            &format!("delay_enter={}", SLOW_SYNC.as_micros()),
        );
        let during = median_latency(site.node(master), "job_start", 60);
        let committed = median_latency(site.node(master), "job_exec", 12);
        drop(injected);
        println!(
            "job_start p50 {before:?}, beside the slow disk {during:?}; job_exec {committed:?}"
        );
        // `hangs` shows without a clock that clients are served while such a sync has not returned.
        assert_time_limit("the median call beside the slow disk", during, SLOW_SYNC);
        assert!(is_confirmed_master(site.node(master)));
        site.stop_and_compare();
    }
}
