//! Builds the `what_happened` report for a bucket, or for a folder or file in it.

use super::query::{HistoryTimelineReport, TimelineQuery};
use super::source::TimelineError;
use super::timeline_scan::{HistoryTimelineScanResult, TimelineRowInclusion};
use tiebeam_proto::timeline::Seen;

/// Whether the job changed the bucket of `path`, or a file at or below `path`.
pub(super) fn is_job_on_file(record: &Seen, path: &str) -> bool {
    let param = |name| record.parameters.get(name).and_then(|value| value.as_str());
    let rest = param("path").and_then(|own| own.strip_prefix(path.trim_end_matches('/')));
    match &*record.name {
        "file_put" | "file_delete" => {
            rest.is_some_and(|rest| rest.is_empty() || rest.starts_with('/'))
        }
        "bucket_add" | "bucket_modify" | "bucket_delete" => {
            param("bucket_name") == path.split('/').next()
        }
        _ => false,
    }
}

pub(super) fn build_file_timeline(
    question: &TimelineQuery<'_>,
    path: &str,
    has_live_jobs: bool,
) -> Result<HistoryTimelineReport, TimelineError> {
    let listing = |record: &Seen| TimelineRowInclusion::counted_if(is_job_on_file(record, path));
    let mut answer = HistoryTimelineScanResult::scan_history(
        question,
        question.start_time(),
        question.until,
        listing,
    )?
    .answer;
    answer.sentences.push(answer.summary_sentence(has_live_jobs));
    Ok(answer)
}
