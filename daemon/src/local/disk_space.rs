//! Tracks the free space of the data directory's disk.
//!
//! There are three states. With enough space, all jobs are accepted and a reserve file occupies
//! some spare space. Below the configured minimum, new modify and action jobs are refused with the
//! reason, while read jobs and running jobs continue. When the free space is less than half the
//! reserve's size, writes are about to fail. The reserve is then released, and everything that
//! would create a record is refused. The freed space is used to finish jobs, take a snapshot, and
//! then truncate the log and the history. The node stops only if a write still fails.

use crate::local::disk_reserve::DiskReserveFile;
use crate::local::settings::FreeDiskSpaceSettings;
use parking_lot::Mutex;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

/// The reserve file, which sets aside disk space for emergencies, is created only if the free space
/// (counting an existing reserve file as free) is at least this many times the file's size. Without
/// this margin, a reserve file that was deleted on a full disk would be recreated at once from the
/// space that its deletion freed.
const HEADROOM_FACTOR: u64 = 4;

/// The reserve file, which sets aside disk space for emergencies, takes at most the disk's size
/// divided by this number. The cap lets the file fit on a small disk.
const RESERVE_SHARE: u64 = 8;

pub struct DiskSpaceMonitor {
    data: PathBuf,
    file_system: Option<String>,
    enough: AtomicBool,
    exhausted: AtomicBool,
    free_bytes: AtomicU64,
    total_bytes: AtomicU64,
    reserve_bytes: AtomicU64,
    reserve: Mutex<DiskReserveState>,
}

/// The emergency reserve file, and the last size for which allocating that file failed. Allocation
/// is not retried with that size.
struct DiskReserveState {
    reserve: DiskReserveFile,
    failed_size: Option<u64>,
}

fn free_bytes_min(total_bytes: u64, disk: &FreeDiskSpaceSettings) -> u64 {
    disk.free_bytes_min.0.max(total_bytes / 100 * u64::from(disk.free_percent_min))
}

impl DiskSpaceMonitor {
    /// Creates the monitor for a data directory, without measuring yet.
    pub fn new(data: &Path) -> DiskSpaceMonitor {
        let reserve = DiskReserveFile::open(data);
        DiskSpaceMonitor {
            data: data.to_owned(),
            file_system: tiebeamd_postgres::file_system_id(data),
            enough: AtomicBool::new(true),
            exhausted: AtomicBool::new(false),
            free_bytes: AtomicU64::new(0),
            total_bytes: AtomicU64::new(0),
            reserve_bytes: AtomicU64::new(reserve.bytes()),
            reserve: Mutex::new(DiskReserveState { reserve, failed_size: None }),
        }
    }

    /// Measures the free space, and creates or releases the reserve. Returns true if the disk has
    /// just become exhausted. The caller should then truncate the log and transfer leadership.
    pub fn measure_and_adjust_reserve(&self, disk: &FreeDiskSpaceSettings) -> bool {
        let Ok(room) = rustix::fs::statvfs(&self.data) else { return false };
        let free = room.f_bavail.saturating_mul(room.f_frsize);
        let all = room.f_blocks.saturating_mul(room.f_frsize);
        self.update_from_free_space(free, all, disk)
    }

    fn update_from_free_space(&self, free: u64, all: u64, disk: &FreeDiskSpaceSettings) -> bool {
        self.free_bytes.store(free, Ordering::Relaxed);
        self.total_bytes.store(all, Ordering::Relaxed);
        let bound = free_bytes_min(all, disk);
        let enough = free >= bound;
        if self.enough.swap(enough, Ordering::Relaxed) != enough {
            tracing::warn!(free_bytes = free, bound_bytes = bound, enough, "room on the disk");
        }
        let wanted = disk.reserve_bytes.0.min(all / RESERVE_SHARE);
        let mut state = self.reserve.lock();
        let room = free.saturating_add(state.reserve.bytes());
        let roomy = enough && room >= wanted.saturating_mul(HEADROOM_FACTOR);
        let exhausted = wanted > 0 && free < wanted / 2;
        let just_released = exhausted && !self.exhausted.load(Ordering::Relaxed);
        if exhausted {
            self.exhausted.store(true, Ordering::Relaxed);
            state.release(free);
        } else if roomy || wanted == 0 {
            self.exhausted.store(false, Ordering::Relaxed);
            state.resize(wanted);
        }
        self.reserve_bytes.store(state.reserve.bytes(), Ordering::Relaxed);
        just_released
    }

    /// Whether the disk of `folder` would still have its minimum of free space after `bytes` are
    /// written. The free space is measured again, because a transfer can fill a disk between two
    /// periodic measurements.
    pub fn has_room_for(&self, folder: &Path, bytes: u64, disk: &FreeDiskSpaceSettings) -> bool {
        let Ok(room) = rustix::fs::statvfs(folder) else { return self.has_enough_space() };
        let free = room.f_bavail.saturating_mul(room.f_frsize);
        let all = room.f_blocks.saturating_mul(room.f_frsize);
        free >= bytes.saturating_add(free_bytes_min(all, disk))
    }

    /// The data directory's file system, and the free bytes below which changes are refused.
    pub fn limit(&self, disk: &FreeDiskSpaceSettings) -> Option<(String, u64)> {
        let (_, total_bytes) = self.free_and_total();
        Some((self.file_system.clone()?, free_bytes_min(total_bytes, disk)))
    }

    /// Whether there is enough space to accept new jobs that write.
    pub fn has_enough_space(&self) -> bool {
        self.enough.load(Ordering::Relaxed)
    }

    /// Whether less than 5 % is free. Whoever has lowered the limit knows that the disk is short.
    pub fn is_running_short(&self, disk: &FreeDiskSpaceSettings) -> bool {
        let (free, total) = self.free_and_total();
        let usual = FreeDiskSpaceSettings::default().free_bytes_min;
        free < total / 20 && disk.free_bytes_min.0 >= usual.0
    }

    /// Whether the disk is so full that the reserve file has been released. While this is true, no
    /// new work that creates a record may be accepted.
    pub fn is_exhausted(&self) -> bool {
        self.exhausted.load(Ordering::Relaxed)
    }

    /// The free and the total size of the disk, in bytes.
    pub fn free_and_total(&self) -> (u64, u64) {
        (self.free_bytes.load(Ordering::Relaxed), self.total_bytes.load(Ordering::Relaxed))
    }

    /// The current size of the reserve.
    pub fn reserve_bytes(&self) -> u64 {
        self.reserve_bytes.load(Ordering::Relaxed)
    }
}

impl DiskReserveState {
    fn release(&mut self, free: u64) {
        let bytes = self.reserve.bytes();
        if bytes == 0 {
            return;
        }
        match self.reserve.resize(0) {
            Ok(()) => tracing::error!(
                free_bytes = free,
                reserve_bytes = bytes,
                "the disk is full: the reserve is given back, to finish and to cut; make room"
            ),
            Err(error) => tracing::error!(%error, "the disk is full, and the reserve stays"),
        }
    }

    fn resize(&mut self, bytes: u64) {
        if self.reserve.bytes() == bytes || self.failed_size == Some(bytes) {
            return;
        }
        match self.reserve.resize(bytes) {
            Ok(()) => {
                self.failed_size = None;
                tracing::info!(bytes, "room on the disk is reserved");
            }
            Err(error) => {
                self.failed_size = Some(bytes);
                tracing::warn!(%error, bytes, "no room on the disk can be reserved");
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::local::settings::ByteSize;
    use tiebeamd_store::durable_file::scratch::ScratchFolder;

    const MIB: u64 = 1 << 20;

    fn disk(reserve_bytes: u64) -> FreeDiskSpaceSettings {
        let free_bytes_min = ByteSize(20 * MIB);
        let reserve_bytes = ByteSize(reserve_bytes);
        FreeDiskSpaceSettings { free_bytes_min, free_percent_min: 1, reserve_bytes }
    }

    #[test]
    fn a_large_disk_with_little_room_is_reported_and_refuses_nothing() {
        let folder = ScratchFolder::new();
        let space = DiskSpaceMonitor::new(folder.path());
        let usual = FreeDiskSpaceSettings { reserve_bytes: ByteSize(0), ..Default::default() };
        for (free_gib, expected) in [(101, (true, false)), (99, (true, true)), (0, (false, true))] {
            space.update_from_free_space(free_gib << 30, 2000 << 30, &usual);
            assert_eq!((space.has_enough_space(), space.is_running_short(&usual)), expected);
            assert!(!space.is_running_short(&disk(0)));
        }
    }

    #[test]
    fn reserve_is_released_on_a_full_disk_and_recreated_later() {
        let folder = ScratchFolder::new();
        let space = DiskSpaceMonitor::new(folder.path());
        let all = 1_000 * MIB;
        let measure = |free: u64, reserve: u64| {
            let given_back = space.update_from_free_space(free * MIB, all, &disk(reserve * MIB));
            let held =
                crate::local::disk_reserve::DiskReserveFile::open(folder.path()).bytes() / MIB;
            assert_eq!(space.reserve_bytes() / MIB, held);
            (given_back, space.has_enough_space(), space.is_exhausted(), held)
        };
        assert_eq!(measure(500, 8), (false, true, false, 8), "made");
        assert_eq!(measure(19, 8), (false, false, false, 8), "jobs that write are refused");
        assert_eq!(measure(4, 8), (false, false, false, 8));
        assert_eq!(measure(3, 8), (true, false, true, 0), "given back");
        assert_eq!(measure(3, 8), (false, false, true, 0), "told once");
        assert_eq!(measure(11, 8), (false, false, true, 0), "this was its own room");
        assert_eq!(measure(25, 8), (false, true, true, 0), "it would take the half of it");
        assert_eq!(measure(32, 8), (false, true, false, 8), "made again");
        assert_eq!(measure(24, 8), (false, true, false, 8), "what it holds is room for it");
        assert_eq!(measure(500, 2), (false, true, false, 2), "the setting changed");
        assert_eq!(measure(500, 0), (false, true, false, 0));
        assert_eq!(measure(1, 0), (false, false, false, 0), "nothing was to be held back");
        assert_eq!(measure(1, 8), (true, false, true, 0), "there was no room to make it");
        assert_eq!(measure(500, 600), (false, true, false, 125), "never more than an eighth");
    }
}
