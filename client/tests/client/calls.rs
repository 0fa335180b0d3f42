//! Tests of calls over real TLS: redirects, lost responses, failover and logins.

use crate::stub::{Ca, RecordedRequest, Reply, Stub, start_unix};
use serde_json::{Value, json};
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;
use tiebeam::{Client, Error, ErrorCode, Secret, StartOptions};

pub fn client(ca: &Ca, members: &[&Stub]) -> Client {
    let builder = members.iter().fold(Client::builder(), |builder, stub| builder.url(&stub.url));
    builder
        .ca_file(&ca.file)
        .user("admin")
        .password(Secret::new("hunter2"))
        .retry_for(Duration::from_secs(10))
        .learn_members(false)
        .build()
        .unwrap()
}

pub fn client_without_retry(ca: &Ca, url: &str) -> Client {
    let builder = Client::builder().url(url).ca_file(&ca.file).user("admin");
    builder.password(Secret::new("x")).retry_for(Duration::ZERO).build().unwrap()
}

fn ok(output: Value) -> Value {
    json!({"result_code": 0, "result_name": "OK", "result_desc": "Success",
           "result_jobid": "11.7", "result_output": output})
}

/// Returns a handler that uses `otherwise` for the first `count` calls and `then` for the rest.
pub fn switch_after(
    count: usize,
    otherwise: impl Fn(&RecordedRequest) -> Reply + Send + Sync + 'static,
    then: impl Fn(&RecordedRequest) -> Reply + Send + Sync + 'static,
) -> impl Fn(&RecordedRequest) -> Reply + Send + Sync + 'static {
    let calls = AtomicUsize::new(0);
    move |request| {
        if calls.fetch_add(1, Ordering::SeqCst) < count {
            otherwise(request)
        } else {
            then(request)
        }
    }
}

#[tokio::test]
async fn a_redirect_is_followed_by_the_same_post_with_the_login() {
    let ca = Ca::new("redirect");
    let master = ca.start(|_| Reply::Result(json!("11.89"))).await;
    let there = format!("{}/rpc2", master.url);
    let follower = ca.start(move |_| Reply::Redirect(there.clone())).await;
    let client = client(&ca, &[&follower]);
    for _ in 0..2 {
        let id = client.start("user_list", Value::Null, &StartOptions::default()).await.unwrap();
        assert_eq!(id, "11.89");
    }
    let calls = master.calls();
    assert_eq!(calls[0].method(), "job_start");
    assert_eq!(calls[0].authorization.as_deref(), Some("Basic YWRtaW46aHVudGVyMg=="));
    assert_eq!(calls[0].params()[0], "user_list");
    // The second start went to the master at once.
    assert_eq!((follower.calls().len(), calls.len()), (1, 2));
}

#[tokio::test]
async fn http_2_is_spoken_with_a_member_that_offers_it() {
    let ca = Ca::new("h2");
    let member = ca
        .start_with_alpn(&[b"h2", b"http/1.1"], |request| match request.method() {
            "job_start" => Reply::Disconnect,
            _ => Reply::Result(json!(["node_list"])),
        })
        .await;
    let client = client(&ca, &[&member]);
    let (one, two) = tokio::join!(client.job_list(), client.job_list());
    assert_eq!((one.unwrap(), two.unwrap()), (vec!["node_list".into()], vec!["node_list".into()]));
    assert!(member.calls().iter().all(|call| call.version == hyper::Version::HTTP_2));
    // A lost response is also reported as `AnswerLost` over HTTP/2.
    let error = client.call("job_start", json!(["x"]), false).await.unwrap_err();
    assert!(matches!(error, Error::AnswerLost { .. }), "{error:?}");
}

#[tokio::test]
async fn a_redirect_to_another_ca_or_to_plain_http_gets_no_credentials() {
    let ca = Ca::new("ours");
    let other = Ca::new("theirs");
    let thief = other.start(|_| Reply::Result(json!("11.1"))).await;
    let there = thief.url.clone();
    let member = ca.start(move |_| Reply::Redirect(there.clone())).await;
    let error = client_without_retry(&ca, &member.url).job_list().await.unwrap_err();
    assert!(matches!(error, Error::Unreachable { .. }), "{error:?}");
    assert!(thief.calls().is_empty());
    let plain = ca.start(|_| Reply::Redirect("http://127.0.0.1:1/".to_owned())).await;
    let error = client_without_retry(&ca, &plain.url).job_list().await.unwrap_err();
    assert!(matches!(error, Error::Redirect { .. }), "{error:?}");
}

#[tokio::test]
async fn a_wrong_ca_file_fails_without_retries() {
    let ca = Ca::new("here");
    let other = Ca::new("elsewhere");
    let member = ca.start(|_| Reply::Result(json!([]))).await;
    let patient = Client::builder().url(&member.url).ca_file(&other.file).user("admin");
    let patient = patient.password(Secret::new("x")).retry_for(Duration::from_secs(86_400));
    let patient = patient.build().unwrap();
    let result = tokio::time::timeout(Duration::from_secs(60), patient.job_list()).await;
    let error = result.expect("it is not tried for a day").unwrap_err();
    assert!(matches!(error, Error::Unreachable { .. }), "{error:?}");
}

/// A client that was given one member and learns the others.
fn discovering_client(ca: &Ca, url: &str) -> Client {
    let builder = Client::builder().url(url).ca_file(&ca.file).user("admin");
    builder.password(Secret::new("hunter2")).retry_for(Duration::from_secs(2)).build().unwrap()
}

#[tokio::test]
async fn a_client_fails_over_to_discovered_members() {
    let ca = Ca::new("learned");
    let foreign = Ca::new("learned-foreign");
    let thief = foreign.start(|_| Reply::Result(json!([]))).await;
    let other = ca.start(|_| Reply::Result(json!(["x"]))).await;
    let bare = |stub: &Stub| stub.url.trim_start_matches("https://").to_owned();
    let nodes = json!({"11": {"address": bare(&thief)}, "12": {"address": bare(&other)}});
    let gone = Arc::new(std::sync::atomic::AtomicBool::new(false));
    let down = gone.clone();
    let given = ca
        .start(move |request| match request.method() {
            _ if down.load(Ordering::SeqCst) => Reply::Disconnect,
            "job_exec" => Reply::Result(ok(nodes.clone())),
            _ => Reply::Result(json!(["x"])),
        })
        .await;
    let client = discovering_client(&ca, &given.url);
    for _ in 0..2 {
        assert_eq!(client.job_list().await.unwrap(), ["x"]);
    }
    let methods: Vec<_> = given.calls().iter().map(|call| call.method().to_owned()).collect();
    assert_eq!(methods, ["job_list", "job_exec", "job_list"], "it asks once a minute");
    assert_eq!(given.calls()[1].params(), &json!(["node_list", {"volatile": true}]));
    gone.store(true, Ordering::SeqCst);
    assert_eq!(client.job_list().await.unwrap(), ["x"]);
    assert_eq!(other.calls()[0].authorization.as_deref(), Some("Basic YWRtaW46aHVudGVyMg=="));
    assert!(thief.calls().is_empty(), "its certificate is of another CA");
}

#[tokio::test]
async fn no_call_is_sent_with_a_token_after_its_logout() {
    let ca = Ca::new("logged-out");
    let member = ca.start(|_| Reply::Result(json!({"token": "tb1.x", "expires": "2026"}))).await;
    let client = discovering_client(&ca, &member.url);
    let login = client.login("admin", &Secret::new("hunter2"), None).await.unwrap();
    client.logout(&login.token).await.unwrap();
    let methods: Vec<_> = member.calls().iter().map(|call| call.method().to_owned()).collect();
    assert_eq!(methods, ["user_login", "user_logout"]);
}

#[tokio::test]
async fn a_redirect_loop_ends_with_a_no_master_error() {
    let ca = Ca::new("loop");
    let member = ca.start(|_| Reply::Redirect("/".to_owned())).await;
    let error = client_without_retry(&ca, &member.url).job_list().await.unwrap_err();
    assert!(matches!(error, Error::NoMaster { .. }), "{error:?}");
    assert!(error.retryable());
    assert_eq!(member.calls().len(), 4);
}

#[tokio::test]
async fn a_start_whose_answer_was_lost_is_sent_again_with_the_same_key() {
    let ca = Ca::new("lost");
    let member =
        ca.start(switch_after(2, |_| Reply::Disconnect, |_| Reply::Result(json!("11.5")))).await;
    let client = client(&ca, &[&member]);
    client.start("node_label", json!({"nid": 11}), &StartOptions::default()).await.unwrap();
    let calls = member.calls();
    let keys: Vec<_> = calls.iter().map(|c| c.params()[1]["request_id"].clone()).collect();
    assert_eq!(keys.len(), 3);
    assert!(keys.iter().all(|key| key == &keys[0] && key.is_string()), "{keys:?}");
    // A new start gets a new request id.
    client.start("node_label", json!({"nid": 11}), &StartOptions::default()).await.unwrap();
    assert_ne!(member.calls()[3].params()[1]["request_id"], keys[0]);
}

#[tokio::test]
async fn a_start_that_may_have_arrived_fails_with_answer_lost() {
    let ca = Ca::new("doubt");
    let start = StartOptions { request_id: Some("mine".into()), ..StartOptions::default() };
    for after in [503, 401] {
        let member =
            ca.start(switch_after(1, |_| Reply::Disconnect, move |_| Reply::Status(after))).await;
        let builder = Client::builder().url(&member.url).ca_file(&ca.file).learn_members(false);
        let client = builder.retry_for(Duration::from_millis(300)).build().unwrap();
        let error = client.start("x", Value::Null, &start).await.unwrap_err();
        assert!(matches!(error, Error::AnswerLost { .. }), "{after}: {error:?}");
        assert_eq!(error.request_id(), Some("mine"));
        // A read has no side effects, so its lost response is reported as `Unreachable`.
        let gone = ca.start(|_| Reply::Disconnect).await;
        let error = client_without_retry(&ca, &gone.url).job_list().await.unwrap_err();
        assert!(matches!(error, Error::Unreachable { .. }), "{error:?}");
    }
}

#[tokio::test]
async fn a_forbidden_retry_of_a_lost_start_fails_with_answer_lost() {
    let ca = Ca::new("demoted");
    let forbidden = |_: &RecordedRequest| Reply::Error(json!({"code": -32003, "message": "no"}));
    let member = ca.start(switch_after(1, |_| Reply::Disconnect, forbidden)).await;
    let error = client(&ca, &[&member]).start("x", Value::Null, &StartOptions::default()).await;
    assert!(matches!(error, Err(Error::AnswerLost { .. })), "{error:?}");
}

#[tokio::test]
async fn too_late_on_the_retry_of_a_lost_cancel_is_an_error() {
    let ca = Ca::new("cancel");
    for (status, is_known) in [("stopping", true), ("too_late", false)] {
        let reply = move |_: &RecordedRequest| Reply::Result(json!(status));
        let member = ca.start(switch_after(1, |_| Reply::Disconnect, reply)).await;
        let answer = client(&ca, &[&member]).cancel("11.7").await;
        assert_eq!(answer.is_ok(), is_known, "{answer:?}");
        assert_eq!(member.calls().len(), 2);
    }
}

#[tokio::test]
async fn a_member_that_is_down_does_not_hide_that_there_is_no_master() {
    let ca = Ca::new("headless");
    let member = ca.start(|_| Reply::Status(503)).await;
    let builder = Client::builder().url(&member.url).url("https://127.0.0.1:1");
    let client = builder.ca_file(&ca.file).retry_for(Duration::ZERO).build().unwrap();
    let error = client.job_list().await.unwrap_err();
    assert!(matches!(error, Error::NoMaster { .. }), "{error:?}");
}

#[tokio::test]
async fn an_expired_request_id_is_replaced_once() {
    let ca = Ca::new("expired");
    let expired = |_: &RecordedRequest| {
        Reply::Error(json!({"code": -32007, "message": "request_id expired",
            "data": {"name": "conflict", "field": "request_id", "retryable": false}}))
    };
    let member = ca.start(switch_after(1, expired, |_| Reply::Result(json!("11.5")))).await;
    let made = client(&ca, &[&member]).start("x", Value::Null, &StartOptions::default()).await;
    assert_eq!(made.unwrap(), "11.5");
    let keys: Vec<_> = member.calls().iter().map(|c| c.params()[1]["request_id"].clone()).collect();
    assert_eq!(keys.len(), 2);
    assert!(uuid::Uuid::parse_str(keys[0].as_str().unwrap()).is_ok());
    assert!(uuid::Uuid::parse_str(keys[1].as_str().unwrap()).is_err(), "no time is in it");
    let by_cause = |_: &RecordedRequest| {
        Reply::Error(json!({"code": -32007, "message": "other words",
            "data": {"name": "conflict", "cause": "request_id_expired", "retryable": false}}))
    };
    let member = ca.start(switch_after(1, by_cause, |_| Reply::Result(json!("11.6")))).await;
    let made = client(&ca, &[&member]).start("x", Value::Null, &StartOptions::default()).await;
    assert_eq!(made.unwrap(), "11.6");
    // A job that may have started is not resubmitted with a new request id.
    let member = ca.start(switch_after(1, |_| Reply::Disconnect, expired)).await;
    let error = client(&ca, &[&member]).start("x", Value::Null, &StartOptions::default()).await;
    assert!(matches!(error, Err(Error::AnswerLost { .. })), "{error:?}");
    assert_eq!(member.calls().len(), 2);
}

#[tokio::test]
async fn a_non_idempotent_call_is_sent_once() {
    let ca = Ca::new("once");
    let member = ca.start(|_| Reply::Disconnect).await;
    let error = client(&ca, &[&member]).call("user_init", json!([]), false).await.unwrap_err();
    assert!(matches!(error, Error::AnswerLost { .. }), "{error:?}");
    assert_eq!(error.code(), Some(ErrorCode::OutcomeUnknown));
    assert_eq!(member.calls().len(), 1);
}

#[tokio::test]
async fn other_members_are_asked_while_one_has_no_master_or_is_down() {
    let ca = Ca::new("others");
    let blind = ca.start(|_| Reply::Status(503)).await;
    let master =
        ca.start(switch_after(1, |_| Reply::Status(503), |_| Reply::Result(json!([])))).await;
    let client = Client::builder()
        .url("https://127.0.0.1:1")
        .url(&blind.url)
        .url(&master.url)
        .ca_file(&ca.file)
        .learn_members(false)
        .build()
        .unwrap();
    assert!(client.job_list().await.unwrap().is_empty());
    assert!(!blind.calls().is_empty());
    assert_eq!(master.calls().len(), 2);
}

#[tokio::test]
async fn a_request_id_uses_the_cluster_clock() {
    let ca = Ca::new("time");
    let member = ca.start(|_| Reply::Result(json!("11.5"))).await;
    let client = client(&ca, &[&member]);
    client.start("user_list", Value::Null, &StartOptions::default()).await.unwrap();
    let key = member.calls()[0].params()[1]["request_id"].as_str().unwrap().to_owned();
    let stamp = uuid::Uuid::parse_str(&key).unwrap().get_timestamp().unwrap().to_unix().0;
    let year_2099 = 4_070_908_800;
    assert!(stamp > year_2099, "{key}");
}

#[tokio::test]
async fn a_wrong_login_is_not_tried_again_and_errors_are_typed() {
    let ca = Ca::new("login");
    let closed = ca.start(|_| Reply::Status(401)).await;
    let error = client(&ca, &[&closed]).job_list().await.unwrap_err();
    assert!(matches!(error, Error::Login { .. }), "{error:?}");
    assert_eq!(closed.calls().len(), 1);
    let strict = ca
        .start(|_| {
            Reply::Error(json!({"code": -32002, "message": "`grp` is unknown", "data": {
                "name": "invalid_parameter", "field": "grp", "hint": "group", "retryable": false}}))
        })
        .await;
    let error = client(&ca, &[&strict]).job_list().await.unwrap_err();
    assert_eq!(
        (error.name(), error.field(), error.hint(), error.retryable()),
        ("invalid_parameter", Some("grp"), Some("group"), false)
    );
}

#[tokio::test]
async fn a_token_is_used_from_the_login_on() {
    let ca = Ca::new("token");
    let member = ca
        .start(|request| match request.method() {
            "user_login" => Reply::Result(json!({"token": "tb1.x", "expires": "2026"})),
            _ => Reply::Result(json!([])),
        })
        .await;
    let client = client(&ca, &[&member]);
    let login = client.login("admin", &Secret::new("hunter2"), None).await.unwrap();
    assert_eq!(format!("{login:?}"), "Login { token: withheld, expires: \"2026\" }");
    client.job_list().await.unwrap();
    let sent: Vec<_> = member.calls().into_iter().map(|call| call.authorization).collect();
    assert_eq!(sent, [None, Some("Bearer tb1.x".to_owned())]);
}

#[tokio::test]
async fn exec_keeps_waiting_after_an_unfinished_result() {
    let ca = Ca::new("exec");
    let waits = AtomicUsize::new(0);
    let member = ca
        .start(move |request| {
            Reply::Result(match request.method() {
                "job_exec" => json!({"result_code": 5, "result_name": "UNFINISHED",
                                     "result_desc": "", "result_jobid": "11.7"}),
                "job_wait" => json!(waits.fetch_add(1, Ordering::SeqCst) > 0),
                _ => ok(json!("running")),
            })
        })
        .await;
    let client = client(&ca, &[&member]);
    let result = client.run("db_state", json!({"db_name": "X"}), &StartOptions::default()).await;
    assert_eq!(result.unwrap().result_output, Some(json!("running")));
    let methods: Vec<_> = member.calls().iter().map(|call| call.method().to_owned()).collect();
    assert_eq!(methods, ["job_exec", "job_wait", "job_wait", "job_result"]);
}

#[tokio::test]
async fn exec_returns_the_job_id_when_waiting_for_the_result_fails() {
    let ca = Ca::new("started");
    let member = ca
        .start(|request| match request.method() {
            "job_exec" => Reply::Result(json!(tiebeam::ResultObject::unfinished("11.7"))),
            _ => Reply::Status(503),
        })
        .await;
    let client = client_without_retry(&ca, &member.url);
    let result = client.exec("x", Value::Null, &StartOptions::default()).await.unwrap();
    assert_eq!((result.result_code, result.result_jobid.as_str()), (5, "11.7"));
    assert!(result.result_warnings[0].contains("no master"), "{:?}", result.result_warnings);
    let error = client.run("x", Value::Null, &StartOptions::default()).await.unwrap_err();
    assert!(matches!(error, Error::Job(_)), "{error:?}");
}

#[tokio::test]
async fn a_wait_is_retried_when_a_draining_node_ends_it_early() {
    let ca = Ca::new("early");
    let waits = AtomicUsize::new(0);
    let member =
        ca.start(move |_| Reply::Result(json!(waits.fetch_add(1, Ordering::SeqCst) > 0))).await;
    let client = client(&ca, &[&member]);
    assert!(client.wait("11.7", Some(Duration::from_secs(20))).await.unwrap());
    assert_eq!(member.calls().len(), 2);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn losing_the_master_late_in_a_wait_gets_the_full_retry_period() {
    let ca = Ca::new("late");
    let held = |_: &RecordedRequest| {
        // Sleep for longer than the client's retry period, which must start only at the failure.
        std::thread::sleep(Duration::from_millis(2_100));
        Reply::Disconnect
    };
    let member = ca.start(switch_after(1, held, |_| Reply::Result(json!(true)))).await;
    let builder = Client::builder().url(&member.url).ca_file(&ca.file).learn_members(false);
    let client = builder.retry_for(Duration::from_secs(2)).build().unwrap();
    assert!(client.wait("11.7", Some(Duration::from_secs(20))).await.unwrap());
}

#[tokio::test]
async fn a_unix_socket_needs_neither_tls_nor_login() {
    let folder = tempfile::tempdir().unwrap();
    let path = folder.path().join("tiebeam.sock");
    let member = start_unix(&path, |_| Reply::Result(json!(["node_list"])));
    let client = Client::builder().unix_socket(&path).build().unwrap();
    assert_eq!(client.job_list().await.unwrap(), ["node_list"]);
    assert_eq!(member.calls()[0].authorization, None);
}

#[tokio::test]
async fn pages_of_the_history_follow_the_cursor() {
    let ca = Ca::new("pages");
    let member = ca
        .start(|request| {
            Reply::Result(match request.params()[0]["cursor"].as_str() {
                None => json!({"records": [{"job": "11.2"}], "cursor": "c"}),
                Some(_) => json!({"records": [{"job": "11.1"}], "cursor": null}),
            })
        })
        .await;
    let mut pages = client(&ca, &[&member]).history_pages(serde_json::Map::new());
    let mut jobs = Vec::new();
    while let Some(page) = pages.next().await.unwrap() {
        jobs.extend(page.records.into_iter().map(|record| record["job"].clone()));
    }
    assert_eq!(jobs, [json!("11.2"), json!("11.1")]);
}

#[test]
fn the_blocking_client_runs_a_job() {
    let runtime = tokio::runtime::Builder::new_multi_thread().enable_all().build().unwrap();
    let ca = Ca::new("blocking");
    let member = runtime.block_on(ca.start(|_| Reply::Result(ok(json!(5)))));
    let blocking = tiebeam::blocking::Client::new(client(&ca, &[&member])).unwrap();
    let result = blocking.run("x", Value::Null, &StartOptions::volatile()).unwrap();
    assert_eq!(result.result_output, Some(json!(5)));
    assert_eq!(
        member.calls()[0].params()[1],
        json!({"params": {}, "volatile": true, "wait_s": 30})
    );
}

#[test]
fn debug_output_omits_the_password() {
    let builder = Client::builder().user("admin").password(Secret::new("hunter2"));
    assert!(!format!("{builder:?}").contains("hunter2"));
}
