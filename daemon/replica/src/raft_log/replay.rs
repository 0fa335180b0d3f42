//! Replays valid records into the log's entries and hard state.
//!
//! `segment_scan` supplies the records, and this module does no I/O. An entry at an existing index
//! replaces the log from that index on, as when a new raft leader overwrites entries. The replaced
//! entries are never erased on disk.

use super::segment_format::{RaftLogRecordKind, RaftSegmentLinkRecord, decode_hard_state};
use crate::log_types::{HardState, RaftLogEntry, RaftLogPosition};
use bytes::Bytes;

/// The entries and hard state that are rebuilt from the records on disk.
#[derive(Debug, Clone, Default)]
pub(crate) struct RaftLogReplayState {
    /// Position before the first entry.
    pub floor: RaftLogPosition,
    pub entries: Vec<RaftLogEntry>,
    pub hard_state: HardState,
    /// Whether the first record of any segment (its link record) has been replayed. The oldest
    /// segment's link record determines where the log begins.
    started: bool,
}

impl RaftLogReplayState {
    /// Position of the last entry.
    pub(crate) fn last_position(&self) -> RaftLogPosition {
        self.entries.last().map_or(self.floor, RaftLogEntry::position)
    }

    /// Applies one valid record. Returns false if it cannot follow the previous records.
    pub(crate) fn apply_record(
        &mut self,
        kind: RaftLogRecordKind,
        position: RaftLogPosition,
        payload: &[u8],
    ) -> bool {
        match kind {
            RaftLogRecordKind::Opened => true,
            RaftLogRecordKind::HardState => match decode_hard_state(payload) {
                Some(hard_state) => {
                    self.hard_state = hard_state;
                    true
                }
                None => false,
            },
            RaftLogRecordKind::Link => match RaftSegmentLinkRecord::decode(payload) {
                Some(link) => {
                    self.apply_segment_link(&link, position);
                    true
                }
                None => false,
            },
            RaftLogRecordKind::Reset => {
                self.floor = position;
                self.entries.clear();
                true
            }
            RaftLogRecordKind::Entry(kind) => {
                let payload = Bytes::copy_from_slice(payload);
                self.apply_entry(RaftLogEntry {
                    index: position.index,
                    term: position.term,
                    kind,
                    payload,
                })
            }
        }
    }

    fn apply_segment_link(&mut self, link: &RaftSegmentLinkRecord, position: RaftLogPosition) {
        self.hard_state = link.hard_state;
        if !self.started {
            self.floor = position;
            self.started = true;
        }
    }

    fn apply_entry(&mut self, entry: RaftLogEntry) -> bool {
        if entry.index <= self.floor.index {
            // This record has an index at or before the start of the replayed log (`floor`), so it
            // overwrote an entry in an older segment. Compaction has deleted that segment, which
            // means that a snapshot covers this index. An overwrite also invalidates all later
            // entries. Discard the entries replayed so far, and make the log begin after this
            // entry.
            self.floor = entry.position();
            self.entries.clear();
            return entry.index > 0;
        }
        let prefix_len = (entry.index - self.floor.index - 1) as usize;
        if prefix_len > self.entries.len() {
            return false;
        }
        self.entries.truncate(prefix_len);
        self.entries.push(entry);
        true
    }
}
