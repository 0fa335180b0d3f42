//! Reads the records of a history from its segments alone, for a node that does not start.
//!
//! Nothing is written, and no index is needed. A damaged segment is skipped, so that everything
//! else can be rescued.

use super::HistoryError;
use super::block_format::FullOrPrunedRecord;
use super::segment::reader::{Segment, segment_path};
use super::segment::scan::{ScanResult, scan_segment};
use super::segment::writer;
use std::ops::ControlFlow;
use std::path::Path;

/// The segments of a history that can be read, oldest first.
pub struct OfflineHistoryReader {
    segments: Vec<Segment>,
    /// One error for each segment that cannot be read.
    pub errors: Vec<HistoryError>,
}

impl OfflineHistoryReader {
    /// Checks the blocks of every segment in `folder`.
    ///
    /// # Errors
    /// The folder cannot be listed.
    pub fn open(folder: &Path) -> Result<OfflineHistoryReader, HistoryError> {
        let firsts = writer::list_segment_first_indexes(folder)?;
        let mut records = OfflineHistoryReader { segments: Vec::new(), errors: Vec::new() };
        for first in &firsts {
            let is_newest = Some(first) == firsts.last();
            let scan = scan_segment(&segment_path(folder, *first), *first, is_newest);
            match scan.map(ScanResult::into_extent) {
                Ok(extent) => records.segments.push(Segment::new(folder, *first, extent)),
                Err(error) => records.errors.push(error),
            }
        }
        Ok(records)
    }

    /// The index of the newest record, or 0.
    pub fn last_index(&self) -> u64 {
        self.segments.last().map_or(0, Segment::last_index)
    }

    /// Visits every record with its index, oldest first.
    ///
    /// # Errors
    /// Fails on an I/O error, or if a segment changed since it was opened.
    pub fn visit(
        &self,
        mut visit: impl FnMut(u64, FullOrPrunedRecord<'_>) -> ControlFlow<()>,
    ) -> Result<(), HistoryError> {
        for segment in &self.segments {
            let file = segment.open()?;
            for location in segment.block_locations()? {
                let block = segment.read_block(&file, location)?;
                if block.records().any(|one| visit(one.index, one.body()).is_break()) {
                    return Ok(());
                }
            }
        }
        Ok(())
    }
}
