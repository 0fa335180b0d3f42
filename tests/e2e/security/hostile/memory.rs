//! A request flood uses a bounded amount of memory, which is released afterwards.

use super::super::principals::new_network;
use super::{assert_healthy, endpoint, nested_json, start_node};
use serde_json::json;
use std::io::Write;
use std::net::TcpStream;
use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering};
use std::time::{Duration, Instant};
use tiebeam_testkit::{StopOnDrop, eventually};
use tiebeam_tests::raw_connection::RawEndpoint;
use tiebeam_tests::{Login, TestNode, Wire};

/// Allowed growth of resident memory during the flood. With a slow disk, all of the flood's data is
/// in memory at once.
const DURING_KIB: u64 = 256 << 10;
/// Allowed growth after the flood. State and the log each keep the 16 MB of configuration it set.
const AFTER_KIB: u64 = 48 << 10;
/// Time limit for the node to release its memory.
const RELEASE_TIMEOUT: Duration = Duration::from_secs(20);
const FLOODS: usize = 16;
/// Number of idle connections.
const IDLE: usize = 300;
/// Number of abandoned TLS handshakes. Each source may have 16 handshakes in progress.
const HANDSHAKES: usize = 64;

/// The resident memory of a process in KiB.
fn resident_kib(pid: u32) -> u64 {
    let text = std::fs::read_to_string(format!("/proc/{pid}/status")).expect("it runs");
    let line = text.lines().find_map(|line| line.strip_prefix("VmRSS:")).expect("it has memory");
    line.trim().trim_end_matches(" kB").parse().expect("a number")
}

/// Sends bodies of up to 1 MiB that each stress the node in a different way.
///
/// A batch of `rpc.discover` keeps the node's threads busy. On a slow machine, a large body that
/// arrives meanwhile would miss its 30 s. So all floods wait for each other before that batch.
fn flood(endpoint: &RawEndpoint, login: &Login, number: usize, uploading: &AtomicUsize) {
    let value = "x".repeat(1_000_000);
    let set = json!({"params": {"path": format!("app/flood/{number}"), "value": value}});
    let bodies = [
        json!({"jsonrpc": "2.0", "id": 1, "method": "job_exec", "params": ["config_set", set]}),
        json!({"jsonrpc": "2.0", "id": 1, "method": "job_list", "params": vec![0; 400_000]}),
        json!(vec![json!({}); 200_000]),
    ];
    let mut wire = endpoint.open().expect("a connection");
    let mut post = |body: &[u8], allowed: &[u16]| {
        let status = wire.request("POST", "/", login, &[], body).expect("an answer").status;
        assert!(allowed.contains(&status), "{status}");
    };
    bodies.iter().for_each(|body| post(body.to_string().as_bytes(), &[200, 503]));
    post(&nested_json(100_000), &[200]);
    uploading.fetch_sub(1, Ordering::Relaxed);
    eventually("all bodies are sent", || (uploading.load(Ordering::Relaxed) == 0).then_some(()));
    let batch = json!(vec![json!({"jsonrpc": "2.0", "id": 1, "method": "rpc.discover"}); 100]);
    post(batch.to_string().as_bytes(), &[200, 503]);
}

fn wait_for_release(node: &TestNode, before: u64) -> u64 {
    let until = Instant::now() + RELEASE_TIMEOUT;
    loop {
        let now = resident_kib(node.pid());
        if now <= before + AFTER_KIB || Instant::now() > until {
            return now;
        }
        std::thread::sleep(Duration::from_millis(250));
    }
}

#[test]
fn request_flood_uses_bounded_memory_and_releases_it() {
    let mut node = start_node();
    let endpoint = endpoint(&node);
    let login = node.admin();
    let pid = node.pid();
    for _ in 0..50 {
        node.connect().call(&login, "job_exec", json!(["node_list"])).expect("a result");
    }
    let before = resident_kib(pid);
    let most = AtomicU64::new(before);
    let uploading = &AtomicUsize::new(FLOODS);
    let over = AtomicBool::new(false);
    std::thread::scope(|scope| {
        let _stop = StopOnDrop(&over);
        scope.spawn(|| {
            while !over.load(Ordering::Relaxed) {
                most.fetch_max(resident_kib(pid), Ordering::Relaxed);
                std::thread::sleep(Duration::from_millis(10));
            }
        });
        let idle: Vec<Wire> = (0..IDLE).map(|_| endpoint.open().expect("a place")).collect();
        let begun: Vec<TcpStream> = (0..HANDSHAKES)
            .map(|_| {
                let mut tcp = endpoint.tcp().expect("a connection");
                tcp.write_all(&[0x16, 3, 1]).expect("it is open");
                tcp
            })
            .collect();
        // The handshake limit is per source, so another source can still connect.
        let mut other = endpoint.with_source(new_network()).open().expect("a turn");
        assert!(other.call(&login, "user_state", json!([])).is_ok());
        drop(begun);
        let floods: Vec<_> = (0..FLOODS)
            .map(|number| {
                let endpoint = endpoint.with_source(new_network());
                let login = &login;
                scope.spawn(move || flood(&endpoint, login, number, uploading))
            })
            .collect();
        floods.into_iter().for_each(|one| one.join().expect("the flood is answered"));
        assert!(other.call(&login, "user_state", json!([])).is_ok());
        over.store(true, Ordering::Relaxed);
        drop(idle);
    });
    let most = most.load(Ordering::Relaxed);
    let after = wait_for_release(&node, before);
    println!("resident: {before} KiB before, at most {most} KiB, {after} KiB after");
    assert_healthy(&mut node);
    assert!(most <= before + DURING_KIB, "{before} KiB before, {most} KiB during");
    assert!(after <= before + AFTER_KIB, "{before} KiB before, {after} KiB after");
}
