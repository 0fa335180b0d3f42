//! Searches the history by user, job and time, in pages with the newest first.
//!
//! A search goes from newer to older records: first the write queue, then the block summaries in
//! the hot index, then the sealed segments. In a sealed segment it scans only the groups of records
//! that the index file lists for the filter's values. It reads only index fields, never records.
//! Each page has a work budget, and ends early with a cursor when the budget is spent. A cursor is
//! a record index, so new records do not shift the pages. A restricted user sees only their own
//! jobs, and cannot see or count audit records. This code serves requests and never panics.

use super::HistoryError;
use super::block_summary::HistoryBlockSummary;
use super::hot_index::{HotIndexError, block_summary_key};
use super::lookup::History;
use super::search_block_skipping::{may_match_block, required_index_terms};
use super::segment::index::{IndexFile, lookup_posting_list};
use super::segment::index_writer::{HAS_EVENT_TERMS, encode_term};
use super::segment::reader::Segment;
use serde_json::Value;
use std::collections::BTreeSet;
use std::ops::ControlFlow;
use std::sync::Arc;
use tiebeam_history::index_fields::HistoryRecordIndexFields;
use tiebeam_history::search_filter::{HistoryFilter, HistoryRecordTypeFilter};
use tiebeam_history::search_request::PAGE_RECORDS_MAX;

/// The work budget of one search page, about 30 ms. Scanning a record costs 1 unit, and a block
/// summary 4.
const PAGE_BUDGET: usize = 100_000;

/// The number of block summaries that a search reads from the hot index at once. A block summary
/// holds the searchable fields of one block of records.
const SUMMARIES_PER_SCAN: usize = 32;

/// A page of a search.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct HistorySearchPage {
    /// Summaries, newest first.
    pub records: Vec<Value>,
    /// The cursor for the next page, or `None` on the last page. Even a short or empty page may be
    /// followed by more pages.
    pub cursor: Option<String>,
}

/// A page of search results as index fields.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct IndexFieldsSearchPage {
    /// The indexes and index fields of the records, newest first.
    pub records: Vec<(u64, HistoryRecordIndexFields)>,
    /// The record at which the next page starts, or `None` on the last page.
    pub next: Option<u64>,
}

/// The state of a search that scans the history from newer to older records.
struct HistorySearchState<'a> {
    filter: &'a HistoryFilter,
    visible_to: Option<&'a str>,
    budget: usize,
    /// Records below this index are not scanned.
    floor: u64,
    /// The records of read-only jobs below this index are skipped.
    reads_below: u64,
    /// The next record to scan.
    next: u64,
    visit: MatchVisitor<'a>,
}

/// Takes a matching record, or returns `Break` to leave it for the next page.
type MatchVisitor<'a> = &'a mut dyn FnMut(u64, &HistoryRecordIndexFields) -> ControlFlow<()>;

/// `Break` when the search page is full or its work budget is spent.
type SearchControlFlow = ControlFlow<()>;

impl History {
    /// Returns one page of search results. `visible_to` restricts the results to that user's own
    /// jobs, and `None` shows all records. `limit` is capped at [`PAGE_RECORDS_MAX`].
    ///
    /// # Errors
    /// [`HistoryError::BadFilter`] for an invalid cursor. Also fails on corruption, an I/O error or
    /// an index error.
    pub fn search(
        &self,
        filter: &HistoryFilter,
        visible_to: Option<&str>,
        cursor: Option<&str>,
        limit: usize,
    ) -> Result<HistorySearchPage, HistoryError> {
        let found = self.search_returning_index_fields(
            filter,
            visible_to,
            cursor.map_or(Ok(u64::MAX), parse_cursor)?,
            limit,
        )?;
        let records =
            found.records.iter().map(|(index, fields)| fields.to_summary_json(*index)).collect();
        Ok(HistorySearchPage { records, cursor: found.next.map(format_cursor) })
    }

    /// Like [`History::search`], but starts at record `newest` and returns index fields.
    ///
    /// # Errors
    /// Fails on corruption, an I/O error or an index error.
    pub fn search_returning_index_fields(
        &self,
        filter: &HistoryFilter,
        visible_to: Option<&str>,
        newest: u64,
        limit: usize,
    ) -> Result<IndexFieldsSearchPage, HistoryError> {
        let limit = limit.clamp(1, PAGE_RECORDS_MAX);
        let mut records = Vec::new();
        let next = self.visit_matches(filter, visible_to, newest, &mut |index, fields| {
            if records.len() == limit {
                return ControlFlow::Break(());
            }
            records.push((index, fields.clone()));
            ControlFlow::Continue(())
        })?;
        Ok(IndexFieldsSearchPage { records, next })
    }

    /// Visits the matching records of one page, from record `newest` backwards. Returns the record
    /// at which the next page starts. `visit` must not read the history, because a lock is held.
    ///
    /// # Errors
    /// Fails on corruption, an I/O error or an index error.
    pub fn visit_matches(
        &self,
        filter: &HistoryFilter,
        visible_to: Option<&str>,
        newest: u64,
        visit: MatchVisitor<'_>,
    ) -> Result<Option<u64>, HistoryError> {
        let mut walk = HistorySearchState {
            filter,
            visible_to,
            budget: PAGE_BUDGET,
            floor: self.shared.floor().max(filter.first_record),
            reads_below: self.shared.reads.hidden_below(),
            next: newest,
            visit,
        };
        let ended = if filter.job.is_some() || filter.revision.is_some() {
            self.search_by_job_or_revision(&mut walk)?
        } else {
            self.search_all_records(&mut walk)?
        };
        let more = ended.is_break() && walk.next > 0;
        Ok(more.then_some(walk.next))
    }

    /// Scans only the few records that the filter's job id or revision identifies.
    fn search_by_job_or_revision(
        &self,
        walk: &mut HistorySearchState<'_>,
    ) -> Result<SearchControlFlow, HistoryError> {
        let mut records = Vec::new();
        if let Some(id) = &walk.filter.job {
            records.extend(self.job_record(id)?);
            records.extend(self.job_addenda(id)?);
        } else if let Some(revision) = walk.filter.revision {
            records.extend(self.revision_record(revision)?);
        }
        records.sort_by_key(|record| std::cmp::Reverse(record.link.index));
        for record in records {
            let fields = HistoryRecordIndexFields::from_json(&record.canonical);
            if walk.collect_if_matching(record.link.index, &fields).is_break() {
                return Ok(ControlFlow::Break(()));
            }
        }
        Ok(ControlFlow::Continue(()))
    }

    fn search_all_records(
        &self,
        walk: &mut HistorySearchState<'_>,
    ) -> Result<SearchControlFlow, HistoryError> {
        for (index, fields) in self.shared.queue.index_fields_up_to(walk.next) {
            if walk.collect_if_matching(index, &fields).is_break() {
                return Ok(ControlFlow::Break(()));
            }
        }
        let _reading = self.shared.segment_set.lock_files_shared();
        let segments = self.shared.segments_above_floor();
        for segment in segments.iter().rev() {
            if walk.next < walk.floor {
                break;
            }
            if segment.first > walk.next {
                continue;
            }
            let flow = match segment.verify_or_rebuild_index()? {
                Some(sealed) => search_sealed_segment(walk, segment, &sealed)?,
                None => self.search_unsealed_segment(walk, segment)?,
            };
            if flow.is_break() {
                return Ok(flow);
            }
            walk.next = walk.next.min(segment.first.saturating_sub(1));
        }
        Ok(ControlFlow::Continue(()))
    }

    fn search_unsealed_segment(
        &self,
        walk: &mut HistorySearchState<'_>,
        segment: &Arc<Segment>,
    ) -> Result<SearchControlFlow, HistoryError> {
        loop {
            let from = block_summary_key(segment.first);
            let to = block_summary_key(walk.next);
            let rows = match self
                .with_hot_index(|index| index.scan(&from, &to, true, SUMMARIES_PER_SCAN))
            {
                // The hot index is the only index of the newest segments, which have no index file
                // yet. While it is disabled, a search omits their records. The node's health check
                // reports the disabled index.
                Err(HistoryError::Index(HotIndexError::Disabled)) => Vec::new(),
                rows => rows?,
            };
            for (_, bytes) in &rows {
                if walk.scan_block_summary(bytes, &segment.path)?.is_break() {
                    return Ok(ControlFlow::Break(()));
                }
            }
            if rows.len() == SUMMARIES_PER_SCAN && walk.next >= segment.first {
                continue;
            }
            // The segment may have been sealed during the scan. Sealing gives a segment its own
            // index file, and its rows are then removed from the shared hot index, possibly before
            // this scan read them. In that case, continue the search in the index file.
            return match segment.verify_or_rebuild_index()? {
                Some(sealed) => search_sealed_segment(walk, segment, &sealed),
                None => Ok(ControlFlow::Continue(())),
            };
        }
    }
}

fn search_sealed_segment(
    walk: &mut HistorySearchState<'_>,
    segment: &Arc<Segment>,
    sealed: &IndexFile,
) -> Result<SearchControlFlow, HistoryError> {
    walk.budget = walk.budget.saturating_sub(4);
    if !walk.filter.overlaps_time_range(sealed.footer.times) || walk.next < segment.first {
        return Ok(walk.break_if_budget_exhausted());
    }
    let runs = sealed.read_summary_locations()?;
    let mut wanted: Option<Vec<usize>> = None;
    let filter_terms = required_index_terms(walk.filter, walk.visible_to);
    let event_names = match walk.filter.subjects {
        HistoryRecordTypeFilter::Events(words) => words,
        _ => &[],
    };
    let terms = if filter_terms.is_empty() && event_names.is_empty() {
        Vec::new()
    } else {
        sealed.read_search_terms_section()?
    };
    if !event_names.is_empty() && !lookup_posting_list(&terms, HAS_EVENT_TERMS).is_empty() {
        let matching = event_names
            .iter()
            .flat_map(|word| lookup_posting_list(&terms, &encode_term(b'e', word.as_bytes())));
        wanted = Some(BTreeSet::from_iter(matching).into_iter().collect());
    }
    for choices in &filter_terms {
        let matching = choices.iter().flat_map(|term| lookup_posting_list(&terms, term));
        let matching = Vec::from_iter(BTreeSet::from_iter(matching));
        wanted = Some(match wanted {
            None => matching,
            Some(before) => {
                before.into_iter().filter(|n| matching.binary_search(n).is_ok()).collect()
            }
        });
    }
    let wanted = wanted.unwrap_or_else(|| (0..runs.len()).collect());
    let file = sealed.open_for_summaries()?;
    for run in wanted.iter().rev().filter_map(|nth| runs.get(*nth)) {
        if run.first <= walk.next {
            let bytes = sealed.read_summary(&file, run)?;
            if walk.scan_block_summary(&bytes, &segment.path)?.is_break() {
                return Ok(ControlFlow::Break(()));
            }
        }
    }
    Ok(ControlFlow::Continue(()))
}

impl HistorySearchState<'_> {
    fn break_if_budget_exhausted(&self) -> SearchControlFlow {
        if self.budget == 0 { ControlFlow::Break(()) } else { ControlFlow::Continue(()) }
    }

    /// Scans a block summary, which holds the index fields of a group of consecutive records.
    /// Records above `self.next` are skipped.
    fn scan_block_summary(
        &mut self,
        bytes: &[u8],
        path: &std::path::Path,
    ) -> Result<SearchControlFlow, HistoryError> {
        let corrupt = || HistoryError::damaged(path, 0, "an outline of it does not read");
        let summary = HistoryBlockSummary::parse_header(bytes).ok_or_else(corrupt)?;
        self.budget = self.budget.saturating_sub(4);
        if summary.first > self.next {
            return Ok(self.break_if_budget_exhausted());
        }
        if may_match_block(self.filter, &summary, self.visible_to) {
            let fields = summary.decode_rows().ok_or_else(corrupt)?;
            for (nth, fields) in fields.iter().enumerate().rev() {
                let index = summary.first + nth as u64;
                if index <= self.next && self.collect_if_matching(index, fields).is_break() {
                    return Ok(ControlFlow::Break(()));
                }
            }
        }
        self.next = summary.first.saturating_sub(1);
        if self.next < self.floor {
            self.next = 0;
            return Ok(ControlFlow::Break(()));
        }
        Ok(self.break_if_budget_exhausted())
    }

    /// Adds the record to the page if it matches, and advances to the preceding record.
    fn collect_if_matching(
        &mut self,
        index: u64,
        fields: &HistoryRecordIndexFields,
    ) -> SearchControlFlow {
        if index > self.next {
            return ControlFlow::Continue(());
        }
        if index < self.floor {
            self.next = 0;
            return ControlFlow::Break(());
        }
        let pruned = index < self.reads_below && fields.is_read_job();
        let is_match = !pruned && self.filter.matches(fields, self.visible_to);
        if is_match && (self.visit)(index, fields).is_break() {
            self.next = index;
            return ControlFlow::Break(());
        }
        self.next = index.saturating_sub(1);
        self.budget = self.budget.saturating_sub(1);
        self.break_if_budget_exhausted()
    }
}

/// The cursor of a page that starts at record `next`.
pub fn format_cursor(next: u64) -> String {
    format!("h{next}")
}

/// The record at which the page of this cursor starts.
///
/// # Errors
/// [`HistoryError::BadFilter`] for any other text.
pub fn parse_cursor(cursor: &str) -> Result<u64, HistoryError> {
    let index = cursor.strip_prefix('h').and_then(|digits| digits.parse().ok());
    index.ok_or(HistoryError::BadFilter { field: "cursor", reason: "it is not one of ours" })
}
