//! Tests a skewed wall clock and manual edits of the published configuration.

use super::{GROUP, NamespacedCluster, health, metric, reports_problem};
use crate::e2e::incidents::what_happened;
use serde_json::json;
use std::path::Path;
use std::time::{Duration, Instant};
use tiebeam_testkit::{eventually, eventually_within};
use tiebeam_tests::{Options, TestNode, need, node};

/// Path of libfaketime on Debian.
const LIBRARY: &str = "/usr/lib/x86_64-linux-gnu/faketime/libfaketimeMT.so.1";

/// Offsets the node's wall clock from its next start on. The monotonic clock is unaffected.
fn offset_clock(node: &mut TestNode, offset: &str) {
    let set = |name: &str, value: &str| (name.to_owned(), value.to_owned());
    for (name, value) in [
        set("LD_PRELOAD", LIBRARY),
        set("FAKETIME", offset),
        set("FAKETIME_DONT_FAKE_MONOTONIC", "1"),
        set("FAKETIME_NO_CACHE", "1"),
    ] {
        node.set_env(&name, if offset.is_empty() { "" } else { &value });
    }
}

/// Waits until the node at index `place` reports `change` in a `node` event about `node`.
#[track_caller]
fn wait_for_node_event(site: &NamespacedCluster, place: usize, node: usize, change: &str) {
    let here = site.node(place);
    let admin = site.cluster.admin();
    let follow = json!([{"kinds": ["node"], "since": "0.0"}]);
    let id = here.call(&admin, "subscribe", follow).expect("it is the master");
    eventually(change, || {
        let events = here.call(&admin, "events", json!([id, 1])).ok()?;
        let fits = |event: &serde_json::Value| event["node"] == node && event["change"] == change;
        events.as_array()?.iter().any(fits).then_some(())
    });
}

#[test]
fn a_node_whose_clock_is_ten_years_ahead_serves_and_is_reported() {
    let probe = format!("test -f {LIBRARY} && LD_PRELOAD={LIBRARY} FAKETIME=+10y date");
    if !need(GROUP, &["sh", "-c", &probe]) {
        return;
    }
    let options = Options::default();
    let Some(mut site) = NamespacedCluster::start(&options) else { return };
    let place = site.follower();
    assert_eq!(site.cluster.nodes[place].terminate(), 0);
    offset_clock(&mut site.cluster.nodes[place], "+10y");
    site.run(place);
    eventually("its clock is suspect", || {
        (metric(site.node(place), "tiebeam_clock_suspect") == Some(1)).then_some(())
    });
    eventually("it tells", || reports_problem(site.node(place), "the wall clock of this node is"));
    let named = format!("the wall clock of node {} is", 11 + place);
    for other in site.others(place) {
        eventually("the others tell of it", || {
            reports_problem(site.node(other), &named).then_some(())
        });
        assert_eq!(metric(site.node(other), "tiebeam_clock_suspect"), Some(0));
    }
    // The skewed node still votes. With another node down, it is needed for the quorum.
    let away = site.others(place)[0];
    site.cluster.nodes[away].kill9();
    let set = |site: &NamespacedCluster, value: i64| {
        let result = site.cluster.exec("config_set", json!({"path": "app/a", "value": value}));
        assert_eq!(result["result_code"], 0, "{result}");
    };
    set(&site, 1);
    site.run(away);
    // As master, the skewed node timestamps its jobs ten years ahead. Nothing else changes.
    site.cluster.output("master_change", json!({"nids": [11 + place]}));
    let led = site.master_among(&[place]);
    set(&site, 2);
    let info = site.cluster.output("cluster_info", json!({}));
    assert_eq!(info["master"], 11 + led as u64, "{info}");
    assert!(info["health"].to_string().contains("clock"), "{info}");
    // The skew is reported once, to all subscribers.
    wait_for_node_event(&site, led, 11 + place, "clock_suspect");
    // Restart another node. Both sides must accept each other's certificates.
    let other = site.others(place)[1];
    site.cluster.nodes[other].kill9();
    site.run(other);
    set(&site, 3);
    // The skewed master still reports when each change happened.
    let answer = what_happened(&site.cluster, json!({}));
    let sets = ["1 (new)", "1 → 2", "2 → 3"].map(|text| ["admin", "config_set", text]);
    answer.assert_in_order(&[&sets[0], &sets[1], &sets[2]]);
    assert!(sets[1..].iter().all(|set| answer.single_row(set)["off_s"].is_i64()), "{answer}");
    // Correct the clock.
    assert_eq!(site.cluster.nodes[place].terminate(), 0);
    offset_clock(&mut site.cluster.nodes[place], "");
    site.run(place);
    for place in 0..3 {
        eventually("nobody tells of a clock", || {
            (!reports_problem(site.node(place), "clock")).then_some(())
        });
    }
    site.stop_and_compare();
}

/// The skew is only minutes. A master that trusts a clock ten years ahead would renew certificates
/// with dates that clients reject.
#[test]
fn clock_accept_makes_the_masters_skewed_clock_trusted() {
    let probe = format!("test -f {LIBRARY} && LD_PRELOAD={LIBRARY} FAKETIME=+10m date");
    if !need(GROUP, &["sh", "-c", &probe]) {
        return;
    }
    let Some(mut site) = NamespacedCluster::start(&Options::default()) else { return };
    let place = site.follower();
    assert_eq!(site.cluster.nodes[place].terminate(), 0);
    offset_clock(&mut site.cluster.nodes[place], "+10m");
    site.run(place);
    let suspect = |site: &NamespacedCluster| metric(site.node(place), "tiebeam_clock_suspect");
    eventually("its clock is suspect", || (suspect(&site) == Some(1)).then_some(()));
    site.cluster.output("master_change", json!({"nids": [11 + place]}));
    let led = site.master_among(&[place]);
    wait_for_node_event(&site, led, 11 + place, "clock_suspect");
    let accepted = site.cluster.output("clock_accept", json!({}));
    assert_eq!(accepted["node"], 11 + place, "{accepted}");
    wait_for_node_event(&site, led, 11 + place, "clock_trusted");
    assert_eq!(suspect(&site), Some(0));
    site.stop_and_compare();
}

#[test]
fn a_node_whose_clock_is_ten_years_ahead_can_join() {
    let probe = format!("test -f {LIBRARY} && LD_PRELOAD={LIBRARY} FAKETIME=+10y date");
    if !need(GROUP, &["sh", "-c", &probe]) {
        return;
    }
    let Some(mut site) = NamespacedCluster::start(&Options::default()) else { return };
    let mut anew = site.join(3, 14, &Options::default());
    offset_clock(&mut anew, "+10y");
    site.net.in_namespace(3, || anew.run());
    site.cluster.nodes.push(anew);
    site.cluster.output("config_set", json!({"path": "app/a", "value": 1}));
    eventually("a learner's clock is told of, too", || {
        reports_problem(site.node(0), "the wall clock of node 14 is").then_some(())
    });
    site.stop_and_compare();
}

fn saved_edits(config: &Path) -> Vec<String> {
    let entries = std::fs::read_dir(config).expect("it is there").flatten();
    let names = entries.map(|entry| entry.file_name().to_string_lossy().into_owned());
    let edits = names.filter(|name| name.starts_with("edited-"));
    edits.map(|name| node::read(&config.join(name))).collect()
}

#[test]
fn a_manual_edit_on_any_node_is_saved_and_reverted() {
    let Some(mut site) = NamespacedCluster::start(&Options::default()) else { return };
    site.cluster.output("config_set", json!({"path": "app/a", "value": "as-published"}));
    for place in 0..3 {
        let config = site.node(place).data.join("config");
        let file = config.join("cluster.yaml");
        let published = eventually("it is published", || {
            Some(node::read(&file)).filter(|text| text.contains("as-published"))
        });
        let edits = metric(site.node(place), "tiebeam_hand_edits_total");
        let edit = published.replace("as-published", "by-hand");
        std::fs::write(&file, &edit).expect("root may write");
        let begun = Instant::now();
        eventually_within(Duration::from_secs(60), "it is put back", || {
            let text = std::fs::read_to_string(&file).unwrap_or_default();
            (text == published).then_some(())
        });
        println!("node {}: put back after {:?}", 11 + place, begun.elapsed());
        assert!(saved_edits(&config).contains(&edit), "the edit is kept");
        let now = eventually("the edit is counted", || {
            metric(site.node(place), "tiebeam_hand_edits_total").filter(|now| Some(*now) != edits)
        });
        assert_eq!(Some(now), edits.map(|edits| edits + 1));
        let log = site.node(place).log_file();
        eventually("the edit is logged", || node::read(&log).contains("edited by hand"));
        assert!(health(site.node(place)).is_some_and(|about| about["ready"] == true));
    }
    let master = site.cluster.master();
    (0..3).for_each(|place| wait_for_node_event(&site, master, 11 + place, "hand_edit"));
    let value = site.cluster.output("config_get", json!({"path": "app/a"}));
    assert_eq!(value, "as-published", "an edit has no effect");
    site.stop_and_compare();
}
