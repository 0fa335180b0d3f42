//! Answers `what_happened`: a summary of a period or a subject, and its timeline.
//!
//! There is one file for each kind of subject. All read through [`source::TimelineSource`].
//! `tiebeam_proto::timeline` orders the records and words the rows.

mod bucket_timeline;
mod config_path_timeline;
mod database_timeline;
mod job_timeline;
mod node_timeline;
mod query;
pub mod source;
mod timeline_scan;
mod timeline_subject;
mod user_timeline;

pub use query::{DEFAULT_LIMIT, DEFAULT_PERIOD_US, TimelineQuery};
pub use timeline_subject::HistoryTimelineSubject;

use query::HistoryTimelineReport;
use serde_json::{Value, json};
use source::TimelineError;
use tiebeam_proto::timeline::answers;
use timeline_scan::{HistoryTimelineScanResult, TimelineRowInclusion};

/// The tolerance for a `since` parameter that lies in the future, because the caller's clock may be
/// ahead.
const CLOCK_SKEW_US: i64 = 60_000_000;

/// Returns `{answers, rows, left_out, from, to}`.
///
/// # Errors
/// The subject does not exist, or the records cannot be read.
pub fn what_happened(
    question: &TimelineQuery<'_>,
    about: &HistoryTimelineSubject,
) -> Result<Value, TimelineError> {
    if question.start_time().0 > question.to.0 + CLOCK_SKEW_US {
        return Err(TimelineError(format!("`since` is in the future: it is {} now", question.to)));
    }
    let cluster = question.source.live_cluster();
    let live = cluster.map(|cluster| cluster.describe_live_jobs(about, question.until));
    let live = live.unwrap_or_default();
    let mut answer = match about {
        HistoryTimelineSubject::Everything => build_cluster_timeline(question, !live.is_empty())?,
        HistoryTimelineSubject::Device(device) => {
            build_device_timeline(question, device, !live.is_empty())?
        }
        HistoryTimelineSubject::File(path) => {
            bucket_timeline::build_file_timeline(question, path, !live.is_empty())?
        }
        HistoryTimelineSubject::Database(name) => {
            let visible_database = question.sees_database_events.then(|| name.clone());
            let question = TimelineQuery { visible_database, ..question.clone() };
            database_timeline::build_database_timeline(&question, name, !live.is_empty())?
        }
        HistoryTimelineSubject::Node(node) => node_timeline::build_node_timeline(question, *node)?,
        HistoryTimelineSubject::User(user) => user_timeline::build_user_timeline(question, user)?,
        HistoryTimelineSubject::Path(path) => {
            config_path_timeline::build_path_timeline(question, path)?
        }
        HistoryTimelineSubject::Job(id) => job_timeline::build_job_timeline(question, id)?,
    };
    let is_partial = !question.sees_all && !matches!(about, HistoryTimelineSubject::Job(_));
    if is_partial {
        // Replace the summary with plain counts, because the full summary would reveal facts from
        // records that the caller may not see.
        let counts = answer.summary_sentence(!live.is_empty());
        answer.sentences = vec![format!("You see only your own jobs. {counts}")];
    }
    // In a report about a device, put the sentences about unfinished jobs at the start of the
    // summary. An action that is still running matters more to the reader than the last finished
    // one.
    let live_comes_first = matches!(about, HistoryTimelineSubject::Device(_)) && !is_partial;
    let at = if live_comes_first { 0 } else { answer.sentences.len() };
    answer.sentences.splice(at..at, live);
    answer.sentences.extend(answer.coverage.incompleteness_warning());

    let surplus = answer.rows.len().saturating_sub(question.limit);
    answer.rows.drain(..surplus);
    // A config change that is not in the history's hash chain yet has no record index.
    for row in answer.rows.iter_mut().filter(|row| row.record > question.newest_record) {
        row.record = 0;
    }
    Ok(json!({
        "answers": answer.sentences,
        "rows": answer.rows,
        "left_out": answer.left_out + surplus as u64,
        "from": answer.from,
        "to": question.to,
    }))
}

fn build_cluster_timeline(
    question: &TimelineQuery<'_>,
    has_live_jobs: bool,
) -> Result<HistoryTimelineReport, TimelineError> {
    let HistoryTimelineScanResult { placed, mut answer } = HistoryTimelineScanResult::scan_history(
        question,
        question.start_time(),
        question.until,
        |_| TimelineRowInclusion::Counted,
    )?;
    answer.sentences = answers::incidents(&placed, &question.names);
    answer.sentences.push(answer.summary_sentence(has_live_jobs));
    Ok(answer)
}

fn build_device_timeline(
    question: &TimelineQuery<'_>,
    device: &str,
    has_live_jobs: bool,
) -> Result<HistoryTimelineReport, TimelineError> {
    let period = HistoryTimelineScanResult::scan_history(
        question,
        question.start_time(),
        question.until,
        |seen| TimelineRowInclusion::counted_if(seen.is_about_device(device)),
    )?;
    let mut answer = period.answer;
    let cluster = question.source.live_cluster();
    answer.sentences.extend(cluster.map(|cluster| cluster.describe_last_device_action(device)));
    answer.sentences.push(answer.summary_sentence(has_live_jobs));
    Ok(answer)
}
