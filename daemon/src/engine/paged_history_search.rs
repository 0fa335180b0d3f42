//! Searches this node's history page by page, for the records that match a request and that the
//! caller may see.
//!
//! The history's indexes select the candidates. A record is read only if the search needs its
//! content. A record that the caller may not see is never read, so page boundaries reveal nothing
//! about such records.

use std::borrow::Cow;
use std::ops::{ControlFlow, RangeInclusive};
use tiebeam_core::access::user_name_reuse::Visibility;
use tiebeam_history::content_filter::HistorySearchHit;
use tiebeam_jobs::Redactor;
use tiebeam_jobs::shared::affected_resources;
use tiebeam_proto::record::JobRecord;
use tiebeam_proto::{ErrorCode, RpcError, report};
use tiebeamd_store::history::{
    FullOrPrunedRecord, History, HistoryError, HistoryFilter, HistoryRecordIndexFields,
    HistorySearchRequest, PAGE_RECORDS_MAX,
};

/// A page ends when this many bytes of records were read. That takes about a tenth of a second.
const PAGE_READ_BYTES: usize = 64 << 20;

/// The maximum number of index lookups for one page of search results. Lookups that find nothing
/// read no records, so the byte limit `PAGE_READ_BYTES` alone would not bound the work for a page.
const PAGE_INDEX_SEARCHES: usize = 100;

pub struct PagedHistorySearch {
    pub history: History,
    pub request: HistorySearchRequest,
    /// The user whose own jobs are selected, or `None` for a caller who sees all records.
    pub visible_to: Option<String>,
    pub viewer: Visibility,
    pub redactor: Redactor,
}

/// Tests a record's content against the search criteria that the history's indexes cannot evaluate.
/// Returns `None` if the record does not match.
pub fn match_record(request: &HistorySearchRequest, canonical: &[u8]) -> Option<HistorySearchHit> {
    let found = request.match_record(canonical)?;
    let is_hidden = request.listing.hides_bookkeeping
        && serde_json::from_slice::<JobRecord>(canonical)
            .is_ok_and(|job| affected_resources::is_bookkeeping_job(&job));
    (!is_hidden).then_some(found)
}

impl PagedHistorySearch {
    /// A search sees only what its caller may read, or a match would confirm a guess.
    pub fn readable<'a>(&self, canonical: &'a [u8]) -> Cow<'a, [u8]> {
        self.redactor.redact_shared(&self.viewer, canonical).map_or(canonical.into(), Cow::Owned)
    }

    /// Visits one page of matches, from record `newest` backwards. `visit` returns `Break` to leave
    /// a record for the next page. Returns the record at which that page starts.
    pub fn visit_backwards(
        &self,
        newest: u64,
        mut visit: impl FnMut(u64, &HistoryRecordIndexFields, HistorySearchHit) -> ControlFlow<()>,
    ) -> Result<Option<u64>, HistoryError> {
        let filter = &self.request.filter;
        let visible_to = self.visible_to.as_deref();
        if !self.request.needs_records() {
            return self.history.visit_matches(filter, visible_to, newest, &mut |index, fields| {
                visit(index, fields, HistorySearchHit::default())
            });
        }
        let mut next = Some(newest);
        let mut read_bytes = 0;
        for _ in 0..PAGE_INDEX_SEARCHES {
            let Some(newest) = next.filter(|_| read_bytes < PAGE_READ_BYTES) else { break };
            let candidates = self.history.search_returning_index_fields(
                filter,
                visible_to,
                newest,
                PAGE_RECORDS_MAX,
            )?;
            let mut reader = self.history.record_reader();
            for (index, fields) in &candidates.records {
                if read_bytes >= PAGE_READ_BYTES {
                    return Ok(Some(*index));
                }
                let Some(FullOrPrunedRecord::Full(canonical)) = reader.read(*index)? else {
                    continue;
                };
                read_bytes += canonical.len();
                let found = match_record(&self.request, &self.readable(canonical));
                if found.is_some_and(|found| visit(*index, fields, found).is_break()) {
                    return Ok(Some(*index));
                }
            }
            next = candidates.next;
        }
        Ok(next)
    }

    /// Visits one page of the matches among `records`, oldest first. `visit` returns `Break` to end
    /// the page after a record. Returns the record at which the next page starts.
    pub fn visit_forwards(
        &self,
        records: RangeInclusive<u64>,
        mut visit: impl FnMut(u64, &[u8]) -> ControlFlow<()>,
    ) -> Result<u64, HistoryError> {
        let (mut next, last) = records.into_inner();
        let mut read_bytes = 0;
        for _ in 0..PAGE_INDEX_SEARCHES {
            if next > last {
                break;
            }
            let window_end = last.min(next + PAGE_RECORDS_MAX as u64 - 1);
            let candidates = self.candidates(next..=window_end)?;
            let mut reader = self.history.record_reader();
            for index in candidates {
                let Some(FullOrPrunedRecord::Full(canonical)) = reader.read(index)? else {
                    continue;
                };
                read_bytes += canonical.len();
                let canonical = &*self.readable(canonical);
                let is_match = match_record(&self.request, canonical).is_some();
                if is_match && visit(index, canonical).is_break() || read_bytes >= PAGE_READ_BYTES {
                    return Ok(index + 1);
                }
            }
            next = window_end + 1;
        }
        Ok(next)
    }

    /// Returns the numbers of the records in `window` that may match the search according to the
    /// history's indexes, oldest first. They are collected and then reversed, because the indexes
    /// can only be searched from newest to oldest.
    fn candidates(&self, window: RangeInclusive<u64>) -> Result<Vec<u64>, HistoryError> {
        let filter = HistoryFilter { first_record: *window.start(), ..self.request.filter.clone() };
        let visible_to = self.visible_to.as_deref();
        let mut found = Vec::new();
        let mut next = Some(*window.end());
        while let Some(newest) = next {
            next = self.history.visit_matches(&filter, visible_to, newest, &mut |index, _| {
                found.push(index);
                ControlFlow::Continue(())
            })?;
        }
        found.reverse();
        Ok(found)
    }
}

/// The error that the caller of a search gets.
pub fn to_rpc_error(error: HistoryError) -> RpcError {
    if let HistoryError::BadFilter { field, .. } = error {
        return RpcError::new(ErrorCode::InvalidArguments, error.to_string()).field(field);
    }
    tracing::error!(error = %report::chain(&error), "history");
    search_failed_error()
}

pub fn search_failed_error() -> RpcError {
    RpcError::new(ErrorCode::Internal, "the history cannot be searched")
        .hint("history_verify says where it is damaged")
}
