//! Tests that node certificates are renewed automatically, even after they have expired.

use serde_json::json;
use std::fs::read_to_string;
use tiebeam_testkit::eventually;
use tiebeam_tests::cluster::TestCluster;
use tiebeam_tests::{Options, TestNode};
use tiebeamd::local::ca::{self, CertificateAuthority};
use tiebeamd::local::cert_parsing::{CertSummary, summaries_from_pem};
use tiebeamd::local::node_identity::NodeIdentity;
use tiebeamd::local::secret_wrapper::Secret;
use tiebeamd::local::wall_clock::wall_now as now;

const DAY_US: i64 = 86_400 * 1_000_000;

fn certificate(node: &TestNode) -> CertSummary {
    let pem = ca::read_certificate(&node.data, ca::NODE_CERTIFICATE).expect("it is there");
    summaries_from_pem(&pem).expect("a certificate").remove(0)
}

/// Gives a stopped node a certificate that was issued `days` days ago.
fn backdate(cluster: &TestCluster, at: usize, days: i64) -> CertSummary {
    let node = &cluster.nodes[at];
    let secret = |node: &TestNode, name: &str| {
        Secret::new(read_to_string(node.data.join("keys").join(name)).expect("a key"))
    };
    let authority = read_to_string(&node.ca_file).expect("the authority's certificate");
    let authority = CertificateAuthority::new(&authority, &secret(&cluster.nodes[0], "ca.key"));
    let identity = NodeIdentity::read(&node.data).expect("an identity");
    let key = ca::derive_public_key(&secret(node, "node.key")).expect("a key");
    let hosts = [node.address.ip().to_string()];
    let issued = tiebeam_proto::time::Time(now().0 - days * DAY_US);
    let pem = authority.expect("it signs").issue_node_certificate(&key, &identity, &hosts, issued);
    ca::write_certificate(&node.data, ca::NODE_CERTIFICATE, &pem.expect("a certificate"))
        .expect("it is written");
    certificate(node)
}

#[test]
fn certificates_are_renewed_at_two_thirds_of_their_life_and_after_it() {
    let mut cluster = TestCluster::start(3, &Options::default());
    for node in &mut cluster.nodes {
        assert_eq!(node.terminate(), 0);
    }
    // One certificate is due for renewal, one has expired, and one is far from due.
    let old: Vec<CertSummary> =
        [(0, 300), (1, 400), (2, 100)].map(|(at, d)| backdate(&cluster, at, d)).into();
    assert!(old[1].not_after < now(), "{}", old[1].not_after);
    cluster.nodes.iter_mut().for_each(TestNode::start_without_wait);
    cluster.nodes.iter_mut().for_each(TestNode::wait_ready);
    for (at, old) in old.iter().enumerate().take(2) {
        let new = eventually("a new certificate", || {
            let new = certificate(&cluster.nodes[at]);
            (new.not_after > old.not_after).then_some(new)
        });
        assert_eq!((&new.key_hash, &new.sans), (&old.key_hash, &old.sans));
        let days = (new.not_after.0 - now().0) / DAY_US;
        assert!((363..=365).contains(&days), "{days} days");
        // Clients get the new certificate without a restart of the node.
        eventually("it is served", || {
            let facts = cluster.output("node_info", json!({"nid": 11 + at}));
            facts.to_string().contains(&new.fingerprint).then_some(())
        });
        let log = tiebeam_tests::node::read(&cluster.nodes[at].log_file());
        assert!(log.contains("certificate renewed"), "{log}");
    }
    assert_eq!(certificate(&cluster.nodes[2]), old[2], "it has time");
    assert_changes_apply(&cluster);
}

#[track_caller]
fn assert_changes_apply(cluster: &TestCluster) {
    let result = cluster.exec("config_set", json!({"path": "app/x", "value": 1}));
    assert_eq!(result["result_code"], 0, "{result}");
    assert!(result["result_warnings"].is_null(), "all three have applied it: {result}");
}

/// A master may lack the CA key and must then fetch it from a node that has it. Here the master is
/// elected without the key while another node's certificate is due.
#[test]
fn a_master_without_the_ca_key_fetches_it_from_a_follower() {
    let mut cluster = TestCluster::start(3, &Options::default());
    for node in &mut cluster.nodes {
        assert_eq!(node.terminate(), 0);
    }
    let old = backdate(&cluster, 1, 300);
    // Only the first node keeps the key, and never leads.
    for node in &cluster.nodes[1..] {
        let key = node.data.join("keys/ca.key");
        assert!(!key.exists() || std::fs::remove_file(&key).is_ok(), "{}", key.display());
    }
    for node in &mut cluster.nodes[1..] {
        node.start_without_wait();
    }
    cluster.nodes[1..].iter_mut().for_each(TestNode::wait_ready);
    assert_ne!(cluster.master(), 0);
    cluster.nodes[0].start_without_wait();
    cluster.nodes[0].wait_ready();
    let new = eventually("a new certificate", || {
        let new = certificate(&cluster.nodes[1]);
        (new.not_after > old.not_after).then_some(new)
    });
    assert_eq!(new.key_hash, old.key_hash);
    assert_ne!(cluster.master(), 0, "the one with the key does not lead");
    assert_changes_apply(&cluster);
}
