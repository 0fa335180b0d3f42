//! Scans this node's job history for the jobs `what_happened` (a timeline of a period) and
//! `config_log` (a list of config changes).
//!
//! The history's indexes select the records that belong to a period or created a config revision,
//! and only those records are read.

use super::Engine;
use super::clock_spans::{self, MARGIN_US};
use std::cell::OnceCell;
use std::collections::BTreeMap;
use std::ops::ControlFlow::{self, Break, Continue};
use std::sync::Arc;
use tiebeam_core::State;
use tiebeam_core::access::user_name_reuse::Visibility;
use tiebeam_jobs::JobError;
use tiebeam_jobs::reader::{
    ConfigChangeQuery, HistoryScanCoverage, JobHistoryReader, RecordVisitor, ScannedHistoryRecord,
    TimelineScanFilter,
};
use tiebeam_proto::limits::{CHANGES_SCANNED_MAX, RECORDS_READ_MAX};
use tiebeam_proto::record::JobRecord;
use tiebeam_proto::time::Time;
use tiebeam_proto::timeline::Seen;
use tiebeam_proto::{Outcome, canonical, report};
use tiebeamd_store::history::{
    HistoryError, HistoryFilter, HistoryRecordIndexFields, HistoryRecordTypeFilter,
    PAGE_RECORDS_MAX, record_touches_config_path,
};

/// The maximum number of `clock_step` events (jumps of the master's wall clock) that are used to
/// correct the times of records.
const STEPS_MAX: usize = 1000;
/// The maximum number of config changes that are buffered for sorting by revision. Sorting is
/// needed because one log entry can archive many changes, in job id order.
const UNSORTED_MAX: usize = 20_000;
/// The maximum number of result pages that `find_previous_successful_job` reads.
const SEARCH_PAGES_MAX: usize = 20;
/// The time after a period in which the ends of its jobs are looked for.
const LONGEST_JOB_US: i64 = 7 * 86_400_000_000;

type ScanFlow = ControlFlow<HistoryScanCoverage>;

/// Scans the history, but only up to the newest record as of the given replicated state.
pub struct HistoryScanner<'a> {
    engine: &'a Engine,
    state: Arc<State>,
    /// The current error of the master's wall clock, in microseconds. It is positive if the clock
    /// is ahead.
    off_us: i64,
    steps: OnceCell<Vec<(u64, Seen)>>,
}

fn log_history_read_error(error: HistoryError) -> JobError {
    tracing::error!(error = %report::chain(&error), "cannot read the history");
    JobError::failed("the history cannot be read; history_verify says where")
}

impl<'a> HistoryScanner<'a> {
    /// Creates a scanner for the current State. `off_us` is how far the master's wall clock is
    /// ahead of the true time. It is subtracted from the times in records.
    pub fn new(engine: &'a Engine, off_us: i64) -> HistoryScanner<'a> {
        HistoryScanner { engine, state: engine.applied.state(), off_us, steps: OnceCell::new() }
    }

    /// Passes the index fields of matching records to `visit`, from record `last` backwards.
    fn visit_history_index_backwards<T>(
        &self,
        mut filter: HistoryFilter,
        owner: Option<&Visibility>,
        last: u64,
        mut visit: impl FnMut(u64, HistoryRecordIndexFields) -> Result<ControlFlow<T>, JobError>,
    ) -> Result<ControlFlow<T>, JobError> {
        filter.first_own_job = owner.map_or(0, |owner| owner.first_job);
        filter.teams = owner.map(|owner| owner.teams.clone()).unwrap_or_default();
        let user = owner.map(|owner| owner.user.as_str());
        let mut next = Some(last);
        while let Some(last) = next {
            let page = self.engine.history.search_returning_index_fields(
                &filter,
                user,
                last,
                PAGE_RECORDS_MAX,
            );
            let page = page.map_err(log_history_read_error)?;
            for (index, facts) in page.records {
                if let Break(end) = visit(index, facts)? {
                    return Ok(Break(end));
                }
            }
            next = page.next;
        }
        Ok(Continue(()))
    }

    /// Like `visit_history_index_backwards`, but also visits the config changes whose jobs ended by
    /// `filter.until` and whose commit time is later. The history index lists a change under its
    /// commit time, so a plain index search would miss those changes.
    fn visit_period_backwards<T>(
        &self,
        filter: HistoryFilter,
        owner: Option<&Visibility>,
        last: u64,
        mut visit: impl FnMut(u64, HistoryRecordIndexFields) -> Result<ControlFlow<T>, JobError>,
    ) -> Result<ControlFlow<T>, JobError> {
        let until =
            filter.until.filter(|_| !matches!(filter.subjects, HistoryRecordTypeFilter::Events(_)));
        for (index, facts) in self.config_changes_indexed_late(until, owner, last)? {
            let fits = index >= filter.first_record
                && filter.name.as_ref().is_none_or(|name| *name == facts.name);
            if fits && let Break(end) = visit(index, facts)? {
                return Ok(Break(end));
            }
        }
        self.visit_history_index_backwards(filter, owner, last, visit)
    }

    fn record_bytes(&self, index: u64) -> Result<Option<Arc<[u8]>>, JobError> {
        Ok(self
            .engine
            .history
            .record(index)
            .map_err(log_history_read_error)?
            .map(|record| record.canonical))
    }

    /// The records of config changes that are applied but not yet in the history. A change enters
    /// the history only after a later log entry has recorded its commit time. The records are
    /// returned newest first, with provisional indices that follow the newest history record.
    fn unarchived_config_changes(&self, owner: Option<&Visibility>) -> Vec<(u64, Arc<JobRecord>)> {
        let records = super::record_lookup::unarchived_revision_records(&self.state);
        let newest = self.state.chain.index + records.len() as u64;
        let numbered = (0..=newest).rev().zip(records);
        let is_visible = |record: &JobRecord| owner.is_none_or(|owner| owner.can_see(record));
        numbered.filter(|(_, record)| is_visible(record)).collect()
    }

    /// The config changes whose jobs ended by `until`, but which the history index lists under a
    /// later time, newest first. The index uses a change's commit time, which the master records in
    /// a later log entry. For the last changes before an outage, that entry is written only when
    /// the cluster is back.
    fn config_changes_indexed_late(
        &self,
        until: Option<Time>,
        owner: Option<&Visibility>,
        last: u64,
    ) -> Result<Vec<(u64, HistoryRecordIndexFields)>, JobError> {
        let Some(until) = until else { return Ok(Vec::new()) };
        let history = &self.engine.history;
        let filter = HistoryFilter {
            subjects: HistoryRecordTypeFilter::Changes,
            until: Some(until),
            ..HistoryFilter::default()
        };
        let indexed = self.visit_history_index_backwards(filter, None, last, |_, facts| {
            Ok(Break(facts.revision))
        })?;
        let mut late = Vec::new();
        for revision in indexed.break_value().flatten().unwrap_or(1) + 1.. {
            let Some(record) = history.revision_record(revision).map_err(log_history_read_error)?
            else {
                break;
            };
            let summary = Seen::read(&record.canonical);
            if summary.at() > until || record.link.index > last {
                break;
            }
            let facts = HistoryRecordIndexFields::from_json(&record.canonical);
            let job = summary.job.as_deref().unwrap_or_default();
            let is_visible = |viewer: &Visibility| {
                viewer.owns_job(&facts.user, job) || viewer.teams.contains(&facts.team)
            };
            if facts.ended > until.0 && owner.is_none_or(is_visible) {
                late.push((record.link.index, facts));
            }
        }
        late.reverse();
        Ok(late)
    }

    /// Passes `read` the revision, index and time of each change that may fit, highest first.
    fn visit_archived_changes(
        &self,
        query: &ConfigChangeQuery,
        mut read: impl FnMut(u64, (u64, Time)) -> Result<ScanFlow, JobError>,
    ) -> Result<HistoryScanCoverage, JobError> {
        let (owner, last) = (query.owner.as_ref(), query.last_revision.unwrap_or(u64::MAX));
        let until = query.until.map(|until| Time(until.0.saturating_add(MARGIN_US)));
        let index_of = |revision| {
            self.engine.history.revision_record(revision).ok().flatten().map(|it| it.link.index)
        };
        let before_first = index_of(query.first_revision.saturating_sub(1));
        let filter = HistoryFilter {
            subjects: HistoryRecordTypeFilter::Changes,
            since: query.since,
            until,
            first_record: before_first.map_or(0, |index| index.saturating_sub(UNSORTED_MAX as u64)),
            changed_paths: query.narrowest_paths(),
            ..HistoryFilter::default()
        };
        let mut unsorted: BTreeMap<u64, (u64, Time)> = BTreeMap::new();
        let mut expected = last.min(self.state.revision - self.state.uncommitted.len() as u64);
        // No record far beyond that of the last revision can have an earlier one.
        let newest = index_of(expected).map_or(u64::MAX, |index| index + UNSORTED_MAX as u64);
        let newest = newest.min(self.state.chain.index);
        let end = self.visit_period_backwards(filter, owner, newest, |index, facts| {
            let revision = facts.revision.filter(|revision| *revision <= last);
            unsorted.extend(revision.map(|revision| (revision, (index, Time(facts.ended)))));
            // The search skips revisions, so the distance also shows that none can be missing.
            while let Some(newest) = unsorted.last_entry()
                && (*newest.key() >= expected || newest.get().0 > index + UNSORTED_MAX as u64)
            {
                let (revision, position) = newest.remove_entry();
                expected = revision.saturating_sub(1);
                if let Break(coverage) = read(revision, position)? {
                    return Ok(Break(coverage));
                }
            }
            Ok(Continue(()))
        })?;
        if let Break(coverage) = end {
            return Ok(coverage);
        }
        for (revision, position) in unsorted.into_iter().rev() {
            if let Break(coverage) = read(revision, position)? {
                return Ok(coverage);
            }
        }
        // What is missing before the first revision does not matter.
        let begin = before_first.map(|index| self.record_bytes(index)).transpose()?.flatten();
        self.scan_coverage_since(query.since.max(begin.map(|it| Seen::read(&it).at())))
    }

    /// Determines whether a scan that reached the oldest record has covered everything since
    /// `since`, or was cut short by a gap or by deleted records.
    fn scan_coverage_since(&self, since: Option<Time>) -> Result<HistoryScanCoverage, JobError> {
        let history = &self.engine.history;
        let floor = self.state.chain.floor_index.max(1);
        let time_from = |index: u64| {
            let records =
                history.records_in_range(index, u64::MAX).map_err(log_history_read_error)?;
            Ok::<_, JobError>(records.first().map(|first| Seen::read(&first.canonical).at()))
        };
        if let Some((_, last_missing)) = history.gaps(floor).into_iter().max()
            && time_from(last_missing + 1)?.is_none_or(|time| Some(time) > since)
        {
            return Ok(HistoryScanCoverage::Gap);
        }
        let oldest = if floor > 1 { time_from(floor)? } else { None };
        Ok(oldest
            .filter(|time| Some(*time) > since)
            .map_or(HistoryScanCoverage::Complete, HistoryScanCoverage::Deleted))
    }
}

impl JobHistoryReader for HistoryScanner<'_> {
    fn scan_records(
        &self,
        query: &TimelineScanFilter,
        owner: Option<&Visibility>,
        visit: RecordVisitor<'_>,
    ) -> Result<HistoryScanCoverage, JobError> {
        let steps = self.clock_step_events()?;
        let spans = clock_spans::split(steps, self.state.chain.index, self.off_us);
        for (index, record) in self.unarchived_config_changes(owner) {
            if !query.events.is_empty()
                || query.name.as_deref().is_some_and(|name| *name != *record.name)
            {
                continue;
            }
            let canonical = &canonical::of_sorted(&*record);
            let off_us = spans[0].offset_at_end(&Seen::read(canonical));
            if visit(ScannedHistoryRecord { index, canonical, off_us }).is_break() {
                return Ok(HistoryScanCoverage::Complete);
            }
        }
        let mut count = 0;
        for span in spans {
            let filter = span.history_filter(query);
            let end = self.visit_period_backwards(filter, owner, span.last, |index, facts| {
                let off_us = if span.is_job_near_step(&facts) {
                    let job = self.record_bytes(index)?.map(|canonical| Seen::read(&canonical));
                    job.and_then(|job| span.job_offset_if_in_period(query, &job))
                } else {
                    span.offset_if_in_period(query, &facts)
                };
                let Some(off_us) = off_us else { return Ok(Continue(())) };
                count += 1;
                if count > RECORDS_READ_MAX {
                    let time = Time(facts.end_time_by_master_clock().saturating_sub(off_us));
                    return Ok(Break(HistoryScanCoverage::Limit { time, revision: None }));
                }
                let Some(canonical) = self.record_bytes(index)? else { return Ok(Continue(())) };
                Ok(visit(ScannedHistoryRecord { index, canonical: &canonical, off_us })
                    .map_break(|()| HistoryScanCoverage::Complete))
            })?;
            if let Break(coverage) = end {
                return Ok(coverage);
            }
        }
        self.scan_coverage_since(query.since)
    }

    fn scan_overlapping_jobs(
        &self,
        query: &TimelineScanFilter,
        owner: Option<&Visibility>,
        visit: RecordVisitor<'_>,
    ) -> Result<HistoryScanCoverage, JobError> {
        let steps = self.clock_step_events()?;
        let user = owner.map(|owner| owner.user.as_str());
        let mut found = Vec::new();
        let mut coverage = HistoryScanCoverage::Complete;
        // The index knows when a job began, but is ordered by its end.
        let horizon = query.until.map(|until| Time(until.0.saturating_add(LONGEST_JOB_US)));
        let ends = TimelineScanFilter { until: horizon, ..query.clone() };
        if let Some(time) = horizon.filter(|time| *time < self.state.wall) {
            coverage = HistoryScanCoverage::Limit { time, revision: None };
        }
        for span in clock_spans::split(steps, self.state.chain.index, self.off_us) {
            let mut filter = span.history_filter(&ends);
            filter.first_own_job = owner.map_or(0, |owner| owner.first_job);
            filter.teams = owner.map(|owner| owner.teams.clone()).unwrap_or_default();
            let mut next = Some(span.last);
            while let Some(last) = next {
                let page =
                    self.engine.history.visit_matches(&filter, user, last, &mut |index, facts| {
                        let off_us =
                            facts.job_id().and_then(|_| span.offset_if_in_period(query, facts));
                        found.extend(off_us.map(|off_us| (index, off_us)));
                        Continue(())
                    });
                next = page.map_err(log_history_read_error)?;
            }
        }
        for (index, off_us) in found {
            let Some(canonical) = self.record_bytes(index)? else { continue };
            if visit(ScannedHistoryRecord { index, canonical: &canonical, off_us }).is_break() {
                break;
            }
        }
        Ok(coverage)
    }

    fn scan_config_changes(
        &self,
        query: &ConfigChangeQuery,
        visit: RecordVisitor<'_>,
    ) -> Result<HistoryScanCoverage, JobError> {
        let owner = query.owner.as_ref();
        let last = query.last_revision.unwrap_or(u64::MAX);
        let paths = query.narrowest_paths();
        let mut offer = |index: u64, canonical: &[u8]| {
            if !paths.iter().any(|path| record_touches_config_path(canonical, path)) {
                return Continue(());
            }
            visit(ScannedHistoryRecord { index, canonical, off_us: 0 })
                .map_break(|()| HistoryScanCoverage::Complete)
        };
        for (index, record) in self.unarchived_config_changes(owner) {
            let revision = record.result.result_revision.unwrap_or(0);
            if revision <= last && offer(index, &canonical::of_sorted(&*record)).is_break() {
                return Ok(HistoryScanCoverage::Complete);
            }
        }
        let mut count = 0;
        let read = |revision: u64, (index, time): (u64, Time)| {
            if revision < query.first_revision || Some(time) < query.since {
                return Ok(Break(HistoryScanCoverage::Complete));
            }
            count += 1;
            if count > CHANGES_SCANNED_MAX {
                return Ok(Break(HistoryScanCoverage::Limit {
                    time,
                    revision: Some(revision + 1),
                }));
            }
            let canonical = self.record_bytes(index)?;
            Ok::<_, JobError>(canonical.map_or(Continue(()), |bytes| offer(index, &bytes)))
        };
        self.visit_archived_changes(query, read)
    }

    fn clock_step_events(&self) -> Result<&[(u64, Seen)], JobError> {
        if let Some(steps) = self.steps.get() {
            return Ok(steps);
        }
        let mut steps = Vec::new();
        let filter = HistoryFilter {
            subjects: HistoryRecordTypeFilter::Events(&["clock_step"]),
            ..HistoryFilter::default()
        };
        let _ = self.visit_history_index_backwards(
            filter,
            None,
            self.state.chain.index,
            |index, facts| {
                // Skip index entries that cannot be `clock_step` events, to avoid reading their
                // records. Such entries pass the filter if an older version wrote the index,
                // because that version stored no event names. A real `clock_step` entry has a
                // number in its field `note`: the size of the clock's jump.
                if facts.note.parse::<i64>().is_ok() {
                    let seen = self.record_bytes(index)?.map(|canonical| Seen::read(&canonical));
                    steps.extend(
                        seen.filter(|seen| seen.is("clock_step")).map(|seen| (index, seen)),
                    );
                }
                Ok(if steps.len() < STEPS_MAX { Continue(()) } else { Break(()) })
            },
        )?;
        Ok(self.steps.get_or_init(|| steps))
    }
}

/// Finds the latest successful job that precedes `job` and has the same name and parameters.
///
/// # Errors
/// The history cannot be read.
pub fn find_previous_successful_job(
    engine: &Arc<Engine>,
    job: &Seen,
) -> Result<Option<Seen>, HistoryError> {
    let filter = HistoryFilter {
        name: Some(job.name.clone()),
        outcome: Some(Outcome::Ok),
        until: Some(job.at()),
        ..HistoryFilter::default()
    };
    let mut cursor = None;
    for _ in 0..SEARCH_PAGES_MAX {
        let page = engine.history.search(&filter, None, cursor.as_deref(), 200)?;
        for id in page.records.iter().filter_map(|summary| summary["job"].as_str()) {
            let record = engine.history.job_record(id)?;
            let seen = record.map(|record| Seen::read(&record.canonical));
            if let Some(seen) = seen.filter(|seen| seen.is_earlier_success_of(job)) {
                return Ok(Some(seen));
            }
        }
        cursor = page.cursor;
        if cursor.is_none() {
            break;
        }
    }
    Ok(None)
}
