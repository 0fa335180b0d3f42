//! Tests of peer requests: large bodies, multiplexing on one connection, and a member that restarts
//! or disconnects.

use super::*;
use futures_util::future::join_all;

fn post(path: &str, body: impl Into<Bytes>) -> http::Request<Full<Bytes>> {
    http::Request::post(path).body(Full::new(body.into())).expect("a request")
}

async fn body(response: http::Response<Incoming>) -> Bytes {
    response.into_body().collect().await.expect("a body").to_bytes()
}

#[tokio::test]
async fn a_request_and_its_response_carry_five_mebibytes() {
    let nodes = PeerTestCa::new().start_cluster(2).await;
    let [one, two] = nodes.as_slice() else { panic!("two") };
    let large: Vec<u8> = (0..5_u32 << 20).map(|n| n.to_le_bytes()[1]).collect();
    let request = post("/forward?x=1", large.clone());
    let response = one.peers.request(two.id, request).await.expect("a response");
    assert_eq!(response.headers()["from"], "1");
    assert_eq!(response.headers()["path"], "/forward");
    assert!(body(response).await == large);
}

#[tokio::test]
async fn many_requests_at_once_share_one_connection() {
    let nodes = PeerTestCa::new().start_cluster(2).await;
    let [one, two] = nodes.as_slice() else { panic!("two") };
    let asked = (0..200).map(|n: u32| async move {
        let request = post("/", n.to_be_bytes().to_vec());
        body(one.peers.request(two.id, request).await.expect("a response")).await
    });
    let answers = join_all(asked).await;
    assert!(answers.iter().map(Bytes::as_ref).eq((0..200_u32).map(u32::to_be_bytes)));
    let link = two.peers.0.links.load().get(&one.id).cloned().expect("a link");
    assert_eq!(link.open_connection_count(), 2, "one stream, one for requests");
}

#[tokio::test]
async fn waiting_requests_do_not_block_other_requests() {
    let nodes = PeerTestCa::new().start_cluster(2).await;
    let [one, two] = nodes.as_slice() else { panic!("two") };
    for _ in 0..tiebeam_proto::limits::WAITING_PER_NODE_MAX {
        let peers = Arc::clone(&one.peers);
        let id = two.id;
        tokio::spawn(async move { peers.request(id, post("/never", "")).await });
    }
    tokio::time::sleep(Duration::from_millis(200)).await;
    let asked = tokio::time::timeout(TEST_TIMEOUT, one.peers.request(two.id, post("/", "a"))).await;
    assert_eq!(body(asked.expect("in time").expect("a response")).await, "a");
}

#[tokio::test]
async fn a_request_that_keeps_all_workers_busy_gets_its_answer() {
    let site = PeerTestCa::new();
    let [first, second] = [1, 2].map(|node| site.new_member(node, 1));
    let known = [first.peer_address(), second.peer_address()];
    let one = RunningPeer::start(&site, first, &known).await;
    let mut builder = tokio::runtime::Builder::new_multi_thread();
    let workers = builder.worker_threads(1).enable_all().build().expect("a runtime");
    let two = workers.spawn(async move { RunningPeer::start(&site, second, &known).await });
    let two = two.await.expect("a member");
    let answer = one.peers.request(two.id, post("/busy", "a")).await.map(|it| it.status());
    drop(two);
    workers.shutdown_background();
    assert_eq!(answer.expect("a response"), 200);
}

#[tokio::test]
async fn requests_to_a_restarted_member_use_a_new_connection() {
    let site = PeerTestCa::new();
    let mut nodes = site.start_cluster(2).await;
    let known: Vec<PeerDialTarget> = nodes.iter().map(|node| node.seed.peer_address()).collect();
    let two = nodes.pop().expect("two");
    let one = nodes.pop().expect("one");
    let id = two.id;
    one.peers.request(id, post("/", "a")).await.expect("a response");
    let peers = Arc::clone(&one.peers);
    let open = tokio::spawn(async move { peers.request(id, post("/never", "")).await });
    tokio::time::sleep(Duration::from_millis(50)).await;
    let seed = two.shut_down().await;
    let lost = open.await.expect("no panic").expect_err("lost");
    assert!(
        matches!(lost, PeerTransportError::Lost { node: 2, .. })
            && !lost.is_request_definitely_unsent(),
        "{lost}"
    );
    eventually_async("the outage", async || !one.peers.is_connected(id)).await;
    let away = one.peers.request(id, post("/", "b")).await.expect_err("nobody there");
    assert!(
        matches!(away, PeerTransportError::Dial { .. }) && away.is_request_definitely_unsent(),
        "{away}"
    );
    let _two = RunningPeer::start(&site, seed, &known).await;
    let response = one.peers.request(id, post("/", "c")).await.expect("a response");
    assert_eq!(body(response).await, "c");
    let nobody = one.peers.request(3 << 16, post("/", "")).await.expect_err("no member");
    assert!(matches!(nobody, PeerTransportError::NoMember(_)), "{nobody}");
}
