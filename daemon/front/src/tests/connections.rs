//! Tests of connections: plain HTTP, limits, certificate rotation, the unix socket and draining.

use super::client::{FrontTestCa, admin, read_response, start, start_with_timers};
use crate::http_connection::HttpConnectionTimeouts;
use crate::listener::tls_config::ClientCertMode;
use crate::listener::tls_handshake::PeerConnectionHandler;
use std::net::SocketAddr;
use std::os::unix::fs::PermissionsExt;
use std::sync::Arc;
use std::time::Duration;
use tiebeam_proto::limits::{CALL_BYTES_MAX, CALL_BYTES_UNVERIFIED};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpStream, UnixStream};
use tokio::sync::mpsc::{Sender, channel};
use tokio_rustls::StartHandshake;
use tokio_rustls::server::TlsStream;

const ECHO: &str = r#"{"jsonrpc":"2.0","id":1,"method":"echo"}"#;

fn request(body: &str) -> String {
    format!(
        "POST /rpc2 HTTP/1.1\r\nHost: 127.0.0.1\r\nAuthorization: {}\r\n\
         Content-Length: {}\r\n\r\n{body}",
        admin(),
        body.len()
    )
}

#[tokio::test]
async fn plain_http_gets_400_with_an_https_hint() {
    let running = start().await;
    let mut stream = TcpStream::connect(running.address).await.unwrap();
    stream.write_all(request(ECHO).as_bytes()).await.unwrap();
    let got = read_response(&mut stream).await;
    assert_eq!(got.status, 400);
    assert!(got.body.contains("https://"), "{}", got.body);
    assert_eq!(stream.read(&mut [0]).await.unwrap(), 0);
    assert!(running.double.started_methods().is_empty());
}

#[tokio::test]
async fn a_peer_on_the_client_listener_gets_an_alert() {
    let running = start().await;
    let error = running.try_tls_stream("tiebeam-peer/1", None).await.unwrap_err();
    assert!(error.to_string().to_lowercase().contains("protocol"), "{error}");
}

/// Completes a peer's TLS handshake with a separate server config. It skips the peer greeting.
struct TestAcceptor {
    config: Arc<rustls::ServerConfig>,
    entered: Sender<TlsStream<TcpStream>>,
}

impl PeerConnectionHandler for TestAcceptor {
    fn accept(&self, hello: StartHandshake<TcpStream>, _address: SocketAddr) {
        let config = Arc::clone(&self.config);
        let entered = self.entered.clone();
        tokio::spawn(async move {
            let stream = hello.into_stream(config).await.unwrap();
            entered.send(stream).await.unwrap();
        });
    }
}

#[tokio::test]
async fn peers_are_accepted_when_all_client_slots_are_taken() {
    let running = start().await;
    let (entered, mut peers) = channel(1);
    let config = running.server_config("tiebeam-peer/1");
    running.front.set_peer_acceptor(Arc::new(TestAcceptor { config, entered }));
    let mut client = running.tls_stream("http/1.1", None).await;
    let mut slots = Vec::new();
    while let Some(slot) = running.front.shared.admission.try_acquire_connection() {
        slots.push(slot);
    }
    let mut peer = running.tls_stream("tiebeam-peer/1", None).await;
    let mut inside = peers.recv().await.unwrap();
    // A connected client is still served. A new client is rejected at its ClientHello.
    client.write_all(request(ECHO).as_bytes()).await.unwrap();
    assert_eq!(read_response(&mut client).await.status, 200);
    assert!(running.try_tls_stream("http/1.1", None).await.is_err());
    drop(slots);
    let mut late = running.tls_stream("h2", None).await;
    late.write_all(b"x").await.unwrap();
    // Peers use no client slots, and the drain does not wait for them.
    assert_eq!(running.front.connections_open(), 2);
    drop((client, late));
    running.front.shut_down_gracefully().await;
    peer.write_all(b"on").await.unwrap();
    let mut received = [0; 2];
    inside.read_exact(&mut received).await.unwrap();
    assert_eq!(&received, b"on");
}

const SOON: Duration = Duration::from_millis(50);
const NEVER: Duration = Duration::from_secs(3600);

#[tokio::test]
async fn slow_request_headers_close_the_connection() {
    let timers = HttpConnectionTimeouts { head: SOON, idle: NEVER };
    let running = start_with_timers(ClientCertMode::None, timers).await;
    let mut reused = running.tls_stream("http/1.1", None).await;
    reused.write_all(request(ECHO).as_bytes()).await.unwrap();
    assert_eq!(read_response(&mut reused).await.status, 200);
    let mut slow = running.tls_stream("http/1.1", None).await;
    slow.write_all(b"POST / HTTP/1.1\r\nHo").await.unwrap();
    assert!(matches!(slow.read(&mut [0; 99]).await, Ok(0) | Err(_)));
    // The header timeout does not run between requests.
    reused.write_all(request(ECHO).as_bytes()).await.unwrap();
    assert_eq!(read_response(&mut reused).await.status, 200);
}

#[tokio::test]
async fn an_idle_connection_is_closed_and_one_with_an_open_request_is_not() {
    let timers = HttpConnectionTimeouts { head: NEVER, idle: SOON };
    let running = start_with_timers(ClientCertMode::None, timers).await;
    let mut waiting = running.tls_stream("http/1.1", None).await;
    waiting.write_all(request(&ECHO.replace("echo", "job_wait")).as_bytes()).await.unwrap();
    running.double.open.notified().await;
    let mut idle = running.tls_stream("http/1.1", None).await;
    idle.write_all(request(ECHO).as_bytes()).await.unwrap();
    assert_eq!(read_response(&mut idle).await.status, 200);
    assert!(matches!(idle.read(&mut [0; 99]).await, Ok(0) | Err(_)));
    let front = Arc::clone(&running.front);
    let draining = tokio::spawn(async move { front.shut_down_gracefully().await });
    assert_eq!(read_response(&mut waiting).await.json()["result"], false);
    draining.await.unwrap();
}

#[tokio::test]
async fn a_body_over_the_limit_is_413() {
    let running = start().await;
    let long = " ".repeat(CALL_BYTES_MAX + 1);
    assert_eq!(running.post("/", Some(&admin()), &long).await.status, 413);
    let chunked = format!(
        "POST / HTTP/1.1\r\nHost: 127.0.0.1\r\nAuthorization: {}\r\n\
         Transfer-Encoding: chunked\r\n\r\n{:x}\r\n{long}\r\n0\r\n\r\n",
        admin(),
        long.len()
    );
    assert_eq!(running.send(&chunked).await.status, 413);
    let fits = format!("{ECHO}{}", " ".repeat(CALL_BYTES_MAX - ECHO.len()));
    assert_eq!(running.post("/", Some(&admin()), &fits).await.status, 200);
}

#[tokio::test]
async fn a_large_body_is_read_only_after_its_login() {
    let running = start().await;
    let long = format!("{ECHO}{}", " ".repeat(CALL_BYTES_UNVERIFIED));
    for (login, status) in [(admin(), 200), (super::client::basic("admin", "wrong"), 401)] {
        let head = format!("POST / HTTP/1.1\r\nHost: 127.0.0.1\r\nAuthorization: {login}\r\n");
        let chunks = format!("{:x}\r\n{long}\r\n0\r\n\r\n", long.len());
        let chunked = format!("{head}Transfer-Encoding: chunked\r\n\r\n{chunks}");
        assert_eq!(running.send(&chunked).await.status, status);
        let asking =
            format!("{head}Expect: 100-continue\r\nContent-Length: {}\r\n\r\n", long.len());
        let mut stream = running.tls_stream("http/1.1", None).await;
        stream.write_all(asking.as_bytes()).await.unwrap();
        assert_eq!(read_response(&mut stream).await.status, if status == 200 { 100 } else { 401 });
    }
}

#[tokio::test]
async fn an_oversized_body_after_100_continue_is_drained_before_413() {
    let running = start().await;
    let mut stream = running.tls_stream("http/1.1", None).await;
    let head = format!(
        "POST / HTTP/1.1\r\nHost: 127.0.0.1\r\nAuthorization: {}\r\n\
         Expect: 100-continue\r\nTransfer-Encoding: chunked\r\n\r\n",
        admin()
    );
    stream.write_all(head.as_bytes()).await.unwrap();
    assert_eq!(read_response(&mut stream).await.status, 100);
    let long = " ".repeat(CALL_BYTES_MAX + (1 << 20));
    let body = format!("{:x}\r\n{long}\r\n0\r\n\r\n", long.len());
    stream.write_all(body.as_bytes()).await.unwrap();
    stream.flush().await.unwrap();
    assert_eq!(read_response(&mut stream).await.status, 413);
    // The server read the entire body, so the connection stays usable.
    stream.write_all(request(ECHO).as_bytes()).await.unwrap();
    assert_eq!(read_response(&mut stream).await.status, 200);
}

#[tokio::test]
async fn a_new_certificate_leaves_open_connections_alone() {
    let running = start().await;
    let mut open = running.tls_stream("http/1.1", None).await;
    let leaf = |stream: &tokio_rustls::client::TlsStream<TcpStream>| {
        stream.get_ref().1.peer_certificates().unwrap()[0].clone()
    };
    let first = leaf(&open);
    let (chain, key) = running.authority.issue("second", None);
    let second = chain[0].clone();
    running.tls.replace_config(chain, key, &[], ClientCertMode::None).unwrap();
    open.write_all(request(ECHO).as_bytes()).await.unwrap();
    assert_eq!(read_response(&mut open).await.status, 200);
    let new = running.tls_stream("http/1.1", None).await;
    assert_ne!(first, second);
    assert_eq!(leaf(&new), second);

    // Require client certificates. Requiring them without a CA is rejected and changes nothing.
    let ca = [running.authority.certificate.clone()];
    let (chain, key) = running.authority.issue("third", None);
    running.tls.replace_config(chain, key, &ca, ClientCertMode::Required).unwrap();
    let (chain, key) = running.authority.issue("fourth", None);
    assert!(running.tls.replace_config(chain, key, &[], ClientCertMode::Required).is_err());
    let mut bare = running.tls_stream("http/1.1", None).await;
    assert!(bare.read(&mut [0]).await.is_err());
    open.write_all(request(ECHO).as_bytes()).await.unwrap();
    assert_eq!(read_response(&mut open).await.status, 200);
}

#[tokio::test]
async fn a_new_issuer_ends_only_the_connections_that_saw_the_old_one() {
    let mut running = start().await;
    let accepted = TcpStream::connect(running.address).await.unwrap();
    // The listener takes connections in order, so it has accepted the one above after this answer.
    let mut old = running.tls_stream("http/1.1", None).await;
    old.write_all(request(ECHO).as_bytes()).await.unwrap();
    assert!(!read_response(&mut old).await.headers.contains_key("connection"));

    running.authority = FrontTestCa::new("second CA");
    let (chain, key) = running.authority.issue("second", None);
    running.tls.replace_config(chain, key, &[], ClientCertMode::None).unwrap();
    old.write_all(request(ECHO).as_bytes()).await.unwrap();
    assert_eq!(read_response(&mut old).await.headers["connection"], "close");
    let mut new = running.handshake(accepted, "http/1.1", None).await.unwrap();
    for _ in 0..2 {
        new.write_all(request(ECHO).as_bytes()).await.unwrap();
        assert_eq!(read_response(&mut new).await.headers.get("connection"), None);
    }
}

#[tokio::test]
async fn a_join_connection_cannot_bypass_required_client_certificates() {
    let running =
        start_with_timers(ClientCertMode::Required, HttpConnectionTimeouts::default()).await;
    let (chain, key) = running.authority.issue("n11", None);
    running.tls.set_join_certificate_chain(chain, key).unwrap();
    let mut joining = running.tls_stream("tiebeam-join/1", None).await;
    joining.write_all(request(ECHO).as_bytes()).await.unwrap();
    assert_eq!(read_response(&mut joining).await.status, 403);
    // The join request reaches the service double, which rejects all joins.
    joining.write_all(request(ECHO).replace("/rpc2", "/join").as_bytes()).await.unwrap();
    assert_eq!(read_response(&mut joining).await.status, 404);
    assert!(running.double.started_methods().is_empty());

    let ca = [running.authority.certificate.clone()];
    let (chain, key) = running.authority.issue("second", None);
    running.tls.replace_config(chain, key, &ca, ClientCertMode::Optional).unwrap();
    let mut joining = running.tls_stream("tiebeam-join/1", None).await;
    joining.write_all(request(ECHO).as_bytes()).await.unwrap();
    assert_eq!(read_response(&mut joining).await.status, 200);
}

#[tokio::test]
async fn the_unix_socket_knows_its_caller_and_is_never_redirected() {
    let running = start().await;
    let folder = std::env::temp_dir().join(format!("front-{}", std::process::id()));
    std::fs::create_dir_all(&folder).unwrap();
    let path = folder.join("tiebeam.sock");
    drop(std::os::unix::net::UnixListener::bind(&path).unwrap());
    running.front.serve_unix(&path).unwrap();
    let mode = std::fs::metadata(&path).unwrap().permissions().mode();
    assert_eq!(mode & 0o777, 0o660);
    assert!(running.front.serve_unix(&path).is_err(), "it is taken");
    let address = "10.0.0.12:20003".to_owned();
    running.double.set_routing(crate::service_trait::MasterLocation::Master { address });
    let mut stream = UnixStream::connect(&path).await.unwrap();
    let length = ECHO.len();
    let request = format!("POST / HTTP/1.1\r\nHost: any\r\nContent-Length: {length}\r\n\r\n{ECHO}");
    stream.write_all(request.as_bytes()).await.unwrap();
    let got = read_response(&mut stream).await;
    assert_eq!(got.json()["result"]["user"], "root");
    let facts = running.double.facts.lock().unwrap().clone();
    let uid = rustix::process::getuid().as_raw();
    assert_eq!(facts["peer"], format!("unix:11:{uid}:{}", std::process::id()));
    assert!(facts.get("tls").is_none());
    running.front.shut_down_gracefully().await;
    assert!(!path.exists());
    std::fs::remove_dir(&folder).unwrap();
}

#[tokio::test]
async fn draining_answers_open_requests_and_closes_idle_connections() {
    let running = start().await;
    let mut waiting = running.tls_stream("http/1.1", None).await;
    waiting.write_all(request(&ECHO.replace("echo", "job_wait")).as_bytes()).await.unwrap();
    let mut idle = running.tls_stream("http/1.1", None).await;
    idle.write_all(request(ECHO).as_bytes()).await.unwrap();
    assert_eq!(read_response(&mut idle).await.status, 200);
    let mut h2 = running.h2().await;
    running.double.open.notified().await;
    let body = ECHO.replace("echo", "job_wait").into_bytes();
    let h2_answer = h2.send_request(running.h2_post("/", Some(&admin()), body));
    let h2_answer = tokio::spawn(h2_answer);
    running.double.open.notified().await;

    let front = Arc::clone(&running.front);
    let draining = tokio::spawn(async move { front.shut_down_gracefully().await });
    let got = read_response(&mut waiting).await;
    assert_eq!(got.json()["result"], false);
    assert_eq!(got.headers["connection"], "close");
    let h2_answer = h2_answer.await.unwrap().unwrap();
    assert_eq!(super::client::collect(h2_answer).await.0, 200);
    assert!(matches!(idle.read(&mut [0]).await, Ok(0) | Err(_)));
    draining.await.unwrap();
    assert!(TcpStream::connect(running.address).await.is_err());
    assert_eq!(running.front.connections_open(), 0);
}
