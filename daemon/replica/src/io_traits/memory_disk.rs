//! An in-memory disk that simulates data loss in crashes, and a seeded random number generator.
//!
//! [`MemDisk`] defines the durability model for simulations and tests. Content is durable only
//! after `sync`, and names only after `sync_folder`. A power cut preserves all, none, or a seeded
//! subset of the unsynced 512-byte sectors. A failed sync drops the dirty sectors permanently, as
//! on Linux.
//!
//! The module is public because the simulation lives outside this crate. It must stay
//! deterministic, so that the same calls and seeds produce the same bytes.

use super::{Disk, DiskError, OpenFileHandle, RaftFileOpenMode, Rng};
use parking_lot::Mutex;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

/// Size of a sector, the unit that a disk writes atomically.
pub const SECTOR_BYTES: usize = 512;

/// The SplitMix64 generator. It is small, good enough for simulated schedules, and gives the same
/// numbers on every platform.
#[derive(Debug, Clone)]
pub struct SeededRng(u64);

impl SeededRng {
    /// Creates a generator whose output depends only on `seed`.
    pub fn new(seed: u64) -> Self {
        SeededRng(seed)
    }

    /// Returns a random number below `bound`, which must not be zero.
    pub fn random_below(&mut self, bound: u64) -> u64 {
        self.next_u64() % bound
    }

    /// True once in `odds` calls on average.
    pub fn one_in(&mut self, odds: u64) -> bool {
        self.random_below(odds) == 0
    }
}

impl Rng for SeededRng {
    fn next_u64(&mut self) -> u64 {
        self.0 = self.0.wrapping_add(0x9E37_79B9_7F4A_7C15);
        let mut mixed = self.0;
        mixed = (mixed ^ (mixed >> 30)).wrapping_mul(0xBF58_476D_1CE4_E5B9);
        mixed = (mixed ^ (mixed >> 27)).wrapping_mul(0x94D0_49BB_1331_11EB);
        mixed ^ (mixed >> 31)
    }
}

/// The fate of unsynced writes and renames in a simulated crash.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum SimulatedCrashMode {
    /// Only the process died. All writes are still visible, but unsynced ones are still not
    /// durable.
    Kill,
    /// The power failed and nothing unsynced reached the platter.
    LoseAll,
    /// The power failed after everything had reached the platter.
    KeepAll,
    /// The power failed during write-back. The value is a random seed. It selects which unsynced
    /// sectors reached the disk, and how many of the unsynced directory changes did so, in their
    /// original order.
    Random(u64),
}

impl SimulatedCrashMode {
    /// Picks each mode with the same probability.
    pub fn choose(rng: &mut SeededRng) -> SimulatedCrashMode {
        let modes = [Self::Kill, Self::LoseAll, Self::KeepAll, Self::Random(rng.next_u64())];
        modes[rng.random_below(modes.len() as u64) as usize]
    }
}

/// Counts of disk calls, with which tests assert costs such as one write and one sync per batch.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct MemDiskCallCounts {
    /// Calls of `write_at`.
    pub writes: u64,
    /// Calls of `sync`.
    pub syncs: u64,
    /// Calls of `sync_folder`.
    pub folder_syncs: u64,
}

#[derive(Debug, Clone, Default)]
struct MemDiskFile {
    bytes: Vec<u8>,
    synced_len: usize,
    /// Length of the prefix that is unchanged since the last call of `find_in_changed_data`.
    searched_len: usize,
    /// Durable content of every sector that was written since it was last synced.
    undo: BTreeMap<usize, [u8; SECTOR_BYTES]>,
    /// Sectors whose write-back failed. A later sync does not persist them unless they are written
    /// again.
    lost: BTreeSet<usize>,
}

impl MemDiskFile {
    fn save_sectors_for_undo(&mut self, from: usize, to: usize) {
        self.searched_len = self.searched_len.min(from);
        for sector in from / SECTOR_BYTES..to.div_ceil(SECTOR_BYTES) {
            self.lost.remove(&sector);
            if self.undo.contains_key(&sector) {
                continue;
            }
            let mut old = [0; SECTOR_BYTES];
            let start = (sector * SECTOR_BYTES).min(self.bytes.len());
            let end = (start + SECTOR_BYTES).min(self.bytes.len());
            old[..end - start].copy_from_slice(&self.bytes[start..end]);
            self.undo.insert(sector, old);
        }
    }

    fn write(&mut self, offset: usize, bytes: &[u8]) {
        let end = offset + bytes.len();
        self.save_sectors_for_undo(offset, end);
        if self.bytes.len() < end {
            self.bytes.resize(end, 0);
        }
        self.bytes[offset..end].copy_from_slice(bytes);
    }

    fn set_len(&mut self, len: usize) {
        if len < self.bytes.len() {
            self.save_sectors_for_undo(len, self.bytes.len());
        }
        self.bytes.resize(len, 0);
    }

    /// The file's content from the first byte that changed since the last search, preceded by
    /// `overlap` earlier bytes. Empty if nothing has changed.
    fn bytes_changed_since_search(&self, overlap: usize) -> &[u8] {
        let from =
            if self.searched_len < self.bytes.len() { self.searched_len } else { return &[] };
        &self.bytes[from.saturating_sub(overlap)..]
    }

    fn mark_synced(&mut self) {
        let lost = &self.lost;
        self.undo.retain(|sector, _| lost.contains(sector));
        self.synced_len = self.bytes.len();
    }

    fn simulate_power_loss(&mut self, mut survives: impl FnMut() -> bool) {
        let surviving_len = if self.bytes.len() != self.synced_len && !survives() {
            self.synced_len
        } else {
            self.bytes.len()
        };
        for (sector, old) in std::mem::take(&mut self.undo) {
            if self.lost.contains(&sector) || !survives() {
                let start = sector * SECTOR_BYTES;
                let needed = (start + SECTOR_BYTES).min(surviving_len);
                if self.bytes.len() < needed {
                    self.bytes.resize(needed, 0);
                }
                let end = (start + SECTOR_BYTES).min(self.bytes.len());
                if start < end {
                    self.bytes[start..end].copy_from_slice(&old[..end - start]);
                    self.searched_len = self.searched_len.min(start);
                }
            }
        }
        self.lost.clear();
        self.bytes.resize(surviving_len, 0);
        self.searched_len = self.searched_len.min(surviving_len);
        self.synced_len = surviving_len;
    }
}

#[derive(Debug, Clone)]
enum UnsyncedDirEntryChange {
    Set { path: String, inode: u64 },
    Move { from: String, to: String, inode: u64 },
    Unset { path: String },
}

impl UnsyncedDirEntryChange {
    fn folder(&self) -> &str {
        let (UnsyncedDirEntryChange::Set { path, .. }
        | UnsyncedDirEntryChange::Move { to: path, .. }
        | UnsyncedDirEntryChange::Unset { path }) = self;
        folder_of(path)
    }

    fn apply_to(&self, names: &mut BTreeMap<String, u64>) {
        match self {
            UnsyncedDirEntryChange::Set { path, inode } => {
                names.insert(path.clone(), *inode);
            }
            UnsyncedDirEntryChange::Move { from, to, inode } => {
                names.remove(from);
                names.insert(to.clone(), *inode);
            }
            UnsyncedDirEntryChange::Unset { path } => {
                names.remove(path);
            }
        }
    }
}

fn folder_of(path: &str) -> &str {
    path.rsplit_once('/').map_or("", |(folder, _)| folder)
}

#[derive(Debug, Clone, Default)]
struct MemDiskState {
    files: BTreeMap<u64, MemDiskFile>,
    names: BTreeMap<String, u64>,
    durable_names: BTreeMap<String, u64>,
    unsynced_names: Vec<UnsyncedDirEntryChange>,
    handles: BTreeMap<u64, (u64, String)>,
    next_number: u64,
    calls: MemDiskCallCounts,
    armed_crash: Option<(String, u64)>,
    calls_left: Option<u64>,
    syncs_until_failure: Option<u64>,
    bytes_max: Option<u64>,
    ignores_syncs: bool,
    crashed: Option<String>,
}

/// An in-memory disk for tests. Clones share the same disk, and `deep_copy` makes an independent
/// one.
#[derive(Debug, Clone, Default)]
pub struct MemDisk {
    state: Arc<Mutex<MemDiskState>>,
}

impl MemDisk {
    /// An empty disk.
    pub fn new() -> Self {
        Self::default()
    }

    /// Returns an independent copy of the disk, including its unsynced writes.
    pub fn deep_copy(&self) -> MemDisk {
        let machine = self.state.lock().clone();
        MemDisk { state: Arc::new(Mutex::new(machine)) }
    }

    /// Simulates a crash and a restart. Closes all handles, disarms injected faults, and treats
    /// unsynced writes according to `mode`.
    pub fn crash_and_restart(&self, mode: SimulatedCrashMode) {
        let mut machine = self.state.lock();
        machine.handles.clear();
        machine.armed_crash = None;
        machine.calls_left = None;
        machine.syncs_until_failure = None;
        machine.bytes_max = None;
        machine.crashed = None;
        let mut random = SeededRng::new(match mode {
            SimulatedCrashMode::Random(seed) => seed,
            _ => 0,
        });
        let mut survives = move || match mode {
            SimulatedCrashMode::LoseAll => false,
            SimulatedCrashMode::KeepAll | SimulatedCrashMode::Kill => true,
            SimulatedCrashMode::Random(_) => random.one_in(2),
        };
        if mode == SimulatedCrashMode::Kill {
            return;
        }
        for change in std::mem::take(&mut machine.unsynced_names) {
            if !survives() {
                break;
            }
            change.apply_to(&mut machine.durable_names);
        }
        machine.names = machine.durable_names.clone();
        let reachable: BTreeSet<u64> = machine.names.values().copied().collect();
        machine.files.retain(|inode, _| reachable.contains(inode));
        for file in machine.files.values_mut() {
            file.simulate_power_loss(&mut survives);
        }
    }

    /// Crashes the node when `point` is reached for the `nth` time, where 0 is the next time.
    pub fn arm_crash_point(&self, point: &str, nth: u64) {
        self.state.lock().armed_crash = Some((point.to_owned(), nth));
    }

    /// Stops the node after `calls` more calls that change the disk.
    pub fn crash_after_mutations(&self, calls: u64) {
        self.state.lock().calls_left = Some(calls);
    }

    /// Makes every sync fail with an I/O error after `successes` more successful ones.
    pub fn fail_sync_after(&self, successes: u64) {
        self.state.lock().syncs_until_failure = Some(successes);
    }

    /// Limits the total size of all files. A write beyond the limit fails with
    /// [`DiskError::NoSpace`].
    pub fn set_capacity(&self, bytes_max: Option<u64>) {
        self.state.lock().bytes_max = bytes_max;
    }

    /// Durably flips one bit of a file to simulate bit rot. Returns false if the byte does not
    /// exist.
    pub fn flip_bit(&self, path: &str, offset: u64, bit: u8) -> bool {
        let mut machine = self.state.lock();
        let Some(&inode) = machine.names.get(path) else { return false };
        let Some(file) = machine.files.get_mut(&inode) else { return false };
        let offset = offset as usize;
        let Some(byte) = file.bytes.get_mut(offset) else { return false };
        *byte ^= 1 << (bit % 8);
        file.searched_len = file.searched_len.min(offset);
        if let Some(old) = file.undo.get_mut(&(offset / SECTOR_BYTES)) {
            old[offset % SECTOR_BYTES] ^= 1 << (bit % 8);
        }
        true
    }

    /// Turns every sync into a successful no-op, to prove that a test detects missing syncs.
    pub fn ignore_syncs(&self) {
        self.state.lock().ignores_syncs = true;
    }

    /// The numbers of disk calls so far.
    pub fn call_counts(&self) -> MemDiskCallCounts {
        self.state.lock().calls
    }

    /// The current content of a file, including unsynced writes.
    pub fn file_content(&self, path: &str) -> Option<Vec<u8>> {
        let machine = self.state.lock();
        let inode = machine.names.get(path)?;
        machine.files.get(inode).map(|file| file.bytes.clone())
    }

    /// Returns the path of the first file whose current content satisfies `predicate`. Does not
    /// copy the content.
    pub fn find_file_by_content(&self, predicate: impl Fn(&[u8]) -> bool) -> Option<String> {
        let machine = self.state.lock();
        let is_match =
            |inode: &u64| machine.files.get(inode).is_some_and(|file| predicate(&file.bytes));
        machine.names.iter().find(|(_, inode)| is_match(inode)).map(|(path, _)| path.clone())
    }

    /// Like `find_file_by_content`, but searches only data that changed since the previous call of
    /// this method. The search in each file starts `overlap` bytes before its first changed byte.
    pub fn find_in_changed_data(
        &self,
        overlap: usize,
        predicate: impl Fn(&[u8]) -> bool,
    ) -> Option<String> {
        let mut machine = self.state.lock();
        let MemDiskState { names, files, .. } = &mut *machine;
        let mut found = None;
        for (path, inode) in names {
            let Some(file) = files.get_mut(inode) else { continue };
            if found.is_none() && predicate(file.bytes_changed_since_search(overlap)) {
                found = Some(path.clone());
            }
            file.searched_len = file.bytes.len();
        }
        found
    }

    /// Durably creates or replaces a file, as setup for a test.
    pub fn put_file(&self, path: &str, bytes: &[u8]) {
        let mut machine = self.state.lock();
        let inode = match machine.names.get(path) {
            Some(&inode) => inode,
            None => machine.create_file(path),
        };
        let file = MemDiskFile {
            bytes: bytes.to_vec(),
            synced_len: bytes.len(),
            ..MemDiskFile::default()
        };
        machine.files.insert(inode, file);
        machine.durable_names.insert(path.to_owned(), inode);
    }

    /// Paths of all files.
    pub fn paths(&self) -> Vec<String> {
        self.state.lock().names.keys().cloned().collect()
    }

    /// The crash point at which the node was stopped, if it was.
    pub fn triggered_crash_point(&self) -> Option<String> {
        self.state.lock().crashed.clone()
    }
}

impl MemDiskState {
    fn next_id(&mut self) -> u64 {
        self.next_number += 1;
        self.next_number
    }

    fn create_file(&mut self, path: &str) -> u64 {
        let inode = self.next_id();
        self.files.insert(inode, MemDiskFile::default());
        self.names.insert(path.to_owned(), inode);
        self.unsynced_names.push(UnsyncedDirEntryChange::Set { path: path.to_owned(), inode });
        inode
    }

    fn ensure_not_crashed(&self) -> Result<(), DiskError> {
        match &self.crashed {
            Some(point) => Err(DiskError::Crashed { point: point.clone() }),
            None => Ok(()),
        }
    }

    /// Counts a call that changes the disk, and crashes once `calls_left` is used up.
    fn count_mutation_or_crash(&mut self) -> Result<(), DiskError> {
        self.ensure_not_crashed()?;
        if let Some(left) = &mut self.calls_left {
            if *left == 0 {
                self.crashed = Some("disk call".to_owned());
                return self.ensure_not_crashed();
            }
            *left -= 1;
        }
        Ok(())
    }

    fn file_by_handle(
        &mut self,
        file: OpenFileHandle,
    ) -> Result<(&mut MemDiskFile, &str), DiskError> {
        let closed = || DiskError::NotFound { path: format!("handle {}", file.0) };
        let (inode, path) = self.handles.get(&file.0).ok_or_else(closed)?;
        let body = self.files.get_mut(inode).ok_or_else(closed)?;
        Ok((body, path))
    }

    fn check_space(&mut self, file: OpenFileHandle, end: u64) -> Result<(), DiskError> {
        let Some(bytes_max) = self.bytes_max else { return Ok(()) };
        // A removed file uses no space once its last handle is closed.
        let open = self.handles.values().map(|(inode, _)| *inode);
        let used: BTreeSet<u64> = self.names.values().copied().chain(open).collect();
        let bytes = |inode: &u64| self.files.get(inode).map(|body| body.bytes.len() as u64);
        let used: u64 = used.iter().filter_map(bytes).sum();
        let (body, path) = self.file_by_handle(file)?;
        let growth = end.saturating_sub(body.bytes.len() as u64);
        if growth > 0 && used + growth > bytes_max {
            return Err(DiskError::NoSpace { path: path.to_owned() });
        }
        Ok(())
    }
}

impl Disk for MemDisk {
    fn list_files(&mut self, folder: &str) -> Result<Vec<String>, DiskError> {
        let machine = self.state.lock();
        machine.ensure_not_crashed()?;
        let inside = |path: &&String| folder_of(path) == folder;
        let name = |path: &String| path.rsplit('/').next().unwrap_or(path).to_owned();
        Ok(machine.names.keys().filter(inside).map(name).collect())
    }

    fn create_folder(&mut self, _folder: &str) -> Result<(), DiskError> {
        self.state.lock().count_mutation_or_crash()
    }

    fn open(&mut self, path: &str, mode: RaftFileOpenMode) -> Result<OpenFileHandle, DiskError> {
        let mut machine = self.state.lock();
        machine.ensure_not_crashed()?;
        let inode = match (machine.names.get(path).copied(), mode) {
            (Some(inode), RaftFileOpenMode::Read | RaftFileOpenMode::Write) => inode,
            (None, RaftFileOpenMode::Read | RaftFileOpenMode::Write) => {
                return Err(DiskError::NotFound { path: path.to_owned() });
            }
            (_, RaftFileOpenMode::Create) => {
                machine.count_mutation_or_crash()?;
                machine.create_file(path)
            }
        };
        let handle = machine.next_id();
        machine.handles.insert(handle, (inode, path.to_owned()));
        Ok(OpenFileHandle(handle))
    }

    fn close(&mut self, file: OpenFileHandle) {
        self.state.lock().handles.remove(&file.0);
    }

    fn file_len(&mut self, file: OpenFileHandle) -> Result<u64, DiskError> {
        let mut machine = self.state.lock();
        machine.ensure_not_crashed()?;
        Ok(machine.file_by_handle(file)?.0.bytes.len() as u64)
    }

    fn read_at(
        &mut self,
        file: OpenFileHandle,
        offset: u64,
        buffer: &mut [u8],
    ) -> Result<usize, DiskError> {
        let mut machine = self.state.lock();
        machine.ensure_not_crashed()?;
        let bytes = &machine.file_by_handle(file)?.0.bytes;
        let start = (offset as usize).min(bytes.len());
        let end = (start + buffer.len()).min(bytes.len());
        buffer[..end - start].copy_from_slice(&bytes[start..end]);
        Ok(end - start)
    }

    fn write_at(
        &mut self,
        file: OpenFileHandle,
        offset: u64,
        bytes: &[u8],
    ) -> Result<(), DiskError> {
        let mut machine = self.state.lock();
        machine.count_mutation_or_crash()?;
        machine.check_space(file, offset + bytes.len() as u64)?;
        machine.calls.writes += 1;
        machine.file_by_handle(file)?.0.write(offset as usize, bytes);
        Ok(())
    }

    fn set_len(&mut self, file: OpenFileHandle, len: u64) -> Result<(), DiskError> {
        let mut machine = self.state.lock();
        machine.count_mutation_or_crash()?;
        machine.check_space(file, len)?;
        machine.file_by_handle(file)?.0.set_len(len as usize);
        Ok(())
    }

    fn sync(&mut self, file: OpenFileHandle) -> Result<(), DiskError> {
        let mut machine = self.state.lock();
        machine.count_mutation_or_crash()?;
        machine.calls.syncs += 1;
        let fails = match &mut machine.syncs_until_failure {
            Some(0) => true,
            Some(successes) => {
                *successes -= 1;
                false
            }
            None => false,
        };
        let lies = machine.ignores_syncs;
        let (body, path) = machine.file_by_handle(file)?;
        if lies {
            return Ok(());
        }
        if fails {
            body.lost.extend(body.undo.keys().copied());
            let source = std::io::Error::other("simulated I/O error");
            return Err(DiskError::Io { operation: "sync", path: path.to_owned(), source });
        }
        body.mark_synced();
        Ok(())
    }

    fn sync_folder(&mut self, folder: &str) -> Result<(), DiskError> {
        let mut machine = self.state.lock();
        machine.count_mutation_or_crash()?;
        machine.calls.folder_syncs += 1;
        let (durable, waiting) = std::mem::take(&mut machine.unsynced_names)
            .into_iter()
            .partition(|change: &UnsyncedDirEntryChange| change.folder() == folder);
        machine.unsynced_names = waiting;
        let durable: Vec<UnsyncedDirEntryChange> = durable;
        for change in durable {
            change.apply_to(&mut machine.durable_names);
        }
        Ok(())
    }

    fn rename(&mut self, from: &str, to: &str) -> Result<(), DiskError> {
        let mut machine = self.state.lock();
        machine.count_mutation_or_crash()?;
        let Some(inode) = machine.names.remove(from) else {
            return Err(DiskError::NotFound { path: from.to_owned() });
        };
        machine.names.insert(to.to_owned(), inode);
        let from = from.to_owned();
        let to = to.to_owned();
        machine.unsynced_names.push(UnsyncedDirEntryChange::Move { from, to, inode });
        Ok(())
    }

    fn remove(&mut self, path: &str) -> Result<(), DiskError> {
        let mut machine = self.state.lock();
        machine.count_mutation_or_crash()?;
        if machine.names.remove(path).is_none() {
            return Err(DiskError::NotFound { path: path.to_owned() });
        }
        machine.unsynced_names.push(UnsyncedDirEntryChange::Unset { path: path.to_owned() });
        Ok(())
    }

    fn crash_point(&mut self, point: &'static str) -> Result<(), DiskError> {
        let mut machine = self.state.lock();
        machine.ensure_not_crashed()?;
        if let Some((armed, left)) = &mut machine.armed_crash
            && armed == point
        {
            if *left == 0 {
                machine.crashed = Some(point.to_owned());
                return machine.ensure_not_crashed();
            }
            *left -= 1;
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn dirty_file(disk: &mut MemDisk) -> OpenFileHandle {
        let file = disk.open("f/a", RaftFileOpenMode::Create).unwrap();
        disk.write_at(file, 0, &[1; 1024]).unwrap();
        disk.sync(file).unwrap();
        disk.sync_folder("f").unwrap();
        disk.write_at(file, 0, &[2; 1536]).unwrap();
        file
    }

    #[test]
    fn find_new_searches_each_change_exactly_once() {
        let mut disk = MemDisk::new();
        let file = dirty_file(&mut disk);
        let has = |number: u8| move |bytes: &[u8]| bytes.contains(&number);
        assert_eq!(disk.find_in_changed_data(0, has(2)).as_deref(), Some("f/a"));
        assert_eq!(disk.find_in_changed_data(0, has(2)), None);
        disk.write_at(file, 1536, &[3; 4]).unwrap();
        assert_eq!(disk.find_in_changed_data(0, has(2)), None);
        disk.write_at(file, 1540, &[4; 4]).unwrap();
        assert_eq!(
            disk.find_in_changed_data(1, has(3)).as_deref(),
            Some("f/a"),
            "a word may begin before"
        );
        // Content that a power cut restores counts as changed.
        disk.crash_and_restart(SimulatedCrashMode::LoseAll);
        assert_eq!(disk.find_in_changed_data(0, has(1)).as_deref(), Some("f/a"));
        assert!(disk.flip_bit("f/a", 7, 3));
        assert_eq!(disk.find_in_changed_data(0, has(9)).as_deref(), Some("f/a"));
    }

    #[test]
    fn a_power_cut_loses_what_was_not_synced_and_a_kill_does_not() {
        let mut disk = MemDisk::new();
        dirty_file(&mut disk);
        let cut = disk.deep_copy();
        cut.crash_and_restart(SimulatedCrashMode::LoseAll);
        assert_eq!(cut.file_content("f/a"), Some(vec![1; 1024]));
        disk.crash_and_restart(SimulatedCrashMode::Kill);
        assert_eq!(disk.file_content("f/a"), Some(vec![2; 1536]));
        disk.crash_and_restart(SimulatedCrashMode::LoseAll);
        assert_eq!(disk.file_content("f/a"), Some(vec![1; 1024]), "still not durable after a kill");
    }

    #[test]
    fn a_torn_write_is_a_subset_of_sectors() {
        let mut outcomes = BTreeSet::new();
        for seed in 0..64 {
            let mut disk = MemDisk::new();
            dirty_file(&mut disk);
            disk.crash_and_restart(SimulatedCrashMode::Random(seed));
            let content = disk.file_content("f/a").unwrap();
            assert!(content.chunks(SECTOR_BYTES).all(|s| s.iter().all(|b| *b == s[0])));
            outcomes.insert((content.len(), content[0], content[512]));
        }
        assert!(
            outcomes.contains(&(1536, 1, 2)) && outcomes.contains(&(1536, 2, 1)),
            "{outcomes:?}"
        );
    }

    #[test]
    fn a_file_without_a_synced_name_is_gone_and_a_failed_sync_cannot_be_repeated() {
        let mut disk = MemDisk::new();
        let file = disk.open("f/b", RaftFileOpenMode::Create).unwrap();
        disk.write_at(file, 0, b"x").unwrap();
        disk.sync(file).unwrap();
        let unnamed = disk.deep_copy();
        unnamed.crash_and_restart(SimulatedCrashMode::LoseAll);
        assert_eq!(unnamed.file_content("f/b"), None);
        disk.sync_folder("f").unwrap();
        disk.write_at(file, 0, b"y").unwrap();
        disk.fail_sync_after(0);
        assert!(disk.sync(file).is_err());
        disk.state.lock().syncs_until_failure = None;
        disk.sync(file).unwrap();
        disk.crash_and_restart(SimulatedCrashMode::KeepAll);
        assert_eq!(disk.file_content("f/b"), Some(b"x".to_vec()));
    }
}
