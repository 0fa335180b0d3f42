//! Tests of the event stream.

use crate::calls::client;
use crate::stub::{Ca, Reply, Stub};
use futures_util::StreamExt;
use serde_json::{Value, json};
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Mutex};
use tiebeam::{Error, ErrorCode, EventFilter, EventStream};

/// A stream from a node that gives these replies in turn, and then only errors.
async fn scripted(replies: Vec<Reply>) -> (Stub, EventStream) {
    let ca = Ca::new("events");
    let replies = Mutex::new(replies.into_iter());
    let node =
        ca.start(move |_| replies.lock().unwrap().next().unwrap_or(Reply::Status(500))).await;
    let events = client(&ca, &[&node]).events(EventFilter::default());
    (node, events)
}

fn stage(cursor: &str) -> Value {
    json!({"cursor": cursor, "kind": "stage", "job": "11.2"})
}

fn invalid() -> Reply {
    Reply::Error(json!({"code": -32602, "message": "invalid arguments"}))
}

#[tokio::test]
async fn each_poll_goes_on_from_the_last_answer_and_is_repeated_if_lost() {
    let (node, mut events) = scripted(vec![
        Reply::Result(json!([{"cursor": "1.0", "progress": "1.4"}])),
        Reply::Disconnect,
        Reply::Status(503),
        Reply::Result(json!([stage("2.0"), {"cursor": "5.0", "progress": "2.0"}])),
        Reply::Result(json!([{"kind": "progress"}, {"cursor": "5.0", "progress": "2.1"}])),
    ])
    .await;
    assert_eq!(events.next().await.unwrap().value, stage("2.0"));
    assert_eq!(events.cursor(), Some("2.0"));
    assert_eq!(events.next().await.unwrap().kind, "progress");
    let polls = Value::from_iter(node.calls().iter().map(|call| call.params().clone()));
    let first = json!({"jobs": "mine", "since": "1.0", "progress": "1.4"});
    let second = json!({"jobs": "mine", "since": "5.0", "progress": "2.0"});
    let start = json!({"jobs": "mine"});
    assert_eq!(polls, json!([[start, 0], [first, 25], [first, 1], [first, 1], [second, 25]]));
}

#[tokio::test]
async fn a_wrong_filter_is_an_error() {
    let (_node, mut events) = scripted(vec![invalid()]).await;
    assert_eq!(events.next().await.unwrap_err().code(), Some(ErrorCode::InvalidArguments));
}

#[tokio::test]
async fn a_daemon_that_lacks_the_method_needs_an_upgrade() {
    let unknown = Reply::Error(json!({"code": -32601, "message": "no method"}));
    let (node, mut events) = scripted(vec![unknown]).await;
    let Err(Error::Rpc(error)) = events.next().await else { panic!("no refusal") };
    assert!(error.hint.unwrap().ends_with("upgrade the cluster"));
    assert_eq!(node.calls().len(), 1);
}

#[tokio::test]
async fn a_futures_stream_goes_on_after_a_gap() {
    let answer = json!([{"gap": {"from": "1.0", "to": "7.0"}}, stage("7.0"), {"cursor": "7.0"}]);
    let (_node, events) = scripted(vec![Reply::Result(answer)]).await;
    let items = events.into_stream().take(2).collect::<Vec<_>>().await;
    assert!(matches!(items[..], [Err(Error::EventGap { .. }), Ok(_)]), "{items:?}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn cancelling_next_loses_no_events() {
    let ca = Ca::new("given-up");
    let polls = AtomicUsize::new(0);
    let asked = Arc::new(tokio::sync::Notify::new());
    let (go_on, waits) = std::sync::mpsc::channel::<()>();
    let is_asked = asked.clone();
    let waits = Mutex::new(waits);
    let member = ca
        .start(move |_| {
            let number = polls.fetch_add(1, Ordering::SeqCst) + 1;
            is_asked.notify_one();
            let _ = waits.lock().unwrap().recv();
            Reply::Result(json!([{"cursor": format!("{number}.0"), "kind": "stage"}]))
        })
        .await;
    let mut events = client(&ca, &[&member]).events(EventFilter::default());
    tokio::select! {
        event = events.next() => panic!("there is none yet: {event:?}"),
        () = asked.notified() => {}
    }
    drop(go_on);
    assert_eq!(events.next().await.unwrap().cursor.as_deref(), Some("1.0"));
}
