//! Sample cluster replies for the golden files. Some contain hostile characters: an escape
//! sequence, a tab or a newline.

use serde_json::{Value, json};

pub fn record() -> Value {
    json!({
        "format": 1, "job": "11.42", "name": "user_create", "kind": "modify", "outcome": "ok",
        "user": "admin", "reason": "new operator, ticket 4711", "mode": "immediate",
        "parameters": {"username": "alice", "password": {"secret": "withheld"}},
        "request": {"protocol": "xml-rpc", "path": "/RPC2", "peer": "10.10.10.7:51544"},
        "scheduling": {"master": 11, "term": 7, "locks": ["write users/alice"],
                       "base_revision": 17, "waited_us": 400},
        "stages": {
            "submitted": "2026-11-20T04:05:06.123456Z", "scheduled": "2026-11-20T04:05:06.123781Z",
            "executed": "2026-11-20T04:05:06.124002Z", "finished": "2026-11-20T04:05:07.626120Z",
            "committed": "2026-11-20T04:06:37.631877Z"
        },
        "commands": [{
            "name": "config_change", "node": 11, "started": "2026-11-20T04:05:06.124002Z",
            "ended": "2026-11-20T04:05:07.626120Z", "result": "ok", "status": 0,
            "output": "one\ntwo \u{1b}[31mred\n"
        }],
        "result": {"result_code": 0, "result_revision": 18, "result_output": {"id": 1001}},
        "change": [
            {"op": "add", "path": "users/alice", "value": {"group": "exausers", "id": 1001}},
            {"op": "replace", "path": "app/limit", "old": 5, "value": 6},
            {"op": "remove", "path": "app/old", "old": "x"}
        ],
        "nodes": {"applied": [11, 12], "pending": [13], "reasons": {"13": "offline"}}
    })
}

pub fn failed_record() -> Value {
    json!({
        "job": "11.43", "name": "service_restart", "kind": "act", "outcome": "failed",
        "user": "bob", "reason": "tab\there, escape \u{1b}[2J, line\nend", "parameters": {},
        "stages": {"submitted": "2026-11-20T05:00:00.000001Z",
                   "finished": "2026-11-20T05:00:01.000001Z"},
        "commands": [], "result": {"result_code": 1, "result_desc": "nginx is not installed"}
    })
}

pub fn running_record() -> Value {
    json!({
        "job": "11.44", "name": "firmware_update", "kind": "act", "user": "bob", "parameters": {},
        "progress": {"done": 3, "total": 8, "text": "flashing"},
        "stages": {"submitted": "2026-11-20T06:00:00.000001Z",
                   "executed": "2026-11-20T06:00:01.000001Z"},
        "commands": [{"name": "flash", "node": 12, "started": "2026-11-20T06:00:01.000001Z",
                      "result": "open"}]
    })
}

pub fn result() -> tiebeam::ResultObject {
    serde_json::from_value(json!({
        "result_code": 0, "result_name": "OK", "result_desc": "Success", "result_jobid": "11.42",
        "result_output": {"id": 1001, "groups": ["exausers", "monitor"], "note": "bell \u{7}"},
        "result_revision": 18, "result_warnings": ["certificate of n12 ends in 29 days"],
        "result_nodes_pending": [13, 14]
    }))
    .unwrap()
}

pub fn failed_result() -> tiebeam::ResultObject {
    serde_json::from_value(json!({
        "result_code": 1, "result_name": "FAILED", "result_desc": "nginx is not installed",
        "result_jobid": "11.43"
    }))
    .unwrap()
}

pub fn planned_result() -> tiebeam::ResultObject {
    serde_json::from_value(json!({
        "result_code": 0, "result_name": "OK", "result_desc": "Success", "result_jobid": "11.45",
        "result_plan": {"base_revision": 18, "diff": record()["change"],
                        "commands": ["service_restart on node 12"], "locks": ["write users/alice"]}
    }))
    .unwrap()
}

pub fn log() -> Value {
    json!([
        {"revision": 18, "time": "2026-11-20T04:05:06.126120Z", "user": "admin", "job": "11.42",
         "reason": "ticket 4711", "summary": "+ users/alice"},
        {"revision": 17, "time": "2026-11-19T00:00:00.000000Z", "user": "root", "job": "11.2",
         "reason": null, "summary": "~ app/limit"}
    ])
}

pub fn blame() -> Value {
    json!({
        "users/alice/group": {"revision": 18, "job": "11.42", "user": "admin",
                              "time": "2026-11-20T04:05:06.126120Z"},
        "users/root/id": {"revision": 1, "job": "", "user": "root"}
    })
}

/// `cluster_info`, as a daemon sends it.
pub fn cluster() -> Value {
    json!({
        "even_voters": false, "feature_level": 1, "id": "5f0c", "incarnation": 1,
        "health": {"ok": false, "problems": ["node 12 is silent"]},
        "master": 11, "members": {"11": "voter", "12": "voter", "13": "learner"},
        "name": "demo", "revision": 18, "term": 7,
        "versions": {"11": "0.1.0", "13": "0.1.0"}
    })
}

/// The same cluster's `node_list` and `node_state`.
pub fn nodes() -> (Value, Value) {
    let node = |id: u32| {
        json!({"added": "2026-11-20T04:05:06.126120Z", "address": format!("10.10.10.{id}:20003"),
               "affinity": 1, "id": id, "labels": {}, "name": format!("n{id}"), "role": "voter"})
    };
    let states = json!({"11": "online", "12": "offline", "13": "joining"});
    (json!({"11": node(11), "12": node(12), "13": node(13)}), states)
}

pub fn health() -> Vec<Value> {
    vec![
        json!({"address": "https://10.10.10.11:20003", "ready": true, "detail": {"ready": true}}),
        json!({"address": "https://10.10.10.12:20003", "ready": false,
               "error": "connection refused"}),
        json!({"address": "https://10.10.10.13:20003", "ready": false,
               "detail": {"ready": false, "reason": "catching up"}}),
    ]
}

pub fn events() -> Vec<Value> {
    vec![
        json!({"cursor": "90.0", "kind": "stage", "job": "11.42", "name": "user_create",
               "stage": "finished", "outcome": "ok", "time": "2026-11-20T04:05:06.126120Z"}),
        json!({"cursor": "90.1", "kind": "command", "job": "11.43", "command": "flash", "node": 12,
               "result": "failed"}),
        json!({"cursor": "91.0", "kind": "config", "revision": 18, "job": "11.42"}),
        json!({"kind": "node", "node": 12, "state": "offline \u{1b}]0;x\u{7}"}),
    ]
}

pub fn help_text() -> &'static str {
    "Description: Creates a user.\nMandatory parameters: username (str): the name\nOptional \
     parameters: password (str): a secret\nAllowed groups: [root, exaadm]\n\nExample: exec \
     user_create username: alice\n"
}

pub fn jobs() -> Vec<tiebeam::JobDescription> {
    [
        ("user_list", "users", "read", "Lists the users"),
        ("user_create", "users", "modify", "Creates a user"),
        ("node_remove", "cluster", "act", "Removes a node; refused if it would lose the quorum"),
    ]
    .map(|(name, group, kind, summary)| tiebeam::JobDescription {
        name: name.into(),
        group: group.into(),
        kind: kind.into(),
        summary: summary.into(),
        ..tiebeam::JobDescription::default()
    })
    .into()
}

pub fn summary() -> Value {
    json!({"index": 41, "kind": "modify", "job": "11.42", "name": "user_create", "user": "admin",
           "outcome": "ok", "stage": "committed", "revision": 18, "nodes": [11],
           "submitted": "2026-11-20T04:05:06.123456Z", "ended": "2026-11-20T04:05:07.626120Z",
           "reason": "new operator, ticket 4711"})
}

pub fn report() -> Value {
    json!({
        "answers": [
            "n11 stopped at 2026-11-20T04:12:07.000000Z: its disk failed. It was the master; \
             n12 is, since 2026-11-20T04:12:09.000000Z",
            "1 job failed, 1 change, 37 failed logins as root from 10.10.4.9.",
        ],
        "rows": [
            {"time": "2026-11-20T04:02:11.000000Z", "kind": "change", "who": "alice",
             "what": "config_set", "text": "app/web/port: 80 \u{2192} 8080", "job": "11.982",
             "reason": "ticket 4711", "record": 90},
            {"time": "2026-11-20T04:11:58.000000Z", "kind": "failed", "who": "ci", "off_s": 41,
             "what": "command_run", "text": "failed on n13: No space left\u{1b}[2J",
             "job": "11.990", "record": 95},
            {"time": "2026-11-20T04:12:01.000000Z", "kind": "access", "who": "root", "count": 37,
             "what": "login_failed", "text": "10.10.4.9", "record": 96},
        ],
        "left_out": 3, "from": "2026-11-20T03:13:00.000000Z", "to": "2026-11-20T04:13:00.000000Z",
    })
}

pub fn audit_summary() -> Value {
    json!({"index": 40, "kind": "audit", "audit": "login_failed", "user": "eve",
           "time": "2026-11-20T03:00:00.000000Z", "object": "user_login"})
}

pub fn folder_report() -> tiebeam::verify::FolderReport {
    tiebeam::verify::FolderReport {
        computed_from: 3,
        erased: 0,
        computed_head: format!("sha256:{}", "cd".repeat(32)),
        lines: 120,
        files: 99,
        pruned: 20,
        missing: vec!["11.3".into()],
        from: 1,
        to: 120,
        head: "sha256:5f0c".into(),
        problem_count: 1,
        problems: vec![tiebeam::verify::FolderProblem {
            index: Some(42),
            path: "2026/11/20/11.42.yaml".into(),
            line: 0,
            what: "its record has not the hash that it names: it was edited".into(),
        }],
    }
}

pub fn devices() -> Value {
    json!({"columns": ["device", "state", "power", "load", "reason"], "fine": 2, "rows": [
        {"device": "n17", "state": "hung", "power": "on", "load": "skipped", "reason": null,
         "why": "load: no answer to ssh"},
        {"device": "n23", "state": "up", "power": "on", "load": 0.1, "reason": "ib \u{1b}[2Jflap"},
        {"device": "n1", "state": "up", "power": "on", "load": 7.5, "reason": null},
        {"device": "n2", "state": "up", "power": null, "load": 0, "reason": null},
    ]})
}

/// Outputs of `db_info`: a healthy database, one that lacks a standby, and one without a primary.
pub fn databases() -> Vec<Value> {
    let config = json!({"active": [11, 12, 13], "vacancies": 0});
    let standby =
        |lag: u64| json!({"role": "standby", "lag_bytes": lag, "unreplayed_bytes": 2 * lag});
    vec![
        json!({"name": "billing", "state": "running", "primary": "n11", "failover_ready": true,
               "config": config, "instances": [standby(0), standby(3 << 20)], "problems": []}),
        json!({"name": "shop", "state": "running", "primary": "n12", "failover_ready": true,
               "config": config, "instances": [{"role": "offline"}, standby(0)],
               "problems": ["n11 is offline: a standby is missing"]}),
        json!({"name": "wiki", "state": "startup", "primary": null, "failover_ready": false,
               "config": config, "instances": [],
               "problems": ["there is no primary; an election is under way"]}),
    ]
}
