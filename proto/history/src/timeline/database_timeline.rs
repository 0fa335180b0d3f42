//! Builds the `what_happened` report for a database: its failover events and its jobs.

use super::query::{HistoryTimelineReport, TimelineQuery};
use super::source::{TimelineError, TimelineScanFilter};
use super::timeline_scan::{HistoryTimelineScanResult, TimelineRowInclusion};
use tiebeam_proto::timeline::Seen;

const PRIMARY_EVENT: &str = "database_primary";

pub(super) fn is_event_of_database(record: &Seen, database: &str) -> bool {
    record.event.as_deref().is_some_and(|event| event.starts_with("database_"))
        && record.reason.as_deref() == Some(database)
}

/// Whether the record is a job on this database. The internal child job `db_set` does not count,
/// because the timeline already shows its parent job.
pub(super) fn is_job_on_database(record: &Seen, database: &str) -> bool {
    record.name != "db_set" && record.parameters.get("db_name").is_some_and(|own| own == database)
}

pub(super) fn build_database_timeline(
    question: &TimelineQuery<'_>,
    database: &str,
    has_live_jobs: bool,
) -> Result<HistoryTimelineReport, TimelineError> {
    let listing = |record: &Seen| {
        TimelineRowInclusion::counted_if(
            is_event_of_database(record, database) || is_job_on_database(record, database),
        )
    };
    let mut answer = HistoryTimelineScanResult::scan_history(
        question,
        question.start_time(),
        question.until,
        listing,
    )?
    .answer;
    let events = &[PRIMARY_EVENT];
    let query =
        TimelineScanFilter { until: question.until, events, ..TimelineScanFilter::default() };
    let newest = question.newest_records(query, 1, |seen| is_event_of_database(seen, database))?;
    let describe = |(_, event): &(u64, Seen)| {
        let text = event.text.as_deref().unwrap_or_default();
        let (_, cause) = text.split_once(": ").unwrap_or_default();
        format!("{database} last got a primary at {}: {cause}.", event.at())
    };
    answer.sentences = newest.iter().map(describe).collect();
    answer.sentences.push(answer.summary_sentence(has_live_jobs));
    Ok(answer)
}
