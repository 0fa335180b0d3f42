//! Replays valid records into the log's entries and hard state.
//!
//! Pure; `scan` feeds it. An entry inside the log replaces everything from its index on, as raft
//! does when a new leader overrules an old one; nothing is ever erased on disk for that.

use super::format::{RecordKind, SegmentLink, decode_hard_state};
use crate::entry::{Entry, HardState, LogPosition};
use bytes::Bytes;

/// The log being rebuilt.
#[derive(Debug, Clone, Default)]
pub(crate) struct Replay {
    /// Position before the first entry.
    pub floor: LogPosition,
    pub entries: Vec<Entry>,
    pub hard_state: HardState,
    /// Whether a link was seen: the first one says where the log begins.
    started: bool,
}

impl Replay {
    /// Position of the last entry.
    pub(crate) fn last(&self) -> LogPosition {
        self.entries.last().map_or(self.floor, Entry::position)
    }

    /// Takes one valid record. False if it cannot follow what came before.
    pub(crate) fn apply_record(
        &mut self,
        kind: RecordKind,
        position: LogPosition,
        payload: &[u8],
    ) -> bool {
        match kind {
            RecordKind::Opened => true,
            RecordKind::HardState => match decode_hard_state(payload) {
                Some(hard_state) => {
                    self.hard_state = hard_state;
                    true
                }
                None => false,
            },
            RecordKind::Link => match SegmentLink::decode(payload) {
                Some(link) => {
                    self.apply_link(&link, position);
                    true
                }
                None => false,
            },
            RecordKind::Reset => {
                self.floor = position;
                self.entries.clear();
                true
            }
            RecordKind::Entry(kind) => {
                let payload = Bytes::copy_from_slice(payload);
                self.apply_entry(Entry {
                    index: position.index,
                    term: position.term,
                    kind,
                    payload,
                })
            }
        }
    }

    fn apply_link(&mut self, link: &SegmentLink, position: LogPosition) {
        self.hard_state = link.hard_state;
        if !self.started {
            self.floor = position;
            self.started = true;
        }
    }

    fn apply_entry(&mut self, entry: Entry) -> bool {
        if entry.index <= self.floor.index {
            // An override of entries whose segment is gone, so this one is covered by a snapshot
            // too: the log begins behind it.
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
