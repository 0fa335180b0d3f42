//! Runs `tiebeam what-happened` on a support bundle instead of a cluster. The daemon reads some
//! facts, such as configuration values and user names, from its replicated state. This module
//! derives them from the bundle's history records.

use super::support_bundle_reader::SupportBundleReader;
use crate::cli::output::cli_error::CliError;
use serde::Deserialize;
use serde_json::Value;
use std::cell::OnceCell;
use std::ops::{ControlFlow, Range};
use tiebeam_history::config_value_replay::ReconstructedConfigValue;
use tiebeam_history::export_line::{HistoryExportLine, HistoryExportLineType};
use tiebeam_history::index_fields::HistoryRecordIndexFields;
use tiebeam_history::search_filter::{HistoryFilter, HistoryRecordTypeFilter};
use tiebeam_history::timeline::source::{
    HistoryScanCoverage, RecordVisitor, ScannedHistoryRecord, TimelineError,
    TimelineLiveStateSource, TimelineScanFilter, TimelineSource,
};
use tiebeam_history::timeline::{self, DEFAULT_PERIOD_US, Subject, TimelineQuery};
use tiebeam_proto::record::{Change, ChangeOp};
use tiebeam_proto::report;
use tiebeam_proto::time::Time;
use tiebeam_proto::timeline::answers::touches;
use tiebeam_proto::timeline::{Seen, rows};

/// The timeline corrects a record's time only if the master's wall clock was wrong by more than
/// this. The daemon uses the same threshold.
const TOLERANCE_US: i64 = 1_000_000;
/// Events up to this far outside the requested period are read too. The timeline corrects
/// timestamps that came from a wrong clock, and a corrected timestamp may fall inside the period.
const MARGIN_US: i64 = 60_000_000;

/// The arguments of `what-happened`.
pub struct WhatHappenedQuery<'a> {
    /// A path, job, user or other subject.
    pub about: Option<&'a str>,
    /// The start of the period to report on. It defaults to the start of the support bundle.
    pub since: Option<Time>,
    /// The end of the period to report on. It defaults to the end of the support bundle.
    pub until: Option<Time>,
    /// The maximum number of timeline rows.
    pub limit: usize,
}

/// Answers as the job `what_happened` does. Without `since`, the period is the whole bundle.
///
/// # Errors
/// The subject is unknown, the period lies outside the bundle, or the file cannot be read.
pub fn what_happened(
    bundle: &SupportBundleReader,
    asked: &WhatHappenedQuery<'_>,
) -> Result<Value, CliError> {
    let (first, last) = bundle.period();
    let to = asked.until.unwrap_or(last);
    if asked.since.is_some_and(|since| since > to.min(last)) || to < first {
        let hint = format!("the bundle covers {first} to {last}");
        return Err(CliError::usage_with_hint("the period has no record of the bundle", hint));
    }
    let source = SupportBundleTimelineSource::new(bundle)?;
    let has_beginning = bundle.report.header.from == 1;
    let query = TimelineQuery {
        source: &source,
        user: "",
        sees_all: true,
        sees_database_events: true,
        names: bundle.report.header.nodes.clone(),
        since: asked.since,
        until: asked.until,
        default_since: if has_beginning { Time(first.0 - DEFAULT_PERIOD_US) } else { first },
        to,
        limit: asked.limit,
        clock_error_us: 0,
        newest_record: bundle.report.header.to,
        visible_database: None,
    };
    let answer = asked
        .about
        .map(|text| Subject::parse(&query, text))
        .transpose()
        .and_then(|about| timeline::explain(&query, about.as_ref()));
    answer.map_err(|TimelineError(message)| CliError::Failed { message, hint: None })
}

impl From<CliError> for TimelineError {
    fn from(error: CliError) -> TimelineError {
        TimelineError(report::chain(&error))
    }
}

struct SupportBundleTimelineSource<'a> {
    bundle: &'a SupportBundleReader,
    clock_steps: Vec<(u64, Seen)>,
    /// The configuration at the end of the bundle, as far as the bundle shows it.
    config: OnceCell<Value>,
}

/// The location of a bundle line that affects a configuration path: a job that changed the path, or
/// a full copy of the configuration. These lines sort in the order in which they must be replayed.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct BundleConfigChangeLine {
    revision: u64,
    /// Whether the line holds a full copy of the configuration instead of a job's record. Of two
    /// lines with the same revision, the job sorts before the copy.
    is_tree: bool,
    position: (u64, u64),
}

impl BundleConfigChangeLine {
    fn position(&self) -> Range<u64> {
        self.position.0..self.position.1
    }
}

#[derive(Deserialize)]
struct ConfigSnapshotRecordHeader {
    tree: ConfigSnapshotRevision,
}

#[derive(Deserialize)]
struct ConfigSnapshotRevision {
    revision: u64,
    piece: Option<tiebeam_proto::record::TreePiece>,
}

impl<'a> SupportBundleTimelineSource<'a> {
    fn new(bundle: &'a SupportBundleReader) -> Result<SupportBundleTimelineSource<'a>, CliError> {
        let mut clock_steps = Vec::new();
        bundle.visit_backwards(|record| {
            let is_event = record.line.kind == HistoryExportLineType::Event;
            let event = is_event.then(|| Seen::read(record.canonical));
            let step = event.filter(|event| event.clock_step_us().is_some());
            clock_steps.extend(step.map(|step| (record.line.index, step)));
            ControlFlow::<()>::Continue(())
        })?;
        Ok(SupportBundleTimelineSource { bundle, clock_steps, config: OnceCell::new() })
    }

    /// The amount by which the master's wall clock was ahead when it wrote the record at `index`.
    /// It is computed from the clock jumps that were recorded later.
    fn clock_offset_us(&self, index: u64) -> i64 {
        let later = self.clock_steps.iter().filter(|(at, _)| *at > index);
        let steps = later.filter_map(|(_, step)| step.clock_step_us());
        let off_us = steps.fold(0, i64::saturating_sub);
        if off_us.saturating_abs() > TOLERANCE_US { off_us } else { 0 }
    }

    fn coverage_since(&self, since: Option<Time>) -> HistoryScanCoverage {
        let (first, _) = self.bundle.period();
        if self.bundle.report.header.from == 1 || since >= Some(first) {
            return HistoryScanCoverage::Complete;
        }
        HistoryScanCoverage::BundleStart(first)
    }

    fn find(&self, is_wanted: impl Fn(&Seen) -> bool) -> Result<Option<Seen>, TimelineError> {
        Ok(self.bundle.visit_backwards(|record| {
            let seen = Seen::read(record.canonical);
            if is_wanted(&seen) { ControlFlow::Break(seen) } else { ControlFlow::Continue(()) }
        })?)
    }

    /// Finds the jobs that changed `path` and all full copies of the configuration, oldest revision
    /// first.
    fn change_lines(&self, path: &str) -> Result<Vec<BundleConfigChangeLine>, TimelineError> {
        let mut lines = Vec::new();
        self.bundle.visit_backwards(|record| {
            let is_tree = record.line.kind == HistoryExportLineType::Tree;
            let revision = if is_tree {
                let copy = serde_json::from_slice::<ConfigSnapshotRecordHeader>(record.canonical);
                copy.ok().filter(|copy| copy.tree.piece.is_none()).map(|copy| copy.tree.revision)
            } else {
                let job = Seen::read(record.canonical);
                let is_touched = job.change.iter().any(|change| touches(change, path));
                job.result.result_revision.filter(|_| is_touched)
            };
            let position = (record.position.start, record.position.end);
            lines.extend(revision.map(|revision| BundleConfigChangeLine {
                revision,
                is_tree,
                position,
            }));
            ControlFlow::<()>::Continue(())
        })?;
        lines.sort();
        Ok(lines)
    }

    fn value_at<'p>(
        &self,
        path: &'p str,
        revision: Option<u64>,
    ) -> Result<ReconstructedConfigValue<'p>, TimelineError> {
        let mut lines = self.change_lines(path)?;
        lines.retain(|line| revision.is_none_or(|revision| line.revision <= revision));
        let last_tree = lines.iter().rposition(|line| line.is_tree);
        let mut value = ReconstructedConfigValue::new(path);
        for line in &lines[last_tree.unwrap_or(0)..] {
            let bytes = self.bundle.read_bytes(line.position())?;
            let canonical = HistoryExportLine::parse(&bytes).and_then(|line| line.canonical());
            let canonical = canonical.unwrap_or_default();
            let changes = match tiebeam_proto::whole_floats::read_tree(canonical) {
                Some(copy) => {
                    let value = Some(copy.tree.config);
                    vec![Change { old: None, op: ChangeOp::Replace, path: String::new(), value }]
                }
                None => Seen::read(canonical).change,
            };
            changes.iter().for_each(|change| value.apply(change));
        }
        Ok(value)
    }
}

impl TimelineSource for SupportBundleTimelineSource<'_> {
    fn scan_records(
        &self,
        query: &TimelineScanFilter,
        visit: RecordVisitor<'_>,
    ) -> Result<HistoryScanCoverage, TimelineError> {
        let filter = HistoryFilter {
            subjects: match query.events {
                [] => HistoryRecordTypeFilter::Notable,
                names => HistoryRecordTypeFilter::Events(names),
            },
            name: query.name.clone(),
            node: query.node,
            ..HistoryFilter::default()
        };
        let stopped = self.bundle.visit_backwards(|record| {
            let lacks = |name| !String::from_utf8_lossy(record.canonical).contains(name);
            if query.name.as_deref().is_some_and(lacks) {
                return ControlFlow::Continue(());
            }
            let index = record.line.index;
            let off_us = self.clock_offset_us(index);
            let fields = HistoryRecordIndexFields::from_json(record.canonical);
            let ended = fields.end_time_by_master_clock().saturating_sub(off_us);
            let begun = ended.min(fields.begun.saturating_sub(off_us));
            let slack_us = if fields.job_id().is_some() { 0 } else { MARGIN_US };
            let is_in_period = query.since.is_none_or(|since| ended + slack_us >= since.0)
                && query.until.is_none_or(|until| begun - slack_us <= until.0);
            if !is_in_period || !filter.matches(&fields, None) {
                return ControlFlow::Continue(());
            }
            visit(ScannedHistoryRecord { index, canonical: record.canonical, off_us })
        })?;
        Ok(stopped.map_or(self.coverage_since(query.since), |()| HistoryScanCoverage::Complete))
    }

    fn scan_config_changes(
        &self,
        path: &str,
        query: &TimelineScanFilter,
        visit: RecordVisitor<'_>,
    ) -> Result<HistoryScanCoverage, TimelineError> {
        for change in self.change_lines(path)?.iter().rev().filter(|line| !line.is_tree) {
            let bytes = self.bundle.read_bytes(change.position())?;
            let Some(line) = HistoryExportLine::parse(&bytes) else { continue };
            let canonical = line.canonical().unwrap_or_default();
            if visit(ScannedHistoryRecord { index: line.index, canonical, off_us: 0 }).is_break() {
                return Ok(HistoryScanCoverage::Complete);
            }
        }
        Ok(self.coverage_since(query.since))
    }

    fn clock_step_events(&self) -> Result<&[(u64, Seen)], TimelineError> {
        Ok(&self.clock_steps)
    }

    fn find_job(&self, id: &str) -> Result<Option<Seen>, TimelineError> {
        self.find(|record| record.job.as_deref() == Some(id))
    }

    fn job_json(&self, id: &str) -> Result<Option<Vec<u8>>, TimelineError> {
        Ok(self.bundle.job_record(id)?.map(|record| record.to_string().into_bytes()))
    }

    fn value(&self, path: &str) -> Result<Option<Value>, TimelineError> {
        if self.config.get().is_none() {
            let _ = self.config.set(self.value_at("", None)?.value.unwrap_or_default());
        }
        Ok(self.config.get().and_then(|config| config.pointer(&format!("/{path}"))).cloned())
    }

    fn previous_successful_job(&self, job: &Seen) -> Result<Option<Seen>, TimelineError> {
        self.find(|other| other.is_earlier_success_of(job))
    }

    fn describe_value(
        &self,
        path: &str,
        revision: Option<u64>,
    ) -> Result<Option<String>, TimelineError> {
        let ReconstructedConfigValue { value, is_complete, .. } = self.value_at(path, revision)?;
        Ok(match value.as_ref().map(rows::shown) {
            shown if is_complete => shown,
            Some(shown) => Some(format!("{shown}, as far as the bundle shows,")),
            None => Some("not in the bundle".to_owned()),
        })
    }

    fn parse_path(&self, text: &str) -> Option<String> {
        let path = text.strip_prefix('/').unwrap_or(text);
        (path.is_empty() || !path.split('/').any(str::is_empty)).then(|| path.to_owned())
    }

    fn has_path(&self, path: &str) -> Result<bool, TimelineError> {
        Ok(self.value_at(path, None)?.value.is_some())
    }

    fn is_user(&self, name: &str) -> Result<bool, TimelineError> {
        let has_job = |record: &Seen| record.job.is_some() && record.user.as_deref() == Some(name);
        Ok(self.find(has_job)?.is_some() || self.has_path(&format!("users/{name}"))?)
    }

    fn has_been_member(&self, node: u32) -> Result<bool, TimelineError> {
        Ok(self.find(|record| record.node == Some(node))?.is_some())
    }

    fn joined_at(&self, node: u32) -> Option<Time> {
        self.bundle.report.header.joined.get(&node).copied()
    }

    fn may_see_job(&self, _user: &str, _job: &str) -> bool {
        false
    }

    fn live_cluster(&self) -> Option<&dyn TimelineLiveStateSource> {
        None
    }
}
