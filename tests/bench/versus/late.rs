//! Measures how long a node that missed many jobs takes to catch up by snapshot and history
//! backfill, and the effect on client latency.

use crate::nodes::BenchCluster;
use crate::window::{Errors, Measurement};
use serde_json::{Value, json};
use std::time::{Duration, Instant};

const CLIENTS: usize = 32;
/// Length of one latency measurement.
const SAMPLE_LENGTH: Duration = Duration::from_secs(3);
/// Timeout for the node to catch up.
const CATCH_UP_TIMEOUT: Duration = Duration::from_secs(300);

/// Stops a follower for `jobs` jobs, restarts it, and prints the cost of its catch-up.
pub async fn run(nodes: &mut BenchCluster, jobs: u64) {
    let leader = nodes.leader().await.0;
    let away = (leader + 1) % 3;
    let term = info(nodes).await["term"].clone();
    nodes.process(away).kill();
    let begun = Instant::now();
    let before = revision(nodes).await;
    let mut samples = Vec::new();
    while revision(nodes).await < before + jobs {
        samples.push(load(nodes).await);
    }
    let done = revision(nodes).await - before;
    let alone = median_p99(&samples);
    println!(
        "node {} was away for {done} jobs, {:.0} s; p99 of the clients meanwhile {:.2} ms",
        11 + away,
        begun.elapsed().as_secs_f64(),
        alone,
    );
    Errors::sum(samples.iter().map(|run| &run.errors)).print("tiebeam");
    nodes.restart(away);
    let back = Instant::now();
    let mut samples = Vec::new();
    while !nodes.is_ready(away).await {
        assert!(back.elapsed() < CATCH_UP_TIMEOUT, "node {} does not catch up", 11 + away);
        samples.push(load(nodes).await);
    }
    let during = median_p99(&samples);
    let same = info(nodes).await["term"] == term;
    println!(
        "it caught up in {:.1} s under load; p99 meanwhile {during:.2} ms, {:.2} times; \
         no election: {same}",
        back.elapsed().as_secs_f64(),
        during / alone,
    );
    Errors::sum(samples.iter().map(|run| &run.errors)).print("tiebeam");
}

/// Runs without a warm-up, which would hide the calls right after the node's return.
async fn load(nodes: &BenchCluster) -> Measurement {
    nodes.run("start", CLIENTS, Duration::ZERO, SAMPLE_LENGTH).await
}

/// The median of the samples' 99th percentiles.
fn median_p99(samples: &[Measurement]) -> f64 {
    let mut all: Vec<f64> = samples.iter().map(|sample| sample.p99_ms).collect();
    all.sort_by(f64::total_cmp);
    all.get(all.len() / 2).copied().unwrap_or(0.0)
}

async fn info(nodes: &BenchCluster) -> Value {
    let mut connection = nodes.leader().await.1;
    let kwargs = json!({"volatile": true});
    connection.call("job_exec", json!(["cluster_info", kwargs])).await["result_output"].clone()
}

async fn revision(nodes: &BenchCluster) -> u64 {
    info(nodes).await["revision"].as_u64().unwrap_or(0)
}
