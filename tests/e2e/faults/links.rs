//! Tests symmetric and asymmetric partitions, packet loss and flapping links.

use super::load::Load;
use super::{ELECTION, NamespacedCluster, call_node, health};
use serde_json::json;
use std::time::{Duration, Instant};
use tiebeam_testkit::SplitMixRng;
use tiebeam_testkit::{assert_time_limit, eventually, seed};
use tiebeam_tests::cluster::is_confirmed_master;
use tiebeam_tests::{Login, Options};

/// Margin on every time limit, for a busy machine.
const SLACK: Duration = Duration::from_secs(3);
const WRITERS: u64 = 8;

/// Lets the load run before or after a fault.
fn let_load_run() {
    std::thread::sleep(Duration::from_millis(1_500));
}

/// Asserts that the old master steps down while it is cut off, and returns the time it took.
#[track_caller]
fn wait_for_step_down(site: &NamespacedCluster, old: usize) -> Duration {
    let begun = Instant::now();
    let node = site.node(old);
    eventually("the old master steps down", || {
        let asked = Instant::now();
        let reply = node.get(&Login::None, "/is_master");
        assert_time_limit("the answer to /is_master", asked.elapsed(), ELECTION + SLACK);
        if reply.status == 503 {
            assert_eq!(reply.text(), "false");
            return Some(begun.elapsed());
        }
        assert_time_limit("stepping down", begun.elapsed(), 2 * ELECTION + SLACK);
        None
    })
}

/// Asserts that the partitioned node accepts no call. It must redirect or report that there is no
/// master.
#[track_caller]
fn assert_rejects_calls(site: &NamespacedCluster, cut_off: usize) {
    let set = json!(["config_set", {"params": {"path": "app/cut-off", "value": 1}}]);
    let status = eventually("an answer of the node that is cut off", || {
        let reply = call_node(site.node(cut_off), "job_exec", &set)?;
        // A call proposed before the node noticed the partition has an unknown outcome, so retry.
        (reply.status != 200).then_some(reply.status)
    });
    assert!(matches!(status, 302 | 503), "{status}");
    assert!(!is_confirmed_master(site.node(cut_off)), "a quorum cannot have confirmed it");
}

/// Heals the network, waits until all nodes are ready, then verifies the ledger and compares the
/// nodes.
#[track_caller]
fn heal_and_verify(site: &mut NamespacedCluster, load: Load, what: &str) {
    site.net.heal();
    let healing = Instant::now();
    site.wait_ready();
    println!("{what}: all ready {:?} after the links healed", healing.elapsed());
    let_load_run();
    load.stop_and_verify(what);
    site.stop_and_compare();
}

#[test]
fn a_partitioned_follower_causes_no_election_when_it_returns() {
    let Some(mut site) = NamespacedCluster::start(&Options::default()) else { return };
    let load = Load::start(&site.cluster, WRITERS);
    let master = site.cluster.master();
    let follower = site.follower();
    site.net.isolate(follower);
    // Wait until the follower has tried an election. The randomized timeout is up to twice the
    // configured one.
    std::thread::sleep(7 * ELECTION);
    assert_rejects_calls(&site, follower);
    let term = || super::metric(site.node(master), "tiebeam_term");
    let before = term();
    assert!(before.is_some());
    site.net.heal();
    eventually("it is ready again", || {
        health(site.node(follower)).filter(|about| about["ready"] == true)
    });
    assert_eq!(term(), before, "no election: it asked before it campaigned");
    assert!(is_confirmed_master(site.node(master)));
    heal_and_verify(&mut site, load, "symmetric partition of a follower");
}

#[test]
fn writes_survive_packet_loss_and_delay() {
    let Some(mut site) = NamespacedCluster::start(&Options::default().fast_elections()) else {
        return;
    };
    let load = Load::start(&site.cluster, WRITERS);
    site.net.limit_bandwidth(4_000, 200);
    for percent in [5, 10] {
        site.net.heal();
        site.net.drop_packets(percent);
        load.pulse.reset();
        std::thread::sleep(Duration::from_secs(8));
        println!("{percent} % lost: longest silence {:?}", load.pulse.longest());
    }
    heal_and_verify(&mut site, load, "loss on narrow links");
}

mod timed {
    use super::*;

    #[test]
    fn a_master_without_a_quorum_steps_down() {
        let Some(mut site) = NamespacedCluster::start(&Options::default().fast_elections()) else {
            return;
        };
        let load = Load::start(&site.cluster, WRITERS);
        let_load_run();
        let old = site.cluster.master();
        load.pulse.reset();
        site.net.isolate(old);
        let gave_up = wait_for_step_down(&site, old);
        let new = site.master_among(&site.others(old));
        let silence = load.pulse.longest();
        println!("gave up after {gave_up:?}; node {} leads; silence so far {silence:?}", 11 + new);
        // The test must not create jobs while the ledger is open. This call is rejected without a
        // proposal.
        assert_rejects_calls(&site, old);
        let about = eventually("it reports that there is no master", || {
            health(site.node(old))
                .filter(|about| about["problems"].to_string().contains("no master"))
        });
        assert_eq!(about["ready"], false, "{about}");
        eventually("it names the missing voters", || {
            super::super::reports_problem(site.node(old), "do not answer").then_some(())
        });
        let_load_run();
        heal_and_verify(&mut site, load, "symmetric partition of the master");
    }

    #[test]
    fn a_master_that_cannot_receive_is_replaced() {
        let Some(mut site) = NamespacedCluster::start(&Options::default().fast_elections()) else {
            return;
        };
        let load = Load::start(&site.cluster, WRITERS);
        let_load_run();
        let old = site.cluster.master();
        site.others(old).iter().for_each(|other| site.net.cut(*other, old));
        let gave_up = wait_for_step_down(&site, old);
        let new = site.master_among(&site.others(old));
        println!("gave up after {gave_up:?}; node {} leads", 11 + new);
        assert_rejects_calls(&site, old);
        let_load_run();
        heal_and_verify(&mut site, load, "the master hears nobody");
    }

    #[test]
    fn a_master_that_cannot_send_is_replaced() {
        let Some(mut site) = NamespacedCluster::start(&Options::default().fast_elections()) else {
            return;
        };
        let load = Load::start(&site.cluster, WRITERS);
        let_load_run();
        let old = site.cluster.master();
        site.others(old).iter().for_each(|other| site.net.cut(old, *other));
        let gave_up = wait_for_step_down(&site, old);
        let new = site.master_among(&site.others(old));
        println!("gave up after {gave_up:?}; node {} leads", 11 + new);
        assert_rejects_calls(&site, old);
        let_load_run();
        heal_and_verify(&mut site, load, "nobody hears the master");
    }
}

mod long {
    use super::*;

    #[test]
    fn flapping_links_lose_no_acknowledged_write() {
        let Some(mut site) = NamespacedCluster::start(&Options::default().fast_elections()) else {
            return;
        };
        let load = Load::start(&site.cluster, WRITERS);
        let mut dice = SplitMixRng::new(seed(7));
        let until = Instant::now() + Duration::from_secs(15);
        let mut times = 0;
        while Instant::now() < until {
            let one = dice.below(3) as usize;
            match dice.below(3) {
                0 => site.net.isolate(one),
                1 => site.net.cut(one, (one + 1) % 3),
                _ => site.net.cut((one + 1) % 3, one),
            }
            std::thread::sleep(dice.millis(100, 1_800));
            site.net.heal();
            std::thread::sleep(dice.millis(50, 900));
            times += 1;
        }
        heal_and_verify(&mut site, load, &format!("links that flapped {times} times"));
    }
}
