//! Tests of the membership jobs: join tokens, roles, labels and leadership transfer.

use super::cluster::{AppliedJobResult, Cluster};
use crate::{NODE_JOIN, find_job};
use serde_json::{Value, json};
use std::sync::atomic::Ordering::Relaxed;
use tiebeam_core::membership::MemberChange;
use tiebeam_core::raft_proposal::JobFunctionResult;
use tiebeam_core::replicated_state::Member;
use tiebeam_proto::Outcome::{self, Declined, Failed, Ok as Well, Timeout};

/// Creates a cluster of three online voters.
fn three_voters() -> Cluster {
    let mut cluster = Cluster::with_sample_data();
    for node in [11_u32, 12, 13] {
        let member = Member {
            raft_id: u64::from(node) << 16 | 1,
            key_hash: format!("key of {node}"),
            voter: true,
            joining: false,
            since: 0,
        };
        cluster.state.members.insert(node, member);
    }
    cluster.environment.all_online.store(true, Relaxed);
    cluster
}

/// Like `three_voters`, but node 11 is the only member.
fn single_voter() -> Cluster {
    let mut cluster = three_voters();
    cluster.state.members = [(11_u32, cluster.state.members[&11].clone())].into_iter().collect();
    cluster
}

/// Plans a job from scratch, without values recorded by earlier runs.
fn plan(cluster: &Cluster, name: &str, params: Value) -> JobFunctionResult {
    cluster.environment.recorded.lock().unwrap().clear();
    cluster.plan("root", find_job(name).unwrap(), params, false)
}

#[track_caller]
fn assert_plan_outcome(plan: &JobFunctionResult, outcome: Outcome, text: &str) {
    assert_eq!(plan.outcome, outcome, "{plan:?}");
    let why = plan.error.clone().unwrap_or_default();
    assert!(why.contains(text), "{why} does not say {text:?}");
    assert!(plan.outcome == Well || plan.writes.is_empty() && plan.member.is_none());
}

fn issue_token(cluster: &mut Cluster, params: Value) -> AppliedJobResult {
    cluster.exec("admin", "node_token", params).assert_ok()
}

/// Plans the join of a node that presents this key and the issued token.
fn join(cluster: &Cluster, key: &str, more: Value) -> JobFunctionResult {
    let id = cluster.state.join_tokens.keys().next().unwrap().to_string();
    let mut params = json!({"name": "n14", "address": "127.0.0.14:20003", "token_id": id,
        "key_hash": key});
    params.as_object_mut().unwrap().extend(more.as_object().unwrap().clone());
    cluster.plan("admin", &NODE_JOIN, params, false)
}

/// Simulates the apply of a plan that changes the membership.
fn apply_member_change(cluster: &mut Cluster, plan: &JobFunctionResult) {
    let change = plan.member.as_ref().expect("it changes a member");
    assert!(cluster.state.is_member_change_valid(change), "{change:?}");
    let roles = &mut cluster.state.members;
    match change.clone() {
        MemberChange::Add { node, raft_id, key_hash } => {
            let member = Member { raft_id, key_hash, voter: false, joining: false, since: 9 };
            roles.insert(node, member);
        }
        MemberChange::Promote { node, .. } => roles.get_mut(&node).unwrap().voter = true,
        MemberChange::Demote { node, .. } => roles.get_mut(&node).unwrap().voter = false,
        MemberChange::Remove { node, .. } => drop(roles.remove(&node)),
    }
    cluster.state.config = {
        let mut config = cluster.state.config.clone();
        for write in &plan.writes {
            config = match write {
                tiebeam_core::raft_proposal::PlannedStateWrite::Set { path, value } => {
                    config.set(&super::cluster::parse_path(path), value, 99).unwrap()
                }
                tiebeam_core::raft_proposal::PlannedStateWrite::Remove { path } => {
                    config.without_path(&super::cluster::parse_path(path), 99).unwrap()
                }
                _ => config,
            };
        }
        config
    };
}

#[test]
fn a_token_is_shown_to_its_issuer_alone_and_lets_one_node_in() {
    let mut cluster = three_voters();
    let made = issue_token(&mut cluster, json!({}));
    assert_eq!(made.output["token"], json!({"secret": "withheld"}));
    assert_eq!(made.output["join"], json!({"secret": "withheld"}));
    assert_eq!(made.revision, None, "a token is no configuration");
    let id = made.output["id"].as_str().unwrap();
    let derived = cluster.state.derived.values().next_back().unwrap().1.clone();
    let shown: Vec<String> = derived.iter().map(|secret| secret.render_secret("SECRET")).collect();
    let text = format!("tbj1.{id}.SECRET.{}", &super::environment::sha256_hex("authority")[..32]);
    assert_eq!(shown[0], text);
    assert!(shown[1].starts_with(&format!("echo {text} | tiebeamd join ")), "{}", shown[1]);
    assert!(shown[1].contains("--master 127.0.0.11:20003 --token -"), "{}", shown[1]);
    let stored = &cluster.state.join_tokens[id];
    assert_eq!((stored.issuer.as_str(), stored.role.as_deref()), ("admin", None));

    let params = json!({"name": "n14", "address": "127.0.0.14:20003"});
    assert_plan_outcome(
        &plan(&cluster, "node_add", params),
        Failed,
        "no node has presented a token",
    );
    let added = join(&cluster, "k14", json!({}));
    assert_eq!(
        added.output,
        Some(json!({"nid": 14, "role": "learner"}).into()),
        "three vote already"
    );
    apply_member_change(&mut cluster, &added);
    assert_eq!(cluster.value("nodes/14/name"), Some(json!("n14")));
    assert_eq!(cluster.state.members[&14].key_hash, "k14");
    let again = join(&cluster, "k14", json!({"nid": 14}));
    assert_plan_outcome(&again, Well, "");
    assert!(again.member.is_none() && again.writes.is_empty(), "its answer was lost");
    assert_plan_outcome(&join(&cluster, "k15", json!({"nid": 14})), Failed, "another key");
    assert_plan_outcome(
        &join(&cluster, "k14", json!({"nid": 15})),
        Failed,
        "another node has this key",
    );
    assert_plan_outcome(
        &join(&cluster, "k15", json!({"nid": 15})),
        Failed,
        "the name n14 belongs to node 14",
    );
    let more = json!({"nid": 15, "name": "n15"});
    assert_plan_outcome(
        &join(&cluster, "k15", more),
        Failed,
        "the address 127.0.0.14:20003 belongs",
    );
    cluster.state.clock_us += 3600 * 1_000_000;
    assert_plan_outcome(&join(&cluster, "k15", json!({"nid": 15})), Declined, "has expired");
}

#[test]
fn a_join_token_is_restricted_to_its_node_id_and_role() {
    let mut cluster = three_voters();
    issue_token(&mut cluster, json!({"nid": 20, "role": "voter", "ttl_s": 60}));
    assert_plan_outcome(&join(&cluster, "k", json!({"nid": 21})), Declined, "for node 20");
    assert_plan_outcome(&join(&cluster, "k", json!({"role": "learner"})), Declined, "for a voter");
    let added = join(&cluster, "k", json!({}));
    assert_eq!(added.output, Some(json!({"nid": 20, "role": "voter"}).into()));
    assert!(
        added.warnings[0].starts_with("even voters: 4 survive 1 failures, as 3"),
        "{:?}",
        added.warnings
    );
    let taken = cluster.exec("admin", "node_token", json!({"nid": 12}));
    taken.assert_outcome(Failed, "node 12 is a member already");
    for (params, field) in [
        (json!({"ttl_s": 604_801}), "ttl_s"),
        (json!({"nid": 65_536}), "nid"),
        (json!({"role": "master"}), "role"),
    ] {
        assert_eq!(cluster.admission_error("node_token", params).field.as_deref(), Some(field));
    }
    let mut full = three_voters();
    for node in 14..=17 {
        let entry = json!({"id": node, "name": format!("v{node}"), "role": "voter"});
        let at = tiebeam_core::State::node_path(node);
        full.state.config = full.state.config.set(&at, &entry, 1).unwrap();
    }
    issue_token(&mut full, json!({"role": "voter"}));
    assert_plan_outcome(&join(&full, "k", json!({})), Failed, "7 voters, as many as can be");
}

#[test]
fn a_voter_that_gets_no_entries_does_not_count_for_the_majority() {
    let cluster = three_voters();
    cluster.environment.stuck.lock().unwrap().push(12);
    for job in ["node_remove", "node_demote"] {
        assert_plan_outcome(&plan(&cluster, job, json!({"nid": 13})), Declined, "1 answer");
        assert_plan_outcome(&plan(&cluster, job, json!({"nid": 12})), Well, "");
    }
}

#[test]
fn a_node_is_removed_only_if_the_rest_keep_a_quorum() {
    let mut cluster = three_voters();
    let gone = plan(&cluster, "node_remove", json!({"nid": 13}));
    assert_plan_outcome(&gone, Well, "");
    assert!(
        gone.warnings[0].starts_with("even voters: 2 survive 0 failures, as 1"),
        "{:?}",
        gone.warnings
    );
    let two = plan(&cluster, "node_demote", json!({"nid": [12, 13]}));
    assert_plan_outcome(&two, Failed, "one after the other");
    assert_plan_outcome(
        &plan(&cluster, "node_remove", json!({"nid": 77})),
        Failed,
        "`nid`: no node has the id",
    );
    cluster.environment.offline.lock().unwrap().push(12);
    let params = json!({"nid": 13});
    assert_plan_outcome(&plan(&cluster, "node_remove", params.clone()), Declined, "2 voters");
    assert_plan_outcome(&plan(&cluster, "node_demote", params.clone()), Declined, "no majority");
    // A newly elected master has not yet heard from every node.
    cluster.environment.late.lock().unwrap().push(12);
    assert_plan_outcome(&plan(&cluster, "node_remove", params), Well, "");
    cluster.environment.offline.lock().unwrap().push(12);
    let forced = plan(&cluster, "node_remove", json!({"nid": 13, "force": true}));
    assert_plan_outcome(&forced, Well, "");
    assert_plan_outcome(&plan(&cluster, "node_remove", json!({"nid": 12})), Well, "");
    apply_member_change(&mut cluster, &forced);
    assert_eq!(cluster.value("nodes/13"), None);
    let alone = single_voter();
    let params = json!({"nid": 11, "force": true});
    assert_plan_outcome(&plan(&alone, "node_remove", params), Declined, "the only voter");
}

/// Takes the ids of the nodes whose removal was requested, in order.
fn take_removed_nodes(cluster: &Cluster) -> Vec<Value> {
    let parts = std::mem::take(&mut *cluster.environment.children.lock().unwrap());
    parts.into_iter().map(|part| part.params["nid"][0].clone()).collect()
}

#[test]
fn several_nodes_are_removed_by_a_job_each_and_the_master_last() {
    let mut cluster = three_voters();
    let state = cluster.state.clone();
    let locks = |params: Value| {
        let declaration = &find_job("node_remove").unwrap().declaration;
        let params = tiebeam_core::job::call_validation::check_params(
            declaration,
            params.as_object().unwrap(),
        );
        (declaration.locks)(&state, &params.unwrap()).len()
    };
    assert_eq!(locks(json!({"nid": "n12"})), 1);
    for several in [json!([12, 13]), json!("rack=a"), json!("all"), json!("group:g")] {
        assert_eq!(locks(json!({"nid": several})), 0, "its parts take the lock");
    }
    let demoted = plan(&cluster, "node_demote", json!({"nid": 13}));
    apply_member_change(&mut cluster, &demoted);
    let some = plan(&cluster, "node_remove", json!({"nid": [11, 13]}));
    assert_plan_outcome(&some, Well, "");
    let child_result = |node: &str| json!({"result": "ok", "job": node, "voters": 2});
    let both = json!({"13": child_result("11.101"), "11": child_result("11.102")});
    assert_eq!(some.output, Some(both.into()));
    assert!(some.writes.is_empty() && some.member.is_none(), "its parts change the members");
    assert_eq!(take_removed_nodes(&cluster), ["13", "11"], "the master goes last");

    let cluster = three_voters();
    assert_plan_outcome(
        &plan(&cluster, "node_remove", json!({"nid": "all"})),
        Declined,
        "at least one",
    );
    cluster.environment.offline.lock().unwrap().push(12);
    let doubtful = json!({"nid": [11, 13]});
    assert_plan_outcome(&plan(&cluster, "node_remove", doubtful.clone()), Declined, "no majority");
    assert!(take_removed_nodes(&cluster).is_empty(), "nothing was begun");
    let forced = json!({"nid": [11, 13], "force": true});
    assert_plan_outcome(&plan(&cluster, "node_remove", forced), Well, "");
    assert_eq!(take_removed_nodes(&cluster), ["13", "11"]);
    let dead_first = json!({"nid": [11, 12]});
    assert_plan_outcome(&plan(&cluster, "node_remove", dead_first), Well, "");
    assert_eq!(take_removed_nodes(&cluster), ["12", "11"]);
}

#[test]
fn an_interrupted_removal_reports_the_result_for_each_node() {
    let ends = [
        (Ok(Failed), Failed, "node 13: not that one"),
        (Ok(Outcome::Cancelled), Failed, "node 13: its job 11.102: not that one"),
        (Ok(Timeout), Failed, "node 13: its job 11.102: not that one"),
        (Err(crate::JobError::Timeout("the deadline".into())), Timeout, "node 13: the deadline"),
    ];
    for (end, outcome, text) in ends {
        let child_outcome = end.as_ref().map_or(outcome, |ended| *ended);
        let mut cluster = three_voters();
        for node in [12, 13] {
            let demoted = plan(&cluster, "node_demote", json!({"nid": node}));
            apply_member_change(&mut cluster, &demoted);
        }
        cluster.environment.child_outcomes.lock().unwrap().insert("remove-n13".to_owned(), end);
        let request = json!({"nid": [12, 13, 14]});
        assert_plan_outcome(&plan(&cluster, "node_remove", request), Failed, "`nid`: no node");
        cluster.state.config = {
            let entry = json!({"id": 14, "name": "n14", "role": "learner"});
            let at = tiebeam_core::State::node_path(14);
            cluster.state.config.set(&at, &entry, 1).unwrap()
        };
        let partial = plan(&cluster, "node_remove", json!({"nid": [12, 13, 14]}));
        assert_plan_outcome(&partial, outcome, text);
        let output = partial.output.unwrap();
        assert_eq!(output["12"]["result"], "ok", "{output}");
        assert_eq!(output["13"]["result"], child_outcome.name(), "{output}");
        assert_eq!(output["14"], json!({"result": "not_run"}), "{output}");
    }
}

#[test]
fn a_removal_resumed_on_a_new_master_keeps_its_first_decision() {
    let cluster = three_voters();
    let request = json!({"nid": [11, 13]});
    assert_plan_outcome(&plan(&cluster, "node_remove", request.clone()), Well, "");
    assert_eq!(take_removed_nodes(&cluster), ["13", "11"]);
    // The master fails while node 13 is being removed. With nodes 11 and 12 offline, the same
    // request would be declined as a new job.
    cluster.environment.master.store(12, Relaxed);
    cluster.environment.offline.lock().unwrap().extend([11, 12]);
    let again = cluster.plan("root", find_job("node_remove").unwrap(), request.clone(), false);
    assert_plan_outcome(&again, Well, "");
    assert_eq!(take_removed_nodes(&cluster), ["13", "11"], "in the order of the first run");
    assert_plan_outcome(&plan(&cluster, "node_remove", request), Declined, "no majority");
}

#[test]
fn the_master_transfers_leadership_before_its_removal_or_demotion() {
    let cluster = three_voters();
    for job in ["node_remove", "node_demote"] {
        let here = plan(&cluster, job, json!({"nid": 11}));
        assert_plan_outcome(&here, Failed, "goes on on the new master");
        assert_eq!(cluster.environment.transfers.lock().unwrap().pop(), Some(vec![]));
        cluster.environment.master.store(12, Relaxed);
        let there = plan(&cluster, job, json!({"nid": 11}));
        assert_plan_outcome(&there, Well, "");
        assert_eq!(there.member.unwrap().raft_id_and_role().0, 11 << 16 | 1);
        cluster.environment.master.store(11, Relaxed);
    }
}

#[test]
fn master_change_transfers_leadership_to_a_requested_node() {
    let cluster = three_voters();
    let submission = tiebeam_core::fixture::config_set_submission(&cluster.state);
    let submitted_on_11 = tiebeam_core::Job::from_submission(&submission, 1, 0);
    *cluster.environment.own_job.lock().unwrap() = Some(submitted_on_11.into());
    assert_plan_outcome(&plan(&cluster, "master_change", json!({"nids": [12, 11]})), Well, "");
    assert!(cluster.environment.transfers.lock().unwrap().is_empty(), "the master is one of them");
    let request = json!({"nids": ["n13", 12]});
    assert_plan_outcome(&plan(&cluster, "master_change", request.clone()), Failed, "goes on");
    assert_eq!(cluster.environment.transfers.lock().unwrap().pop(), Some(vec![13, 12]));
    assert_plan_outcome(&plan(&cluster, "master_change", json!({})), Failed, "goes on");
    cluster.environment.master.store(12, Relaxed);
    for params in [request, json!({})] {
        let done = plan(&cluster, "master_change", params);
        assert_eq!(done.output, Some(json!({"master": 12, "was": 11}).into()));
    }
    let other = plan(&cluster, "master_change", json!({"nids": 13}));
    assert_plan_outcome(&other, Failed, "goes on");
    let alone = single_voter();
    assert_plan_outcome(&plan(&alone, "master_change", json!({})), Failed, "no other voter");
    assert_plan_outcome(
        &plan(&alone, "master_change", json!({"nids": 12})),
        Failed,
        "none of these nodes votes",
    );
}

#[test]
fn learners_become_voters_when_they_have_caught_up() {
    let mut cluster = three_voters();
    assert_plan_outcome(
        &plan(&cluster, "node_promote", json!({"nid": 12})),
        Failed,
        "a voter already",
    );
    let demoted = plan(&cluster, "node_demote", json!({"nid": 12}));
    assert_plan_outcome(&demoted, Well, "");
    apply_member_change(&mut cluster, &demoted);
    assert_eq!(cluster.value("nodes/12/role"), Some(json!("learner")));
    assert_plan_outcome(
        &plan(&cluster, "node_demote", json!({"nid": 12})),
        Failed,
        "a learner already",
    );
    cluster.environment.silent.lock().unwrap().push(12);
    assert_plan_outcome(
        &plan(&cluster, "node_promote", json!({"nid": 12})),
        Failed,
        "has not caught up",
    );
    cluster.environment.silent.lock().unwrap().clear();
    cluster.environment.offline.lock().unwrap().push(12);
    assert_plan_outcome(
        &plan(&cluster, "node_promote", json!({"nid": 12})),
        Failed,
        "node 12 is offline",
    );
    // The job resumes on a master that has not yet heard from the node.
    cluster.environment.late.lock().unwrap().push(12);
    let promoted = plan(&cluster, "node_promote", json!({"nid": 12}));
    assert_eq!(promoted.output, Some(json!({"nid": 12, "voters": 3}).into()));
    apply_member_change(&mut cluster, &promoted);
    assert_eq!(cluster.value("nodes/12/role"), Some(json!("voter")));
}

#[test]
fn nodes_are_suspended_labelled_and_modified() {
    let mut cluster = three_voters();
    let exec = |cluster: &mut Cluster, job: &str, params: Value| cluster.exec("admin", job, params);
    let both = exec(&mut cluster, "node_suspend", json!({"nid": ["rack=a"]})).assert_ok();
    assert_eq!(both.output, json!({"suspended": [11, 12]}));
    assert_eq!(cluster.value("nodes/12/suspended"), Some(json!(true)));
    let same = exec(&mut cluster, "node_suspend", json!({"nid": 12})).assert_ok();
    assert_eq!(same.revision, None);
    let one = exec(&mut cluster, "node_resume", json!({"nid": 12})).assert_ok();
    assert_eq!(one.output, json!({"suspended": [11]}));
    assert_eq!(cluster.value("nodes/12/suspended"), None);

    let set = json!({"nid": "n12", "set": {"rack": "c", "slot": 7}, "delete": ["gone"]});
    let labels = exec(&mut cluster, "node_label", set).assert_ok().output;
    assert_eq!(labels, json!({"rack": "c", "slot": "7"}));
    let deleted =
        exec(&mut cluster, "node_label", json!({"nid": 12, "delete": "rack"})).assert_ok();
    assert_eq!(deleted.output, json!({"slot": "7"}));
    for set in [json!({"a=b": "c"}), json!({"": "c"}), json!({"a": ["c"]}), json!({"a": "b\nc"})] {
        let refused = cluster.admission_error("node_label", json!({"nid": 12, "set": set}));
        assert_eq!(refused.field.as_deref(), Some("set"));
    }
    let never = |node: u32| json!({"nid": node, "affinity": 0});
    exec(&mut cluster, "node_modify", never(11)).assert_ok();
    exec(&mut cluster, "node_modify", never(12)).assert_ok();
    exec(&mut cluster, "node_modify", never(13)).assert_outcome(Declined, "no voter could become");
    let moved = json!({"nid": 13, "address": "10.0.0.13:20003"});
    let entry = exec(&mut cluster, "node_modify", moved).assert_ok().output;
    assert_eq!((&entry["address"], &entry["id"]), (&json!("10.0.0.13:20003"), &json!(13)));
    // `priv_net` is ConfD's name for `address`. A request may use either, but not both.
    let renamed = json!({"nid": 13, "priv_net": "10.0.0.13:20004"});
    let entry = exec(&mut cluster, "node_modify", renamed).assert_ok().output;
    assert_eq!(entry["address"], "10.0.0.13:20004");
    let both = json!({"nid": 13, "priv_net": "10.0.0.13:1", "address": "10.0.0.13:2"});
    assert_eq!(cluster.admission_error("node_modify", both).field.as_deref(), Some("address"));
    let wrong = cluster.admission_error("node_modify", json!({"nid": 13, "priv_net": "10.0.0.13"}));
    assert_eq!(wrong.field.as_deref(), Some("priv_net"));
    exec(&mut cluster, "node_modify", json!({"nid": 13, "address": "10.0.0.13:20003"})).assert_ok();
    let taken = json!({"nid": 12, "address": "10.0.0.13:20003"});
    exec(&mut cluster, "node_modify", taken).assert_outcome(Failed, "belongs to node 13");
    let nothing = cluster.admission_error("node_modify", json!({"nid": 12}));
    assert!(nothing.hint.unwrap().contains("address"));
}

#[test]
fn node_waits_report_the_actual_node_states() {
    let cluster = three_voters();
    let ready = plan(&cluster, "node_wait_ready", json!({"nids": "all"}));
    assert_eq!(ready.output, Some(json!({"ready": [11, 12, 13], "pending": []}).into()));
    cluster.environment.all_online.store(false, Relaxed);
    let short = json!({"nids": [12, 13], "timeout": 1});
    let late = plan(&cluster, "node_wait_ready", short.clone());
    assert_plan_outcome(&late, Timeout, "not ready: node 13");
    assert_eq!(late.output, Some(json!({"ready": [12], "pending": [13]}).into()));
    assert_plan_outcome(
        &plan(&cluster, "node_wait_offline", short),
        Timeout,
        "not offline: node 12",
    );
    assert_plan_outcome(&plan(&cluster, "node_wait_offline", json!({"nids": 13})), Well, "");
    // A newly elected master has not yet heard from every node.
    cluster.environment.offline.lock().unwrap().push(12);
    cluster.environment.late.lock().unwrap().push(12);
    let short = json!({"nids": 12, "timeout": 1});
    assert_plan_outcome(
        &plan(&cluster, "node_wait_offline", short),
        Timeout,
        "not offline: node 12",
    );
    let mut learner = three_voters();
    learner.state.members.get_mut(&12).unwrap().voter = false;
    let short = json!({"nids": 12, "timeout": 1});
    assert_plan_outcome(&plan(&learner, "node_wait_ready", short), Timeout, "node 12");
}

#[test]
fn clock_accept_succeeds_only_for_a_suspect_clock() {
    let mut cluster = three_voters();
    cluster
        .exec("admin", "clock_accept", json!({}))
        .assert_outcome(Failed, "node 11, is not suspect");
    *cluster.environment.clock_off_us.lock().unwrap() = Some(-90_000_000);
    let accepted = cluster.exec("admin", "clock_accept", json!({})).assert_ok();
    assert_eq!(accepted.output, json!({"node": 11, "off_s": -90}));
    assert_eq!(accepted.revision, None);
    assert_eq!(cluster.state.clocks[&11].accepted_us, Some(-90_000_000));
}

#[test]
fn job_retention_reads_and_writes_three_settings() {
    let mut cluster = three_voters();
    let values = cluster.exec("admin", "job_retention", json!({})).assert_ok();
    let defaults = json!({"keep_days": 7, "keep_count": 100_000, "keep_bytes": 0});
    assert_eq!((values.output, values.revision), (defaults, None));
    let request = json!({"keep_days": 30, "keep_bytes": 1 << 30});
    let values = cluster.exec("admin", "job_retention", request).assert_ok().output;
    assert_eq!(values, json!({"keep_days": 30, "keep_count": 100_000, "keep_bytes": 1 << 30}));
    assert_eq!(cluster.value("settings/history/reads_keep_days"), Some(json!(30)));
    let wrong = cluster.admission_error("job_retention", json!({"keep_days": 0}));
    assert_eq!(wrong.field.as_deref(), Some("keep_days"));
}

#[test]
fn debug_collect_fails_if_a_node_is_missing_from_the_archive() {
    let cluster = three_voters();
    let request = json!({"nodes": [11, 12], "start_date": "1970-01-01 00:00:02"});
    let complete = plan(&cluster, "debug_collect", request.clone());
    let file = "/debug/Some(2000000)-None";
    let expected = json!({"file": file, "node": 11, "bytes": 7, "nodes": {"11": "ok", "12": "ok"}});
    assert_eq!(complete.output, Some(expected.into()));
    cluster.environment.silent.lock().unwrap().push(12);
    let partial = plan(&cluster, "debug_collect", request);
    assert_plan_outcome(&partial, Failed, "without node 12");
    assert_eq!(partial.output.unwrap()["nodes"], json!({"11": "ok", "12": "no answer"}));
    let wrong = cluster.admission_error("debug_collect", json!({"end_date": "yesterday"}));
    assert_eq!(wrong.field.as_deref(), Some("end_date"));
}
