//! Slow clients. All cases run concurrently, so the test takes only as long as the longest timeout,
//! 30 s for a body.

use super::{assert_healthy, endpoint, start_node};
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use std::io::{Read, Write};
use std::time::{Duration, Instant};
use tiebeam_tests::raw_connection::RawEndpoint;

/// Test timeout, far longer than any server timeout under test.
const PATIENCE: Duration = Duration::from_secs(60);
/// The server's timeouts for headers and bodies. No connection may close much earlier.
const HEAD_TIMEOUT: Duration = Duration::from_secs(10);
const BODY_TIMEOUT: Duration = Duration::from_secs(30);
/// Tolerance for a timeout that appears to fire early.
const TOLERANCE: Duration = Duration::from_millis(500);

/// Sends request headers that never end, either stalling or trickling byte by byte.
fn slow_head(endpoint: &RawEndpoint, by_byte: bool) {
    let began = Instant::now();
    let mut wire = endpoint.open().expect("a connection");
    let head = b"POST /rpc2 HTTP/1.1\r\nHost: n11\r\nX-Slow: ";
    wire.send_raw(head).expect("it is open");
    while by_byte && began.elapsed() < PATIENCE {
        std::thread::sleep(Duration::from_millis(700));
        if wire.send_raw(b"a").is_err() {
            break;
        }
    }
    assert!(wire.wait_for_close(), "a head that does not end is closed");
    assert!(began.elapsed() >= HEAD_TIMEOUT - TOLERANCE && began.elapsed() < PATIENCE);
}

/// Sends a body that never ends, and expects an error response or a closed connection.
fn slow_body(endpoint: &RawEndpoint, password: &str, with_login: bool) {
    let began = Instant::now();
    let mut wire = endpoint.open().expect("a connection");
    let line = match with_login {
        true => {
            format!("Authorization: Basic {}\r\n", STANDARD.encode(format!("admin:{password}")))
        }
        false => String::new(),
    };
    let head = format!("POST / HTTP/1.1\r\nHost: n11\r\n{line}Content-Length: 1000\r\n\r\n{{");
    wire.send_raw(head.as_bytes()).expect("it is open");
    match wire.read_reply() {
        Ok(reply) => assert!([400, 401, 408].contains(&reply.status), "{}", reply.status),
        Err(error) => assert_ne!(error.kind(), std::io::ErrorKind::WouldBlock, "{error}"),
    }
    assert!(began.elapsed() < PATIENCE);
    assert!(!with_login || began.elapsed() >= BODY_TIMEOUT - TOLERANCE);
}

/// Stalls before or during the TLS handshake, and expects the server to close the connection.
fn slow_handshake(endpoint: &RawEndpoint, first: &[u8]) {
    let began = Instant::now();
    let mut tcp = endpoint.tcp().expect("a connection");
    tcp.write_all(first).expect("it is open");
    let mut rest = Vec::new();
    let ended = tcp.read_to_end(&mut rest);
    let waits =
        |kind| matches!(kind, std::io::ErrorKind::WouldBlock | std::io::ErrorKind::TimedOut);
    assert!(!ended.is_err_and(|error| waits(error.kind())), "a silent client is closed");
    assert!(began.elapsed() >= HEAD_TIMEOUT - TOLERANCE && began.elapsed() < PATIENCE);
}

#[test]
fn slow_clients_are_disconnected_while_others_are_served() {
    let mut node = start_node();
    let endpoint = endpoint(&node).with_timeout(PATIENCE);
    std::thread::scope(|scope| {
        let node = &node;
        let endpoint = &endpoint;
        for _ in 0..4 {
            scope.spawn(|| slow_head(endpoint, false));
            scope.spawn(|| slow_head(endpoint, true));
            scope.spawn(|| slow_body(endpoint, &node.password, true));
            scope.spawn(|| slow_body(endpoint, &node.password, false));
            scope.spawn(|| slow_handshake(endpoint, b""));
            scope.spawn(|| slow_handshake(endpoint, &[0x16, 3, 1]));
        }
        std::thread::sleep(Duration::from_secs(1));
        let state = node.call(&node.admin(), "user_state", serde_json::json!([]));
        assert_eq!(state.expect("others are served")["user"], "admin");
    });
    assert_healthy(&mut node);
}
