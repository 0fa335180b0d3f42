//! The security table of HTTP: every door × every person.

use super::principals::{Crowd, Rank};
use serde_json::json;
use std::fmt::Write;
use tiebeam_tests::raw_connection::RawEndpoint;
use tiebeam_tests::tls::Certificate;
use tiebeam_tests::{Login, Options, TestNode};

/// A door of HTTP, and the status for somebody in and somebody out.
struct HttpEndpoint {
    method: &'static str,
    path: &'static str,
    status: fn(Rank) -> u16,
}

/// Only with a good login; 200 then.
fn login(rank: Rank) -> u16 {
    match rank {
        Rank::NoLogin | Rank::BadLogin => 401,
        Rank::Stranger => 403,
        _ => 200,
    }
}

/// As [`login`], but what is asked for is a WebSocket.
fn no_upgrade(rank: Rank) -> u16 {
    match login(rank) {
        200 => 400,
        status => status,
    }
}

/// For administrators and monitors.
fn monitoring(rank: Rank) -> u16 {
    match rank {
        Rank::Plain | Rank::Auditor => 403,
        rank => login(rank),
    }
}

/// Whoever is let through learns that there is no such device or job.
const fn missing(status: u16) -> u16 {
    if status == 200 { 404 } else { status }
}

/// An act on a device that does not exist.
fn acting(rank: Rank) -> u16 {
    if rank == Rank::Monitor { 403 } else { looking(rank) }
}

/// A look at a device that does not exist.
fn looking(rank: Rank) -> u16 {
    missing(monitoring(rank))
}

const ENDPOINTS: [HttpEndpoint; 34] = [
    HttpEndpoint { method: "POST", path: "/", status: login },
    HttpEndpoint { method: "POST", path: "/rpc2", status: login },
    HttpEndpoint { method: "POST", path: "/RPC2", status: login },
    HttpEndpoint { method: "POST", path: "/rpc", status: login },
    HttpEndpoint { method: "POST", path: "/rest", status: login },
    HttpEndpoint { method: "GET", path: "/metrics", status: monitoring },
    HttpEndpoint { method: "GET", path: "/api/v1/status", status: monitoring },
    HttpEndpoint { method: "GET", path: "/api/v1/group-list", status: monitoring },
    HttpEndpoint { method: "GET", path: "/api/v1/openapi.json", status: login },
    HttpEndpoint { method: "POST", path: "/api/v1/status", status: |_| 405 },
    HttpEndpoint {
        method: "POST",
        path: "/api/v1/jobs?tc_worker_id=a&task_name=ping",
        status: looking,
    },
    HttpEndpoint {
        method: "POST",
        path: "/api/v1/jobs?tc_worker_id=a&task_name=ipmi_on",
        status: acting,
    },
    HttpEndpoint { method: "POST", path: "/api/v1/reboot?h=a", status: acting },
    HttpEndpoint { method: "POST", path: "/api/v2/reboot?h=a", status: acting },
    HttpEndpoint { method: "POST", path: "/api/v1/advice?h=a&rule=b", status: looking },
    HttpEndpoint {
        method: "DELETE",
        path: "/api/v1/jobs/11.9999",
        status: |rank| missing(login(rank)),
    },
    HttpEndpoint { method: "GET", path: "/api/v1/reboot?h=a", status: |_| 405 },
    HttpEndpoint { method: "GET", path: "/master", status: |_| 200 },
    HttpEndpoint { method: "GET", path: "/master?info_type=name", status: |_| 200 },
    HttpEndpoint { method: "GET", path: "/is_master", status: |_| 200 },
    HttpEndpoint { method: "GET", path: "/health/live", status: |_| 200 },
    HttpEndpoint { method: "GET", path: "/health/ready", status: |_| 200 },
    // Open to everybody: what opens it is a token in the body, and a call is none.
    HttpEndpoint { method: "POST", path: "/join", status: |_| 400 },
    HttpEndpoint { method: "GET", path: "/join", status: |_| 405 },
    HttpEndpoint { method: "GET", path: "/ws", status: no_upgrade },
    HttpEndpoint { method: "GET", path: "/", status: |_| 405 },
    HttpEndpoint { method: "GET", path: "/rest", status: |_| 405 },
    HttpEndpoint { method: "PUT", path: "/rpc2", status: |_| 405 },
    HttpEndpoint { method: "POST", path: "/metrics", status: |_| 405 },
    HttpEndpoint { method: "POST", path: "/ws", status: |_| 405 },
    HttpEndpoint { method: "POST", path: "/master", status: |_| 405 },
    HttpEndpoint { method: "GET", path: "/health", status: |_| 404 },
    HttpEndpoint { method: "GET", path: "/../keys/ca.key", status: |_| 404 },
    HttpEndpoint { method: "POST", path: "/RPC", status: |_| 404 },
];

#[test]
fn every_http_endpoint_for_every_principal() {
    let crowd = Crowd::gather(TestNode::start(Options::default()));
    let body = json!({"jsonrpc": "2.0", "id": 1, "method": "job_list"}).to_string();
    let mut wrong = Vec::new();
    for person in &crowd.people {
        let mut line = format!("{:>11} ", person.title);
        for HttpEndpoint { method, path, status } in &ENDPOINTS {
            let mut wire = person.connect().expect("a connection");
            let body = if path.starts_with("/api/") { "" } else { &body };
            let reply = wire.request(method, path, &person.login, &[], body.as_bytes());
            let reply = reply.expect("an answer");
            let _ = write!(line, " {}", reply.status);
            if reply.status != status(person.rank) {
                wrong.push(format!("{} {method} {path}: {}", person.title, reply.status));
            }
            if reply.status == 401 {
                let shown = reply.header("www-authenticate").unwrap_or_default();
                assert!(shown.contains("Basic realm=\"tiebeam\""), "{shown}");
                assert!(reply.text().len() < 200, "a 401 tells nothing: {}", reply.text());
            }
        }
        println!("{line}");
    }
    assert!(wrong.is_empty(), "{}", wrong.join("\n"));
    peers_only(&crowd.node);
}

/// The protocol of the members is for members: without a certificate, and with a user's, the
/// connection ends before anything is answered.
fn peers_only(node: &TestNode) {
    let (chain, key) = super::principals::user_certificate(node, "u_exausers");
    for own in [None, Some(Certificate { chain: &chain, key: &key })] {
        let endpoint =
            RawEndpoint::new(node.address, &node.ca_file, "tiebeam-peer/1", own).expect("a door");
        let answered = endpoint.open().and_then(|mut wire| {
            wire.request("POST", "/", &node.admin(), &[], b"{}").map(|reply| reply.status)
        });
        assert!(answered.is_err(), "{answered:?}");
    }
    assert!(node.call(&Login::None, "user_login", json!(["admin", node.password])).is_ok());
}
