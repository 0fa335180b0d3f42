//! Measures the disk's raw sync rate with 1 KiB writes to a prefilled file, each followed by
//! fdatasync.

use std::fs::OpenOptions;
use std::os::unix::fs::FileExt;
use std::path::Path;
use std::time::{Duration, Instant};

/// The disk's measured fdatasync rate and latency.
pub struct DiskSyncStats {
    /// Sequential synced writes per second.
    pub per_second: f64,
    /// Median latency of a synced write, in microseconds.
    pub p50_us: f64,
}

/// Measures synced writes for `duration`, using a temporary file in `folder`.
pub fn fdatasync(folder: &Path, duration: Duration) -> DiskSyncStats {
    let path = folder.join("bench-raw");
    let file = OpenOptions::new().create(true).truncate(true).write(true).open(&path);
    let file = file.expect("the folder is writable");
    file.write_all_at(&vec![0; 4 << 20], 0).expect("there is room");
    file.sync_all().expect("the disk syncs");
    let begin = Instant::now();
    let block = [7_u8; 1024];
    let mut times = Vec::new();
    while begin.elapsed() < duration {
        let one = Instant::now();
        let at = (times.len() as u64 * 1024) % (4 << 20);
        file.write_all_at(&block, at).expect("there is room");
        file.sync_data().expect("the disk syncs");
        times.push(one.elapsed());
    }
    std::fs::remove_file(&path).expect("it was made here");
    let per_second = times.len() as f64 / begin.elapsed().as_secs_f64();
    times.sort();
    DiskSyncStats { per_second, p50_us: times[times.len() / 2].as_secs_f64() * 1e6 }
}
