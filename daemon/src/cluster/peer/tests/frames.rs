//! Tests of frame streams: ordering under load, reconnection after an outage, and idle timeouts.

use super::*;
use crate::cluster::peer::wire_format::PeerConnectionPurpose;
use tokio::io::{AsyncReadExt, AsyncWriteExt};

/// Number of frames that each member sends to each peer.
const FRAMES: u32 = 20_000;

/// Returns a frame that starts with `n` and whose length depends on `n`.
fn numbered_frame(n: u32) -> Vec<u8> {
    let length = match n % 1_000 {
        0 => 300_000,
        rest => 4 + usize::try_from(rest % 200).expect("small"),
    };
    let mut frame = vec![u8::try_from(n % 251).expect("small"); length];
    frame[..4].copy_from_slice(&n.to_be_bytes());
    frame
}

fn send_all(peers: &PeerConnectionManager, to: u64) {
    for n in 0..FRAMES {
        assert!(peers.send(to, 7, numbered_frame(n)), "{n}");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn three_members_exchange_frames_in_order_under_load() {
    let nodes = PeerTestCa::new().start_cluster(3).await;
    let senders: Vec<_> = nodes
        .iter()
        .flat_map(|node| node.peer_ids().into_iter().map(|to| (Arc::clone(&node.peers), to)))
        // Use plain threads, because sending must not need a runtime.
        .map(|(peers, to)| std::thread::spawn(move || send_all(&peers, to)))
        .collect();
    let count = usize::try_from(FRAMES).expect("small");
    for node in &nodes {
        eventually_async("all frames", async || node.inbox.frame_count() == 2 * count).await;
        let frames = std::mem::take(&mut *node.inbox.frames.lock());
        for from in node.peer_ids() {
            let theirs = frames.iter().filter(|(id, ..)| *id == from);
            let expected = (0..FRAMES).map(|n| (7, Bytes::from(numbered_frame(n))));
            assert!(theirs.map(|(_, kind, frame)| (*kind, frame.clone())).eq(expected));
            assert!(node.peers.last_contact(from).is_some());
            assert_eq!(node.peers.wire_format(from), Some(FORMAT));
        }
    }
    for node in &nodes {
        let counters = node.peers.counters();
        let all = u64::from(FRAMES) * 2;
        // The counters are updated after delivery, so poll them.
        for counter in [&counters.frames_sent, &counters.frames_received] {
            eventually_async("the count", async || counter.load(Ordering::Relaxed) == all).await;
        }
        assert_eq!(counters.frames_dropped.load(Ordering::Relaxed), 0);
        assert!(node.inbox.outages().is_empty());
    }
    senders.into_iter().for_each(|sender| sender.join().expect("a sender"));
}

#[tokio::test]
async fn the_largest_frame_arrives_and_a_larger_one_is_not_sent() {
    let nodes = PeerTestCa::new().start_cluster(2).await;
    let [one, two] = nodes.as_slice() else { panic!("two") };
    assert!(!one.peers.send(two.id, 1, vec![0; FRAME_BYTES_MAX + 1]));
    assert!(!one.peers.send(two.id, KEEPALIVE, Vec::new()));
    assert!(!one.peers.send(99 << 16 | 1, 1, Vec::new()));
    assert!(one.peers.send(two.id, 1, vec![5; FRAME_BYTES_MAX]));
    assert!(one.peers.send(two.id, 2, Vec::new()));
    eventually_async("two frames", async || two.inbox.frame_count() == 2).await;
    let frames = two.inbox.frames.lock();
    assert!(frames[0].2.len() == FRAME_BYTES_MAX && frames[0].2.iter().all(|byte| *byte == 5));
    assert_eq!(frames[1], (one.id, 2, Bytes::new()));
}

#[tokio::test]
async fn a_restarting_member_is_reported_once_and_reconnected() {
    let site = PeerTestCa::new();
    let mut nodes = site.start_cluster(2).await;
    let known: Vec<PeerDialTarget> = nodes.iter().map(|node| node.seed.peer_address()).collect();
    let two = nodes.pop().expect("two");
    let one = nodes.pop().expect("one");
    one.peers.record_shutdown_notice(two.id);
    assert!(
        one.peers.has_announced_shutdown(two.id) && !one.peers.has_announced_shutdown(99 << 16 | 1)
    );
    let id = two.id;
    let seed = two.shut_down().await;
    eventually_async("the outage", async || !one.peers.is_connected(id)).await;
    for _ in 0..100 {
        assert!(!one.peers.send(id, 1, vec![1]));
    }
    eventually_async("word of it", async || !one.inbox.outages().is_empty()).await;
    let before = Instant::now();
    let two = RunningPeer::start(&site, seed, &known).await;
    eventually_async("the stream", async || one.peers.is_connected(id)).await;
    assert_eq!(one.inbox.outages(), [id], "once for the whole outage");
    assert!(one.peers.send(id, 2, vec![2]));
    eventually_async("the frame", async || two.inbox.frame_count() == 1).await;
    eventually_async("a sign of life", async || {
        one.peers.last_contact(id).is_some_and(|at| at > before)
    })
    .await;
    eventually_async("that it is back", async || !one.peers.has_announced_shutdown(id)).await;
    let (id, _) = (two.id, two.shut_down().await);
    eventually_async("the next outage", async || one.inbox.outages() == [id, id]).await;
}

#[tokio::test]
async fn an_address_that_changed_is_dialled_and_the_former_one_still_tried() {
    let site = PeerTestCa::new();
    let seeds = [site.new_member(1, 1), site.new_member(2, 1)];
    let mut known = seeds.each_ref().map(TestPeerConfig::peer_address);
    let [one, two] = seeds;
    known[1].address = "127.0.0.1:1".to_owned();
    let one = RunningPeer::start(&site, one, &known).await;
    eventually_async("word that it is not there", async || one.inbox.outages() == [2 << 16 | 1])
        .await;
    let right = two.peer_address();
    let two = RunningPeer::start(&site, two, &[]).await;
    two.set_members(vec![one.seed.peer_address()]);
    one.set_members(vec![right.clone()]);
    eventually_async("the stream", async || one.peers.is_connected(two.id)).await;
    // Make the directory's address wrong again. The stream stays open, and reconnects after the
    // peer restarts.
    one.set_members(vec![known[1].clone()]);
    assert!(one.peers.is_connected(two.id));
    let id = two.id;
    let seed = two.shut_down().await;
    eventually_async("the outage", async || !one.peers.is_connected(id)).await;
    let _two = RunningPeer::start(&site, seed, &[one.seed.peer_address()]).await;
    eventually_async("the stream again", async || one.peers.is_connected(id)).await;
}

#[tokio::test]
async fn a_silent_stream_is_closed() {
    let site = PeerTestCa::new();
    let one = site.new_member(1, 1);
    let two = site.new_member(2, 1);
    let node = RunningPeer::start(&site, one, &[two.peer_address()]).await;
    let mut silent = connect_raw(&site, node.seed.address, Some((&two.certificate, &two.key)))
        .await
        .expect("TLS");
    let greeting =
        wire_format::PeerConnectionPreamble { purpose: PeerConnectionPurpose::Stream, format: 9 };
    silent.write_all(&greeting.to_bytes()).await.expect("a greeting");
    let mut answer = [0; wire_format::PeerConnectionPreamble::BYTES];
    silent.read_exact(&mut answer).await.expect("an answer");
    assert_eq!(node.peers.wire_format(two.identity.raft_id()), Some(9));
    let mut received = Vec::new();
    let ended = tokio::time::timeout(TEST_TIMEOUT, silent.read_to_end(&mut received)).await;
    assert!(ended.is_ok(), "it is still open");
    assert!(
        received
            .chunks(wire_format::HEAD_BYTES)
            .all(|chunk| chunk == wire_format::encode_header(KEEPALIVE, 0))
    );
    assert!(!received.is_empty());
}
