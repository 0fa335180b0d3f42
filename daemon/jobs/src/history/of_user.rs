//! `what_happened` about a user: own jobs and logins, cancels, and changes of the account.

use super::period::{Listing, Period};
use super::question::{Question, WhatHappened};
use crate::JobError;
use tiebeam_proto::record::{Change, ChangeOp};
use tiebeam_proto::timeline::answers::author;
use tiebeam_proto::timeline::{Seen, narrowed, rows};

/// Cancels, changes of the account, and deletions that the answer names, of each.
const NAMED_MAX: usize = 3;

/// Describes a job's changes to a user's entry.
pub(super) fn account_changes(seen: &Seen, user: &str) -> Vec<Change> {
    narrowed(&seen.change, &format!("users/{user}"))
}

pub(super) fn answer(question: &Question<'_>, user: &str) -> Result<WhatHappened, JobError> {
    let mut changed = Vec::new();
    let mut deleted = Vec::new();
    let mut cancelled = Vec::new();
    let listing = |seen: &Seen| {
        let changes = account_changes(seen, user);
        let is_cancelled = seen.cancelled_by() == Some(user);
        let who = || format!("at {} ({})", seen.at(), author(seen));
        if changes.iter().any(|change| is_deletion(change, user)) {
            let earlier = "Earlier rows are about that account.";
            note(&mut deleted, format!("The account {user} was deleted {}. {earlier}", who()));
        } else if !changes.is_empty() {
            let what = rows::changes(&changes);
            note(&mut changed, format!("The account was changed {}: {what}.", who()));
        }
        if is_cancelled {
            let job = seen.job.as_deref().unwrap_or_default();
            note(&mut cancelled, format!("{user} cancelled {job} ({}).", seen.name));
        }
        if seen.user.as_deref() == Some(user) {
            Listing::Counted
        } else if is_cancelled || !changes.is_empty() {
            Listing::Shown
        } else {
            Listing::Omitted
        }
    };
    let mut answer = Period::read(question, question.from(), question.until, listing)?.answer;
    answer.sentences.push(answer.tally.sentence_about(user));
    answer.sentences.extend(deleted.into_iter().chain(changed).chain(cancelled));
    Ok(answer)
}

fn is_deletion(change: &Change, user: &str) -> bool {
    change.op == ChangeOp::Remove && change.path.strip_prefix("users/") == Some(user)
}

fn note(sentences: &mut Vec<String>, sentence: String) {
    if sentences.len() < NAMED_MAX {
        sentences.push(sentence);
    }
}
