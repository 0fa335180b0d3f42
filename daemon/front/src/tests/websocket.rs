//! Tests of `/ws`: the upgrade, calls, subscriptions and session termination.

use super::client::{RunningFront, admin, read_response, start};
use crate::service_trait::{MasterLocation, WebSocketLoginValidity};
use serde_json::{Value, json};
use soketto::handshake::{Client, ServerResponse};
use std::sync::Arc;
use tiebeam_proto::limits::BODY_BYTES_MAX;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio_rustls::client::TlsStream;
use tokio_util::compat::{Compat, TokioAsyncReadCompatExt};

type Io = Compat<TlsStream<TcpStream>>;

struct Session {
    sender: soketto::Sender<Io>,
    receiver: soketto::Receiver<Io>,
}

async fn open(running: &RunningFront) -> Session {
    let stream = running.tls_stream("http/1.1", None).await.compat();
    let login = admin();
    let mut client = Client::new(stream, "127.0.0.1", "/ws");
    let headers =
        [soketto::handshake::client::Header { name: "Authorization", value: login.as_bytes() }];
    client.set_headers(&headers);
    match client.handshake().await.unwrap() {
        ServerResponse::Accepted { .. } => {}
        other => panic!("{other:?}"),
    }
    let (sender, receiver) = client.into_builder().finish();
    Session { sender, receiver }
}

impl Session {
    async fn send(&mut self, message: &Value) {
        self.sender.send_text(message.to_string()).await.unwrap();
        self.sender.flush().await.unwrap();
    }

    /// The next message, or `None` if the session was closed.
    async fn next(&mut self) -> Option<Value> {
        let mut message = Vec::new();
        match self.receiver.receive(&mut message).await {
            Ok(soketto::Incoming::Data(_)) => Some(serde_json::from_slice(&message).unwrap()),
            _ => None,
        }
    }
}

fn call(id: Value, method: &str, params: Value) -> Value {
    json!({"jsonrpc": "2.0", "id": id, "method": method, "params": params})
}

fn upgrade_headers(login: &str) -> String {
    format!(
        "Connection: Upgrade\r\nUpgrade: websocket\r\nSec-WebSocket-Version: 13\r\n\
         Sec-WebSocket-Key: dGhlIHNhbXBsZSBub25jZQ==\r\n{login}"
    )
}

#[tokio::test]
async fn the_upgrade_is_checked_like_a_call() {
    let running = start().await;
    let login = format!("Authorization: {}\r\n", admin());
    assert_eq!(running.get("/ws", "").await.status, 401);
    assert_eq!(running.get("/ws", &login).await.status, 400);
    assert_eq!(running.get("/ws", &upgrade_headers("")).await.status, 401);
    let wrong = "Authorization: Bearer x\r\n";
    assert_eq!(running.get("/ws", &upgrade_headers(wrong)).await.status, 401);
    let page = upgrade_headers(&format!("{login}Origin: https://evil.example\r\n"));
    assert_eq!(running.get("/ws", &page).await.status, 403);
    running.double.set_routing(MasterLocation::Master { address: "n12:1".to_owned() });
    let got = running.get("/ws", &upgrade_headers(wrong)).await;
    assert_eq!((got.status, got.headers["location"].as_str()), (302, "wss://n12:1/ws"));
    running.double.set_routing(MasterLocation::NoMaster);
    assert_eq!(running.get("/ws", &upgrade_headers(&login)).await.status, 503);
    running.double.set_routing(MasterLocation::Here);
    let got = running.get("/ws", &upgrade_headers(&login)).await;
    assert_eq!(got.status, 101);
    assert_eq!(got.headers["sec-websocket-accept"], "s3pPLMBiTxaQ9kYGzzhZRbK+xOo=");
}

#[tokio::test]
async fn calls_mean_the_same_as_over_http() {
    let running = start().await;
    let mut session = open(&running).await;
    for id in [json!(1), json!(-1), json!(1.5), Value::Null, json!("x")] {
        session.send(&call(id.clone(), "echo", json!([1]))).await;
        let answer = session.next().await.unwrap();
        assert_eq!((&answer["id"], &answer["result"]["user"]), (&id, &json!("admin")));
    }
    session
        .send(&json!([call(json!(1), "meet", json!([])), call(json!(2), "meet", json!([]))]))
        .await;
    let answer = session.next().await.unwrap();
    assert_eq!((&answer[0]["id"], &answer[1]["id"]), (&json!(1), &json!(2)));
    session.send(&json!({"jsonrpc": "2.0", "method": "echo"})).await;
    session.send(&json!(7)).await;
    assert_eq!(session.next().await.unwrap()["error"]["code"], -32600);
    let facts = running.double.facts.lock().unwrap().clone();
    assert_eq!((&facts["protocol"], &facts["path"]), (&json!("ws"), &json!("/ws")));

    running.double.set_routing(MasterLocation::Master { address: "n12:1".to_owned() });
    session.send(&call(json!(1), "echo", json!([]))).await;
    assert_eq!(session.next().await.unwrap()["error"]["code"], -32005);
    session.send(&call(json!(1), "job_list", json!([]))).await;
    assert_eq!(session.next().await.unwrap()["result"], json!(["node_list"]));
    *running.double.status.lock().unwrap() = WebSocketLoginValidity::Expired;
    session.send(&call(json!(1), "job_list", json!([]))).await;
    assert_eq!(session.next().await.unwrap()["error"]["code"], -32008);
}

#[tokio::test]
async fn a_subscription_answers_then_delivers_until_it_is_ended() {
    let running = start().await;
    let mut session = open(&running).await;
    for id in [json!(1), json!(-1)] {
        session.send(&call(id.clone(), "subscribe", json!([{"jobs": "all"}]))).await;
        let answer = session.next().await.unwrap();
        assert_eq!(answer["id"], id);
        let subscription = answer["result"].clone();
        let first = session.next().await.unwrap();
        assert_eq!(first["method"], "event");
        assert_eq!(first["params"]["subscription"], subscription);
        assert_eq!(first["params"]["result"]["filter"], json!({"jobs": "all"}));
        assert_eq!(session.next().await.unwrap()["params"]["result"]["cursor"], "8.0");
        for expected in [true, false] {
            session.send(&call(json!(2), "unsubscribe", json!([subscription]))).await;
            assert_eq!(session.next().await.unwrap()["result"], expected);
        }
    }
    session.send(&call(json!(3), "subscribe", json!({"filter": {"jobs": "none"}}))).await;
    let answer = session.next().await.unwrap();
    assert_eq!((&answer["id"], &answer["error"]["code"]), (&json!(3), &json!(-32602)));
}

#[tokio::test]
async fn a_session_closes_on_drain_and_on_login_revocation() {
    let running = start().await;
    let mut session = open(&running).await;
    session.send(&call(json!(1), "job_wait", json!([]))).await;
    running.double.open.notified().await;
    let front = Arc::clone(&running.front);
    let draining = tokio::spawn(async move { front.shut_down_gracefully().await });
    assert_eq!(session.next().await.unwrap()["result"], false);
    assert_eq!(session.next().await, None);
    draining.await.unwrap();

    let running = start().await;
    let mut session = open(&running).await;
    session.send(&call(json!(1), "subscribe", json!([{}]))).await;
    assert!(session.next().await.is_some());
    session.send(&call(json!("wait"), "job_wait", json!([]))).await;
    running.double.open.notified().await;
    running.double.revoked.cancel();
    let mut answers = Vec::new();
    while let Some(message) = session.next().await {
        answers.push(message);
    }
    let waited = answers.iter().find(|message| message["id"] == "wait").unwrap();
    assert_eq!(waited["result"], false);
}

#[tokio::test]
async fn a_subscription_reports_an_expired_login() {
    let running = start().await;
    let mut session = open(&running).await;
    *running.double.status.lock().unwrap() = WebSocketLoginValidity::Expired;
    session.send(&call(json!(1), "subscribe", json!([{}]))).await;
    assert_eq!(session.next().await.unwrap()["error"]["code"], -32008);
    running.double.expire_at_event();
    session.send(&call(json!(1), "subscribe", json!([{}]))).await;
    assert!(session.next().await.unwrap()["result"].is_number());
    let ended = session.next().await.unwrap();
    assert_eq!(ended["params"]["error"]["code"], -32008);
}

#[tokio::test]
async fn an_oversized_message_gets_an_error() {
    let running = start().await;
    let mut stream = running.tls_stream("http/1.1", None).await;
    let headers = upgrade_headers(&format!("Authorization: {}\r\n", admin()));
    let request = format!("GET /ws HTTP/1.1\r\nHost: 127.0.0.1\r\n{headers}\r\n");
    stream.write_all(request.as_bytes()).await.unwrap();
    assert_eq!(read_response(&mut stream).await.status, 101);
    // Send only the header of a masked text frame, because the server checks just its length.
    let mut head = vec![0x81, 0xff];
    head.extend((BODY_BYTES_MAX as u64 + 1).to_be_bytes());
    head.extend([0; 4]);
    stream.write_all(&head).await.unwrap();
    let mut answer = Vec::new();
    while !String::from_utf8_lossy(&answer).contains("-32009") {
        assert_ne!(stream.read_buf(&mut answer).await.unwrap(), 0, "closed without a word");
    }
}
