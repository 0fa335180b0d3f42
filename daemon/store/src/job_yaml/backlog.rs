//! The records whose job files are still to be written. They are stored as index ranges, so a large
//! backlog needs little memory.

use std::collections::VecDeque;

/// Maximum number of index ranges in the backlog of unwritten job files. A range is added only when
/// new records arrive while older records are still unwritten.
const RANGES_MAX: usize = 1024;

/// The index ranges of records that have no job files yet, oldest first. Files are written starting
/// with the newest record.
#[derive(Debug, Default, PartialEq, Eq)]
pub(super) struct UnwrittenJobYamlRanges {
    ranges: VecDeque<(u64, u64)>,
}

impl UnwrittenJobYamlRanges {
    /// Adds the records from `from` to `to`, which must be newer than all records in the backlog.
    /// Drops the oldest records beyond `limit` and returns their number.
    pub fn add(&mut self, from: u64, to: u64, limit: u64) -> u64 {
        match self.ranges.back_mut() {
            Some(newest) if newest.1 + 1 == from => newest.1 = to,
            _ if from <= to => self.ranges.push_back((from, to)),
            _ => {}
        }
        let mut dropped = 0;
        while self.ranges.len() > RANGES_MAX {
            dropped += self.ranges.pop_front().map_or(0, |(from, to)| to + 1 - from);
        }
        while let Some(over) = self.count().checked_sub(limit).filter(|over| *over > 0) {
            let Some(oldest) = self.ranges.front_mut() else {
                break;
            };
            let cut = over.min(oldest.1 + 1 - oldest.0);
            (oldest.0, dropped) = (oldest.0 + cut, dropped + cut);
            if oldest.0 > oldest.1 {
                self.ranges.pop_front();
            }
        }
        dropped
    }

    /// Puts a record that `pop_newest` has just removed back into the backlog.
    pub fn put_back(&mut self, index: u64) {
        self.ranges.push_back((index, index));
    }

    pub fn is_empty(&self) -> bool {
        self.ranges.is_empty()
    }

    pub fn count(&self) -> u64 {
        self.ranges.iter().map(|(from, to)| to + 1 - from).sum()
    }

    /// Removes and returns the newest record in the backlog.
    pub fn pop_newest(&mut self) -> Option<u64> {
        let newest = self.ranges.back_mut()?;
        let index = newest.1;
        if newest.0 == newest.1 {
            self.ranges.pop_back();
        } else {
            newest.1 -= 1;
        }
        Some(index)
    }

    /// The record index up to which no job file remains to be written: the index just before the
    /// oldest record in the backlog. If the backlog is empty, returns `known`, the newest record
    /// that was ever added.
    pub fn written_up_to_index(&self, known: u64) -> u64 {
        self.ranges.front().map_or(known, |(from, _)| from - 1)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn backlog_is_bounded_and_yields_newest_first() {
        let mut due = UnwrittenJobYamlRanges::default();
        assert_eq!(due.add(1, 10, 100), 0);
        assert_eq!((due.pop_newest(), due.pop_newest()), (Some(10), Some(9)));
        assert_eq!(due.add(11, 12, 100), 0);
        assert_eq!(due.written_up_to_index(12), 0);
        assert_eq!(due.add(13, 14, 8), 4);
        assert_eq!(due.ranges, [(5, 8), (11, 14)]);
        assert_eq!(due.written_up_to_index(14), 4);
        let order: Vec<_> = std::iter::from_fn(|| due.pop_newest()).collect();
        assert_eq!((order, due.written_up_to_index(14)), (vec![14, 13, 12, 11, 8, 7, 6, 5], 14));
        for at in 0..5000 {
            due.add(20 + at * 3, 21 + at * 3, u64::MAX);
        }
        assert_eq!(due.ranges.len(), RANGES_MAX);
    }
}
