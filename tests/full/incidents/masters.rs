//! Why there is a new master, and what a member tells when there is none.

use super::{Seed, Story, change, during_a_job, happened, lead, name, three, told};
use super::{fail_to_log_in, wall_now};
use nix::sys::signal::Signal;
use serde_json::{Value, json};
use tiebeam_testkit::eventually;
use tiebeam_tests::failover::consistency;
use tiebeam_tests::{Login, TestNode, Wire};

#[test]
fn the_master_hands_over_while_a_job_runs() {
    let (mut cluster, [first, second, third]) = three(&mut Seed::new(5));
    let (since, admin) = (wall_now(), cluster.admin());
    let id = during_a_job(&mut cluster, (&admin, third), |cluster| lead(cluster, second));
    let new = [name(second), "master", &format!("{} handed over", name(first))];
    let answer = told(&cluster, json!({"since": since}), &[&new]);
    answer.has(&[&new, &["admin", "command_run", &id, name(third)]]);
    answer.answers(&["acts on nodes"]);
    let row = answer.once(&["admin", "command_run"]).to_string();
    assert!(row.contains(name(first)) && row.contains(name(second)), "both masters: {row}");
}

#[test]
fn one_master_is_stopped_and_one_is_killed() {
    let mut seed = Seed::new(6);
    let (mut cluster, _) = three(&mut seed);
    for is_killed in seed.shuffled([false, true]) {
        let (since, place) = (wall_now(), cluster.master());
        let (old, before) = (name(place), change(&cluster, "before"));
        cluster.nodes[place].signal(if is_killed { Signal::SIGKILL } else { Signal::SIGTERM });
        cluster.nodes[place].wait_for_end();
        let successor = name(cluster.master());
        told(&cluster, json!({"since": since}), &[&[successor, "master"]]);
        let after = change(&cluster, "after");
        cluster.nodes[place].run();
        let (seen, truth) = if is_killed { ("silent", "killed") } else { ("stopped", "stopped") };
        let answer = told(&cluster, json!({"since": since}), &[&[old, "started"]]);
        answer.has(&[
            &["admin", "config_set", &before],
            &[successor, "master", &format!("{old} was {seen}")],
            &["admin", "config_set", &after],
            &[old, "started", &format!("it had been {truth}")],
        ]);
        answer.answers(&[old, truth, "It was the master", successor]);
    }
}

/// A service manager starts the daemon again before the others have missed it.
#[test]
fn the_master_is_killed_and_is_back_before_the_election() {
    let (mut cluster, [place, ..]) = three(&mut Seed::new(7));
    let (since, old) = (wall_now(), name(place));
    cluster.nodes[place].kill9();
    cluster.nodes[place].run();
    let answer = told(&cluster, json!({"since": since}), &[&[old, "started"], &["", "master"]]);
    answer.answers(&[old, "killed"]);
    for untrue in ["handed over", "is silent since", "no master before"] {
        assert!(!answer.to_string().contains(untrue), "{untrue}: {answer}");
    }
}

#[test]
fn the_master_is_cut_off_for_long_and_the_next_one_for_a_moment() {
    let (mut cluster, _) = three(&mut Seed::new(8));
    for is_long in [true, false] {
        let (since, place) = (json!({"since": wall_now()}), cluster.master());
        // A call to a process that stands still would wait for it.
        let (old, frozen) = (name(place), cluster.nodes.remove(place));
        frozen.signal(Signal::SIGSTOP);
        let new = ["", "master", &format!("{old} was silent")];
        let answer = told(&cluster, since.clone(), &[&new]);
        let successor = answer.all(&new)[0]["who"].as_str().expect("a name");
        answer.answers(&[old, "is silent since", "It was the master", successor]);
        if is_long {
            told(&cluster, since.clone(), &[&[old, "silent"]]);
        }
        frozen.signal(Signal::SIGCONT);
        let answer = told(&cluster, since, &[&[old, "back"]]);
        answer.has(&[&new, &[old, "back"]]);
        answer.answers(&[old, "was cut off", "It was the master", successor]);
        cluster.nodes.insert(place, frozen);
        consistency::same_index(&cluster.nodes).expect("they come to the same index");
    }
}

/// The result of `what_happened` on this connection, if there is one.
fn ask(mut wire: Wire, login: &Login, params: &Value) -> Option<Value> {
    let params = json!(["what_happened", {"params": params}]);
    let body = json!({"jsonrpc": "2.0", "id": 1, "method": "job_exec", "params": params});
    let reply = wire.request("POST", "/", login, &[], body.to_string().as_bytes()).ok()?;
    (reply.status == 200).then(|| reply.json().get("result").cloned())?
}

/// What a member without a master answers at its socket.
fn alone(node: &TestNode, params: &Value) -> Story {
    Story::of(&eventually("it answers from its own disk", || {
        let result = ask(Wire::unix(&node.socket()).ok()?, &node.admin(), params)?;
        result["result_warnings"].to_string().contains("there is no master").then_some(result)
    }))
}

#[test]
fn every_member_tells_the_same_and_forgets_no_login_without_a_master() {
    let mut seed = Seed::new(9);
    let ((mut cluster, [first, left, last]), [who, ..]) = (three(&mut seed), seed.people());
    let before = change(&cluster, "before");
    let period = json!({"until": wall_now()});
    // Logins of that period may still be on their way, and the change may have no record yet.
    let rows = |mut answer: Story| -> Vec<Value> {
        answer.rows.iter_mut().for_each(|row| row["record"] = Value::Null);
        answer.has(&[&["n13", "joined"], &["admin", "config_set", &before]]);
        answer.rows.into_iter().filter(|row| row["kind"] != "access").collect()
    };
    let all = [first, left, last].map(|place| {
        lead(&cluster, place);
        rows(happened(&cluster, period.clone()))
    });
    assert_eq!((&all[1], &all[2]), (&all[0], &all[0]));
    [first, last].into_iter().for_each(|place| cluster.nodes[place].kill9());
    assert_eq!(rows(alone(&cluster.nodes[left], &period)), all[0]);
    let over_tls = ask(cluster.nodes[left].connect(), &cluster.admin(), &period);

    let count = 2 + seed.below(2);
    (0..count).for_each(|_| fail_to_log_in(&cluster.nodes[left], who));
    assert_eq!(cluster.nodes[left].terminate(), 0);
    cluster.nodes.iter_mut().for_each(TestNode::begin);
    let started = [name(left), "started", "it had been stopped"];
    let answer = told(&cluster, json!({}), &[&started]);
    answer.has(&[&["admin", "config_set", &before], &[who, "login_failed"], &started]);
    let answer = happened(&cluster, json!({"about": format!("user:{who}")}));
    answer.answers(&[who, &format!(" {count} failed logins")]);
    assert_eq!(rows(Story::of(&over_tls.expect("an answer over TLS without a master"))), all[0]);
}
