//! `tiebeam_history::timeline`.

use super::value;
use serde_json::Value;
use std::collections::BTreeSet;
use std::fmt::{Debug, Display};
use std::ops::ControlFlow;
use tiebeam_history::timeline;
use tiebeam_history::timeline::source::{
    HistoryScanCoverage, JobWaitReason, RecordVisitor, ScannedHistoryRecord, TimelineError,
    TimelineLiveStateSource, TimelineScanFilter, TimelineSource,
};
use tiebeam_history::timeline::{HistoryTimelineSubject, TimelineQuery};
use tiebeam_proto::time::Time;
use tiebeam_proto::timeline::{Names, Seen};

// tiebeam_history::timeline::source::TimelineError
fn timeline_error_literal() -> TimelineError {
    TimelineError(value::<String>())
}

fn timeline_error_traits()
where
    TimelineError: Clone + Debug + Display + Eq + std::error::Error + PartialEq + Send + Sync,
{
}

// tiebeam_history::timeline::source::RecordVisitor
fn record_visitor_alias<'a>(
    same: RecordVisitor<'a>,
) -> &'a mut dyn FnMut(ScannedHistoryRecord<'_>) -> ControlFlow<()> {
    same
}

// tiebeam_history::timeline::source::ScannedHistoryRecord
fn scanned_history_record_literal<'a>() -> ScannedHistoryRecord<'a> {
    ScannedHistoryRecord {
        index: value::<u64>(),
        canonical: value::<&'a [u8]>(),
        off_us: value::<i64>(),
    }
}

fn scanned_history_record_traits()
where
    ScannedHistoryRecord<'static>: Clone + Copy + Debug + Send + Sync,
{
}

// tiebeam_history::timeline::source::TimelineScanFilter
fn timeline_scan_filter_literal() -> TimelineScanFilter {
    TimelineScanFilter {
        since: value::<Option<Time>>(),
        until: value::<Option<Time>>(),
        events: value::<&'static [&'static str]>(),
        name: value::<Option<&'static str>>(),
        node: value::<Option<u32>>(),
        own_jobs_only: value::<bool>(),
    }
}

fn timeline_scan_filter_traits()
where
    TimelineScanFilter: Clone + Debug + Default + Send + Sync,
{
}

// tiebeam_history::timeline::source::HistoryScanCoverage
fn history_scan_coverage_match(this: HistoryScanCoverage) {
    match this {
        HistoryScanCoverage::Complete => {}
        HistoryScanCoverage::Limit { .. } => {}
        HistoryScanCoverage::Deleted(..) => {}
        HistoryScanCoverage::BundleStart(..) => {}
        HistoryScanCoverage::Gap => {}
    }
}

fn history_scan_coverage_variants() {
    HistoryScanCoverage::Limit { time: value::<Time>(), revision: value::<Option<u64>>() };
    HistoryScanCoverage::Deleted(value::<Time>());
    HistoryScanCoverage::BundleStart(value::<Time>());
}

const _: fn(HistoryScanCoverage) -> Option<String> = HistoryScanCoverage::incompleteness_warning;

fn history_scan_coverage_traits()
where
    HistoryScanCoverage: Clone + Copy + Debug + Eq + PartialEq + Send + Sync,
{
}

// tiebeam_history::timeline::source::JobWaitReason
fn job_wait_reason_match(this: JobWaitReason) {
    match this {
        JobWaitReason::StartTime => {}
        JobWaitReason::Commands(..) => {}
    }
}

fn job_wait_reason_variants() {
    JobWaitReason::Commands(value::<BTreeSet<u32>>());
}

fn job_wait_reason_traits()
where
    JobWaitReason: Clone + Debug + Eq + PartialEq + Send + Sync,
{
}

// tiebeam_history::timeline::source::TimelineSource
struct OwnTimelineSource;

impl TimelineSource for OwnTimelineSource {
    fn scan_records(
        &self,
        _: &TimelineScanFilter,
        _: RecordVisitor<'_>,
    ) -> Result<HistoryScanCoverage, TimelineError> {
        value()
    }

    fn scan_config_changes(
        &self,
        _: &str,
        _: &TimelineScanFilter,
        _: RecordVisitor<'_>,
    ) -> Result<HistoryScanCoverage, TimelineError> {
        value()
    }

    fn clock_step_events(&self) -> Result<&[(u64, Seen)], TimelineError> {
        value()
    }

    fn find_job(&self, _: &str) -> Result<Option<Seen>, TimelineError> {
        value()
    }

    fn previous_successful_job(&self, _: &Seen) -> Result<Option<Seen>, TimelineError> {
        value()
    }

    fn describe_value(&self, _: &str, _: Option<u64>) -> Result<Option<String>, TimelineError> {
        value()
    }

    fn parse_path(&self, _: &str) -> Option<String> {
        value()
    }

    fn has_path(&self, _: &str) -> Result<bool, TimelineError> {
        value()
    }

    fn is_user(&self, _: &str) -> Result<bool, TimelineError> {
        value()
    }

    fn has_been_member(&self, _: u32) -> Result<bool, TimelineError> {
        value()
    }

    fn joined_at(&self, _: u32) -> Option<Time> {
        value()
    }

    fn is_callers_job(&self, _: &str, _: &str) -> bool {
        value()
    }

    fn live_cluster(&self) -> Option<&dyn TimelineLiveStateSource> {
        value()
    }
}

const _: &dyn TimelineSource = &OwnTimelineSource;

// tiebeam_history::timeline::source::TimelineLiveStateSource
struct OwnTimelineLiveStateSource;

impl TimelineLiveStateSource for OwnTimelineLiveStateSource {
    fn is_offline(&self, _: u32) -> bool {
        value()
    }

    fn job_wait(&self, _: &str) -> Option<JobWaitReason> {
        value()
    }

    fn describe_live_jobs(&self, _: &HistoryTimelineSubject, _: Option<Time>) -> Vec<String> {
        value()
    }

    fn describe_last_device_action(&self, _: &str) -> String {
        value()
    }
}

const _: &dyn TimelineLiveStateSource = &OwnTimelineLiveStateSource;

const _: usize = timeline::DEFAULT_LIMIT;
const _: i64 = timeline::DEFAULT_PERIOD_US;

// tiebeam_history::timeline::TimelineQuery
fn timeline_query_literal<'a>() -> TimelineQuery<'a> {
    TimelineQuery {
        source: value::<&'a dyn TimelineSource>(),
        user: value::<&'a str>(),
        sees_all: value::<bool>(),
        sees_database_events: value::<bool>(),
        names: value::<Names>(),
        since: value::<Option<Time>>(),
        until: value::<Option<Time>>(),
        default_since: value::<Time>(),
        to: value::<Time>(),
        limit: value::<usize>(),
        clock_error_us: value::<i64>(),
        newest_record: value::<u64>(),
        visible_database: value::<Option<String>>(),
    }
}

fn timeline_query_traits()
where
    TimelineQuery<'static>: Clone,
{
}

// tiebeam_history::timeline::HistoryTimelineSubject
fn history_timeline_subject_match(this: HistoryTimelineSubject) {
    match this {
        HistoryTimelineSubject::Everything => {}
        HistoryTimelineSubject::Path(..) => {}
        HistoryTimelineSubject::Node(..) => {}
        HistoryTimelineSubject::Device(..) => {}
        HistoryTimelineSubject::Database(..) => {}
        HistoryTimelineSubject::File(..) => {}
        HistoryTimelineSubject::User(..) => {}
        HistoryTimelineSubject::Job(..) => {}
    }
}

fn history_timeline_subject_variants() {
    HistoryTimelineSubject::Path(value::<String>());
    HistoryTimelineSubject::Node(value::<u32>());
    HistoryTimelineSubject::Device(value::<String>());
    HistoryTimelineSubject::Database(value::<String>());
    HistoryTimelineSubject::File(value::<String>());
    HistoryTimelineSubject::User(value::<String>());
    HistoryTimelineSubject::Job(value::<String>());
}

const _: fn(&TimelineQuery<'_>, Option<&str>) -> Result<HistoryTimelineSubject, TimelineError> =
    HistoryTimelineSubject::parse;
const _: fn(&HistoryTimelineSubject, &Seen) -> bool = HistoryTimelineSubject::is_target_of;

fn history_timeline_subject_traits()
where
    HistoryTimelineSubject: Send + Sync,
{
}

const _: fn(&TimelineQuery<'_>, &HistoryTimelineSubject) -> Result<Value, TimelineError> =
    timeline::what_happened;
