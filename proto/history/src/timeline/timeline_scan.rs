//! Scans a time range of the history for `what_happened`.
//!
//! Events stay in memory, because outages are reconstructed from them. Of all other records, only
//! the newest stay in memory, without their parameters and changes. Older records are only counted.

use super::query::{HistoryTimelineReport, TimelineQuery};
use super::record::Record;
use super::source::{HistoryScanCoverage, ScannedHistoryRecord, TimelineError, TimelineScanFilter};
use super::subject::Subject;
use memchr::memmem::Finder;
use std::collections::BTreeMap;
use std::ops::ControlFlow;
use tiebeam_proto::Kind;
use tiebeam_proto::time::Time;
use tiebeam_proto::timeline::{Placed, Row, Seen, TimelineRowCounts, in_order, rows};

/// Maximum number of events in one report. Each takes about 1 KiB.
const EVENTS_MAX: usize = 10_000;
/// Maximum number of records in memory, not counting events. The row limit does not bound this
/// number, because many similar logins are merged into one row.
const RETAINED_MAX: usize = 5_000;
/// Number of rows to collect beyond the caller's `limit`. The scan reads records in reverse storage
/// order, which is not exactly time order. A scan that kept only `limit` rows could therefore miss
/// some of the newest ones.
const SPARE_ROWS: usize = 50;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum TimelineRowInclusion {
    /// The record gets no row.
    Omitted,
    /// The record gets a row, but is not counted in the totals.
    Shown,
    /// The record gets a row and is counted in the totals.
    Counted,
}

impl TimelineRowInclusion {
    pub fn counted_if(fits: bool) -> TimelineRowInclusion {
        if fits { TimelineRowInclusion::Counted } else { TimelineRowInclusion::Omitted }
    }
}

pub(super) struct HistoryTimelineScanResult {
    /// The period's event records, and the newest of its records of other kinds, in chronological
    /// order.
    pub placed: Vec<Placed>,
    /// The timeline rows and totals. The summary sentences are not filled in yet.
    pub answer: HistoryTimelineReport,
}

struct HistoryTimelineCollector<'a> {
    question: &'a TimelineQuery<'a>,
    since: Time,
    until: Time,
    /// The records held in memory, newest first.
    retained: Vec<(u64, Seen)>,
    /// The indexes of the retained records that get a row.
    listed: BTreeMap<u64, TimelineRowInclusion>,
    events: usize,
    retained_rows: usize,
    last_row: Option<Row>,
    tally: TimelineRowCounts,
    left_out: u64,
    cut_at: Option<Time>,
    tokens: BTreeMap<u64, String>,
}

impl HistoryTimelineScanResult {
    /// Scans a period of the history. The callback `listing` decides for each record that the
    /// caller may see, newest first, whether it gets a row.
    pub fn scan_history(
        question: &TimelineQuery<'_>,
        since: Time,
        until: Option<Time>,
        listing: impl FnMut(&Seen, &[u8]) -> TimelineRowInclusion,
    ) -> Result<HistoryTimelineScanResult, TimelineError> {
        Self::scan_period(question, None, (since, until), listing)
    }

    /// Scans the question's period, and passes over the jobs that cannot concern the subject.
    pub fn scan_subject(
        question: &TimelineQuery<'_>,
        subject: &Subject,
        listing: impl FnMut(&Seen, &[u8]) -> TimelineRowInclusion,
    ) -> Result<HistoryTimelineReport, TimelineError> {
        let period = (question.start_time(), question.until);
        Ok(Self::scan_period(question, Some(subject), period, listing)?.answer)
    }

    fn scan_period(
        question: &TimelineQuery<'_>,
        subject: Option<&Subject>,
        (since, until): (Time, Option<Time>),
        mut listing: impl FnMut(&Seen, &[u8]) -> TimelineRowInclusion,
    ) -> Result<HistoryTimelineScanResult, TimelineError> {
        let mut collector = HistoryTimelineCollector {
            question,
            since,
            until: until.unwrap_or(Time(i64::MAX)),
            retained: Vec::new(),
            listed: BTreeMap::new(),
            events: 0,
            retained_rows: 0,
            last_row: None,
            tally: TimelineRowCounts::default(),
            left_out: 0,
            cut_at: None,
            tokens: BTreeMap::new(),
        };
        let query = TimelineScanFilter {
            since: Some(since),
            until,
            own_jobs_only: question.sees_own_jobs_only(),
            skipped_value_jobs: subject.map(Subject::unrelated_value_jobs).unwrap_or_default(),
            ..TimelineScanFilter::default()
        };
        let needles = [subject.map_or("", Subject::needle), r#""event":"#].map(Finder::new);
        let coverage = question.source.scan_records(&query, &mut |found| match needles
            .iter()
            .any(|it| it.find(found.canonical).is_some())
        {
            true => collector.visit_record(found, &mut listing),
            false => ControlFlow::Continue(()),
        })?;
        collector.into_scan_result(coverage)
    }
}

impl HistoryTimelineCollector<'_> {
    fn visit_record(
        &mut self,
        found: ScannedHistoryRecord<'_>,
        listing: &mut impl FnMut(&Seen, &[u8]) -> TimelineRowInclusion,
    ) -> ControlFlow<()> {
        let mut record = Seen::read(found.canonical);
        if !self.question.can_see(&record) {
            return ControlFlow::Continue(());
        }
        if record.event.is_some() {
            if self.events == EVENTS_MAX {
                self.cut_at = Some(record.at());
                return ControlFlow::Break(());
            }
            self.events += 1;
            let listing = Some(listing(&record, found.canonical))
                .filter(|listing| *listing != TimelineRowInclusion::Omitted);
            self.listed.extend(listing.map(|listing| (found.index, listing)));
            self.retained.push((found.index, record));
            return ControlFlow::Continue(());
        }
        let off_us = found.off_us.saturating_add(record.clock_offset_us.unwrap_or(0));
        let time = Time(record.at().0.saturating_sub(off_us));
        if !(self.since..=self.until).contains(&time) {
            return ControlFlow::Continue(());
        }
        let listing = listing(&record, found.canonical);
        if listing != TimelineRowInclusion::Omitted {
            record.condense(&self.question.names);
            if record.audit.is_some() || self.has_capacity() {
                let whole = Record::complete(record, found.canonical);
                let token = whole.cause.token.filter(|_| self.has_capacity());
                self.tokens.extend(token.map(|name| (found.index, name)));
                record = whole.seen;
            }
            let placed = Placed { index: found.index, seen: record, time, off_s: 0, log: 0 };
            self.retain_record_or_tally_overflow(placed, listing);
        }
        ControlFlow::Continue(())
    }

    fn has_capacity(&self) -> bool {
        self.retained_rows < self.question.limit + SPARE_ROWS
            && self.retained.len() - self.events < RETAINED_MAX
    }

    fn retain_record_or_tally_overflow(&mut self, placed: Placed, listing: TimelineRowInclusion) {
        let Some(row) = rows::row(&placed, &self.question.names) else { return };
        let folds = self.last_row.as_ref().is_some_and(|last| rows::folds(last, &row));
        if self.has_capacity() {
            self.retained_rows += usize::from(!folds);
            self.listed.insert(placed.index, listing);
            self.retained.push((placed.index, placed.seen));
        } else {
            self.left_out += u64::from(!folds);
            add_to_tally(&mut self.tally, &placed.seen, &row, listing);
        }
        self.last_row = Some(row);
    }

    fn into_scan_result(
        mut self,
        coverage: HistoryScanCoverage,
    ) -> Result<HistoryTimelineScanResult, TimelineError> {
        let question = self.question;
        let oldest = self.retained.iter().map(|(index, _)| *index).min().unwrap_or(u64::MAX);
        // A change that has ended before a step may be archived after it.
        let first_entry = self.retained.iter().filter_map(|(_, seen)| seen.log.last()).min();
        let later_steps = question.source.clock_step_events()?.iter().filter(|(index, step)| {
            *index > oldest || first_entry.is_some() && step.after >= first_entry
        });
        self.retained.extend(later_steps.cloned());
        self.retained.sort_by_key(|(index, _)| *index);
        self.retained.dedup_by_key(|(index, _)| *index);

        let mut placed = in_order(self.retained, question.clock_error_us);
        placed.retain(|one| (self.since..=self.until).contains(&one.time));
        placed.retain(|one| question.can_see(&one.seen));
        for one in &placed {
            if let Some(listing) = self.listed.get(&one.index)
                && let Some(row) = rows::row(one, &question.names)
            {
                add_to_tally(&mut self.tally, &one.seen, &row, *listing);
            }
        }
        let mut rows = rows(&placed, &question.names);
        rows.retain(|row| self.listed.contains_key(&row.record));
        let answer = HistoryTimelineReport {
            sentences: Vec::new(),
            tokens: self.tokens,
            rests_on: None,
            running_at: None,
            needs_counts: false,
            before: None,
            rows,
            left_out: self.left_out,
            tally: self.tally,
            from: self.since,
            coverage: self
                .cut_at
                .map_or(coverage, |time| HistoryScanCoverage::Limit { time, revision: None }),
        };
        Ok(HistoryTimelineScanResult { placed, answer })
    }
}

fn add_to_tally(
    tally: &mut TimelineRowCounts,
    record: &Seen,
    row: &Row,
    listing: TimelineRowInclusion,
) {
    match listing {
        TimelineRowInclusion::Counted if record.kind == Some(Kind::Read) => {
            tally.count_read_only_job_row(row)
        }
        TimelineRowInclusion::Counted => tally.add(row),
        TimelineRowInclusion::Shown | TimelineRowInclusion::Omitted => {}
    }
}
