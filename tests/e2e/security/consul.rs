//! Access matrix for Consul's routes, on the master and at a follower.

use super::principals::{AccessLevel, PrincipalFixture, TestPrincipal};
use serde_json::json;
use std::collections::BTreeSet;
use tiebeam_tests::{Options, TestNode};

/// A method, a path with a body, who is admitted, and the status that they get. All others get 403.
type RouteRow = (&'static str, &'static str, fn(AccessLevel) -> bool, u16);

const ROUTES: [RouteRow; 27] = [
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
    ("PUT", "/v1/kv/locks/a?flags=7", AccessLevel::is_admin, 200),
    ("PUT", "/v1/kv/locks/a?acquire=none", AccessLevel::is_admin, 500),
    ("PUT", "/v1/kv/locks/a?release=none", AccessLevel::is_admin, 200),
    ("GET", "/v1/kv/locks/a", AccessLevel::is_admin, 200),
    ("GET", "/v1/kv/locks/?keys", AccessLevel::is_admin, 200),
    ("DELETE", "/v1/kv/locks/?recurse", AccessLevel::is_admin, 200),
    ("PUT", r#"/v1/txn [{"KV":{"Verb":"get","Key":"shop/port"}}]"#, AccessLevel::is_admin, 200),
    ("PUT", r#"/v1/txn [{"KV":{"Verb":"set","Key":"shop/host"}}]"#, AccessLevel::is_admin, 200),
    ("PUT", r#"/v1/txn [{"KV":{"Verb":"get","Key":"locks/b"}}]"#, AccessLevel::is_admin, 409),
    ("PUT", r#"/v1/session/create {"TTL":"10s"}"#, AccessLevel::is_admin, 200),
    ("PUT", "/v1/session/destroy/none", AccessLevel::is_admin, 200),
    ("PUT", "/v1/session/renew/none", AccessLevel::is_authenticated, 404),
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
            let (path, body) = path.split_once(' ').unwrap_or((path, ""));
            let reply = wire.request(method, path, &person.login, &[], body.as_bytes());
            let reply = reply.expect("an answer");
            let expected = if admits(person.rank) { status } else { 403 };
            if reply.status != expected {
                wrong.push(format!("{} {method} {path}: {}", person.title, reply.status));
            }
        }
    }
    assert!(wrong.is_empty(), "{}", wrong.join("\n"));
    assert_listings(crowd);
    assert_sessions(crowd);
}

#[test]
fn consul_routes_enforce_access_for_every_principal() {
    assert_access(&PrincipalFixture::new(TestNode::start(Options::default())));
}

#[test]
fn a_follower_enforces_the_same_access() {
    assert_access(&PrincipalFixture::via_follower());
}

/// Gives each user a permit for `app/shop/web`, so that the root lists its key.
fn assert_listings(crowd: &PrincipalFixture) {
    let tree = json!({"shop": {"web": {"port": 80}, "web,bank": {"rate": 1}}, "bank": {"rate": 2}});
    crowd.node.output("config_set", json!({"path": "app", "value": tree}));
    let holders =
        crowd.people.iter().filter(|it| it.rank.is_authenticated() && !it.rank.is_admin());
    for user in BTreeSet::from_iter(holders.map(|it| it.user)) {
        let permit = json!({"to": user, "may": ["config_get"], "paths": ["app/shop/web"]});
        crowd.node.output("permit_issue", permit);
    }
    for person in &crowd.people {
        for (path, of_holder, of_admin) in [
            ("?recurse", 200, 200),
            ("?keys", 200, 200),
            ("sh?recurse", 200, 200),
            ("shop/?keys&separator=/", 200, 200),
            ("shop/web,default/?recurse", 404, 404),
            ("shop/web,bank/?recurse", 403, 200),
            ("shop/absent/?recurse", 403, 404),
            ("bank/?keys", 403, 200),
        ] {
            let mut wire = person.connect().expect("a connection");
            let reply = wire.request("GET", &format!("/v1/kv/{path}"), &person.login, &[], b"");
            let reply = reply.expect("an answer");
            let status = match person.rank {
                rank if rank.is_admin() => of_admin,
                rank if rank.is_authenticated() => of_holder,
                _ => 403,
            };
            let shows_bank = reply.status == 200 && reply.text().contains("bank");
            let expected = (status, status == 200 && person.rank.is_admin());
            assert_eq!((reply.status, shows_bank), expected, "{} {path}", person.title);
        }
    }
}

/// The administrators have made sessions, which nobody else may see or renew.
fn assert_sessions(crowd: &PrincipalFixture) {
    let call = |person: &TestPrincipal, method: &str, path: &str| {
        let mut wire = person.connect().expect("a connection");
        let reply = wire.request(method, &format!("/v1/session/{path}"), &person.login, &[], b"{}");
        let reply = reply.expect("an answer");
        (reply.status, reply.text())
    };
    let maker = crowd.people.iter().find(|it| it.rank == AccessLevel::Root).expect("root");
    let mut wire = maker.connect().expect("a connection");
    let made = wire.request("PUT", "/v1/session/create", &maker.login, &[], br#"{"TTL":"1h"}"#);
    let made: serde_json::Value =
        serde_json::from_str(&made.expect("an answer").text()).expect("JSON");
    let id = made["ID"].as_str().expect("an id");
    for person in &crowd.people {
        let status = if person.rank.is_authenticated() { 200 } else { 403 };
        for path in ["list".to_owned(), format!("info/{id}"), "node/none".to_owned()] {
            let (found, text) = call(person, "GET", &path);
            let is_shown = person.rank.is_admin() && path != "node/none";
            assert_eq!((found, text.contains(id)), (status, is_shown), "{} {path}", person.title);
        }
        let status = if person.rank == AccessLevel::Root { 200 } else { 403 };
        assert_eq!(call(person, "PUT", &format!("renew/{id}")).0, status, "{}", person.title);
    }
}
