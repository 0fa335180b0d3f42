//! Access matrix for Consul's routes, on the master and at a follower.

use super::principals::{AccessLevel, PrincipalFixture};
use serde_json::json;
use tiebeam_tests::{Options, TestNode};

/// A method, a path, who is admitted, and the status that they get. All others get 403.
type RouteRow = (&'static str, &'static str, fn(AccessLevel) -> bool, u16);

const ROUTES: [RouteRow; 15] = [
    ("GET", "/v1/kv/shop/port", AccessLevel::is_admin, 200),
    ("GET", "/v1/kv/shop/port?raw&stale", AccessLevel::is_admin, 200),
    ("GET", "/v1/kv/shop/port?index=1&wait=1ms", AccessLevel::is_admin, 200),
    ("GET", "/v1/kv/shop/absent", AccessLevel::is_admin, 404),
    ("GET", "/v1/kv/sho?recurse", AccessLevel::is_admin, 200),
    ("GET", "/v1/kv/?keys", AccessLevel::is_admin, 200),
    ("PUT", "/v1/kv/own/first", AccessLevel::is_admin, 200),
    ("PUT", "/v1/kv/own/second?cas=0", AccessLevel::is_admin, 200),
    ("PUT", "/v1/kv/own/folder/", AccessLevel::is_admin, 200),
    ("DELETE", "/v1/kv/own/first", AccessLevel::is_admin, 200),
    ("DELETE", "/v1/kv/own/absent", AccessLevel::is_admin, 200),
    ("DELETE", "/v1/kv/own?recurse", AccessLevel::is_admin, 200),
    ("GET", "/v1/agent/self", AccessLevel::is_authenticated, 200),
    ("GET", "/v1/status/leader", |_| true, 200),
    ("GET", "/v1/status/peers", AccessLevel::is_authenticated, 200),
];

fn assert_access(crowd: &PrincipalFixture) {
    crowd.node.output("config_set", json!({"path": "app/shop/port", "value": 8080}));
    let mut wrong = Vec::new();
    for person in &crowd.people {
        for (method, path, admits, status) in ROUTES {
            let mut wire = person.connect().expect("a connection");
            let reply = wire.request(method, path, &person.login, &[], b"").expect("an answer");
            let expected = if admits(person.rank) { status } else { 403 };
            if reply.status != expected {
                wrong.push(format!("{} {method} {path}: {}", person.title, reply.status));
            }
        }
    }
    assert!(wrong.is_empty(), "{}", wrong.join("\n"));
}

#[test]
fn consul_routes_enforce_access_for_every_principal() {
    assert_access(&PrincipalFixture::new(TestNode::start(Options::default())));
}

#[test]
fn a_follower_enforces_the_same_access() {
    assert_access(&PrincipalFixture::via_follower());
}
