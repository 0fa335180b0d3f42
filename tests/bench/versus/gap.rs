//! Measures the outage after kill -9 of the leader. The outage is the longest time between two
//! successful writes of eight clients that use any responding member. Tiebeam and etcd share the
//! kill loop and differ only in how a client writes.

use crate::client::{Connection, Connector};
use crate::etcd::{self, Etcd};
use crate::grpc;
use crate::nodes::{self, BenchCluster};
use crate::window::Client;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

/// Timeout of one write for each client, in milliseconds. An etcd follower forwards a put to the
/// dead leader and leaves it unanswered, so the gap is rounded up to the shortest timeout. The
/// long ones let writes succeed on a slow disk.
const TIMEOUTS_MS: [u64; 8] = [50, 50, 100, 100, 200, 400, 800, 1_500];
/// Wait before the kill, and again after the killed member restarts.
const SETTLE_TIME: Duration = Duration::from_secs(3);
/// Time for which writes are observed after the kill.
const OBSERVE_TIME: Duration = Duration::from_secs(6);
/// Delay before a client tries the next member after a failure.
const RETRY_DELAY: Duration = Duration::from_millis(5);

/// A cluster whose leader can be killed and restarted.
pub trait FailoverCluster {
    /// The type through which clients write to the cluster.
    type Endpoint: Endpoint;
    /// Returns the endpoint for one client.
    fn endpoint(&self) -> Self::Endpoint;
    /// Returns the leader's index.
    async fn leader(&self) -> usize;
    /// Kills member `nth` with SIGKILL.
    fn kill(&mut self, nth: usize);
    /// Restarts a killed member.
    fn restart(&mut self, nth: usize);
}

/// A client's means of connecting and writing to the members.
pub trait Endpoint: Send + 'static {
    /// An open connection to one member.
    type Connection: Send;
    /// Connects to member `nth`, modulo the cluster size. Returns `None` if it is down.
    fn connect(&self, nth: usize) -> impl Future<Output = Option<Self::Connection>> + Send;
    /// Writes once and returns whether the write was acknowledged.
    fn write(
        connection: &mut Self::Connection,
        client: usize,
        number: usize,
    ) -> impl Future<Output = bool> + Send;
}

/// The times of successful writes.
type Successes = Arc<Mutex<Vec<Instant>>>;

/// The longest time without a success, from the last one before `killed` until `end`.
fn longest_gap(mut times: Vec<Instant>, killed: Instant, end: Instant) -> Duration {
    // Add `end` so that an ongoing outage counts too.
    times.push(end);
    times.sort();
    let before = times.partition_point(|at| *at < killed).saturating_sub(1);
    let pairs = times[before..].windows(2).map(|pair| pair[1] - pair[0]);
    pairs.max().unwrap_or(end - killed)
}

/// Prints the median and the longest gap.
pub fn print(system: &str, mut gaps: Vec<Duration>) {
    gaps.sort();
    let ms = |gap: Duration| gap.as_millis();
    let all: Vec<u128> = gaps.iter().copied().map(ms).collect();
    let median = gaps.get(gaps.len() / 2).copied().map_or(0, ms);
    let worst = gaps.last().copied().map_or(0, ms);
    println!(
        "gap after kill -9 of the leader, {system}: median {median} ms, max {worst} ms, {all:?}"
    );
}

/// Kills the leader `kills` times and returns the gap after each kill.
pub async fn measure(members: &mut impl FailoverCluster, kills: usize) -> Vec<Duration> {
    let mut gaps = Vec::new();
    for _ in 0..kills {
        let stop = Arc::new(AtomicBool::new(false));
        let successes = Successes::default();
        let writers: Vec<_> = (0..TIMEOUTS_MS.len())
            .map(|client| {
                tokio::spawn(write(members.endpoint(), client, stop.clone(), successes.clone()))
            })
            .collect();
        tokio::time::sleep(SETTLE_TIME).await;
        let leader = members.leader().await;
        let killed = Instant::now();
        members.kill(leader);
        tokio::time::sleep(OBSERVE_TIME).await;
        let end = Instant::now();
        let times = successes.lock().expect("no writer panics").clone();
        gaps.push(longest_gap(times, killed, end));
        members.restart(leader);
        tokio::time::sleep(SETTLE_TIME).await;
        stop.store(true, Ordering::Relaxed);
        for writer in writers {
            let _ = writer.await;
        }
    }
    gaps
}

/// Runs one client, which writes until its connection fails and then tries the next member.
async fn write<D: Endpoint>(
    endpoint: D,
    client: usize,
    stop: Arc<AtomicBool>,
    successes: Successes,
) {
    let timeout = Duration::from_millis(TIMEOUTS_MS[client]);
    let mut nth = client;
    let mut number = 0;
    while !stop.load(Ordering::Relaxed) {
        nth += 1;
        if let Some(mut connection) = endpoint.connect(nth).await {
            while !stop.load(Ordering::Relaxed) {
                number += 1;
                let written = D::write(&mut connection, client, number);
                if tokio::time::timeout(timeout, written).await != Ok(true) {
                    break;
                }
                successes.lock().expect("no writer panics").push(Instant::now());
            }
        }
        tokio::time::sleep(RETRY_DELAY).await;
    }
}

impl FailoverCluster for BenchCluster {
    type Endpoint = Vec<Connector>;

    fn endpoint(&self) -> Vec<Connector> {
        self.connectors()
    }

    async fn leader(&self) -> usize {
        BenchCluster::leader(self).await.0
    }

    fn kill(&mut self, nth: usize) {
        BenchCluster::kill(self, nth);
    }

    fn restart(&mut self, nth: usize) {
        BenchCluster::restart(self, nth);
    }
}

impl Endpoint for Vec<Connector> {
    type Connection = Connection;

    async fn connect(&self, nth: usize) -> Option<Connection> {
        self[nth % self.len()].try_connect().await.ok()
    }

    async fn write(connection: &mut Connection, client: usize, number: usize) -> bool {
        connection.send(nodes::body("start", client, number)).await.is_ok()
    }
}

impl FailoverCluster for Etcd {
    type Endpoint = tokio_rustls::TlsConnector;

    fn endpoint(&self) -> tokio_rustls::TlsConnector {
        self.tls()
    }

    async fn leader(&self) -> usize {
        Etcd::leader(self).await
    }

    fn kill(&mut self, nth: usize) {
        Etcd::kill(self, nth);
    }

    fn restart(&mut self, nth: usize) {
        Etcd::restart(self, nth);
    }
}

impl Endpoint for tokio_rustls::TlsConnector {
    type Connection = grpc::Connection;

    async fn connect(&self, nth: usize) -> Option<grpc::Connection> {
        grpc::Connection::open(self, etcd::address(nth % 3)).await.ok()
    }

    async fn write(connection: &mut grpc::Connection, client: usize, number: usize) -> bool {
        connection.call(etcd::PUT, &etcd::put_request(client, number)).await.is_ok()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_gap_is_the_longest_pause_around_the_kill() {
        let zero = Instant::now();
        let at = |ms: u64| zero + Duration::from_millis(ms);
        let gap = |successes: &[u64]| {
            longest_gap(successes.iter().copied().map(at).collect(), at(3_000), at(5_000))
                .as_millis()
        };
        assert_eq!(gap(&[0, 2_990, 4_990, 4_200]), 1_210);
        // A response that was in flight at the kill does not end the outage.
        assert_eq!(gap(&[2_990, 3_001]), 1_999);
        assert_eq!(gap(&[]), 2_000);
    }
}
