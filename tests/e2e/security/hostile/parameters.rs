//! Sends injection payloads in every parameter of every job. The cases are generated from the job
//! declarations, so new jobs are covered automatically.

use super::super::protocols::{Outcome, ProtocolForm, RpcTestSession};
use super::{PAYLOADS, assert_healthy, endpoint, start_node};
use serde_json::{Map, Value, json};
use tiebeam_core::job::declaration::ParamType;
use tiebeam_jobs::JOBS;
use tiebeam_proto::Kind;

/// Returns the JSON values that can carry a payload in a parameter of this type.
fn payload_values(kind: ParamType, text: &str) -> Vec<Value> {
    match kind {
        ParamType::Lines | ParamType::List => vec![json!([text]), json!(text), json!([[text]])],
        ParamType::Dict => vec![json!({ text: text }), json!(text)],
        ParamType::Nodes => vec![json!(text), json!([text])],
        ParamType::Object => vec![json!(text), json!({ text: [text] })],
        _ => vec![json!(text)],
    }
}

/// Whether the response is usable: a result with a known code, or an error other than "internal".
/// Its message must be one non-empty line without control characters.
fn is_well_formed(outcome: &Outcome) -> bool {
    let is_line = |text: &str| !text.is_empty() && !text.chars().any(char::is_control);
    match outcome {
        Outcome::Result(Value::Object(result)) => {
            let code = result.get("result_code").and_then(Value::as_i64);
            let text = result.get("result_desc").and_then(Value::as_str).unwrap_or_default();
            code.is_some_and(|code| (0..=7).contains(&code)) && is_line(text)
        }
        Outcome::Result(_) => true,
        Outcome::Error(code, text) => *code != -32603 && is_line(text),
        Outcome::Http(_) => false,
    }
}

fn kwargs(kind: Kind, params: &Map<String, Value>) -> Value {
    // Read jobs do not block, and act jobs find nothing that they are allowed to start.
    let volatile = kind == Kind::Read;
    json!({"params": params, "wait_s": 0.2, "deadline_s": 2, "dry_run": false,
           "reason": if volatile { Value::Null } else { json!("poison") }})
}

#[test]
fn injection_in_any_job_parameter_gets_a_well_formed_response() {
    let mut node = start_node();
    let endpoint = endpoint(&node);
    let mut lines = RpcTestSession::new(&node.admin(), || endpoint.open());
    let mut calls = 0;
    let mut unclear = Vec::new();
    for job in JOBS {
        let declared = &job.declaration;
        let example = declared.example_values().first().cloned().expect("an example");
        let example = example.as_object().expect("an example is a map");
        for param in declared.params {
            for poison in PAYLOADS {
                for value in payload_values(param.kind, poison) {
                    let mut params = example.clone();
                    params.insert(param.name.to_owned(), value);
                    let call = json!([declared.name, kwargs(declared.kind, &params)]);
                    let outcome = lines.call(ProtocolForm::Single, "job_exec", &call);
                    calls += 1;
                    if !is_well_formed(&outcome) {
                        let text = format!("{} {} {poison:?}", declared.name, param.name);
                        unclear.push(format!("{text}: {outcome:?}"));
                    }
                }
            }
        }
    }
    println!("{calls} calls");
    assert!(unclear.is_empty(), "{}", unclear.join("\n"));
    assert!(!std::path::Path::new("/tmp/tiebeam-was-here").exists(), "nothing runs a shell");
    assert_healthy(&mut node);
}

const MALFORMED_JOB_IDS: [&str; 13] = [
    "",
    " 11.1",
    "11.1 ",
    "11.01",
    "11.-1",
    "11.1.1",
    "0.1",
    "11",
    ".",
    "11.v1",
    "11.v99999999999999999999",
    "99999999999999999999.1",
    "11.99999999999999999999999",
];

#[test]
fn injection_in_ids_options_and_filters_gets_a_well_formed_response() {
    let mut node = start_node();
    let endpoint = endpoint(&node);
    let mut lines = RpcTestSession::new(&node.admin(), || endpoint.open());
    let mut asked = Vec::new();
    for text in PAYLOADS.iter().chain(&MALFORMED_JOB_IDS).copied() {
        for method in ["job_info", "job_result", "job_file", "job_finished", "job_cancel"] {
            asked.push((method, json!([text])));
        }
        asked.push(("job_wait", json!([text, 0])));
        asked.push(("job_output", json!([text, text, text])));
        for method in ["job_start", "job_exec", "job_help", "job_desc"] {
            asked.push((method, json!([text])));
        }
        for key in ["reason", "request_id", "wait_s", "dry_run", "params", "plan", text] {
            asked.push(("job_exec", json!(["node_list", { key: text }])));
        }
        for key in ["name", "user", "outcome", "stage", "since", "cursor", "job", "text", text] {
            asked.push(("job_history", json!([{ key: text }])));
        }
        for key in ["after", "last", "cursor", "bundle", "compress", "path", "where", text] {
            asked.push(("history_export", json!([{ key: text }])));
        }
        for key in ["jobs", "kinds", "since", text] {
            asked.push(("subscribe", json!([{ key: text }])));
        }
        asked.push(("events", json!([text, 0])));
        asked.push(("values", json!([{"paths": [text]}, 0])));
        asked.push(("values", json!([{"paths": ["app"], "known": {"app": text}}, 0])));
        asked.push(("unsubscribe", json!([text])));
        asked.push(("user_logout", json!([text])));
        asked.push(("system.methodHelp", json!([text])));
        asked.push(("system.methodSignature", json!([text])));
        asked.push((text, json!([])));
    }
    for (method, params) in asked {
        for form in [ProtocolForm::Single, ProtocolForm::RestEnveloped] {
            let outcome = lines.call(form, method, &params);
            // A reason of one harmless line is no error.
            let clear = is_well_formed(&outcome) || matches!(outcome, Outcome::Result(_));
            assert!(clear, "{form:?} {method:?} {params}: {outcome:?}");
        }
    }
    // Negative, huge and fractional numbers must not cause an internal error.
    for number in [json!(-1), json!(1e308), json!(u64::MAX), json!(i64::MIN), json!(0.5)] {
        for (method, params) in [
            ("job_wait", json!(["11.1", number])),
            ("job_history", json!([{"limit": number}])),
            ("job_exec", json!(["node_list", {"deadline_s": number, "wait_s": number}])),
            ("job_exec", json!(["config_get", {"params": {"revision": number}}])),
            ("job_exec", json!(["config_wait", {"params": {"revision": number}, "wait_s": 0}])),
            ("user_login", json!(["admin", node.password, number])),
        ] {
            let outcome = lines.call(ProtocolForm::Single, method, &params);
            assert!(outcome.code() != -32603, "{method} {params}: {outcome:?}");
        }
    }
    assert_healthy(&mut node);
}

#[test]
fn injection_in_rest_action_routes_is_rejected() {
    let mut node = start_node();
    for (method, route) in [
        ("POST", "jobs?task_name=reboot&tc_worker_id="),
        ("POST", "jobs?tc_worker_id=a&task_name="),
        ("POST", "reboot?h="),
        ("POST", "reboot?h=a&reason="),
        ("POST", "reboot?h=a&request_id="),
        ("POST", "reboot?h=a&"),
        ("POST", "advice?h=a&rule="),
        ("DELETE", "jobs/"),
    ] {
        for poison in PAYLOADS.into_iter().chain(["<script>"]) {
            let encoded = poison.bytes().map(|byte| format!("%{byte:02x}")).collect::<Vec<_>>();
            let path = format!("/api/v1/{route}{}", encoded.concat());
            let page = [("Accept", "text/html")];
            let reply = node.connect().request(method, &path, &node.admin(), &page, b"");
            let reply = reply.expect("an answer");
            let is_harmless =
                [400, 404].contains(&reply.status) && !reply.text().contains("<script");
            assert!(is_harmless, "{route}{poison:?}: {} {}", reply.status, reply.text());
        }
    }
    assert_healthy(&mut node);
}
