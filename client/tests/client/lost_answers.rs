//! Tests of calls that get no answer: behind a reverse proxy, and from a silent node.

use crate::calls::{client, client_without_retry, switch_after};
use crate::stub::{Ca, RecordedRequest, Reply, Stub};
use serde_json::{Value, json};
use std::sync::Mutex;
use std::sync::mpsc::{Sender, channel};
use std::time::{Duration, Instant};
use tiebeam::{Client, Error, ErrorCode, RpcError, StartOptions};
use tokio::runtime::{Builder, Runtime};
use tokio::task::JoinSet;

#[tokio::test]
async fn a_gateway_error_is_a_lost_answer() {
    let ca = Ca::new("proxy");
    let options = StartOptions::default();
    for status in [502, 504] {
        let started = |_: &RecordedRequest| Reply::Result(json!("11.89"));
        let proxy = ca.start(switch_after(2, move |_| Reply::Status(status), started)).await;
        let once = client_without_retry(&ca, &proxy.url);
        let lost = once.start("user_list", Value::Null, &options).await.unwrap_err();
        assert!(matches!(lost, Error::AnswerLost { .. }), "{lost:?}");
        let id = client(&ca, &[&proxy]).start("user_list", Value::Null, &options).await.unwrap();
        let keys =
            Vec::from_iter(proxy.calls().iter().map(|it| it.params()[1]["request_id"].clone()));
        assert_eq!((id.as_str(), keys.len()), ("11.89", 3));
        assert_eq!((lost.request_id(), &keys[1]), (keys[0].as_str(), &keys[2]));
    }
}

/// Each connection to a machine without power costs the whole connect timeout.
#[tokio::test]
async fn a_start_connects_to_a_failed_node_only_once() {
    let ca = Ca::new("failed");
    let failed = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
    let working = ca.start(|_| Reply::Result(json!("11.89"))).await;
    let builder = Client::builder().url(format!("https://{}", failed.local_addr().unwrap()));
    let client = builder.url(&working.url).ca_file(&ca.file).learn_members(false).build().unwrap();
    let options = StartOptions::default();
    let mut start = std::pin::pin!(client.start("user_list", Value::Null, &options));
    let mut connections = 0;
    let id = loop {
        tokio::select! {
            id = &mut start => break id.unwrap(),
            _closed_at_once = failed.accept() => connections += 1,
        }
    };
    assert_eq!((id.as_str(), connections), ("11.89", 1));
}

#[tokio::test]
async fn a_submission_ends_after_five_lost_masters_and_asks_for_its_id_before() {
    let ca = Ca::new("deaths");
    let node = ca.start(|_| Reply::Disconnect).await;
    let lost = client(&ca, &[&node]).exec("user_list", Value::Null, &Default::default()).await;
    assert!(matches!(lost, Err(Error::AnswerLost { request_id: Some(_), .. })), "{lost:?}");
    let waits = Vec::from_iter(node.calls().iter().map(|it| it.params()[1]["wait_s"] != 0));
    assert_eq!(waits, [true, true, true, false, false]);
}

#[tokio::test]
async fn a_login_that_ends_after_a_lost_start_does_not_hide_the_loss() {
    let ca = Ca::new("ended");
    let ended =
        |_: &RecordedRequest| Reply::Error(RpcError::new(ErrorCode::LoginRequired, "no").to_json());
    let node = ca.start(switch_after(1, |_| Reply::Disconnect, ended)).await;
    let lost = client(&ca, &[&node]).start("x", Value::Null, &StartOptions::default()).await;
    assert!(matches!(lost, Err(Error::AnswerLost { request_id: Some(_), .. })), "{lost:?}");
}

/// A node whose first call blocks its only thread, so that it answers no ping either. It goes on
/// after `longest`, or when the sender is dropped.
fn freezing_node(ca: &Ca, protocol: &[u8], longest: Duration) -> (Runtime, Stub, Sender<()>) {
    let runtime = Builder::new_multi_thread().worker_threads(1).enable_all().build().unwrap();
    let (thaw, thawed) = channel::<()>();
    let thawed = Mutex::new(Some(thawed));
    let node = runtime.block_on(ca.start_with_alpn(&[protocol], move |_| {
        if let Some(thawed) = thawed.lock().unwrap().take() {
            let _ = thawed.recv_timeout(longest);
        }
        Reply::Result(json!("11.1"))
    }));
    (runtime, node, thaw)
}

#[test]
fn a_frozen_node_is_left_but_the_only_one_is_not_given_up() {
    let ca = Ca::new("frozen");
    let (_runtime, frozen, _thaw) = freezing_node(&ca, b"h2", Duration::from_secs(120));
    let (_its_runtime, only, _its_thaw) = freezing_node(&ca, b"h2", Duration::from_secs(9));
    let connect = |nodes: &[&Stub]| {
        let builder = nodes.iter().fold(Client::builder(), |all, node| all.url(&node.url));
        let builder = builder.ca_file(&ca.file).learn_members(false).retry_for(Duration::ZERO);
        builder.answer_within(Duration::from_secs(180)).build().unwrap()
    };
    Runtime::new().unwrap().block_on(async {
        let other = ca.start(|_| Reply::Result(json!("12.1"))).await;
        let (of_two, of_one) = (connect(&[&frozen, &other]), connect(&[&only]));
        let options = StartOptions::default();
        let (moved, stayed) = tokio::join!(
            of_two.start("x", Value::Null, &options),
            of_one.start("x", Value::Null, &options)
        );
        assert_eq!(moved.unwrap(), "12.1");
        assert_eq!(frozen.calls()[0].params(), other.calls()[0].params());
        assert_eq!(stayed.unwrap(), "11.1");
    });
}

/// HTTP/1.1 has no pings, so only the question for the master can end the request.
#[test]
fn a_frozen_master_is_left_once_another_node_names_its_successor() {
    let ca = Ca::new("replaced");
    let (_runtime, frozen, _thaw) = freezing_node(&ca, b"http/1.1", Duration::from_secs(50));
    Runtime::new().unwrap().block_on(async {
        let other = ca.start(|_| Reply::Result(json!("12.1"))).await;
        other.name_as_master(&other);
        let client = client(&ca, &[&frozen, &other]);
        let id = client.start("x", Value::Null, &StartOptions::default()).await.unwrap();
        assert_eq!((id.as_str(), other.calls().len()), ("12.1", 1));
        assert_eq!(frozen.calls()[0].params(), other.calls()[0].params());
    });
}

/// A node that needs 10 s for each call, and one that answers at once and names it as the master.
async fn slow_and_other(ca: &Ca, answer: Value) -> (Stub, Stub) {
    let late = move |_: &RecordedRequest| Reply::Late(Duration::from_secs(10), answer.clone());
    let slow = ca.start(late).await;
    let other = ca.start(|_| Reply::Result(json!("12.1"))).await;
    other.name_as_master(&slow);
    (slow, other)
}

#[tokio::test]
async fn a_slow_master_is_not_left_and_many_calls_share_one_question_a_second() {
    let ca = Ca::new("slow");
    let (slow, other) = slow_and_other(&ca, json!("11.1")).await;
    let client = client(&ca, &[&slow, &other]);
    let begun = Instant::now();
    let mut starts = JoinSet::new();
    for _ in 0..20 {
        let client = client.clone();
        starts.spawn(async move {
            client.start("x", Value::Null, &StartOptions::default()).await.unwrap()
        });
    }
    assert_eq!(starts.join_all().await, ["11.1"; 20]);
    assert_eq!((slow.calls().len(), other.calls().len(), slow.questions()), (20, 0, 0));
    let seconds = usize::try_from(begun.elapsed().as_secs()).unwrap();
    assert!((1..=seconds).contains(&other.questions()), "{} questions", other.questions());
}

#[tokio::test]
async fn another_name_of_a_slow_master_is_not_left() {
    let ca = Ca::new("alias");
    let late = |_: &RecordedRequest| Reply::Late(Duration::from_secs(3), json!("11.1"));
    // With HTTP/2 the question needs no handshake, which a busy machine could make too slow.
    let alias = ca.start_with_alpn(&[b"h2"], late).await;
    let other = ca.start(|_| Reply::Result(json!("12.1"))).await;
    other.name_as_master(&other);
    let client = client(&ca, &[&alias, &other]);
    let id = client.start("x", Value::Null, &StartOptions::default()).await.unwrap();
    assert_eq!((id.as_str(), alias.calls().len(), other.calls().len()), ("11.1", 1, 0));
}

#[tokio::test]
async fn a_wait_and_a_call_that_is_sent_once_do_not_ask_for_the_master() {
    let ca = Ca::new("idle");
    let (slow, other) = slow_and_other(&ca, json!(true)).await;
    let client = client(&ca, &[&slow, &other]);
    let (waited, called) =
        tokio::join!(client.wait("11.1", None), client.call("user_init", json!([]), false));
    assert_eq!((waited.unwrap(), called.unwrap()), (true, json!(true)));
    assert_eq!((slow.questions(), other.questions()), (0, 0));
}

#[tokio::test]
async fn a_job_whose_wait_fails_is_said_to_run_still() {
    let ca = Ca::new("unfinished");
    let unfinished = |_: &RecordedRequest| {
        Reply::Result(json!({"result_code": 5, "result_name": "UNFINISHED",
                             "result_desc": "not yet", "result_jobid": "11.7"}))
    };
    let node = ca.start(switch_after(1, unfinished, |_| Reply::Status(503))).await;
    let client = client_without_retry(&ca, &node.url);
    let error = client.run("x", Value::Null, &StartOptions::default()).await.unwrap_err();
    assert!(matches!(&error, Error::Job(result) if result.result_code == 5), "{error:?}");
    let text = error.to_string();
    assert!(text.starts_with("job 11.7 still runs") && text.contains("cannot wait"), "{text}");
    assert!(error.hint().is_some_and(|hint| hint.contains("do not start it again")));
}
