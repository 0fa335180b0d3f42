//! Incidents with clock steps on running nodes, and an overnight shutdown of all nodes. The test's
//! own clock is the reference.

use super::{
    IncidentReport, IncidentRng, change_value, fail_to_log_in, make_master, node_name,
    start_three_voters, wait_for_facts, wall_now, what_happened,
};
use serde_json::{Value, json};
use tiebeam_proto::time::Time;
use tiebeam_tests::cluster::TestCluster;
use tiebeam_tests::{TestNode, need};

/// Path of libfaketime on Debian.
const LIBRARY: &str = "/usr/lib/x86_64-linux-gnu/faketime/libfaketimeMT.so.1";
const SECOND_US: i64 = 1_000_000;
const TEN_YEARS_S: i64 = 3650 * 86_400;
/// Nodes compare their clocks by messages, which a busy machine delays.
const SLACK_S: i64 = 10;

fn can_set_clocks() -> bool {
    need("incidents", &["test", "-f", LIBRARY])
}

/// Sets a node's wall clock ahead of the true time. The first call takes effect at the node's next
/// start.
fn set_clock(node: &mut TestNode, ahead_s: i64) {
    let file = node.folder.join("clock");
    let new = node.folder.join("clock.new");
    std::fs::write(&new, format!("+{ahead_s}\n")).expect("a file of the test");
    std::fs::rename(new, &file).expect("a file of the test");
    node.set_env("LD_PRELOAD", LIBRARY);
    node.set_env("FAKETIME_TIMESTAMP_FILE", file.to_str().expect("a path in UTF-8"));
    for flag in ["FAKETIME_DONT_FAKE_MONOTONIC", "FAKETIME_NO_CACHE", "NO_FAKE_STAT"] {
        node.set_env(flag, "1");
    }
}

/// A change, the true times around it, and how far the master's clock was ahead.
struct TimedChange {
    id: String,
    between: (Time, Time),
    ahead_s: i64,
}

impl TimedChange {
    fn perform(cluster: &TestCluster, ahead_s: i64) -> TimedChange {
        let before = wall_now();
        let id = change_value(cluster, &before.0.to_string());
        TimedChange { id, between: (before, wall_now()), ahead_s }
    }
}

fn lies_between(row: &Value, (from, to): (Time, Time)) -> bool {
    let time = row["time"].as_str().and_then(Time::parse).expect("a time");
    (from.0 - SLACK_S * SECOND_US..to.0 + SLACK_S * SECOND_US).contains(&time.0)
}

/// Asserts that the changes are listed in order, at their true times, with the clock's offset.
#[track_caller]
fn assert_true_times(answer: &IncidentReport, made: &[TimedChange]) {
    let rows = answer.matching_rows(&["admin", "config_set"]);
    assert_eq!(rows.len(), made.len(), "{answer}");
    for (row, made) in rows.into_iter().zip(made) {
        assert_eq!(row["job"], made.id, "{answer}");
        assert!(lies_between(row, made.between), "{} at {}: {answer}", made.id, made.between.0);
        let off_s = row["off_s"].as_i64().unwrap_or(0);
        assert!((off_s - made.ahead_s).abs() < SLACK_S, "{}: {answer}", made.id);
    }
}

#[test]
fn changes_keep_their_true_times_across_clock_steps_and_a_handover() {
    if !can_set_clocks() {
        return;
    }
    let (mut cluster, [_, place, successor]) = start_three_voters(&mut IncidentRng::new(15));
    set_clock(&mut cluster.nodes[place], 0);
    cluster.nodes[place].restart();
    make_master(&cluster, place);
    let since = wall_now();
    let mut made = vec![TimedChange::perform(&cluster, 0)];
    let mut meanwhile = Vec::new();
    let steps = ["ahead by 4", "ahead by 3153", "back by 3153"];
    let steps = steps.map(|text| [node_name(place), "clock_step", text]);
    for (ahead_s, step) in [41, TEN_YEARS_S, 0].into_iter().zip(&steps) {
        set_clock(&mut cluster.nodes[place], ahead_s);
        let ever = json!({"since": Time(0), "until": "2200-01-01T00:00:00Z"});
        wait_for_facts(&cluster, ever, &[step]);
        made.push(TimedChange::perform(&cluster, ahead_s));
        meanwhile.push((what_happened(&cluster, json!({})), made.len()));
    }
    make_master(&cluster, successor);
    made.push(TimedChange::perform(&cluster, 0));
    let answer = what_happened(&cluster, json!({"since": Time(since.0 - SLACK_S * SECOND_US)}));
    assert_true_times(&answer, &made);
    for (step, around) in steps.iter().zip(made.windows(2)) {
        answer.assert_in_order(&[
            &["", "config_set", &around[0].id],
            step,
            &["", "config_set", &around[1].id],
        ]);
    }
    answer.assert_in_order(&[&steps[2], &[node_name(successor), "master", "handed over"]]);
    meanwhile.iter().for_each(|(answer, count)| assert_true_times(answer, &made[..*count]));
}

#[test]
fn an_observation_from_a_skewed_node_is_reported_at_its_true_time() {
    if !can_set_clocks() {
        return;
    }
    let mut seed = IncidentRng::new(16);
    let ((mut cluster, [_, place, _]), [who, ..]) =
        (start_three_voters(&mut seed), seed.user_names());
    set_clock(&mut cluster.nodes[place], TEN_YEARS_S);
    cluster.nodes[place].restart();
    let before = TimedChange::perform(&cluster, 0);
    fail_to_log_in(&cluster.nodes[place], who);
    let ever = json!({"since": Time(0), "until": "2200-01-01T00:00:00Z"});
    let failed = [who, "login_failed"];
    wait_for_facts(&cluster, ever, &[&failed]);
    let after = TimedChange::perform(&cluster, 0);
    let answer = what_happened(&cluster, json!({}));
    answer.assert_in_order(&[
        &["", "config_set", &before.id],
        &failed,
        &["", "config_set", &after.id],
    ]);
    assert!(
        lies_between(answer.single_row(&failed), (before.between.0, after.between.1)),
        "{answer}"
    );
}

#[test]
fn an_overnight_shutdown_is_reported_with_its_duration() {
    if !can_set_clocks() {
        return;
    }
    let mut seed = IncidentRng::new(17);
    let ((mut cluster, _), night_s) =
        (start_three_voters(&mut seed), 3600 * (6 + seed.below(6) as i64));
    let evening = TimedChange::perform(&cluster, 0);
    cluster.nodes.iter_mut().for_each(TestNode::kill9);
    for node in &mut cluster.nodes {
        set_clock(node, night_s);
        node.start_without_wait();
    }
    let since = json!({"since": evening.between.0});
    let starts = [0, 1, 2].map(|place| [node_name(place), "started"]);
    wait_for_facts(&cluster, since.clone(), &[&starts[0], &starts[1], &starts[2]]);
    let mut morning = TimedChange::perform(&cluster, 0);
    let later = |time: Time| Time(time.0 + night_s * SECOND_US);
    morning.between = (later(morning.between.0), later(morning.between.1));
    let answer = what_happened(&cluster, since);
    answer.assert_first_line(&["All nodes were off"]);
    let words = answer.answers[0].split(' ').map(|word| word.trim_end_matches('.'));
    let times: Vec<Time> = words.filter_map(Time::parse).collect();
    assert_eq!((times[1].0 - times[0].0) / SECOND_US / 3600, night_s / 3600, "{answer}");
    for start in &starts {
        answer.assert_in_order(&[
            &["", "config_set", &evening.id],
            start,
            &["", "config_set", &morning.id],
        ]);
    }
    assert_true_times(&answer, &[evening, morning]);
}
