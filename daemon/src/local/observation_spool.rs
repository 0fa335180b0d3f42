//! The file `notices`: a durable spool of observations (events, logins and denied calls that this
//! node saw) that may not be replicated yet.
//!
//! Each observation is appended as a row and synced at once, so that a killed node reports the row
//! after its next start. The row stays until this node's State contains it. State detects
//! duplicates by the row's number and the spool's random id ([`tiebeam_core::node_audit_events`]).
//!
//! A separate thread writes the file, so a hung or full disk delays no caller. Rows that could not
//! be written are still in memory, and are reported to the cluster from there.

use super::keys::cluster_key::random_bytes;
use super::wall_clock::wall_now;
use parking_lot::Mutex;
use std::collections::{BTreeMap, VecDeque};
use std::fs::{File, OpenOptions};
use std::io::{self, Write};
use std::os::unix::fs::OpenOptionsExt;
use std::path::Path;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, mpsc};
use tiebeam_core::node_audit_events::{
    AuditSpoolCursor, NodeAuditEvent, NodeAuditEventBatch, SpooledAuditEvent,
};
use tiebeam_proto::record::AuditRecord;
use tiebeamd_store::durable_file;
use tokio::sync::{Notify, oneshot};

/// The spool file's name in the data directory.
const NAME: &str = "notices";
/// The limit of pending rows, which take a few megabytes. Beyond this limit, logins and denied
/// calls are only counted. Events are queued up to twice this limit.
const ROWS_MAX: usize = 10_000;
/// The maximum number of rows per proposal. They fit easily into one log entry.
const BATCH_MAX: usize = 1_000;
/// The file is rewritten when it exceeds this size and no rows are pending.
const BYTES_MAX: usize = 256 << 10;

/// The first line of the file.
#[derive(serde::Serialize, serde::Deserialize)]
struct AuditSpoolFileHeader {
    /// The spool's random id.
    file: String,
    /// The number of the next row.
    next: u64,
}

/// The durable queue of events, logins and denied calls that this node observed and has yet to
/// propose.
pub struct AuditEventSpool {
    pending: Mutex<UnreplicatedAuditObservations>,
    writer: mpsc::Sender<AuditSpoolWriteRequest>,
    /// Whether the last write failed.
    failed: Arc<AtomicBool>,
    /// Notified when an event is added, which should be proposed promptly.
    event_added: Notify,
    access_added: Notify,
}

#[derive(Default)]
struct UnreplicatedAuditObservations {
    file: String,
    next: u64,
    rows: VecDeque<SpooledAuditEvent>,
    /// Logins and denied calls that did not fit into the spool. Only their number is kept, in one
    /// record for each kind of audit event.
    counts: BTreeMap<String, AuditRecord>,
    /// Bytes in the file.
    bytes: usize,
}

enum AuditSpoolWriteRequest {
    /// Append these lines, and signal the oneshot channel once they are durable.
    Append(String, oneshot::Sender<()>),
    /// Replace the file's content with this string.
    Replace(String),
}

impl AuditEventSpool {
    /// Opens the spool and loads the rows that an earlier run left. Unreadable rows are skipped,
    /// because the end of the file may be torn.
    pub fn open(data: &Path) -> AuditEventSpool {
        let path = data.join(NAME);
        let text = std::fs::read(&path).unwrap_or_default();
        let mut pending = UnreplicatedAuditObservations::parse(&String::from_utf8_lossy(&text))
            .unwrap_or_default();
        if pending.file.is_empty() {
            let name = random_bytes::<8>().unwrap_or_default();
            (pending.file, pending.next) = (tiebeam_proto::canonical::hex(&name), 1);
        } else {
            // The cluster detects duplicate rows by their numbers, so a number must never be
            // reused. The spool file may lack the highest numbers, because with a full disk the
            // previous daemon process sent its rows from memory. Numbering therefore continues at
            // the wall-clock time in microseconds. That value exceeds all earlier numbers, because
            // rows are created more slowly than one per microsecond.
            pending.next = pending.next.max(wall_now().0.unsigned_abs());
        }
        let (writer, writes) = mpsc::channel();
        let failed = Arc::new(AtomicBool::new(false));
        let flag = Arc::clone(&failed);
        let thread = std::thread::Builder::new().name("notices".to_owned());
        // If the thread cannot be started, the rows stay in memory and are reported from there.
        let started = thread.spawn(move || run_writer(&path, &writes, &flag));
        failed.store(started.is_err(), Ordering::Relaxed);
        let observations = AuditEventSpool {
            pending: Mutex::new(pending),
            writer,
            failed,
            event_added: Notify::new(),
            access_added: Notify::new(),
        };
        observations.rewrite_file(&mut observations.pending.lock());
        observations
    }

    /// Appends observations. `after` is the index of the last log entry that this node has applied.
    /// The returned receiver resolves when the observations have been written.
    pub fn append_observations(
        &self,
        after: u64,
        facts: Vec<NodeAuditEvent>,
    ) -> oneshot::Receiver<()> {
        let (sender, receiver) = oneshot::channel();
        let has_event = facts.iter().any(|fact| matches!(fact, NodeAuditEvent::Event(_)));
        let has_access = facts.iter().any(|fact| matches!(fact, NodeAuditEvent::Access(_)));
        let mut pending = self.pending.lock();
        let lines: String =
            facts.into_iter().filter_map(|fact| pending.push(after, fact)).collect();
        pending.bytes += lines.len();
        // Ignore a failed send. It happens only if the writer thread could not be started, and the
        // rows are then reported from memory.
        let _ = self.writer.send(AuditSpoolWriteRequest::Append(lines, sender));
        drop(pending);
        if has_event {
            self.event_added.notify_one();
        } else if has_access {
            self.access_added.notify_one();
        }
        receiver
    }

    /// The number of the next row. It increases with each stored observation.
    pub fn next_row_number(&self) -> u64 {
        self.pending.lock().next
    }

    /// Resolves when everything that was added is on disk.
    pub fn flush(&self) -> oneshot::Receiver<()> {
        self.append_observations(0, Vec::new())
    }

    /// Resolves when an event was added.
    pub async fn wait_for_event(&self) {
        self.event_added.notified().await;
    }

    /// Resolves when a login or a denial was added.
    pub async fn wait_for_audit_record(&self) {
        self.access_added.notified().await;
    }

    /// Whether the last write succeeded.
    pub fn last_write_succeeded(&self) -> bool {
        !self.failed.load(Ordering::Relaxed)
    }

    /// The number of pending rows.
    pub fn pending_row_count(&self) -> usize {
        let pending = self.pending.lock();
        pending.rows.len() + pending.counts.len()
    }

    pub fn has_pending_events(&self) -> bool {
        self.pending.lock().rows.iter().any(|row| matches!(row.fact, NodeAuditEvent::Event(_)))
    }

    /// The next batch of this node's spooled logins and events to propose to the raft log, or
    /// `None` if none are pending.
    pub fn next_batch(&self, node: u32, after: u64) -> Option<NodeAuditEventBatch> {
        let mut pending = self.pending.lock();
        if pending.rows.is_empty() {
            let counts = std::mem::take(&mut pending.counts).into_values();
            let rows: Vec<NodeAuditEvent> = counts.map(NodeAuditEvent::Access).collect();
            for fact in rows {
                pending.push(after, fact);
            }
        }
        let rows: Vec<SpooledAuditEvent> = pending.rows.iter().take(BATCH_MAX).cloned().collect();
        (!rows.is_empty()).then(|| NodeAuditEventBatch {
            node,
            file: pending.file.clone(),
            rows,
            sent: wall_now(),
        })
    }

    /// Removes from the spool the observations that the replicated state has already recorded,
    /// according to `cursor`.
    pub fn drop_replicated_rows(&self, cursor: Option<&AuditSpoolCursor>) {
        let mut pending = self.pending.lock();
        let known = cursor.filter(|mark| mark.file == pending.file).map_or(0, |mark| mark.number);
        pending.rows.retain(|row| row.number > known);
        if pending.rows.is_empty() && pending.bytes > BYTES_MAX {
            self.rewrite_file(&mut pending);
        }
    }

    /// The next batch of spooled logins and denied calls, each with its row number. This is used
    /// instead of `next_batch` while some member runs an older version, whose log entries can carry
    /// neither events nor row numbers.
    pub fn next_audit_record_batch(&self) -> Vec<(u64, AuditRecord)> {
        let pending = self.pending.lock();
        let access = pending.rows.iter().filter_map(|row| match &row.fact {
            NodeAuditEvent::Access(fact) => Some((row.number, fact.clone())),
            NodeAuditEvent::Event(_) => None,
        });
        access.take(BATCH_MAX).collect()
    }

    /// Removes the rows that `next_audit_record_batch` returned, once the cluster has recorded
    /// them. Such a batch is replicated without its row numbers, so the replicated state cannot
    /// tell which rows were recorded. The caller therefore passes the batch back as `reported`.
    pub fn drop_replicated_audit_records(&self, reported: &[(u64, AuditRecord)]) {
        let mut pending = self.pending.lock();
        pending.rows.retain(|row| reported.binary_search_by_key(&row.number, |one| one.0).is_err());
        self.rewrite_file(&mut pending);
    }

    fn rewrite_file(&self, pending: &mut UnreplicatedAuditObservations) {
        let text = pending.serialize();
        pending.bytes = text.len();
        let _ = self.writer.send(AuditSpoolWriteRequest::Replace(text));
    }
}

impl UnreplicatedAuditObservations {
    /// Parses the file. Returns `None` if it has no valid header.
    fn parse(text: &str) -> Option<UnreplicatedAuditObservations> {
        let mut lines = text.lines();
        let head: AuditSpoolFileHeader = serde_json::from_str(lines.next()?).ok()?;
        let rows = lines.filter_map(|line| serde_json::from_str::<SpooledAuditEvent>(line).ok());
        let rows: VecDeque<SpooledAuditEvent> = rows.collect();
        let next = rows.back().map_or(head.next, |row| row.number + 1);
        Some(UnreplicatedAuditObservations {
            file: head.file,
            next,
            rows,
            ..UnreplicatedAuditObservations::default()
        })
    }

    fn serialize(&self) -> String {
        let first = self.rows.front().map_or(self.next, |row| row.number);
        let head = AuditSpoolFileHeader { file: self.file.clone(), next: first };
        let rows = self.rows.iter().map(json_line);
        std::iter::once(json_line(&head)).chain(rows).collect()
    }

    /// Queues an observation as a numbered row and returns its line. Returns `None` if the spool is
    /// full.
    fn push(&mut self, after: u64, fact: NodeAuditEvent) -> Option<String> {
        if let (true, NodeAuditEvent::Access(fact)) = (self.rows.len() >= ROWS_MAX, &fact) {
            let audit = fact.audit.clone();
            let format = fact.format;
            let time = fact.time;
            let none = AuditRecord { audit, format, time, ..AuditRecord::default() };
            let sum = self.counts.entry(fact.audit.clone()).or_insert(none);
            sum.count = sum.count.saturating_add(fact.count);
            return None;
        }
        if self.rows.len() >= 2 * ROWS_MAX {
            return None;
        }
        let row = SpooledAuditEvent { number: self.next, after, fact };
        self.next += 1;
        let text = json_line(&row);
        self.rows.push_back(row);
        Some(text)
    }
}

fn json_line<T: serde::Serialize>(value: &T) -> String {
    // Serializing strings and numbers to JSON cannot fail.
    let mut line = serde_json::to_string(value).unwrap_or_default();
    line.push('\n');
    line
}

/// The writer thread's loop. It ends when the channel is closed.
fn run_writer(path: &Path, writes: &mpsc::Receiver<AuditSpoolWriteRequest>, failed: &AtomicBool) {
    let mut file: Option<File> = None;
    while let Ok(request) = writes.recv() {
        let mut text = String::new();
        let mut waiters = Vec::new();
        let mut next = Some(request);
        let mut replacement = None;
        // Batch all queued requests into one write and one sync.
        while let Some(request) = next {
            match request {
                AuditSpoolWriteRequest::Append(lines, waiter) => {
                    text.push_str(&lines);
                    waiters.push(waiter);
                }
                AuditSpoolWriteRequest::Replace(all) => {
                    replacement = Some(all);
                    text.clear();
                }
            }
            next = writes.try_recv().ok();
        }
        let written = write_batch(path, &mut file, replacement, &text);
        if let Err(error) = &written
            && !failed.load(Ordering::Relaxed)
        {
            tracing::warn!(%error, "what this node sees is in memory only");
        }
        failed.store(written.is_err(), Ordering::Relaxed);
        if written.is_err() {
            file = None;
        }
        for waiter in waiters {
            let _ = waiter.send(());
        }
    }
}

fn write_batch(
    path: &Path,
    file: &mut Option<File>,
    replacement: Option<String>,
    text: &str,
) -> io::Result<()> {
    if let Some(content) = replacement {
        *file = None;
        durable_file::replace_atomically(path, content.as_bytes(), 0o600)
            .map_err(|error| error.source)?;
    }
    if text.is_empty() {
        return Ok(());
    }
    if file.is_none() {
        // Write a newline after opening the file, because an earlier failed write may have left an
        // incomplete line.
        file.insert(OpenOptions::new().append(true).mode(0o600).open(path)?).write_all(b"\n")?;
    }
    let Some(file) = file else { return Ok(()) };
    file.write_all(text.as_bytes())?;
    file.sync_data()
}

#[cfg(test)]
mod tests {
    use super::*;
    use tiebeam_core::node_audit_events::NodeObservedClusterEvent;
    use tiebeamd_store::durable_file::scratch::ScratchFolder;

    fn event(name: &str) -> NodeAuditEvent {
        NodeAuditEvent::Event(NodeObservedClusterEvent {
            event: name.into(),
            ..NodeObservedClusterEvent::default()
        })
    }

    fn login_failed(nth: u64) -> NodeAuditEvent {
        NodeAuditEvent::Access(AuditRecord {
            audit: "login_failed".into(),
            count: nth,
            ..Default::default()
        })
    }

    fn numbers(observations: &AuditEventSpool) -> Vec<u64> {
        let batch = observations.next_batch(11, 0);
        batch.into_iter().flat_map(|told| told.rows).map(|row| row.number).collect()
    }

    #[test]
    fn rows_survive_a_kill_until_acknowledged() {
        let folder = ScratchFolder::new();
        let observations = AuditEventSpool::open(folder.path());
        observations
            .append_observations(7, vec![event("a"), login_failed(1)])
            .blocking_recv()
            .unwrap();
        observations.append_observations(8, vec![event("b")]).blocking_recv().unwrap();
        std::mem::forget(observations);
        // A torn last line is ignored.
        let path = folder.path().join(NAME);
        let mut file = OpenOptions::new().append(true).open(&path).unwrap();
        file.write_all(b"{\"number\":4,\"aft").unwrap();
        let again = AuditEventSpool::open(folder.path());
        let batch = again.next_batch(11, 9).unwrap();
        assert_eq!(
            batch.rows.iter().map(|row| (row.number, row.after)).collect::<Vec<_>>(),
            [(1, 7), (2, 7), (3, 8)]
        );
        again.drop_replicated_rows(Some(&AuditSpoolCursor { file: "another".into(), number: 9 }));
        assert_eq!(numbers(&again), [1, 2, 3]);
        again.drop_replicated_rows(Some(&AuditSpoolCursor { file: batch.file.clone(), number: 2 }));
        assert_eq!(numbers(&again), [3]);
        again.append_observations(9, vec![event("c")]).blocking_recv().unwrap();
        assert!(matches!(numbers(&again)[..], [3, new] if new > 1 << 40), "above unwritten ones");
        let last = AuditEventSpool::open(folder.path()).next_batch(11, 9).unwrap();
        assert_eq!(last.file, batch.file);
    }

    #[test]
    fn overflow_counts_access_rows_and_still_stores_events() {
        let folder = ScratchFolder::new();
        let observations = AuditEventSpool::open(folder.path());
        drop(
            observations
                .append_observations(0, (0..ROWS_MAX as u64).map(|_| login_failed(1)).collect()),
        );
        drop(
            observations.append_observations(0, vec![login_failed(3), event("a"), login_failed(4)]),
        );
        assert_eq!(observations.pending_row_count(), ROWS_MAX + 2);
        let mut rows = Vec::new();
        while let Some(batch) = observations.next_batch(11, 0) {
            let number = batch.rows.last().unwrap().number;
            observations.drop_replicated_rows(Some(&AuditSpoolCursor { file: batch.file, number }));
            rows.extend(batch.rows);
        }
        assert_eq!(rows.len(), ROWS_MAX + 2);
        let Some(NodeAuditEvent::Access(sum)) = rows.pop().map(|row| row.fact) else {
            panic!("no sum")
        };
        assert_eq!(sum.count, 7);
        assert!(rows.windows(2).all(|pair| pair[0].number + 1 == pair[1].number));
    }

    #[test]
    fn access_rows_are_sent_unnumbered_at_old_feature_levels() {
        let folder = ScratchFolder::new();
        let observations = AuditEventSpool::open(folder.path());
        observations
            .append_observations(0, vec![login_failed(1), event("a"), login_failed(2)])
            .blocking_recv()
            .unwrap();
        let batch = observations.next_audit_record_batch();
        assert_eq!(batch.iter().map(|(number, _)| *number).collect::<Vec<_>>(), [1, 3]);
        observations.drop_replicated_audit_records(&batch);
        assert_eq!(numbers(&observations), [2]);
        observations.append_observations(0, vec![event("b")]).blocking_recv().unwrap();
        assert_eq!(
            numbers(&AuditEventSpool::open(folder.path())),
            [2, 4],
            "they are not told again"
        );
    }
}
