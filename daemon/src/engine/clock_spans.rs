//! Splits the history where the master's wall clock was set.
//!
//! The records between two steps of the clock have the same error, so each span is searched with
//! the period shifted by that error. A record near a step may have the time of the other side: a
//! step is noticed a little after it happens, and a change is archived a little after it ends.

use tiebeam_jobs::reader::TimelineScanFilter;
use tiebeam_proto::time::Time;
use tiebeam_proto::timeline::Seen;
use tiebeamd_store::history::{HistoryFilter, HistoryRecordIndexFields, HistoryRecordTypeFilter};

/// The maximum difference between a record's time in the search index and the time in the record
/// itself. The two differ because the index lists a config change under its commit time, and an
/// event under the times of the neighbouring records.
pub(super) const MARGIN_US: i64 = 60_000_000;
/// Clock offsets up to this size are not corrected.
const TOLERANCE_US: i64 = 1_000_000;

#[derive(Clone, Copy)]
struct Step {
    /// When the master noticed the step, by the new clock.
    noticed: Time,
    /// The last log entry that the master had applied then.
    applied: Option<u64>,
    off_before_us: i64,
    off_after_us: i64,
}

impl Step {
    /// How long after the notice a record is indexed.
    fn delay_us(&self, facts: &HistoryRecordIndexFields) -> i64 {
        facts.end_time_by_master_clock().saturating_sub(self.noticed.0)
    }

    /// This must agree with `timeline::in_order`, which corrects the times that are shown.
    fn follows(&self, job: &Seen) -> bool {
        job.log.last() <= self.applied
            && job.at().0.saturating_sub(self.noticed.0).saturating_abs() >= TOLERANCE_US
    }
}

pub(super) struct Span {
    first: u64,
    pub last: u64,
    off_us: i64,
    previous: Option<Step>,
    next: Option<Step>,
}

/// The spans up to the record `last`, at which the clock is `off_us` ahead. Both `steps` and the
/// spans have the newest first, and there is at least one span.
pub(super) fn split(steps: &[(u64, Seen)], last: u64, off_us: i64) -> Vec<Span> {
    let mut spans = Vec::new();
    let mut span = Span { first: 0, last, off_us, previous: None, next: None };
    for (index, event) in steps {
        let off_us = span.off_us.saturating_sub(event.clock_step_us().unwrap_or(0));
        let step = Some(Step {
            noticed: event.time,
            applied: event.after,
            off_before_us: off_us,
            off_after_us: span.off_us,
        });
        spans.push(Span { first: *index, previous: step, ..span });
        span = Span { first: 0, last: index.saturating_sub(1), off_us, previous: None, next: step };
    }
    spans.push(span);
    spans
}

fn correction(off_us: i64) -> i64 {
    if off_us.saturating_abs() > TOLERANCE_US { off_us } else { 0 }
}

fn overlaps(query: &TimelineScanFilter, (begun, ended): (i64, i64), off_us: i64) -> bool {
    query.since.is_none_or(|since| ended.saturating_sub(off_us) >= since.0)
        && query.until.is_none_or(|until| begun.saturating_sub(off_us) <= until.0)
}

impl Span {
    /// Such a job may have ended by one clock and be indexed by another, so it must be read.
    pub fn is_job_near_step(&self, facts: &HistoryRecordIndexFields) -> bool {
        let is_near = |step: &Step| step.delay_us(facts).saturating_abs() < MARGIN_US;
        self.previous.iter().chain(&self.next).any(is_near) && facts.job_id().is_some()
    }

    /// How far the clock was ahead when this job ended.
    pub fn offset_at_end(&self, job: &Seen) -> i64 {
        correction(match (self.previous, self.next) {
            (Some(step), _) if step.follows(job) => step.off_before_us,
            (_, Some(step)) if !step.follows(job) => step.off_after_us,
            _ => self.off_us,
        })
    }

    pub fn job_offset_if_in_period(&self, query: &TimelineScanFilter, job: &Seen) -> Option<i64> {
        let ended = job.at().0;
        let begun = job.stages.submitted.map_or(ended, |time| time.0.min(ended));
        Some(self.offset_at_end(job)).filter(|off_us| overlaps(query, (begun, ended), *off_us))
    }

    /// The correction with which a record lies in the queried period, if there is one.
    pub fn offset_if_in_period(
        &self,
        query: &TimelineScanFilter,
        facts: &HistoryRecordIndexFields,
    ) -> Option<i64> {
        let ended = facts.end_time_by_master_clock();
        let times = match facts.job_id() {
            Some(_) => (facts.begun.min(ended), ended),
            None => (ended.saturating_sub(MARGIN_US), ended.saturating_add(MARGIN_US)),
        };
        let has_new_time = |step: &Step| (-TOLERANCE_US..MARGIN_US).contains(&step.delay_us(facts));
        let next = self.next.filter(has_new_time).map(|step| step.off_after_us);
        let mut corrections = [self.off_us].into_iter().chain(next).map(correction);
        corrections.find(|off_us| overlaps(query, times, *off_us))
    }

    pub fn history_filter(&self, query: &TimelineScanFilter) -> HistoryFilter {
        let next_us = self.next.map_or(self.off_us, |step| step.off_after_us);
        let shifted = |time: Time, by_us: i64| Time(time.0.saturating_add(by_us));
        HistoryFilter {
            since: query.since.map(|since| shifted(since, self.off_us.min(next_us) - MARGIN_US)),
            until: query.until.map(|until| shifted(until, self.off_us.max(next_us) + MARGIN_US)),
            subjects: match query.events {
                [] if query.locks_only => HistoryRecordTypeFilter::Locks,
                [] => HistoryRecordTypeFilter::Notable,
                words => HistoryRecordTypeFilter::Events(words),
            },
            name: query.name.clone(),
            node: query.node,
            skipped_value_jobs: query.skipped_value_jobs.clone(),
            first_record: self.first,
            ..HistoryFilter::default()
        }
    }
}
