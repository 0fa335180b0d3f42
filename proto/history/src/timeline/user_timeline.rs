//! Builds the report for a user: the account's state, rights gained and lost, refusals, and jobs.

use super::answer::Answer;
use super::kinds::{PERMIT, TOKEN, USER};
use super::query::{HistoryTimelineReport, TimelineQuery};
use super::record::{Record, name_in};
use super::source::TimelineError;
use super::state::LastChange;
use super::subject::{Subject, dependencies};
use super::timeline_scan::{HistoryTimelineScanResult, TimelineRowInclusion};
use std::collections::BTreeMap;
use tiebeam_proto::record::{Change, ChangeOp};
use tiebeam_proto::timeline::{Seen, narrow_changes_to_path};

/// Maximum number of sentences for each topic.
const NAMED_MAX: usize = 3;
/// The number of a user's newest tokens, and of permits, whose state is looked up.
const GRANTS_MAX: usize = 5;

/// Returns a job's changes to a user's entry.
pub(super) fn account_changes(record: &Seen, user: &str) -> Vec<Change> {
    narrow_changes_to_path(&record.change, &format!("users/{user}"))
}

pub(super) fn build(
    question: &TimelineQuery<'_>,
    subject: &Subject,
) -> Result<HistoryTimelineReport, TimelineError> {
    let user = subject.name.as_str();
    let mut changed = Vec::new();
    let mut cancelled = Vec::new();
    let mut accesses = BTreeMap::new();
    let listing = |record: &Seen, canonical: &[u8]| {
        let change = account_changes(record, user);
        let is_named = |key: &str| record.parameters.get(key).is_some_and(|name| name == user);
        let is_target = !change.is_empty() || is_named("username");
        let is_deletion = is_deletion(&change, user);
        let is_of_account = !change.is_empty() || is_target && record.name.starts_with("user_");
        if is_of_account && changed.len() < NAMED_MAX * (1 + usize::from(is_deletion)) {
            changed.push(Record::complete(Seen { change, ..record.clone() }, canonical));
        }
        let is_cancelled = record.cancelled_by() == Some(user);
        if is_cancelled && cancelled.len() < NAMED_MAX {
            let job = record.job.as_deref().unwrap_or_default();
            cancelled.push(format!("{user} cancelled {job} ({}).", record.name));
        }
        if record.user.as_deref() == Some(user) {
            if let Some(audit) = &record.audit {
                accesses.entry(audit.clone()).or_insert_with(|| Record::read(canonical));
            }
            TimelineRowInclusion::Counted
        } else if is_cancelled || is_target || record.name == "permit_issue" && is_named("to") {
            TimelineRowInclusion::Shown
        } else {
            TimelineRowInclusion::Omitted
        }
    };
    let start = question.start_time();
    let mut report =
        HistoryTimelineScanResult::scan_history(question, start, question.until, listing)?.answer;
    if !question.sees_all {
        return Ok(report);
    }
    let mut answer = Answer::new(question);
    let is_known = answer.rights(user)?;
    for job in changed.iter().filter(|job| job.is_run()) {
        let lead = match is_deletion(&job.change, user) {
            true => "Earlier rows are about another account of this name:",
            false => "",
        };
        answer.job(lead, job)?;
    }
    accesses.values().for_each(|access| answer.refusal(access));
    if is_known || !report.rows.is_empty() {
        answer.say(question.with_period(&report.tally.summary_sentence_for_user(user)));
    }
    answer.say_all(cancelled);
    report.sentences = answer.sentences;
    Ok(report)
}

fn is_deletion(changes: &[Change], user: &str) -> bool {
    changes
        .iter()
        .any(|it| it.op == ChangeOp::Remove && it.path.strip_prefix("users/") == Some(user))
}

impl Answer<'_> {
    /// States an account, and then its tokens and permits, ended ones first. Returns whether the
    /// account has ever existed.
    pub fn rights(&mut self, user: &str) -> Result<bool, TimelineError> {
        let question = self.question;
        let account = Subject::new(&USER, user);
        self.conditions(&account)?;
        let change = self.last_change(&account)?;
        match &change {
            Some(change) if change.has_ended => self.tell_change(&account, change)?,
            Some(_) => {}
            None => self.no_record(&account)?,
        }
        let paths = dependencies(question, vec![account.clone()])?;
        let grant = |output: &serde_json::Value| {
            if output["user"] == user {
                return Some(Subject::new(&TOKEN, format!("{user}/{}", output["name"].as_str()?)));
            }
            (PERMIT.uses)(output).pop().filter(|holder| paths.contains(holder))?;
            Some(Subject::new(&PERMIT, name_in(&output["permit"])?))
        };
        let granted = |job: &Record| {
            let applied = job.applied_permits().map(|(_, permit)| permit);
            Vec::from_iter(applied.chain([&job.output]).filter_map(grant))
        };
        let names = TOKEN.lifecycle.iter().chain(PERMIT.lifecycle).map(|(job, _)| *job);
        let jobs = question.jobs_named(names, "", GRANTS_MAX, |job| !granted(job).is_empty())?;
        let mut grants = Vec::new();
        for grant in jobs.iter().flat_map(granted).take(4 * GRANTS_MAX) {
            if grants.iter().all(|(known, _)| *known != grant) {
                grants.extend(self.last_change(&grant)?.map(|change| (grant, change)));
            }
        }
        grants.sort_by_key(|(_, change)| !change.has_ended);
        grants.truncate(NAMED_MAX);
        let authors = question.blame(&account.entry().unwrap_or_default(), None)?;
        let is_creation = |job: &&Record| job.change[0].path.matches('/').count() == 1;
        let created = authors.last().filter(is_creation).map(|job| job.at());
        let is_lost = |it: &LastChange| it.has_ended && created <= Some(it.job.at());
        for (grant, change) in grants.iter().filter(|(_, change)| is_lost(change)) {
            self.tell_change(grant, change)?;
        }
        authors.iter().try_for_each(|job| self.job("", job))?;
        for (grant, change) in &grants {
            self.tell_change(grant, change)?;
        }
        Ok(change.is_some() || question.source.is_user(user)?)
    }
}
