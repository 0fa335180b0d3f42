//! Watches an instance's disk by syncing a small file each second.
//!
//! The monitor has its own thread, because a sync on a failing disk can hang for ever.

use parking_lot::Mutex;
use rustix::fs::{AtFlags, CWD, StatxFlags, statx};
use std::fs::File;
use std::io::ErrorKind;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, Instant};

/// The time after which a disk that has not completed a sync, or a PostgreSQL server that has not
/// answered a query, counts as failed.
pub(crate) const ANSWER_TIMEOUT: Duration = Duration::from_secs(15);

#[derive(Clone)]
struct PostgresDiskCheckResult {
    checked: Instant,
    error: Option<String>,
    free_and_total: Option<[u64; 2]>,
}

#[derive(Clone)]
pub(crate) struct PostgresDiskHealthMonitor(Arc<Mutex<PostgresDiskCheckResult>>);

/// The bytes of a file system that are free for ordinary users, and its size.
pub(crate) fn free_and_total_bytes(path: &Path) -> Option<[u64; 2]> {
    let stats = rustix::fs::statvfs(path).ok()?;
    Some([stats.f_bavail, stats.f_blocks].map(|blocks| blocks.saturating_mul(stats.f_frsize)))
}

/// Identifies the file system of a path by its device number. That comes from the table of mounts,
/// because `stat` gives each subvolume of btrfs its own number, although they share the free space.
pub fn file_system_id(path: &Path) -> Option<String> {
    let found = statx(CWD, path, AtFlags::empty(), StatxFlags::MNT_ID).ok()?;
    let mounts = std::fs::read_to_string("/proc/self/mountinfo").unwrap_or_default();
    let mount_id = format!("{} ", found.stx_mnt_id);
    let device = mounts.lines().find_map(|line| line.strip_prefix(&mount_id)?.split(' ').nth(1));
    let from_stat = || format!("{}:{}", found.stx_dev_major, found.stx_dev_minor);
    Some(device.map_or_else(from_stat, str::to_owned))
}

/// The size of the files below a directory. Links are not followed.
pub(crate) fn directory_size_bytes(path: &Path) -> u64 {
    let size = |entry: std::fs::DirEntry| match entry.metadata() {
        Ok(metadata) if metadata.is_dir() => directory_size_bytes(&entry.path()),
        other => other.map_or(0, |metadata| metadata.len()),
    };
    std::fs::read_dir(path).into_iter().flatten().flatten().map(size).sum()
}

fn check_disk(directory: &Path) -> PostgresDiskCheckResult {
    let path = directory.join("disk-check");
    let file = File::options().write(true).create(true).truncate(false).open(&path);
    let synced = file.and_then(|file| file.write_all_at(b"\n", 0).and_then(|()| file.sync_data()));
    // Do not count a full disk as a disk failure. The status shows the free space separately.
    let error = synced.err().filter(|error| error.kind() != ErrorKind::StorageFull);
    PostgresDiskCheckResult {
        error: error.map(crate::format_path_error("sync", &path)),
        free_and_total: free_and_total_bytes(directory),
        checked: Instant::now(),
    }
}

impl PostgresDiskHealthMonitor {
    pub(crate) fn start(directory: PathBuf) -> PostgresDiskHealthMonitor {
        let free_and_total = free_and_total_bytes(&directory);
        let first =
            PostgresDiskCheckResult { checked: Instant::now(), error: None, free_and_total };
        let latest = Arc::new(Mutex::new(first));
        let shared = latest.clone();
        std::thread::spawn(move || {
            loop {
                let result = check_disk(&directory);
                *shared.lock() = result;
                std::thread::sleep(Duration::from_secs(1));
            }
        });
        PostgresDiskHealthMonitor(latest)
    }

    fn latest(&self) -> PostgresDiskCheckResult {
        self.0.lock().clone()
    }

    pub(crate) fn failure(&self) -> Option<String> {
        let latest = self.latest();
        let is_hung = latest.checked.elapsed() > ANSWER_TIMEOUT;
        latest.error.or(is_hung.then(|| "the disk has not answered for 15 s".to_owned()))
    }

    /// Measures the free space now, because a fast writer can use it up between two checks.
    pub(crate) fn measure_free_bytes(&self, directory: &Path) -> Option<u64> {
        let space = free_and_total_bytes(directory);
        self.0.lock().free_and_total = space;
        space.map(|[free, _]| free)
    }

    pub(crate) fn latest_disk_space(&self) -> Option<[u64; 2]> {
        self.latest().free_and_total
    }
}
