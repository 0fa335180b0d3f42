//! One question to `what_happened`: the caller, the period, and access to the records.

use super::database_timeline::is_event_of_database;
use super::reader::{HistoryScanCoverage, JobHistoryReader, TimelineScanFilter};
use crate::{JobError, Run};
use std::ops::ControlFlow;
use std::sync::Arc;
use tiebeam_core::State;
use tiebeam_core::user_name_reuse::JobVisibilityScope;
use tiebeam_proto::time::Time;
use tiebeam_proto::timeline::answers::{NO_CHANGE, NOTHING};
use tiebeam_proto::timeline::{Names, Row, Seen, TimelineRowCounts};

/// The length of the period if the call gives no `since`.
pub(super) const DEFAULT_PERIOD_US: i64 = 3_600_000_000;
/// Maximum number of rows if the call gives no `limit`.
const DEFAULT_LIMIT: usize = 200;

/// One call of `what_happened`.
#[derive(Clone)]
pub(super) struct TimelineQuery<'a> {
    pub run: &'a Run,
    pub history: &'a dyn JobHistoryReader,
    pub state: Arc<State>,
    pub viewer: JobVisibilityScope,
    pub names: Names,
    /// The parameter `since`, if given.
    pub since: Option<Time>,
    /// The parameter `until`, if given. If it is absent, the period has no upper bound, because
    /// another node's clock may be ahead.
    pub until: Option<Time>,
    /// The end of the period: `until`, or the current time.
    pub to: Time,
    pub limit: usize,
    /// A database whose events the caller may see, even if other users' jobs are hidden.
    pub visible_database: Option<String>,
}

pub(super) struct HistoryTimelineReport {
    pub sentences: Vec<String>,
    pub rows: Vec<Row>,
    pub left_out: u64,
    /// Totals over all rows, including omitted ones.
    pub tally: TimelineRowCounts,
    pub from: Time,
    pub coverage: HistoryScanCoverage,
}

impl<'a> TimelineQuery<'a> {
    pub fn new(run: &'a Run, history: &'a dyn JobHistoryReader) -> TimelineQuery<'a> {
        let time = |name: &str| run.str_param(name).and_then(Time::parse);
        let now = Time(run.clock().now().0 - run.clock().clock_error_us());
        let limit = run.int_param("limit").and_then(|limit| usize::try_from(limit).ok());
        TimelineQuery {
            run,
            history,
            state: run.state(),
            viewer: run.caller_job_visibility(),
            names: node_names(&run.state()),
            since: time("since"),
            until: time("until"),
            to: time("until").unwrap_or(now),
            limit: limit.unwrap_or(DEFAULT_LIMIT),
            visible_database: None,
        }
    }

    /// The beginning of the period.
    pub fn start_time(&self) -> Time {
        self.since.unwrap_or(Time(self.to.0 - DEFAULT_PERIOD_US))
    }

    /// Returns a filter that limits a history scan to the caller's own jobs, or `None` if the
    /// caller may also see other records.
    pub fn sees_own_jobs_only(&self) -> Option<JobVisibilityScope> {
        (!self.viewer.sees_all && self.visible_database.is_none()).then(|| self.viewer.clone())
    }

    pub fn can_see(&self, record: &Seen) -> bool {
        let job = record.user.as_deref().zip(record.job.as_deref());
        let database = self.visible_database.as_deref();
        self.viewer.sees_all
            || job.is_some_and(|(user, job)| self.viewer.owns_job(user, job))
            || database.is_some_and(|name| is_event_of_database(record, name))
    }

    /// Returns the newest `count` records that the caller may see and that satisfy `predicate`.
    pub fn newest_records(
        &self,
        query: TimelineScanFilter,
        count: usize,
        predicate: impl Fn(&Seen) -> bool,
    ) -> Result<Vec<(u64, Seen)>, JobError> {
        let mut records = Vec::new();
        let event_types = query.events;
        self.history.scan_records(
            &TimelineScanFilter { owner: self.sees_own_jobs_only(), ..query },
            &mut |found| {
                let record = Seen::read(found.canonical);
                // Check the event type here, although the scan was already asked to filter by it. A
                // history index in an older format does not store event types, so the scan may
                // return events of any type.
                let has_type =
                    event_types.is_empty() || event_types.iter().any(|word| record.is(word));
                if has_type && self.can_see(&record) && predicate(&record) {
                    records.push((found.index, record));
                }
                if records.len() < count {
                    ControlFlow::Continue(())
                } else {
                    ControlFlow::Break(())
                }
            },
        )?;
        Ok(records)
    }
}

impl HistoryTimelineReport {
    /// Summarises the totals in one sentence. The sentence claims that nothing happened only if the
    /// entire period was scanned.
    pub fn summary_sentence(&self, has_live_jobs: bool) -> String {
        let quiet = match self.coverage {
            HistoryScanCoverage::Complete if !self.tally.is_empty() => NO_CHANGE,
            HistoryScanCoverage::Complete if has_live_jobs => "No job has ended.",
            HistoryScanCoverage::Complete => NOTHING,
            _ => "The records that were read have no job that changed something or failed.",
        };
        self.tally.sentence().unwrap_or_else(|| quiet.to_owned())
    }
}

fn node_names(state: &State) -> Names {
    let nodes = state.config.get_by_segments(&["nodes"]).and_then(|nodes| nodes.as_map());
    let nodes = nodes.into_iter().flat_map(|nodes| nodes.iter());
    nodes
        .filter_map(|(id, node)| Some((id.parse().ok()?, node.string_field("name")?.to_owned())))
        .collect()
}
