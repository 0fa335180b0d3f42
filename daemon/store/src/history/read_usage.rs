//! Estimates how much room the history would gain if its records of reads were pruned.

use super::segment::reader::Segment;
use super::{History, HistoryError};
use std::collections::BTreeMap;
use tiebeam_history::index_fields::HistoryRecordIndexFields;

/// A pruned record keeps its hash and its digest.
const PRUNED_RECORD_BYTES: u64 = 64;

/// Remembers what was measured, so that each block is read once.
#[derive(Default)]
pub struct ReadUsage {
    by_first_record: BTreeMap<u64, Measured>,
}

#[derive(Default)]
struct Measured {
    /// The blocks before this offset are counted.
    offset: u64,
    bytes: u64,
}

/// Pruning the reads before the record `below` frees about this many bytes.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Reclaimable {
    pub below: u64,
    pub bytes: u64,
}

impl ReadUsage {
    /// Takes segments with reads, oldest first, until they free `wanted` bytes or none is left.
    ///
    /// # Errors
    /// A segment cannot be read.
    pub fn oldest(&mut self, history: &History, wanted: u64) -> Result<Reclaimable, HistoryError> {
        let _files = history.shared.segment_set.lock_files_shared();
        let mut segments = history.shared.segments_above_floor();
        segments.retain(|it| it.index_file_if_sealed().is_none_or(|it| it.footer.reads != Some(0)));
        let oldest = segments.first().map_or(u64::MAX, |segment| segment.first);
        self.by_first_record.retain(|first, _| *first >= oldest);
        let mut found = Reclaimable::default();
        for segment in segments {
            if found.bytes >= wanted {
                break;
            }
            let measured = self.by_first_record.entry(segment.first).or_default();
            measured.catch_up(&segment)?;
            found = Reclaimable {
                below: segment.last_index() + 1,
                bytes: found.bytes + measured.bytes,
            };
        }
        Ok(found)
    }
}

impl Measured {
    fn catch_up(&mut self, segment: &Segment) -> Result<(), HistoryError> {
        let size = segment.read_lock_extent().bytes;
        if size <= self.offset {
            return Ok(());
        }
        let file = segment.open()?;
        let mut locations = segment.block_locations()?;
        locations.retain(|location| (self.offset..size).contains(&location.offset));
        let ends = locations.iter().skip(1).map(|next| next.offset).chain([size]);
        for (location, end) in locations.iter().zip(ends) {
            self.offset = end;
            let block = match segment.read_block(&file, *location) {
                // Verification reports the damage, and the size limit must hold in spite of it.
                Err(HistoryError::Damaged { .. }) => continue,
                block => block.inspect_err(|_| self.offset = location.offset)?,
            };
            let (mut all, mut of_reads, mut kept) = (0, 0, 0);
            for json in block.records().filter_map(|record| record.canonical) {
                all += json.len() as u64;
                if HistoryRecordIndexFields::from_json(json).is_read_job() {
                    of_reads += json.len() as u64;
                    kept += PRUNED_RECORD_BYTES;
                }
            }
            self.bytes += ((end - location.offset) * of_reads / all.max(1)).saturating_sub(kept);
        }
        Ok(())
    }
}
