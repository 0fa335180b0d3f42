//! Waits for the work that nodes defer under load: history and job files. Otherwise it would take
//! CPU and disk time from the next measurement.

use crate::client::{Connector, metric};
use std::path::Path;
use std::time::{Duration, Instant};

const POLL_INTERVAL: Duration = Duration::from_millis(100);
/// The lag must stay 0 this long. An idle node updates the job files' gauge only every 200 ms.
const STABLE_FOR: Duration = Duration::from_millis(300);
const TIMEOUT: Duration = Duration::from_secs(300);
const LAG_GAUGES: [&str; 3] =
    ["tiebeam_history_lag_records", "tiebeam_history_gap_records", "tiebeam_job_files_lag_records"];

/// Returns when all `nodes` have written their job files, and the file system of `data` is synced.
pub async fn wait(nodes: &[Connector], data: &Path) {
    let mut connections = Vec::new();
    for node in nodes {
        connections.push(node.connect().await);
    }
    let begin = Instant::now();
    let mut zero_since = None;
    loop {
        let mut lag = 0.0;
        let mut newest_records = Vec::new();
        for connection in &mut connections {
            let metrics = connection.metrics().await;
            lag += LAG_GAUGES.iter().map(|name| metric(&metrics, name)).sum::<f64>();
            newest_records.push(metric(&metrics, "tiebeam_chain_index"));
        }
        // A follower reports no lag for jobs that it has not applied yet.
        let all_applied = newest_records.windows(2).all(|pair| pair[0] == pair[1]);
        if lag > 0.0 || !all_applied {
            zero_since = None;
        } else if zero_since.get_or_insert_with(Instant::now).elapsed() >= STABLE_FOR {
            break;
        }
        assert!(begin.elapsed() < TIMEOUT, "lag {lag}, newest records {newest_records:?}");
        tokio::time::sleep(POLL_INTERVAL).await;
    }
    // A node syncs its job files up to 10 s later, which would delay the next row's fdatasync.
    let folder = std::fs::File::open(data).expect("the folder exists");
    nix::unistd::syncfs(&folder).expect("the disk syncs");
}
