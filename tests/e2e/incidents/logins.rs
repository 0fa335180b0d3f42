//! Incidents with failed logins: a few hidden among thousands, and repeated failures before a
//! change.

use super::{
    IncidentRng, change_value, fail_to_log_in, options, wait_for_facts, wall_now, what_happened,
};
use serde_json::json;
use std::net::SocketAddr;
use tiebeam_tests::cluster::TestCluster;
use tiebeam_tests::{Login, TestNode, Wire};
use tokio::net::{TcpListener, TcpSocket};

/// Exceeds the number of sources that get individual records per minute.
const SOURCES: u8 = 125;
const FAILURES_OF_A_SOURCE: u64 = 80;

/// Passes connections on to the node, each from another loopback address.
async fn relay(listener: TcpListener, node: SocketAddr) -> std::io::Result<()> {
    for source in 1..=SOURCES {
        let mut near = listener.accept().await?.0;
        let socket = TcpSocket::new_v4()?;
        socket.bind(([127, 0, 99, source], 0).into())?;
        let mut far = socket.connect(node).await?;
        near.set_nodelay(true).and(far.set_nodelay(true))?;
        tokio::spawn(async move { tokio::io::copy_bidirectional(&mut near, &mut far).await });
    }
    Ok(())
}

/// Simulates many machines that keep using a revoked token. Unlike wrong passwords, this costs the
/// node no hashing.
fn ten_thousand_failures(node: &TestNode, user: &str) {
    let Login::Basic(_, password) = node.create_user(user, 2001, "exausers") else {
        unreachable!()
    };
    let made = node.call(&Login::None, "user_login", json!([user, password])).expect("a token");
    let token = Login::Bearer(made["token"].as_str().expect("text").to_owned());
    assert_eq!(node.call(&token, "user_logout", json!([made["token"]])), Ok(json!(true)));
    let runtime = tokio::runtime::Runtime::new().expect("a runtime");
    let listener = runtime.block_on(TcpListener::bind((node.address.ip(), 0))).expect("a port");
    let address = listener.local_addr().expect("it is bound");
    runtime.spawn(relay(listener, node.address));
    for _ in 0..SOURCES {
        let mut wire = Wire::tls(address, &node.ca_file, None).expect("a connection");
        for _ in 0..FAILURES_OF_A_SOURCE {
            let reply = wire.request("GET", "/metrics", &token, &[], b"");
            assert_eq!(reply.expect("an answer").status, 401);
        }
    }
}

#[test]
fn repeated_login_failures_are_listed_before_a_later_change() {
    let mut seed = IncidentRng::new(11);
    let mut cluster = TestCluster::start(1, &options());
    let ([who, ..], count) = (seed.user_names(), 2 + seed.below(2));
    (0..count).for_each(|_| fail_to_log_in(&cluster.nodes[0], who));
    let id = change_value(&cluster, "after");
    let until = wall_now();
    cluster.nodes[0].restart();
    wait_for_facts(&cluster, json!({}), &[&["n11", "started", "it had been stopped"]]);
    let answer = what_happened(&cluster, json!({"until": until}));
    answer.assert_first_line(&["admin set app/step to after", &id]);
    answer.assert_any_line(&[&format!("{count} failed logins as {who} from 127.")]);
    assert_eq!(answer.rows.last().expect("rows")["job"], id, "{answer}");
}

mod long {
    use super::*;

    #[test]
    fn failures_as_root_are_found_among_ten_thousand_others() {
        let mut seed = IncidentRng::new(10);
        let mut cluster = TestCluster::start(1, &options());
        let node = &cluster.nodes[0];
        ten_thousand_failures(node, seed.user_names()[0]);
        std::thread::scope(|scope| {
            for _ in 0..37 {
                scope.spawn(|| fail_to_log_in(node, "root"));
            }
        });
        let period = json!({"until": wall_now(), "limit": 1000});
        // A stopping node reports its failure counts immediately.
        cluster.nodes[0].restart();
        wait_for_facts(&cluster, json!({}), &[&["n11", "started", "it had been stopped"]]);
        let answer = what_happened(&cluster, period);
        assert_eq!(answer.count(&["", "login_failed"]) + answer.count(&["", "suppressed"]), 10_037);
        assert_eq!(answer.count(&["root", "login_failed"]), 37, "{:?}", answer.answers);
        answer.assert_first_line(&["37 failed logins as root"]);
        answer.assert_any_line(&["The history has 1 change, 37 failed logins as root"]);
    }
}
