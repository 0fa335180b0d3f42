//! Tests of peer authentication: foreign, former and unknown members, user certificates, no
//! certificate and expired certificates.

use super::*;
use crate::cluster::peer::connection_state::is_same_key_hash;
use crate::program::damaged_mode::DamagedNodeService;
use tiebeam_proto::report;
use tiebeamd_front::ApiServer;
use tiebeamd_front::listener::tls_config::{ClientCertMode, TlsConfig};
use tokio::io::{AsyncReadExt, AsyncWriteExt};

/// The greeting that opens a stream in the current protocol version.
const STREAM_GREETING: &[u8] = b"R\x01\x00\x01";

/// Returns whether the node answers the greeting of a connection with this certificate.
async fn is_admitted(
    site: &PeerTestCa,
    address: SocketAddr,
    client_cert: Option<(&str, &Secret<String>)>,
    greeting: &[u8],
) -> bool {
    let Ok(mut stream) = connect_raw(site, address, client_cert).await else { return false };
    if stream.write_all(greeting).await.is_err() {
        return false;
    }
    let mut answer = [0; wire_format::PeerConnectionPreamble::BYTES];
    stream.read_exact(&mut answer).await.is_ok()
}

#[tokio::test]
async fn only_a_member_with_its_own_key_is_admitted() {
    let site = PeerTestCa::new();
    let one = site.new_member(1, 1);
    let two = site.new_member(2, 3);
    let node = RunningPeer::start(&site, one, &[two.peer_address()]).await;
    let foreign = NodeIdentity { cluster_id: "c2".to_owned(), ..two.identity.clone() };
    let former = NodeIdentity { incarnation: 2, ..two.identity.clone() };
    let unknown = NodeIdentity { node_id: 3, ..two.identity.clone() };
    let itself = node.seed.identity.clone();
    let strange = PeerTestCa::new();
    let public = derive_public_key(&two.key).expect("a public key");
    let user = site
        .0
        .authority()
        .issue_user_certificate(&public, CLUSTER, "admin", now())
        .expect("a user's");
    let issue = |identity: &NodeIdentity, key| site.issue(identity, key, now());
    let other_key = Pki::new().node_key;
    let table = [
        ("another cluster", issue(&foreign, &two.key), &two.key),
        ("a former incarnation", issue(&former, &two.key), &two.key),
        ("a node that is no member", issue(&unknown, &two.key), &two.key),
        ("itself", issue(&itself, &two.key), &two.key),
        ("another key", issue(&two.identity, &other_key), &other_key),
        ("a user", user, &two.key),
        ("another CA and key", strange.issue(&two.identity, &other_key, now()), &other_key),
    ];
    for (at, (who, certificate, key)) in table.iter().enumerate() {
        let client_cert = Some((certificate.as_str(), *key));
        assert!(
            !is_admitted(&site, node.seed.address, client_cert, STREAM_GREETING).await,
            "{who}"
        );
        eventually_async(who, async || {
            node.refused_count() == u64::try_from(at + 1).expect("small")
        })
        .await;
    }
    let other_ca = strange.issue(&two.identity, &two.key, now());
    let shown = Some((other_ca.as_str(), &two.key));
    assert!(is_admitted(&site, node.seed.address, shown, STREAM_GREETING).await, "its own key");
    assert!(!is_admitted(&site, node.seed.address, None, STREAM_GREETING).await, "no certificate");
    eventually_async("no certificate", async || node.refused_count() == 8).await;
    let member = Some((two.certificate.as_str(), &two.key));
    assert!(is_admitted(&site, node.seed.address, member, STREAM_GREETING).await);
    assert!(!is_admitted(&site, node.seed.address, member, b"R\x02\x00\x01").await, "version 2");
    assert!(!is_admitted(&site, node.seed.address, member, b"Z\x01\x00\x01").await, "no such kind");
    eventually_async("another version", async || node.refused_count() == 10).await;
    assert_eq!(
        (node.inbox.frame_count(), node.peers.wire_format(two.identity.raft_id())),
        (0, Some(1))
    );
}

#[tokio::test]
async fn peers_connect_on_the_client_port_and_survive_its_drain() {
    let site = PeerTestCa::new();
    let one = site.new_member(1, 1);
    let two = site.new_member(2, 1);
    let known = [one.peer_address(), two.peer_address()];
    let chain =
        crate::local::cert_parsing::chain_from_pem(&one.certificate, "cert").expect("a chain");
    let key = crate::local::cert_parsing::parse_private_key(&one.key).expect("a key");
    let tls = TlsConfig::new(chain, key, &[], ClientCertMode::None).expect("a pair");
    let listener = TcpListener::bind(one.address).await.expect("the port");
    let one = RunningPeer::without_listener(&site, one, &known);
    let service = DamagedNodeService { node_id: 1, damage: "nothing".to_owned() };
    let front = ApiServer::new(Arc::new(service)).expect("a front");
    front.set_peer_acceptor(one.peers.acceptor());
    front.serve_tls(listener, Arc::new(tls));
    let two = RunningPeer::start(&site, two, &known).await;
    eventually_async("both streams", async || {
        one.peers.is_connected(two.id) && two.peers.is_connected(one.id)
    })
    .await;
    front.shut_down_gracefully().await;
    assert!(one.peers.is_connected(two.id) && two.peers.is_connected(one.id));
}

#[tokio::test]
async fn a_dialer_rejects_a_member_other_than_the_one_it_dialled() {
    let site = PeerTestCa::new();
    let one = site.new_member(1, 1);
    let two = site.new_member(2, 1);
    let three = site.new_member(3, 1);
    let mut wrong = three.peer_address();
    wrong.address = two.address.to_string();
    let known = [one.peer_address(), two.peer_address(), three.peer_address()];
    let _two = RunningPeer::start(&site, two, &known).await;
    let one = RunningPeer::start(&site, one, &[known[1].clone(), wrong]).await;
    eventually_async("word of it", async || one.inbox.outages().contains(&(3 << 16 | 1))).await;
    let request = http::Request::get("/").body(Full::default()).expect("a request");
    let error = one.peers.request(3 << 16 | 1, request).await.expect_err("another node");
    let text = report::chain(&error);
    assert!(text.contains("node 2 answers where node 3 was dialled"), "{text}");
    assert!(!one.peers.is_connected(3 << 16 | 1));
}

#[tokio::test]
async fn a_removed_member_is_disconnected_and_cannot_reconnect() {
    let nodes = PeerTestCa::new().start_cluster(3).await;
    let [one, two, three] = nodes.as_slice() else { panic!("three") };
    let ask = |path| http::Request::get(path).body(Full::default()).expect("a request");
    let peers = Arc::clone(&two.peers);
    let to = one.id;
    let request = ask("/never");
    let open = tokio::spawn(async move { peers.request(to, request).await });
    eventually_async("the request's connection", async || {
        one.peers.0.links.load().get(&two.id).is_some_and(|link| link.open_connection_count() == 2)
    })
    .await;
    let link = one.peers.0.links.load().get(&two.id).cloned().expect("a link");
    one.set_members(vec![three.seed.peer_address()]);
    assert!(open.await.expect("no panic").is_err(), "its open request");
    eventually_async("their end", async || link.open_connection_count() == 0).await;
    eventually_async("word of it", async || two.inbox.outages().contains(&one.id)).await;
    assert!(!one.peers.send(two.id, 1, vec![1]));
    let before = one.refused_count();
    eventually_async("it tries again", async || one.refused_count() > before).await;
    let error = two.peers.request(one.id, ask("/")).await.expect_err("refused");
    assert!(matches!(error, PeerTransportError::Dial { .. }), "{error}");
    // The remaining member is unaffected.
    assert!(one.inbox.outages().is_empty() && one.peers.is_connected(three.id));
    // The node rejoins with the next incarnation. Its old certificate is still refused.
    let again = NodeIdentity { incarnation: 2, ..two.seed.identity.clone() };
    let next = PeerDialTarget { raft_id: again.raft_id(), ..two.seed.peer_address() };
    one.set_members(vec![three.seed.peer_address(), next]);
    let before = one.refused_count();
    eventually_async("the old one tries again", async || one.refused_count() > before).await;
    assert!(!two.peers.is_connected(one.id));
}

#[tokio::test]
async fn an_expired_certificate_is_accepted_but_reported_until_renewal() {
    let site = PeerTestCa::new();
    let one = site.new_member(1, 1);
    let mut two = site.new_member(2, 1);
    let fresh = two.certificate.clone();
    two.certificate = site.issue(&two.identity, &two.key, Time(now().0 - 3 * YEAR_MICROS));
    let known = [one.peer_address(), two.peer_address()];
    let two = RunningPeer::start(&site, two, &known).await;
    let one = RunningPeer::start(&site, one, &known).await;
    eventually_async("both streams", async || {
        one.peers.is_connected(two.id) && two.peers.is_connected(one.id)
    })
    .await;
    let wrong = || one.peers.counters().dates_wrong.load(Ordering::Relaxed);
    assert_eq!(wrong(), 2, "seen in both directions");
    assert_eq!(two.peers.counters().dates_wrong.load(Ordering::Relaxed), 0);
    two.tls.replace(&fresh, &two.seed.key).expect("a renewal");
    assert!(two.tls.replace(&fresh, &one.seed.key).is_err(), "another key");
    let request = http::Request::get("/").body(Full::default()).expect("a request");
    one.peers.request(two.id, request).await.expect("a new connection");
    assert_eq!(wrong(), 2, "the new one is used");
}

#[test]
fn key_hashes_match_with_or_without_the_algorithm_prefix() {
    assert!(is_same_key_hash("sha256:ab12", "AB12"));
    assert!(!is_same_key_hash("sha256:ab12", "ab13"));
}

#[tokio::test]
async fn a_failure_at_another_address_does_not_clear_a_denial() {
    let nodes = PeerTestCa::new().start_cluster(2).await;
    let [one, two] = nodes.as_slice() else { panic!("two") };
    let link = two.peers.0.links.load().get(&one.id).cloned().expect("a link");
    // Add a former address at which nothing listens.
    link.record_good_address("127.0.0.1:1");
    one.set_members(Vec::new());
    eventually_async("word of it", async || two.peers.nodes_denying_membership() == [1]).await;
    let again =
        dial::connect(&two.peers.0, &link, wire_format::PeerConnectionPurpose::Requests).await;
    assert!(again.is_err() && two.peers.nodes_denying_membership() == [1]);
}
