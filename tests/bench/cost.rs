//! CPU time per job of two builds that take turns. A machine's speed drifts by more than the builds
//! differ, so only the ratio within each pair counts.

use crate::client::Connector;
use crate::load::{self, Load};
use crate::node::BenchNode;
use std::time::Duration;

/// Polling interval. A node counts as idle once it uses the CPU for under a twentieth of it.
const IDLE_INTERVAL: Duration = Duration::from_millis(200);

/// Returns the node's CPU time after it has finished writing history and job files.
async fn settled_cpu(subject: &BenchNode) -> Duration {
    loop {
        let before = subject.cpu_time();
        tokio::time::sleep(IDLE_INTERVAL).await;
        if subject.cpu_time() - before < IDLE_INTERVAL / 20 {
            return subject.cpu_time();
        }
    }
}

/// Runs each load once and returns the CPU time per job, in microseconds.
pub async fn measure_cpu_per_job(
    subject: &BenchNode,
    connector: &Connector,
    loads: &[String],
    clients: usize,
    each: Duration,
) -> f64 {
    let before = settled_cpu(subject).await;
    let mut jobs = 0;
    for name in loads {
        // The CPU time covers the whole turn, so every job counts and none is a warm-up.
        let run = load::run(connector, Load::parse(name), clients, Duration::ZERO, each).await;
        assert_eq!(run.errors.count, 0, "{name} had errors: {:?}", run.errors);
        jobs += run.total_successes;
    }
    (settled_cpu(subject).await - before).as_secs_f64() * 1e6 / jobs as f64
}

/// Prints the median and the quartiles.
pub fn print_quartiles(label: &str, values: impl Iterator<Item = f64>) {
    let mut values = Vec::from_iter(values);
    values.sort_by(f64::total_cmp);
    let at = |quarter: usize| {
        let position = quarter * (values.len() - 1);
        values[position / 4].midpoint(values[position.div_ceil(4)])
    };
    println!("{label:<24} median {:>8.3}, quartiles {:.3} to {:.3}", at(2), at(1), at(3));
}
