//! Tests of the non-RPC HTTP endpoints: health probes, metrics, and rejected requests.

use serde_json::json;
use std::io::ErrorKind;
use tiebeam_tests::{Login, Options, Reply, TestNode, Wire};

fn request(node: &TestNode, method: &str, path: &str, headers: &[(&str, &str)]) -> Reply {
    node.connect().request(method, path, &Login::None, headers, b"").expect("an answer")
}

#[test]
fn probes_need_no_login() {
    let node = TestNode::start(Options::default());
    let get = |path: &str| request(&node, "GET", path, &[]);
    let master = get("/master");
    assert_eq!((master.status, master.text()), (200, node.address.ip().to_string()));
    assert!(master.header("content-type").is_some_and(|kind| kind.starts_with("text/plain")));
    assert_eq!(get("/master?info_type=name").text(), "n11");
    assert_eq!((get("/is_master").status, get("/is_master").text()), (200, "true".to_owned()));
    for path in ["/health/live", "/health/ready"] {
        assert_eq!(get(path).status, 200, "{path}");
        assert!(get(path).json().is_object(), "{path}: one JSON object");
        let head = request(&node, "HEAD", path, &[]);
        assert_eq!((head.status, head.body.len()), (200, 0), "{path}");
    }
}

#[test]
fn metrics_require_a_monitor_or_admin_login() {
    let node = TestNode::start(Options::default());
    let watcher = node.create_user("watcher", 1101, "monitor");
    let other = node.create_user("other", 1102, "exausers");
    assert_eq!(node.get(&Login::None, "/metrics").status, 401);
    assert_eq!(node.get(&Login::basic("watcher", "wrong"), "/metrics").status, 401);
    assert_eq!(node.get(&other, "/metrics").status, 403);
    for login in [&watcher, &node.admin()] {
        // `Accept` selects the format and `Content-Type` names it. The samples are the same in
        // both.
        for (accept, label, counter) in [
            ("", "text/plain; version=0.0.4", "# TYPE tiebeam_jobs_total counter"),
            ("text/plain", "text/plain; version=0.0.4", "# TYPE tiebeam_jobs_total counter"),
            (
                "application/openmetrics-text; version=1.0.0,text/plain;q=0.5",
                "application/openmetrics-text; version=1.0.0",
                "# TYPE tiebeam_jobs counter",
            ),
        ] {
            let heads = [("accept", accept)];
            let heads = if accept.is_empty() { &heads[..0] } else { &heads };
            let metrics = node.connect().request("GET", "/metrics", login, heads, b"");
            let metrics = metrics.expect("an answer");
            let header = metrics.headers.iter().find(|(name, _)| name == "content-type");
            assert_eq!(metrics.status, 200);
            assert!(
                header.is_some_and(|(_, value)| value.starts_with(label)),
                "{accept}: {header:?}"
            );
            let text = metrics.text();
            assert!(text.contains(counter), "{accept}: {text}");
            assert!(text.contains("\ntiebeam_jobs_total{outcome=\"ok\"} "), "{accept}: {text}");
        }
    }
}

#[test]
fn the_metrics_listener_serves_only_metrics_and_needs_no_login() {
    let (address, unused) = tiebeam_tests::node::allocate_address_and_dir();
    std::fs::remove_dir(unused).expect("the test's own folder");
    let node = TestNode::start(Options::default().set("metrics.listen", &address.to_string()));
    let mut plain = Wire::plain(address).expect("a connection");
    let metrics = plain.request("GET", "/metrics", &Login::None, &[], b"").expect("an answer");
    assert_eq!(metrics.status, 200);
    let mut plain = Wire::plain(address).expect("a connection");
    let other = plain.request("GET", "/master", &Login::None, &[], b"").expect("an answer");
    assert_eq!(other.status, 404, "nothing else is served there");
    drop(node);
}

#[test]
fn wrong_paths_methods_and_protocols_get_specific_errors() {
    let node = TestNode::start(Options::default());
    assert_eq!(request(&node, "GET", "/nope", &[]).status, 404);
    assert_eq!(request(&node, "POST", "/rpc3", &[]).status, 404);
    for (method, path, allow) in [
        ("GET", "/", "POST"),
        ("PUT", "/rest", "POST"),
        ("DELETE", "/RPC2", "POST"),
        ("POST", "/health/live", "GET, HEAD"),
        ("POST", "/metrics", "GET, HEAD"),
    ] {
        let refused = request(&node, method, path, &[]);
        assert_eq!((refused.status, refused.header("allow")), (405, Some(allow)), "{path}");
    }
    let mut plain = Wire::plain(node.address).expect("a connection");
    let hint = plain.request("POST", "/RPC2", &node.admin(), &[], b"<x/>").expect("an answer");
    assert_eq!(hint.status, 400);
    assert!(hint.text().contains("https://"), "{}", hint.text());
    assert_eq!(hint.text().lines().count(), 1);
}

#[test]
fn a_401_offers_basic_and_bearer_authentication() {
    let node = TestNode::start(Options::default());
    for login in [Login::None, Login::basic("admin", "wrong"), Login::Bearer("tb1.x".into())] {
        let refused = node.connect().request("POST", "/RPC2", &login, &[], b"<methodCall/>");
        let refused = refused.expect("an answer");
        assert_eq!(refused.status, 401);
        let schemes: Vec<&str> = refused
            .headers
            .iter()
            .filter(|(name, _)| name == "www-authenticate")
            .map(|(_, value)| value.as_str())
            .collect();
        assert_eq!(schemes, ["Basic realm=\"tiebeam\", charset=\"UTF-8\"", "Bearer"]);
    }
    // After a refusal the server drains the body, so the connection can be reused.
    let mut wire = node.connect();
    let body = vec![b' '; 100_000];
    let refused = wire.request("POST", "/", &Login::None, &[], &body).expect("an answer");
    assert_eq!(refused.status, 401);
    match wire.request("GET", "/is_master", &Login::None, &[], b"") {
        Ok(reply) => assert_eq!(reply.text(), "true"),
        Err(error) => assert_eq!(error.kind(), ErrorKind::UnexpectedEof, "or it was closed"),
    }
}

#[test]
fn cross_site_browser_requests_are_refused() {
    let node = TestNode::start(Options::default());
    let call = json!({"jsonrpc": "2.0", "id": 1, "method": "job_list"}).to_string();
    let send = |headers: &[(&str, &str)]| {
        let reply = node.connect().request("POST", "/", &node.admin(), headers, call.as_bytes());
        reply.expect("an answer").status
    };
    assert_eq!(send(&[]), 200);
    assert_eq!(send(&[("Origin", "https://evil.example")]), 403);
    assert_eq!(send(&[("Origin", "null")]), 403);
    assert_eq!(send(&[("Sec-Fetch-Site", "cross-site")]), 403);
    assert_eq!(send(&[("Sec-Fetch-Site", "none")]), 200);
    assert_eq!(send(&[("Host", "evil.example")]), 403);
    assert_eq!(send(&[("Host", "n11:20003")]), 200, "a member's name");
}

#[test]
fn the_minimum_tls_version_is_1_2() {
    if !tiebeam_tests::need("tls versions", &["curl", "--version"]) {
        return;
    }
    let node = TestNode::start(Options::default());
    let curl = |options: &[&str]| {
        let mut curl = tiebeam_tests::program::command("curl", &["-s", "-o", "/dev/null"]);
        curl.args(["-w", "%{http_code} %{http_version}", "--cacert"]).arg(&node.ca_file);
        curl.args(options).arg(format!("{}/is_master", node.url));
        tiebeam_tests::run(&mut curl, "").out
    };
    assert_eq!(curl(&["--tlsv1.2", "--tls-max", "1.2"]), "200 2");
    assert_eq!(curl(&["--tlsv1.3"]), "200 2");
    assert_eq!(curl(&["--http1.1"]), "200 1.1");
    assert_eq!(curl(&["--no-alpn", "--http1.0"]), "200 1");
    assert_eq!(curl(&["--tlsv1.0", "--tls-max", "1.1"]), "000 0");
}
