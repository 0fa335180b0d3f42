//! Incidents caused by users: changed values, jobs that fail after a change, and changed rights.

use super::{
    IncidentReport, IncidentRng, change_value, during_a_job, job_id, options, wait_for_facts,
    wall_now, what_happened,
};
use serde_json::{Value, json};
use tiebeam_tests::Login;
use tiebeam_tests::cluster::TestCluster;

const PATH: &str = "app/web/port";

fn exec(cluster: &TestCluster, login: &Login, job: &str, params: Value, reason: &str) -> Value {
    let kwargs = json!({"params": params, "reason": reason});
    cluster.call(login, "job_exec", json!([job, kwargs])).expect("a job")
}

#[test]
fn repeated_undone_and_concurrent_changes_are_reported_in_order() {
    let mut seed = IncidentRng::new(1);
    let cluster = TestCluster::start(1, &options());
    let [one, other, ..] = seed.user_names();
    let logins = [(one, 2001), (other, 2002)]
        .map(|(who, id)| cluster.nodes[0].create_user(who, id, "exaadm"));
    let why = format!("ticket {}", seed.below(9000));
    let set = |who: usize, value: usize| {
        exec(&cluster, &logins[who], "config_set", json!({"path": PATH, "value": value}), &why)
    };
    let [first, second, third] = [80, 8080, 8443].map(|port| port + seed.below(9));
    let made = [set(0, first), set(1, second), set(0, third)];
    let ids = made.each_ref().map(job_id);
    let undo = cluster.exec("config_undo", json!({"revision": made[2]["result_revision"]}));
    let answer = what_happened(&cluster, json!({"about": PATH}));
    let now = format!("{PATH} is {second}.");
    let before = format!("Before that, {one} changed it from {second} to {third}");
    answer.assert_first_line(&[&now, "admin", &job_id(&undo), &before, &ids[2], &why]);
    answer.assert_in_order(&[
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
    let [(loser, lost), (winner, won)] = both.map(|(who, result)| (who, job_id(&result)));
    let answer = what_happened(&cluster, json!({"about": PATH}));
    answer.assert_first_line(&[winner, &won, "Before that", loser, &lost]);
    for answer in [answer, what_happened(&cluster, json!({}))] {
        answer.assert_in_order(&[&[loser, "config_set", &lost], &[winner, "config_set", &won]]);
    }
}

#[test]
fn a_query_about_the_past_returns_the_value_at_that_time() {
    let cluster = TestCluster::start(1, &options());
    change_value(&cluster, "first");
    let id = change_value(&cluster, "second");
    let until = wall_now();
    change_value(&cluster, "third");
    let answer = what_happened(&cluster, json!({"about": "app/step", "until": until}));
    answer.assert_first_line(&["app/step was second.", &id, "Before that", "set it to first"]);
}

#[test]
fn a_failed_job_is_traced_to_the_change_of_its_input() {
    let mut seed = IncidentRng::new(2);
    let cluster = TestCluster::start(1, &options());
    let ([who, gone, ..], group) = (seed.user_names(), seed.one_of(&["monitor", "auditor"]));
    let login = cluster.nodes[0].create_user(who, 3006, "exaadm");
    cluster.nodes[0].create_user(gone, 3001, "exaadm");
    let modify = || job_id(&cluster.exec("user_modify", json!({"username": gone, "group": group})));
    let worked = modify();
    change_value(&cluster, "unrelated");
    let cause =
        job_id(&exec(&cluster, &login, "user_delete", json!({"username": gone}), "left us"));
    let failed = modify();
    let answer = what_happened(&cluster, json!({"about": failed}));
    answer.assert_first_line(&["user_modify", gone, "It worked last at", &worked]);
    let deed = format!("Since it last worked, {who} deleted the user {gone}");
    answer.assert_any_line(&[&deed, &cause, "left us"]);
    answer.assert_in_order(&[&[who, "user_delete", &cause], &["admin", "user_modify", &failed]]);
    assert_eq!(answer.answers.len(), 2, "no other change is blamed: {answer}");
}

#[test]
fn a_running_job_is_reported_only_to_authorized_users() {
    let mut cluster = TestCluster::start(1, &options());
    let login = cluster.nodes[0].create_user("alice", 2001, "exaadm");
    let stranger = cluster.nodes[0].create_user("bob", 2002, "exausers");
    let names_it = |answer: IncidentReport| answer.to_string().contains("has been running");
    during_a_job(&mut cluster, (&login, 0), |cluster| {
        for params in [json!({}), json!({"about": "n11"}), json!({"about": "alice"})] {
            let answer = what_happened(cluster, params);
            answer.assert_any_line(&["alice's command_run has been running since"]);
        }
        assert!(!names_it(what_happened(cluster, json!({"about": "bob"}))));
        let result = cluster.nodes[0].exec_as(&stranger, "what_happened", json!({}));
        assert!(!names_it(IncidentReport::from_result(&result)));
    });
    assert!(!names_it(what_happened(&cluster, json!({}))));
}

#[test]
fn a_right_revoked_during_a_job_is_reported_in_order() {
    let mut seed = IncidentRng::new(3);
    let mut cluster = TestCluster::start(1, &options());
    let [who, ..] = seed.user_names();
    let login = cluster.nodes[0].create_user(who, 2001, "exaadm");
    let id = during_a_job(&mut cluster, (&login, 0), |cluster| {
        seed.pause();
        cluster.output("user_modify", json!({"username": who, "group": "exausers"}));
    });
    let again = json!(["command_run", {"params": {"argv": ["/bin/sh"], "nodes": [11]}}]);
    cluster.call(&login, "job_exec", again).expect_err("the right is gone");
    wait_for_facts(&cluster, json!({}), &[&[who, "denied"]]).assert_in_order(&[
        &[who, "login"],
        &["admin", "user_modify", who],
        &[who, "command_run", &id],
        &[who, "denied", "command_run"],
    ]);
    what_happened(&cluster, json!({"about": who})).assert_any_line(&[
        who,
        " 1 action",
        " 1 refused",
    ]);
    let record = cluster.call(&cluster.admin(), "job_info", json!([id])).expect("a record");
    assert_eq!(record["right"], "group exaadm", "{record}");
}

#[test]
fn a_user_limited_to_own_jobs_gets_no_foreign_or_false_information() {
    let mut seed = IncidentRng::new(4);
    let cluster = TestCluster::start(1, &options());
    let ([who, other, nobody, ..], node) = (seed.user_names(), &cluster.nodes[0]);
    let login = node.create_user(who, 2001, "exaadm");
    let others = node.create_user(other, 2002, "exaadm");
    let set = |login: &Login, text: &str| {
        job_id(&exec(&cluster, login, "config_set", json!({"path": PATH, "value": text}), text))
    };
    let own = set(&login, "mine");
    let foreign = set(&others, "canary");
    cluster.output("user_modify", json!({"username": who, "group": "exausers"}));
    wait_for_facts(&cluster, json!({}), &[&[who, "login"], &[other, "config_set", "canary"]]);
    let ask = |params: Value| node.exec_as(&login, "what_happened", params);
    let about = |about: &str| ask(json!({"about": about}));
    IncidentReport::from_result(&ask(json!({}))).single_row(&[who, "config_set", &own]);
    let subjects = [PATH, "n11", who, &format!("user:{other}"), &own].map(about);
    for answer in subjects.iter().chain([&ask(json!({}))]).map(IncidentReport::from_result) {
        assert!(answer.rows.iter().all(|row| row["job"] == own), "{answer}");
        assert!(!answer.to_string().contains("canary"), "{answer}");
    }
    let refusal = |text: &str| about(text)["result_desc"].to_string().replace(text, "");
    assert_eq!(refusal(&foreign), refusal("11.99999"), "whether a job exists");
    assert_eq!(refusal(other), refusal(nobody), "whether a user exists");
    let answer = IncidentReport::from_result(&about(PATH));
    for untrue in ["does not exist", "No record has a value", "no value"] {
        assert!(!answer.to_string().contains(untrue), "the path has a value: {answer}");
    }
}
