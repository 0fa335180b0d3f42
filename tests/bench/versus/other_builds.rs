//! Compares three nodes of this build with those of other builds.
//!
//! Two runs on a shared machine differ by a tenth, which hides most gains. So the builds take many
//! short turns, and each figure is the median of the rounds' ratios.

use crate::nodes::BenchCluster;
use crate::window::WARM_UP;
use crate::{Arguments, median};
use std::time::Duration;

/// One turn: jobs a second, and CPU time per job within the window and for job files after it.
type Turn = [f64; 3];

/// The first cluster is of this build.
pub async fn compare(arguments: &Arguments, clusters: &[BenchCluster]) {
    for cluster in clusters {
        cluster.wait_for_job_files().await;
    }
    println!(
        "this build / the other\nrow      clients |  rate |   CPU | files | CPU and files | other"
    );
    for load in &arguments.loads {
        for &clients in &arguments.clients {
            let turns = take_turns(arguments, clusters, load, clients).await;
            for (program, other) in arguments.against.iter().zip(&turns[1..]) {
                let ratio = |of: fn(&Turn) -> f64| {
                    median(turns[0].iter().zip(other).map(|(own, other)| of(own) / of(other)))
                };
                println!(
                    "{load:<9} {clients:>6} | {:>5.2} | {:>5.2} | {:>5.2} | {:>13.2} | {}",
                    ratio(|turn| turn[0]),
                    ratio(|turn| turn[1]),
                    ratio(|turn| turn[2]),
                    ratio(|turn| turn[1] + turn[2]),
                    program.display(),
                );
            }
        }
    }
}

/// Returns each cluster's turns. Each round begins with another cluster.
async fn take_turns(
    arguments: &Arguments,
    clusters: &[BenchCluster],
    load: &str,
    clients: usize,
) -> Vec<Vec<Turn>> {
    let length = Duration::from_secs(arguments.seconds);
    let mut turns = vec![Vec::new(); clusters.len()];
    for round in 0..arguments.rounds {
        for nth in (0..clusters.len()).map(|nth| (nth + round) % clusters.len()) {
            let run = clusters[nth].run(load, clients, WARM_UP, length).await;
            run.errors.print("tiebeam");
            let files_ms = clusters[nth].wait_for_job_files().await as f64;
            let files_ms_per_job = files_ms / run.total_successes as f64;
            turns[nth].push([run.per_second, run.counter_per_call, files_ms_per_job]);
        }
    }
    turns
}
