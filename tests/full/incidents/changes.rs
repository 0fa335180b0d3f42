//! What people did: changes of a value, jobs that fail after a change, rights.

use super::{Seed, Story, change, during_a_job, happened, id_of, options, told, wall_now};
use serde_json::{Value, json};
use tiebeam_tests::Login;
use tiebeam_tests::cluster::TestCluster;

const PATH: &str = "app/web/port";

fn exec(cluster: &TestCluster, login: &Login, job: &str, params: Value, reason: &str) -> Value {
    let kwargs = json!({"params": params, "reason": reason});
    cluster.call(login, "job_exec", json!([job, kwargs])).expect("a job")
}

#[test]
fn a_value_is_changed_three_times_taken_back_and_changed_by_two_at_once() {
    let (mut seed, cluster) = (Seed::new(1), TestCluster::start(1, &options()));
    let [one, other, ..] = seed.people();
    let logins =
        [(one, 2001), (other, 2002)].map(|(who, id)| cluster.nodes[0].user(who, id, "exaadm"));
    let why = format!("ticket {}", seed.below(9000));
    let set = |who: usize, value: usize| {
        exec(&cluster, &logins[who], "config_set", json!({"path": PATH, "value": value}), &why)
    };
    let [first, second, third] = [80, 8080, 8443].map(|port| port + seed.below(9));
    let made = [set(0, first), set(1, second), set(0, third)];
    let ids = made.each_ref().map(id_of);
    let undo = cluster.exec("config_undo", json!({"revision": made[2]["result_revision"]}));
    let answer = happened(&cluster, json!({"about": PATH}));
    let (now, before) = (format!("{second} since"), format!("Before that {third}"));
    answer.answers(&[&now, "admin", &id_of(&undo), &before, one, &ids[2], &why]);
    answer.has(&[
        &[one, "config_set", &ids[0], &why],
        &[other, "config_set", &ids[1], &format!("{first} → {second}")],
        &[one, "config_set", &ids[2], &format!("{second} → {third}")],
        &["admin", "config_undo", &format!("{third} → {second}")],
    ]);
    let mut both = std::thread::scope(|scope| {
        let both = [(one, scope.spawn(|| set(0, 1))), (other, scope.spawn(|| set(1, 2)))];
        both.map(|(who, thread)| (who, thread.join().expect("it ends")))
    });
    both.sort_by_key(|(_, result)| result["result_revision"].as_u64());
    let [(loser, lost), (winner, won)] = both.map(|(who, result)| (who, id_of(&result)));
    let answer = happened(&cluster, json!({"about": PATH}));
    answer.answers(&[winner, &won, "Before that", loser, &lost]);
    for answer in [answer, happened(&cluster, json!({}))] {
        answer.has(&[&[loser, "config_set", &lost], &[winner, "config_set", &won]]);
    }
}

#[test]
fn a_question_about_the_past_gets_the_value_of_then() {
    let cluster = TestCluster::start(1, &options());
    change(&cluster, "first");
    let (id, until) = (change(&cluster, "second"), wall_now());
    change(&cluster, "third");
    let answer = happened(&cluster, json!({"about": "app/step", "until": until}));
    answer.answers(&["second since", &id, "Before that first"]);
}

#[test]
fn a_job_fails_after_a_change_of_what_it_uses() {
    let (mut seed, cluster) = (Seed::new(2), TestCluster::start(1, &options()));
    let ([who, gone, ..], group) = (seed.people(), seed.one_of(&["monitor", "auditor"]));
    let login = cluster.nodes[0].user(who, 3006, "exaadm");
    cluster.nodes[0].user(gone, 3001, "exaadm");
    let modify = || id_of(&cluster.exec("user_modify", json!({"username": gone, "group": group})));
    let worked = modify();
    change(&cluster, "unrelated");
    let cause = id_of(&exec(&cluster, &login, "user_delete", json!({"username": gone}), "left us"));
    let failed = modify();
    let answer = happened(&cluster, json!({"about": failed}));
    answer.answers(&["user_modify", gone, "It worked last at", &worked]);
    answer.mentions(&["Changed since", &format!("users/{gone} removed"), who, &cause, "left us"]);
    answer.has(&[&[who, "user_delete", &cause], &["admin", "user_modify", &failed]]);
    assert_eq!(answer.answers.len(), 2, "no other change is blamed: {answer}");
}

#[test]
fn a_job_that_still_runs_is_named_to_those_who_may_see_it() {
    let mut cluster = TestCluster::start(1, &options());
    let login = cluster.nodes[0].user("alice", 2001, "exaadm");
    let stranger = cluster.nodes[0].user("bob", 2002, "exausers");
    let names_it = |answer: Story| answer.to_string().contains("Still running");
    during_a_job(&mut cluster, (&login, 0), |cluster| {
        for params in [json!({}), json!({"about": "n11"}), json!({"about": "alice"})] {
            happened(cluster, params).mentions(&["Still running: command_run", "since", "alice"]);
        }
        assert!(!names_it(happened(cluster, json!({"about": "bob"}))));
        let seen = cluster.nodes[0].exec_as(&stranger, "what_happened", json!({}));
        assert!(!names_it(Story::of(&seen)));
    });
    assert!(!names_it(happened(&cluster, json!({}))));
}

#[test]
fn a_user_loses_a_right_while_his_job_runs() {
    let (mut seed, mut cluster) = (Seed::new(3), TestCluster::start(1, &options()));
    let [who, ..] = seed.people();
    let login = cluster.nodes[0].user(who, 2001, "exaadm");
    let id = during_a_job(&mut cluster, (&login, 0), |cluster| {
        seed.pause();
        cluster.output("user_modify", json!({"username": who, "group": "exausers"}));
    });
    let again = json!(["command_run", {"params": {"argv": ["/bin/sh"], "nodes": [11]}}]);
    cluster.call(&login, "job_exec", again).expect_err("the right is gone");
    told(&cluster, json!({}), &[&[who, "denied"]]).has(&[
        &[who, "login"],
        &["admin", "user_modify", who],
        &[who, "command_run", &id],
        &[who, "denied", "command_run"],
    ]);
    happened(&cluster, json!({"about": who})).answers(&[who, " 1 act on nodes", " 1 refused"]);
    let record = cluster.call(&cluster.admin(), "job_info", json!([id])).expect("a record");
    assert_eq!(record["right"], "group exaadm", "{record}");
}

#[test]
fn a_user_who_sees_only_his_own_jobs_learns_nothing_else_and_nothing_false() {
    let (mut seed, cluster) = (Seed::new(4), TestCluster::start(1, &options()));
    let ([who, other, nobody, ..], node) = (seed.people(), &cluster.nodes[0]);
    let (login, others) = (node.user(who, 2001, "exaadm"), node.user(other, 2002, "exaadm"));
    let set = |login: &Login, text: &str| {
        id_of(&exec(&cluster, login, "config_set", json!({"path": PATH, "value": text}), text))
    };
    let (own, foreign) = (set(&login, "mine"), set(&others, "canary"));
    cluster.output("user_modify", json!({"username": who, "group": "exausers"}));
    told(&cluster, json!({}), &[&[who, "login"], &[other, "config_set", "canary"]]);
    let ask = |params: Value| node.exec_as(&login, "what_happened", params);
    let about = |about: &str| ask(json!({"about": about}));
    Story::of(&ask(json!({}))).once(&[who, "config_set", &own]);
    let subjects = [PATH, "n11", who, &format!("user:{other}"), &own].map(about);
    for answer in subjects.iter().chain([&ask(json!({}))]).map(Story::of) {
        assert!(answer.rows.iter().all(|row| row["job"] == own), "{answer}");
        assert!(!answer.to_string().contains("canary"), "{answer}");
    }
    let refusal = |text: &str| about(text)["result_desc"].to_string().replace(text, "");
    assert_eq!(refusal(&foreign), refusal("11.99999"), "whether a job exists");
    assert_eq!(refusal(other), refusal(nobody), "whether a user exists");
    let answer = Story::of(&about(PATH));
    assert!(!answer.answers[0].starts_with("nothing"), "the path has a value: {answer}");
}
