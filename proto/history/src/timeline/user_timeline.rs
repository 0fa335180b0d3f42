//! Builds the `what_happened` report for a user: their jobs, logins and cancellations, and changes
//! to their account.

use super::query::{HistoryTimelineReport, TimelineQuery};
use super::source::TimelineError;
use super::timeline_scan::{HistoryTimelineScanResult, TimelineRowInclusion};
use tiebeam_proto::record::{Change, ChangeOp};
use tiebeam_proto::timeline::answers::author;
use tiebeam_proto::timeline::{Seen, narrow_changes_to_path, rows};

/// Maximum number of summary sentences per topic. The topics are cancellations, account changes and
/// deletions.
const NAMED_MAX: usize = 3;

/// Returns a job's changes to a user's entry.
pub(super) fn account_changes(record: &Seen, user: &str) -> Vec<Change> {
    narrow_changes_to_path(&record.change, &format!("users/{user}"))
}

pub(super) fn build_user_timeline(
    question: &TimelineQuery<'_>,
    user: &str,
) -> Result<HistoryTimelineReport, TimelineError> {
    let mut changed = Vec::new();
    let mut deleted = Vec::new();
    let mut cancelled = Vec::new();
    let listing = |record: &Seen| {
        let changes = account_changes(record, user);
        let is_cancelled = record.cancelled_by() == Some(user);
        let attribution = || format!("at {} ({})", record.at(), author(record));
        if changes.iter().any(|change| is_account_deletion(change, user)) {
            let earlier = "Earlier rows are about that account.";
            push_sentence_below_limit(
                &mut deleted,
                format!("The account {user} was deleted {}. {earlier}", attribution()),
            );
        } else if !changes.is_empty() {
            let what = rows::changes(&changes);
            push_sentence_below_limit(
                &mut changed,
                format!("The account was changed {}: {what}.", attribution()),
            );
        }
        if is_cancelled {
            let job = record.job.as_deref().unwrap_or_default();
            push_sentence_below_limit(
                &mut cancelled,
                format!("{user} cancelled {job} ({}).", record.name),
            );
        }
        if record.user.as_deref() == Some(user) {
            TimelineRowInclusion::Counted
        } else if is_cancelled || !changes.is_empty() {
            TimelineRowInclusion::Shown
        } else {
            TimelineRowInclusion::Omitted
        }
    };
    let mut answer = HistoryTimelineScanResult::scan_history(
        question,
        question.start_time(),
        question.until,
        listing,
    )?
    .answer;
    answer.sentences.push(answer.tally.summary_sentence_for_user(user));
    answer.sentences.extend(deleted.into_iter().chain(changed).chain(cancelled));
    Ok(answer)
}

fn is_account_deletion(change: &Change, user: &str) -> bool {
    change.op == ChangeOp::Remove && change.path.strip_prefix("users/") == Some(user)
}

fn push_sentence_below_limit(sentences: &mut Vec<String>, sentence: String) {
    if sentences.len() < NAMED_MAX {
        sentences.push(sentence);
    }
}
