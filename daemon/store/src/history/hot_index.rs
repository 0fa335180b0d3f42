//! The hot index: a key-value index over the newest records, used until their segment is sealed.
//!
//! The index is a sorted map behind a small trait, implemented with `sled`. It uses a single tree,
//! so that batches are atomic, and disables sled's background flusher. Each `flush` is followed by
//! an fdatasync, because `flush` alone is not durable. Every call into sled catches panics.
//!
//! The index holds only derived data. After any failure it is deleted and rebuilt from the
//! segments. The history thread writes it, and any thread may read it.
//!
//! | key | value |
//! |---|---|
//! | `b`, first record of a block | the block's summary |
//! | `j`, node, sequence / 64 | for up to 64 jobs: the sequence's low 6 bits, and the record |
//! | `a`, node, sequence, record | empty; the key lists an addendum of that job |
//! | `r`, revision / 64 | the same as `j`, for up to 64 revisions |
//! | `m`, name | the last record that the named task of this node has handled |
//!
//! Jobs and revisions are packed into shared rows. A separate sled row would cost ten times as much
//! time and memory as the 9 bytes that it holds.

use std::collections::BTreeMap;
use std::fs::DirBuilder;
use std::os::unix::fs::DirBuilderExt;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};
use tiebeam_history::index_fields::JobId;

/// Size of sled's cache. It is small to limit the memory use of an idle daemon.
const CACHE_BYTES: u64 = 4 << 20;
const LOCK_WAIT: Duration = Duration::from_secs(10);

#[derive(Debug, thiserror::Error)]
pub enum HotIndexError {
    /// The storage engine returned an error.
    #[error("the engine refused")]
    Engine(#[source] sled::Error),
    /// The storage engine panicked, so its files may be corrupt.
    #[error("the engine panicked")]
    Panicked,
    /// Creating the index directory or syncing its file failed.
    #[error("cannot make or sync {}", .0.display())]
    Sync(PathBuf, #[source] std::io::Error),
    /// A row is corrupt.
    #[error("a row is not what was written")]
    CorruptRow,
    /// The index could not be rebuilt and is disabled.
    #[error("it is out of use")]
    Disabled,
}

/// An atomic set of row insertions and removals.
#[derive(Clone, Debug, Default)]
pub struct HotIndexWriteBatch {
    /// Keys and values to put.
    pub puts: Vec<(Vec<u8>, Vec<u8>)>,
    /// Keys to remove.
    pub removes: Vec<Vec<u8>>,
}

/// A row: its key and its value.
pub type IndexRow = (Vec<u8>, Vec<u8>);

/// A sorted map of small rows that survives a restart.
pub trait HotIndexStore: Send + Sync {
    /// Writes a batch atomically. The batch is durable after the next
    /// [`HotIndexStore::sync`].
    ///
    /// # Errors
    /// Fails if the storage engine fails.
    fn write(&self, batch: HotIndexWriteBatch) -> Result<(), HotIndexError>;

    /// The value of a key.
    ///
    /// # Errors
    /// Fails if the storage engine fails.
    fn get(&self, key: &[u8]) -> Result<Option<Vec<u8>>, HotIndexError>;

    /// Returns up to `limit` rows with `from <= key <= to`, in ascending key order unless
    /// `descending` is set.
    ///
    /// # Errors
    /// Fails if the storage engine fails.
    fn scan(
        &self,
        from: &[u8],
        to: &[u8],
        descending: bool,
        limit: usize,
    ) -> Result<Vec<IndexRow>, HotIndexError>;

    /// Makes everything written durable.
    ///
    /// # Errors
    /// Fails on a storage engine error or an I/O error.
    fn sync(&self) -> Result<(), HotIndexError>;
}

/// The hot index in sled 0.34.
pub struct SledHotIndex {
    db: sled::Db,
    file: PathBuf,
}

impl SledHotIndex {
    /// Opens the index in `folder`, creating the directory if needed.
    ///
    /// # Errors
    /// [`HotIndexError::Panicked`] if sled panics on its files, otherwise a sled error or an I/O
    /// error.
    pub fn open(folder: &Path) -> Result<SledHotIndex, HotIndexError> {
        let created = DirBuilder::new().recursive(true).mode(0o700).create(folder);
        created.map_err(|error| HotIndexError::Sync(folder.to_owned(), error))?;
        let db = catch_panic(|| open_when_unlocked(folder))?;
        let index = SledHotIndex { db, file: folder.join("db") };
        for path in [folder, folder.parent().unwrap_or(folder)] {
            sync_path(path)?;
        }
        Ok(index)
    }
}

/// Opens sled, and waits up to [`LOCK_WAIT`] for its file lock.
///
/// The background threads of a dropped `sled::Db` can still hold the lock. Without the wait, the
/// caller would take the failed open for corruption and rebuild the index. A rebuild loses the
/// progress markers (watermarks) that other tasks store in the index.
fn open_when_unlocked(folder: &Path) -> sled::Result<sled::Db> {
    let deadline = Instant::now() + LOCK_WAIT;
    loop {
        let opened = sled::Config::default()
            .path(folder)
            .cache_capacity(CACHE_BYTES)
            .mode(sled::Mode::LowSpace)
            .flush_every_ms(None)
            .open();
        // sled has no error kind for a held lock, only this message.
        let locked = matches!(&opened, Err(sled::Error::Io(error))
            if error.to_string().starts_with("could not acquire lock"));
        if !locked || Instant::now() >= deadline {
            return opened;
        }
        std::thread::sleep(Duration::from_millis(10));
    }
}

/// Calls the storage engine and converts a panic into an error.
fn catch_panic<T>(call: impl FnOnce() -> sled::Result<T>) -> Result<T, HotIndexError> {
    match catch_unwind(AssertUnwindSafe(call)) {
        Ok(result) => result.map_err(HotIndexError::Engine),
        Err(_) => Err(HotIndexError::Panicked),
    }
}

/// Drops a failed index, catching any panic of the storage engine while it closes.
pub(super) fn drop_failed_index(index: Box<dyn HotIndexStore>) {
    if catch_unwind(AssertUnwindSafe(|| drop(index))).is_err() {
        tracing::warn!("the hot index panicked when it was closed");
    }
}

fn sync_path(path: &Path) -> Result<(), HotIndexError> {
    let synced = std::fs::File::open(path).and_then(|file| file.sync_data());
    synced.map_err(|error| HotIndexError::Sync(path.to_owned(), error))
}

impl HotIndexStore for SledHotIndex {
    fn write(&self, batch: HotIndexWriteBatch) -> Result<(), HotIndexError> {
        let mut rows = sled::Batch::default();
        batch.removes.into_iter().for_each(|key| rows.remove(key));
        batch.puts.into_iter().for_each(|(key, value)| rows.insert(key, value));
        catch_panic(|| self.db.apply_batch(rows))
    }

    fn get(&self, key: &[u8]) -> Result<Option<Vec<u8>>, HotIndexError> {
        catch_panic(|| Ok(self.db.get(key)?.map(|value| value.to_vec())))
    }

    fn scan(
        &self,
        from: &[u8],
        to: &[u8],
        descending: bool,
        limit: usize,
    ) -> Result<Vec<IndexRow>, HotIndexError> {
        let owned = |row: sled::Result<(sled::IVec, sled::IVec)>| {
            row.map(|(key, value)| (key.to_vec(), value.to_vec()))
        };
        catch_panic(|| {
            let rows = self.db.range(from..=to);
            if descending {
                rows.rev().take(limit).map(owned).collect()
            } else {
                rows.take(limit).map(owned).collect()
            }
        })
    }

    fn sync(&self) -> Result<(), HotIndexError> {
        catch_panic(|| self.db.flush())?;
        sync_path(&self.file)
    }
}

/// The key of the summary of the block that begins with record `first`.
pub(super) fn block_summary_key(first: u64) -> Vec<u8> {
    encode_key(b'b', &[&first.to_be_bytes()])
}

/// The number of low bits of a job sequence number or revision that select an entry within an index
/// row. Numbers that differ only in these bits share a row, so the jobs of one block need only two
/// or three rows.
const SHARED_BITS: u32 = 6;

/// The location of one job or revision in the hot index. Several jobs or revisions share a row, so
/// the location is the row's key and a position within the row.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct HotIndexRowSlot {
    pub(super) key: Vec<u8>,
    pub(super) low: u8,
}

impl HotIndexRowSlot {
    /// The location of a job's record index in the hot index: the key of a row that consecutive
    /// jobs share, and this job's position in that row.
    pub(super) fn for_job(id: JobId) -> HotIndexRowSlot {
        let high = id.sequence >> SHARED_BITS;
        let key = encode_key(b'j', &[&id.node.to_be_bytes(), &high.to_be_bytes()]);
        HotIndexRowSlot { key, low: slot_in_row(id.sequence) }
    }

    /// The location in the hot index that maps `revision` to the index of the record that created
    /// it.
    pub(super) fn for_revision(revision: u64) -> HotIndexRowSlot {
        let high = revision >> SHARED_BITS;
        HotIndexRowSlot {
            key: encode_key(b'r', &[&high.to_be_bytes()]),
            low: slot_in_row(revision),
        }
    }
}

fn slot_in_row(number: u64) -> u8 {
    (number & ((1 << SHARED_BITS) - 1)) as u8
}

/// Decodes an index row that holds several consecutive jobs or revisions. Returns a map from the
/// low bits of each job sequence number or revision to its record index.
pub(super) fn decode_slot_row(row: &[u8]) -> BTreeMap<u8, u64> {
    let decode_entry =
        |decode_entry: &[u8]| Some((*decode_entry.first()?, trailing_u64(decode_entry).ok()?));
    row.chunks_exact(9).filter_map(decode_entry).collect()
}

/// Encodes a hot index row that several jobs or revisions share. Each entry is the low bits of the
/// job sequence or revision, followed by the record index.
pub(super) fn encode_slot_row(entries: &BTreeMap<u8, u64>) -> Vec<u8> {
    let mut row = Vec::with_capacity(entries.len() * 9);
    for (low, index) in entries {
        row.push(*low);
        row.extend_from_slice(&index.to_be_bytes());
    }
    row
}

/// Reconstructs a config revision number. The index row's `key` holds the number's high bits, and
/// `low` holds its low bits.
pub(super) fn revision_from_row_slot(key: &[u8], low: u8) -> Result<u64, HotIndexError> {
    Ok(trailing_u64(key)? << SHARED_BITS | u64::from(low))
}

/// The index key that lists record `index` as an addendum of job `id`. An addendum is a record that
/// adds a late result to a finished job.
pub(super) fn addendum_key(id: JobId, index: u64) -> Vec<u8> {
    encode_key(b'a', &[&id.node.to_be_bytes(), &id.sequence.to_be_bytes(), &index.to_be_bytes()])
}

/// The index key of a named progress marker (watermark).
pub(super) fn watermark_key(name: &str) -> Vec<u8> {
    encode_key(b'm', &[name.as_bytes()])
}

fn encode_key(table: u8, parts: &[&[u8]]) -> Vec<u8> {
    let mut key = Vec::with_capacity(21);
    key.push(table);
    parts.iter().for_each(|part| key.extend_from_slice(part));
    key
}

/// Decodes the big-endian `u64` at the end of a key or value.
pub(super) fn trailing_u64(bytes: &[u8]) -> Result<u64, HotIndexError> {
    bytes.last_chunk().map(|chunk| u64::from_be_bytes(*chunk)).ok_or(HotIndexError::CorruptRow)
}
