//! Finds the checkpoints in the job history, and recomputes the hashes that they sign. A checkpoint
//! is a hash of the history up to some record, signed by a majority of the voters.

use super::block_format::FullOrPrunedRecord;
use super::{History, HistoryError, HistoryFilter, HistoryRecordTypeFilter, PAGE_RECORDS_MAX};
use std::ops::{ControlFlow, RangeInclusive};
use tiebeam_proto::chain::Hash;
use tiebeam_proto::checkpoint::{self, SignedCheckpoint};
use tiebeam_proto::proof;

impl History {
    /// Visits the checkpoints that are stored as event records in the index range `records`, newest
    /// first.
    ///
    /// # Errors
    /// Fails on corruption, an I/O error or an index error.
    pub fn visit_checkpoints(
        &self,
        records: RangeInclusive<u64>,
        mut visit: impl FnMut(SignedCheckpoint) -> ControlFlow<()>,
    ) -> Result<(), HistoryError> {
        let filter = HistoryFilter {
            subjects: HistoryRecordTypeFilter::Events(&[checkpoint::EVENT]),
            first_record: *records.start(),
            ..HistoryFilter::default()
        };
        let mut next = Some(*records.end());
        while let Some(newest) = next {
            let page =
                self.search_returning_index_fields(&filter, None, newest, PAGE_RECORDS_MAX)?;
            let mut reader = self.record_reader();
            for (index, _) in page.records {
                let canonical = reader.read(index)?.and_then(FullOrPrunedRecord::canonical_json);
                let signed = canonical.and_then(SignedCheckpoint::from_record);
                if signed.is_some_and(|signed| visit(signed).is_break()) {
                    return Ok(());
                }
            }
            next = page.next;
        }
        Ok(())
    }

    /// Computes the value, at record `to`, of the history's hash chain over record digests. The
    /// computation starts from `link`, the known value of that chain at the earlier record `from`.
    /// Returns `None` if this node lacks a record between the two.
    ///
    /// # Errors
    /// Fails on corruption or an I/O error.
    pub fn compute_link(
        &self,
        (from, mut link): (u64, Hash),
        to: u64,
    ) -> Result<Option<Hash>, HistoryError> {
        let mut reader = self.record_reader();
        for index in from + 1..=to {
            let digest = match reader.read(index)? {
                Some(FullOrPrunedRecord::Full(canonical)) => proof::digest(canonical),
                Some(FullOrPrunedRecord::Pruned(Some(digest))) => digest,
                Some(FullOrPrunedRecord::Pruned(None)) | None => return Ok(None),
            };
            link = proof::link(&link, &digest);
        }
        Ok(Some(link))
    }
}
