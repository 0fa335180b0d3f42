//! Tests of jobs that run commands on nodes: node selection, order and results.

use super::cluster::{Cluster, command_record, parse_path};
use crate::framework::error::JobError;
use serde_json::{Value, json};
use tiebeam_core::job::call_validation::check_params;
use tiebeam_core::job::path_lock::PathLock;
use tiebeam_core::replicated_state::InDoubtCommandLocks;
use tiebeam_proto::Outcome::{Cancelled, Failed, Indeterminate};
use tiebeam_proto::record::CommandRecord;
use tiebeam_proto::time::Time;

fn argv() -> Value {
    json!(["/usr/bin/uptime"])
}

fn command_keys(cluster: &mut Cluster, nodes: Value) -> Vec<String> {
    let params = json!({"argv": argv(), "nodes": nodes});
    cluster.exec("root", "command_run", params).assert_ok();
    cluster.environment.take_request_keys()
}

#[test]
fn nodes_are_chosen_by_id_name_label_or_all() {
    let mut cluster = Cluster::new();
    for (nodes, expected) in [
        (json!(null), vec!["run-n11", "run-n12", "run-n13"]),
        (json!("all"), vec!["run-n11", "run-n12", "run-n13"]),
        (json!(12), vec!["run-n12"]),
        (json!("n13"), vec!["run-n13"]),
        (json!(["rack=a", 11]), vec!["run-n11", "run-n12"]),
        (json!(["13", "n11"]), vec!["run-n11", "run-n13"]),
    ] {
        assert_eq!(command_keys(&mut cluster, nodes.clone()), expected, "{nodes}");
    }
    for (node, groups) in [(11, "web"), (12, "db, web"), (13, "db2")] {
        let set = json!({"nid": node, "set": {"group": groups}});
        cluster.exec("root", "node_label", set).assert_ok();
    }
    assert_eq!(command_keys(&mut cluster, json!("group:db")), ["run-n12"]);
    assert_eq!(
        command_keys(&mut cluster, json!(["group:web", 13])),
        ["run-n11", "run-n12", "run-n13"]
    );
    for (nodes, text) in [
        (json!("group:g"), "`nodes`: no node is in \"group:g\""),
        (json!(["n11", "group:"]), "`nodes`: no node is in \"group:\""),
        (json!(["n11", "n99"]), "no node has the id or name \"n99\""),
        (json!("rack=z"), "no node has the label \"rack=z\""),
        (json!([]), "empty"),
    ] {
        let params = json!({"argv": argv(), "nodes": nodes});
        cluster.exec("root", "command_run", params).assert_outcome(Failed, text);
    }
    let config = &cluster.state.config;
    cluster.state.config = config.set(&parse_path("nodes/12/suspended"), &json!(true), 1).unwrap();
    let params = json!({"argv": argv(), "nodes": "rack=a"});
    let ended = cluster.exec("root", "command_run", params).assert_ok();
    assert!(ended.warnings[0].contains("node 12 is suspended"), "{:?}", ended.warnings);
    assert_eq!(cluster.environment.take_request_keys(), ["run-n11"]);
    let only = json!({"argv": argv(), "nodes": 12});
    cluster.exec("root", "command_run", only).assert_outcome(Failed, "suspended");
    let states = cluster.exec("root", "node_state", json!({})).assert_ok().output;
    assert_eq!((&states["11"], &states["12"]), (&json!("online"), &json!("suspended")));
    assert_eq!((&states["13"], states["booted"].get("12")), (&json!("offline"), None));
}

#[test]
fn an_invalid_command_is_rejected_at_admission() {
    let cluster = Cluster::new();
    for (key, value) in [
        ("argv", json!([])),
        ("argv", json!(["uptime"])),
        ("cwd", json!("tmp")),
        ("env", json!({"LD_PRELOAD": "/tmp/canary.so"})),
        ("env", json!({"A=B": "canary"})),
        ("env", json!({"A": ["canary"]})),
        ("user", json!("-x")),
        ("batch", json!(0)),
        ("batch", json!("0%")),
        ("batch", json!("canary")),
        ("timeout_s", json!(0)),
        ("stop_after_failures", json!(0)),
    ] {
        let mut params = json!({"argv": argv()});
        params[key] = value;
        let error = cluster.admission_error("command_run", params);
        assert_eq!(error.field.as_deref(), Some(key));
        assert!(!format!("{error:?}").contains("canary"), "{error:?}");
    }
}

#[test]
fn one_failed_node_fails_the_job_and_all_results_are_reported() {
    let mut cluster = Cluster::new();
    cluster.environment.script("run-n12", Ok(command_record("run-n12", 12, "failed", "no\n")));
    let run = json!({"argv": argv()});
    let ended = cluster.exec("root", "command_run", run.clone());
    let ended =
        ended.assert_outcome(Failed, "1 of 3 nodes did not succeed: node 12: exit status 3");
    assert_eq!(
        (&ended.output["11"]["result"], &ended.output["12"]["status"]),
        (&json!("ok"), &json!(3))
    );
    assert_eq!(ended.output["12"]["output"], "no\n");
    let lost = JobError::Indeterminate("the node is gone".to_owned());
    cluster.environment.script("run-n13", Err(lost));
    let ended = cluster.exec("root", "command_run", run);
    let ended =
        ended.assert_outcome(Indeterminate, "node 12: exit status 3; node 13: the node is gone");
    assert_eq!(ended.output["13"]["result"], "indeterminate");
}

#[test]
fn batches_stop_after_failures() {
    let failing = |cluster: &Cluster| {
        cluster.environment.script("run-n11", Ok(command_record("run-n11", 11, "failed", "")));
    };
    for (batch, stop, asked) in [
        (json!(1), 1, vec!["run-n11"]),
        (json!("20%"), 1, vec!["run-n11"]),
        (json!(2), 1, vec!["run-n11", "run-n12"]),
        (json!(1), 2, vec!["run-n11", "run-n12", "run-n13"]),
        (json!("100%"), 1, vec!["run-n11", "run-n12", "run-n13"]),
    ] {
        let mut cluster = Cluster::new();
        failing(&cluster);
        let params = json!({"argv": argv(), "batch": batch, "stop_after_failures": stop});
        let ended = cluster.exec("root", "command_run", params).assert_outcome(Failed, "node 11");
        assert_eq!(cluster.environment.take_request_keys(), asked, "{batch} {stop}");
        assert_eq!(ended.output.as_object().unwrap().len(), 3);
        let not_run = asked.len() < 3;
        assert_eq!(ended.text.contains("not run on"), not_run, "{}", ended.text);
        assert_eq!(ended.output["13"]["result"] == "not_run", not_run);
    }
    let mut cluster = Cluster::new();
    cluster
        .environment
        .script("run-n11", Err(JobError::Cancelled("cancelled by admin".to_owned())));
    let params = json!({"argv": argv(), "batch": 1});
    cluster.exec("root", "command_run", params).assert_outcome(Cancelled, "cancelled by admin");
    assert_eq!(cluster.environment.take_request_keys(), ["run-n11"]);
}

#[test]
fn a_restart_honours_batch_and_stop_after_failures() {
    let all = ["restart-n11", "restart-n12", "restart-n13"];
    for (more, restarted) in [
        (json!({}), &all[..1]),
        (json!({"stop_after_failures": 1}), &all[..1]),
        (json!({"stop_after_failures": 2}), &all[..]),
        (json!({"batch": "100%"}), &all[..]),
        (json!({"batch": 1}), &all[..1]),
        (json!({"batch": 1, "stop_after_failures": 1}), &all[..1]),
        (json!({"batch": 1, "stop_after_failures": 2}), &all[..]),
        (json!({"batch": "50%", "stop_after_failures": 1}), &all[..2]),
    ] {
        let mut cluster = Cluster::new();
        cluster
            .environment
            .script("restart-n11", Ok(command_record("restart-n11", 11, "failed", "no")));
        let mut params = json!({"service": "web"});
        params.as_object_mut().unwrap().extend(more.as_object().unwrap().clone());
        let ended =
            cluster.exec("root", "service_restart", params).assert_outcome(Failed, "node 11");
        let mut asked = cluster.environment.take_request_keys();
        asked.retain(|key| key.starts_with("restart-"));
        assert_eq!(asked, restarted, "{more}");
        let left = ended.output.as_object().unwrap().values();
        let left = left.filter(|node| node["result"] == "not_run").count();
        assert_eq!(left, 3 - restarted.len(), "{more}: {}", ended.output);
    }
}

#[test]
fn by_default_a_batch_stops_an_act_at_its_first_failure_but_no_read() {
    for (job, params, stops) in [
        ("command_run", json!({"argv": argv()}), true),
        ("service_start", json!({"service": "web"}), true),
        ("service_stop", json!({"service": "web"}), true),
        ("service_list", json!({}), false),
        ("service_state", json!({"service": "web"}), false),
        ("log_collect", json!({"services": ["web"]}), false),
    ] {
        let mut cluster = Cluster::new();
        let mut one_by_one = params.clone();
        one_by_one["batch"] = json!(1);
        cluster.exec("root", job, one_by_one.clone()).assert_ok();
        let first = cluster.environment.take_request_keys()[0].clone();
        cluster.environment.script(&first, Ok(command_record(&first, 11, "failed", "no")));
        for (params, stops) in [(one_by_one, stops), (params, false)] {
            let ended = cluster.exec("root", job, params).assert_outcome(Failed, "node 11");
            let asked = cluster.environment.take_request_keys();
            assert_eq!(asked.iter().any(|key| key.ends_with("n13")), !stops, "{job}: {asked:?}");
            assert_eq!(ended.output["13"]["result"] == "not_run", stops, "{job}");
        }
    }
}

#[test]
fn every_job_on_nodes_takes_batches() {
    for (job, params) in [
        ("service_list", json!({})),
        ("service_state", json!({"service": "web"})),
        ("service_start", json!({"service": "web"})),
        ("service_stop", json!({"service": "web"})),
        ("service_restart", json!({"service": "web"})),
        ("log_collect", json!({"services": ["web"]})),
    ] {
        let mut cluster = Cluster::new();
        let mut one = params.clone();
        (one["batch"], one["stop_after_failures"]) = (json!(1), json!(1));
        let ended = cluster.exec("root", job, one.clone()).assert_ok();
        assert_eq!(ended.output.as_object().unwrap().len(), 3, "{job}: {}", ended.output);
        let first = cluster.environment.take_request_keys()[0].clone();
        cluster
            .environment
            .script(&first, Err(JobError::Indeterminate("the node is gone".to_owned())));
        let ended = cluster.exec("root", job, one).assert_outcome(Indeterminate, "not run on");
        assert_eq!(ended.output["13"]["result"], "not_run", "{job}");
        for (key, value) in [("batch", json!("0%")), ("stop_after_failures", json!(0))] {
            let mut bad = params.clone();
            bad[key] = value;
            assert_eq!(cluster.admission_error(job, bad).field.as_deref(), Some(key), "{job}");
        }
    }
}

#[test]
fn service_start_reports_the_state_of_the_unit() {
    let mut cluster = Cluster::new();
    let params = json!({"service": "web", "nodes": 11});
    let ended = cluster.exec("root", "service_start", params.clone()).assert_ok();
    assert_eq!(ended.output["11"]["active"], "active");
    let asked = cluster.environment.take_requests();
    assert_eq!(asked[0].argv, ["systemctl", "start", "--", "web.service"]);
    assert!(asked.iter().all(|request| request.own && request.timeout_s == 60));

    let unknown = "Id=web.service\nLoadState=not-found\nActiveState=inactive\n";
    cluster
        .environment
        .script("start-n11", Ok(command_record("start-n11", 11, "failed", "not found")));
    cluster.environment.script("state-n11", Ok(command_record("state-n11", 11, "ok", unknown)));
    let ended = cluster.exec("root", "service_start", params.clone());
    ended.assert_outcome(Failed, "there is no service web.service");
    // Discard the previous job's commands.
    cluster.environment.take_requests();
    let ended = cluster.exec("root", "service_state", params.clone());
    ended.assert_outcome(Failed, "there is no service web.service");
    cluster.environment.take_requests();

    let message = "Failed to start web.service: Access denied\nSee the logs.\n";
    let off = "Id=web.service\nLoadState=loaded\nActiveState=inactive\n";
    cluster.environment.script("start-n11", Ok(command_record("start-n11", 11, "failed", message)));
    cluster.environment.script("state-n11", Ok(command_record("state-n11", 11, "ok", off)));
    let ended = cluster.exec("root", "service_start", params.clone());
    let ended =
        ended.assert_outcome(Failed, "exit status 3: Failed to start web.service: Access denied");
    assert_eq!(ended.output["11"]["output"], message);

    let dead = "Id=web.service\nLoadState=loaded\nActiveState=failed\nExecMainStatus=1\n";
    cluster.environment.script("start-n11", Ok(command_record("start-n11", 11, "ok", "")));
    cluster.environment.script("state-n11", Ok(command_record("state-n11", 11, "ok", dead)));
    let ended = cluster.exec("root", "service_start", params.clone());
    let ended = ended.assert_outcome(Failed, "failed after it began");
    assert_eq!(ended.output["11"]["exit_status"], 1);
    cluster.environment.take_requests();
    cluster.exec("root", "service_stop", params).assert_ok();
    let bad = cluster.admission_error("service_stop", json!({"service": "--force"}));
    assert_eq!(bad.field.as_deref(), Some("service"));
    cluster.environment.take_requests();
    let listed = cluster.exec("root", "service_list", json!({"nodes": [12]})).assert_ok().output;
    assert_eq!(listed["12"][0]["description"], "The service x");
}

#[test]
fn a_service_in_a_restart_loop_counts_as_failed() {
    let unit = "Id=web.service\nLoadState=loaded\nActiveState=";
    for state in ["failed\nSubState=failed\n", "activating\nSubState=auto-restart\n"] {
        let mut cluster = Cluster::new();
        let after = command_record("state-n11", 11, "ok", &format!("{unit}{state}"));
        cluster.environment.script("state-n11", Ok(after));
        let params = json!({"service": "web", "batch": 1, "stop_after_failures": 1});
        let ended = cluster.exec("root", "service_restart", params);
        let ended = ended.assert_outcome(Failed, "node 11: web.service failed after it began");
        assert_eq!(ended.output["11"]["result"], "failed", "{}", ended.output);
        assert_eq!(ended.output["12"]["result"], "not_run", "{}", ended.output);
    }
}

/// Returns a `systemctl show` result for a loaded unit.
fn systemctl_show(key: &str, more: &str) -> Result<CommandRecord, JobError> {
    let text = format!("Id=web.service\nLoadState=loaded\n{more}\n");
    Ok(command_record(key, 11, "ok", &text))
}

#[test]
fn a_service_has_started_if_it_is_still_up_after_a_while() {
    let up = "ActiveState=active\nSubState=running\nNRestarts=0";
    let again = "ActiveState=active\nSubState=running\nNRestarts=1";
    for (settle_s, then, why) in [
        (json!(null), up, None),
        (json!(null), "ActiveState=failed\nSubState=failed", Some("failed after it began")),
        (json!(9), again, Some("systemd starts it again")),
        (json!(0), "ActiveState=failed", None),
    ] {
        for job in ["service_start", "service_restart"] {
            let mut cluster = Cluster::new();
            cluster.environment.script("state-n11", systemctl_show("state-n11", up));
            cluster.environment.script("settled-n11", systemctl_show("settled-n11", then));
            let params = json!({"service": "web", "settle_s": settle_s, "batch": 1,
                                "stop_after_failures": 1});
            let params = params.as_object().unwrap().clone();
            let params = params.into_iter().filter(|(_, value)| !value.is_null()).collect();
            let ended = cluster.exec("root", job, Value::Object(params));
            let Some(why) = why else {
                ended.assert_ok();
                continue;
            };
            let ended = ended.assert_outcome(Failed, why);
            assert_eq!(ended.output["12"]["result"], "not_run", "{job}: {}", ended.output);
        }
    }
    let mut cluster = Cluster::new();
    let done = "ActiveState=inactive\nSubState=dead\nExecMainStatus=0";
    cluster.environment.script("state-n11", systemctl_show("state-n11", done));
    cluster.exec("root", "service_start", json!({"service": "web", "nodes": 11})).assert_ok();
    assert_eq!(
        cluster.environment.take_request_keys(),
        ["start-n11", "state-n11"],
        "a oneshot has ended"
    );
}

#[test]
fn a_unit_without_its_file_is_shown_and_stopped() {
    let gone = |active: &str| {
        let text = format!("Id=web.service\nLoadState=not-found\nActiveState={active}\n");
        Ok(command_record("state-n11", 11, "ok", &text))
    };
    let params = json!({"service": "web", "nodes": 11});
    let mut cluster = Cluster::new();
    cluster.environment.script("state-n11", gone("active"));
    let state = cluster.exec("root", "service_state", params.clone()).assert_ok().output;
    assert_eq!(state["11"]["active"], "active");
    cluster.environment.take_requests();
    cluster.environment.script("state-n11", gone("inactive"));
    cluster.exec("root", "service_stop", params).assert_ok();
}

#[test]
fn a_service_is_locked_on_the_nodes_that_are_named() {
    let cluster = Cluster::new();
    let locks = |nodes: Value| -> Vec<String> {
        let job = &crate::find_job("service_restart").unwrap().declaration;
        let params = json!({"service": "web", "nodes": nodes});
        let params = check_params(job, params.as_object().unwrap()).unwrap();
        (job.locks)(&cluster.state, &params).iter().map(ToString::to_string).collect()
    };
    let on = |node: u32| format!("write services/web.service/{node}");
    assert_eq!(locks(json!(["n11", 12])), [on(11), on(12)]);
    assert_eq!(locks(json!("rack=a")), [on(11), on(12)]);
    for all in [json!("all"), json!([11, 12, 13]), json!("no-such-node")] {
        assert_eq!(locks(all), ["write services/web.service"]);
    }
}

#[test]
fn leftover_processes_are_reported_as_a_warning() {
    let mut cluster = Cluster::new();
    let remark = "1 processes outlived the program and were killed: httpd (process 7)";
    let left =
        CommandRecord { evidence: Some(remark.into()), ..command_record("run-n11", 11, "ok", "") };
    cluster.environment.script("run-n11", Ok(left));
    let run = json!({"argv": argv(), "nodes": 11, "leave": true});
    let ended = cluster.exec("root", "command_run", run).assert_ok();
    assert_eq!(ended.warnings, [format!("node 11: {remark}")]);
    assert!(cluster.environment.take_requests()[0].leave);
}

#[test]
fn an_offline_node_stops_later_batches_only_if_its_command_may_have_begun() {
    let mut cluster = Cluster::new();
    let away = JobError::NotRun("was offline, and nothing was begun there".to_owned());
    cluster.environment.script("run-n11", Err(away));
    let submission = tiebeam_core::fixture::config_set_submission(&cluster.state);
    let without_commands = tiebeam_core::Job::from_submission(&submission, 1, 0);
    let without_commands = tiebeam_core::Job { deadline_us: u64::MAX, ..without_commands };
    *cluster.environment.own_job.lock().unwrap() = Some(without_commands.into());
    let run = json!({"argv": argv(), "batch": 1});
    let ended =
        cluster.exec("root", "command_run", run.clone()).assert_outcome(Failed, "was offline");
    assert_eq!(ended.output["11"]["result"], "not_run");
    assert_eq!(ended.output["13"]["result"], "ok");
    // A limit that the caller gives counts every failure.
    cluster.environment.take_requests();
    let limited = json!({"argv": argv(), "batch": 1, "stop_after_failures": 1});
    let ended = cluster.exec("root", "command_run", limited).assert_outcome(Failed, "was offline");
    assert_eq!(ended.output["13"]["result"], "not_run");
    // The command may be what has taken this node down.
    *cluster.environment.own_job.lock().unwrap() = None;
    let silent = JobError::Silent("went offline".to_owned());
    cluster.environment.script("run-n11", Err(silent));
    cluster.environment.take_requests();
    let ended =
        cluster.exec("root", "command_run", run).assert_outcome(Indeterminate, "went offline");
    assert_eq!(ended.output["13"]["result"], "not_run");
    cluster.environment.take_requests();
    let patient = json!({"argv": argv(), "batch": 1, "stop_after_failures": 2});
    let ended =
        cluster.exec("root", "command_run", patient).assert_outcome(Indeterminate, "went offline");
    assert_eq!(ended.output["13"]["result"], "ok");
}

#[test]
fn journalctl_arguments_are_validated() {
    let mut cluster = Cluster::new();
    let params = json!({"services": "web", "nodes": 11, "stop_time": "2026-11-20 04:00:00",
        "default_interval": "1h 30m", "error_level": "WARN", "identifier": "web"});
    let ended = cluster.exec("root", "log_collect", params).assert_ok();
    assert_eq!(ended.output["11"]["lines"], json!([]), "what has no time is no entry");
    let expected = [
        "journalctl",
        "--no-pager",
        "--reverse",
        "--output=short-iso",
        "--lines=5000",
        "--since=@1795141800",
        "--until=@1795147200",
        "--priority=warning",
        "--identifier=web",
        "--unit=web.service",
    ];
    assert_eq!(cluster.environment.take_requests()[0].argv, expected);
    for (key, value) in [
        ("services", json!(["--root=/"])),
        ("services", json!([])),
        ("start_time", json!("yesterday; rm")),
        ("default_interval", json!("-1h")),
        ("error_level", json!("--x")),
        ("identifier", json!("--x")),
        ("tag", json!("mine")),
    ] {
        let mut params = json!({"services": ["web"]});
        params[key] = value;
        assert_eq!(cluster.admission_error("log_collect", params).field.as_deref(), Some(key));
    }
    let late = "2026-11-20 05:00:00";
    let early = "2026-11-20T04:00:00Z";
    let turned = json!({"services": "web", "start_time": late, "stop_time": early});
    let refused = cluster.admission_error("log_collect", turned);
    assert_eq!(refused.field.as_deref(), Some("stop_time"));
    let turned = json!({"start_date": late, "end_date": early});
    let refused = cluster.admission_error("debug_collect", turned);
    assert_eq!(refused.field.as_deref(), Some("end_date"));
}

#[test]
fn in_doubt_locks_can_be_listed_and_released() {
    let mut cluster = Cluster::new();
    let locks = vec![PathLock::write("services/web.service")];
    cluster.state.locks_held.acquire(&locks);
    let doubt = InDoubtCommandLocks {
        job: "11.1".to_owned(),
        locks,
        commands: vec![("start-n11".into(), 11)],
        since: Time(0),
        record_from: 0,
        gone: Vec::new(),
    };
    let without =
        InDoubtCommandLocks { job: "11.3".to_owned(), locks: Vec::new(), ..doubt.clone() };
    cluster.state.doubts.insert(1, doubt);
    cluster.state.doubts.insert(3, without);
    cluster.state.last_job = 3;
    let listed = cluster.exec("root", "lock_list", json!({})).assert_ok().output;
    assert_eq!(listed.as_array().map(Vec::len), Some(1), "a doubt without locks holds none");
    assert_eq!(
        (&listed[0]["state"], &listed[0]["locks"]),
        (&json!("in_doubt"), &json!(["write services/web.service"]))
    );
    let params = json!({"job_id": "11.2", "reason": "gone"});
    cluster.exec("root", "lock_release", params).assert_outcome(Failed, "11.2 is not in doubt");
    let empty = cluster.admission_error("lock_release", json!({"job_id": "11.1", "reason": " "}));
    assert_eq!(empty.field.as_deref(), Some("reason"));
    let params = json!({"job_id": "11.1", "reason": "reinstalled"});
    cluster.exec("root", "lock_release", params).assert_ok();
    assert!(cluster.state.locks_held.is_empty());
    assert_eq!(cluster.state.doubts.len(), 1, "the other one still waits for its evidence");
    let params = json!({"job_id": "11.3", "reason": "nobody asks for it any more"});
    let released = cluster.exec("root", "lock_release", params).assert_ok().output;
    assert_eq!((&released["locks"], cluster.state.doubts.len()), (&json!([]), 0));
}

#[test]
fn info_jobs_describe_the_cluster_and_its_nodes() {
    let mut cluster = Cluster::new();
    let info = cluster.exec("root", "cluster_info", json!({})).assert_ok().output;
    assert_eq!((&info["master"], &info["members"]), (&json!(11), &json!({"11": "voter"})));
    assert_eq!(info["versions"]["11"], "0.1.0");
    let one = cluster.exec("root", "node_info", json!({"nid": "n12"})).assert_ok().output;
    assert_eq!((&one["applied"], &one["name"]), (&json!(112), &json!("n12")));
    let two = cluster.exec("root", "node_info", json!({"nid": [11, "n13"]})).assert_ok().output;
    assert_eq!((&two["11"]["master"], &two["13"]["state"]), (&json!(true), &json!("offline")));
    assert_eq!(cluster.exec("root", "db_list", json!({})).assert_ok().output, json!([]));
}
