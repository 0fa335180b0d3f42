//! Clocks that are set while their nodes run, and a night in which no node runs. The clock of the
//! test knows the true times.

use super::{Seed, Story, change, fail_to_log_in, happened, lead, name, three, told, wall_now};
use serde_json::{Value, json};
use tiebeam_proto::time::Time;
use tiebeam_tests::cluster::TestCluster;
use tiebeam_tests::{TestNode, need};

/// Where Debian has libfaketime.
const LIBRARY: &str = "/usr/lib/x86_64-linux-gnu/faketime/libfaketimeMT.so.1";
const SECOND_US: i64 = 1_000_000;
const TEN_YEARS_S: i64 = 3650 * 86_400;
/// Nodes compare their clocks by messages, which a busy machine delays.
const SLACK_S: i64 = 10;

fn can_set_clocks() -> bool {
    need("incidents", &["test", "-f", LIBRARY])
}

/// Sets a node's wall clock ahead of the true time. The first call needs a start to take effect.
fn set_clock(node: &mut TestNode, ahead_s: i64) {
    let (file, new) = (node.folder.join("clock"), node.folder.join("clock.new"));
    std::fs::write(&new, format!("+{ahead_s}\n")).expect("a file of the test");
    std::fs::rename(new, &file).expect("a file of the test");
    node.surround("LD_PRELOAD", LIBRARY);
    node.surround("FAKETIME_TIMESTAMP_FILE", file.to_str().expect("a path in UTF-8"));
    for flag in ["FAKETIME_DONT_FAKE_MONOTONIC", "FAKETIME_NO_CACHE", "NO_FAKE_STAT"] {
        node.surround(flag, "1");
    }
}

/// A change, the true times around it, and how far the master's clock was ahead.
struct Made {
    id: String,
    between: (Time, Time),
    ahead_s: i64,
}

impl Made {
    fn now(cluster: &TestCluster, ahead_s: i64) -> Made {
        let before = wall_now();
        let id = change(cluster, &before.0.to_string());
        Made { id, between: (before, wall_now()), ahead_s }
    }
}

fn lies_between(row: &Value, (from, to): (Time, Time)) -> bool {
    let time = row["time"].as_str().and_then(Time::parse).expect("a time");
    (from.0 - SLACK_S * SECOND_US..to.0 + SLACK_S * SECOND_US).contains(&time.0)
}

/// The changes are there in their order, at their true times, and say how far the clock was off.
#[track_caller]
fn has_true_times(answer: &Story, made: &[Made]) {
    let rows = answer.all(&["admin", "config_set"]);
    assert_eq!(rows.len(), made.len(), "{answer}");
    for (row, made) in rows.into_iter().zip(made) {
        assert_eq!(row["job"], made.id, "{answer}");
        assert!(lies_between(row, made.between), "{} at {}: {answer}", made.id, made.between.0);
        let off_s = row["off_s"].as_i64().unwrap_or(0);
        assert!((off_s - made.ahead_s).abs() < SLACK_S, "{}: {answer}", made.id);
    }
}

#[test]
fn the_masters_clock_is_41_seconds_then_ten_years_ahead_goes_back_and_another_one_leads() {
    if !can_set_clocks() {
        return;
    }
    let (mut cluster, [_, place, successor]) = three(&mut Seed::new(15));
    set_clock(&mut cluster.nodes[place], 0);
    cluster.nodes[place].restart();
    lead(&cluster, place);
    let since = wall_now();
    let (mut made, mut meanwhile) = (vec![Made::now(&cluster, 0)], Vec::new());
    let steps = ["ahead by 4", "ahead by 3153", "back by 3153"];
    let steps = steps.map(|text| [name(place), "clock_step", text]);
    for (ahead_s, step) in [41, TEN_YEARS_S, 0].into_iter().zip(&steps) {
        set_clock(&mut cluster.nodes[place], ahead_s);
        let ever = json!({"since": Time(0), "until": "2200-01-01T00:00:00Z"});
        told(&cluster, ever, &[step]);
        made.push(Made::now(&cluster, ahead_s));
        meanwhile.push((happened(&cluster, json!({})), made.len()));
    }
    lead(&cluster, successor);
    made.push(Made::now(&cluster, 0));
    let answer = happened(&cluster, json!({"since": Time(since.0 - SLACK_S * SECOND_US)}));
    has_true_times(&answer, &made);
    for (step, around) in steps.iter().zip(made.windows(2)) {
        answer.has(&[&["", "config_set", &around[0].id], step, &["", "config_set", &around[1].id]]);
    }
    answer.has(&[&steps[2], &[name(successor), "master", "handed over"]]);
    meanwhile.iter().for_each(|(answer, count)| has_true_times(answer, &made[..*count]));
}

#[test]
fn what_a_member_saw_whose_clock_is_ten_years_ahead_is_told_at_its_true_time() {
    if !can_set_clocks() {
        return;
    }
    let mut seed = Seed::new(16);
    let ((mut cluster, [_, place, _]), [who, ..]) = (three(&mut seed), seed.people());
    set_clock(&mut cluster.nodes[place], TEN_YEARS_S);
    cluster.nodes[place].restart();
    let before = Made::now(&cluster, 0);
    fail_to_log_in(&cluster.nodes[place], who);
    let (ever, failed) =
        (json!({"since": Time(0), "until": "2200-01-01T00:00:00Z"}), [who, "login_failed"]);
    told(&cluster, ever, &[&failed]);
    let after = Made::now(&cluster, 0);
    let answer = happened(&cluster, json!({}));
    answer.has(&[&["", "config_set", &before.id], &failed, &["", "config_set", &after.id]]);
    assert!(lies_between(answer.once(&failed), (before.between.0, after.between.1)), "{answer}");
}

#[test]
fn all_nodes_are_off_for_a_night() {
    if !can_set_clocks() {
        return;
    }
    let mut seed = Seed::new(17);
    let ((mut cluster, _), night_s) = (three(&mut seed), 3600 * (6 + seed.below(6) as i64));
    let evening = Made::now(&cluster, 0);
    cluster.nodes.iter_mut().for_each(TestNode::kill9);
    for node in &mut cluster.nodes {
        set_clock(node, night_s);
        node.begin();
    }
    let since = json!({"since": evening.between.0});
    let starts = [0, 1, 2].map(|place| [name(place), "started"]);
    told(&cluster, since.clone(), &[&starts[0], &starts[1], &starts[2]]);
    let mut morning = Made::now(&cluster, 0);
    let later = |time: Time| Time(time.0 + night_s * SECOND_US);
    morning.between = (later(morning.between.0), later(morning.between.1));
    let answer = happened(&cluster, since);
    answer.answers(&["All nodes were off"]);
    let words = answer.answers[0].split(' ').map(|word| word.trim_end_matches('.'));
    let times: Vec<Time> = words.filter_map(Time::parse).collect();
    assert_eq!((times[1].0 - times[0].0) / SECOND_US / 3600, night_s / 3600, "{answer}");
    for start in &starts {
        answer.has(&[&["", "config_set", &evening.id], start, &["", "config_set", &morning.id]]);
    }
    has_true_times(&answer, &[evening, morning]);
}
