//! Builds the report for a user: the account's state, rights gained and lost, refusals, and jobs.

use super::answer::Answer;
use super::candidates::creates;
use super::kinds::{PERMIT, TOKEN};
use super::notable::Notable;
use super::order::{Deed, Facts, Rank, Symptom};
use super::query::{HistoryTimelineReport, TimelineQuery};
use super::record::{Record, name_in};
use super::source::TimelineError;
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
    let mut attempts = Vec::new();
    let mut cancelled = Vec::new();
    let mut notable = Notable::default();
    let mut accesses = BTreeMap::new();
    let listing = |record: &Seen, canonical: &[u8]| {
        let change = account_changes(record, user);
        let is_named = |key: &str| record.parameters.get(key).is_some_and(|name| name == user);
        let is_target = !change.is_empty() || is_named("username");
        let is_attempt = is_target && change.is_empty() && record.name.starts_with("user_");
        if is_attempt && attempts.len() < NAMED_MAX {
            attempts.push(Record::complete(record.clone(), canonical));
        }
        let is_cancelled = record.cancelled_by() == Some(user);
        if is_cancelled && cancelled.len() < NAMED_MAX {
            let job = record.job.as_deref().unwrap_or_default();
            cancelled.push(format!("{user} cancelled {job} ({}).", record.name));
        }
        if record.user.as_deref() == Some(user) {
            notable.add(record, canonical);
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
    let report = HistoryTimelineScanResult::scan_subject(question, subject, listing)?;
    if !question.sees_all {
        return Ok(report);
    }
    let answer = Answer::new(question);
    let mut facts = rights(&answer, subject)?;
    let is_known = facts.last.is_some() || question.source.is_user(user)?;
    facts.symptoms.splice(0..0, accesses.into_values().map(Symptom::Refusal));
    for deed in facts.deeds.iter_mut().filter(|it| is_deletion(&it.job.change, user)) {
        deed.rank = Rank::SetUp;
        deed.lead = "Earlier rows are about another account of this name:".to_owned();
    }
    let attempts = attempts.into_iter().filter(Record::is_run);
    facts.deeds.extend(attempts.map(|job| Deed::new(Rank::SetUp, job)));
    facts.symptoms.extend(notable.failures());
    facts.deeds.extend(notable.actions());
    let mut report = answer.finish(Some(subject), facts, report)?;
    if is_known || !report.rows.is_empty() {
        report.sentences.push(question.with_period(&report.tally.summary_sentence_for_user(user)));
    }
    report.sentences.extend(cancelled);
    Ok(report)
}

fn is_deletion(changes: &[Change], user: &str) -> bool {
    changes
        .iter()
        .any(|it| it.op == ChangeOp::Remove && it.path.strip_prefix("users/") == Some(user))
}

/// The facts about an account, its tokens and its permits.
pub(super) fn rights(answer: &Answer<'_>, account: &Subject) -> Result<Facts, TimelineError> {
    let question = answer.question;
    let user = account.name.as_str();
    let last = answer.last_change(account)?;
    let mut facts = Facts { last, ..Facts::default() };
    question.add_candidates(&mut facts, [account, account], &[])?;
    if facts.last.is_none() {
        facts.symptoms.push(answer.no_record(account)?);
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
            grants.extend(answer.last_change(&grant)?.map(|change| (grant, change)));
        }
    }
    grants.sort_by_key(|(_, change)| !change.has_ended);
    grants.truncate(NAMED_MAX);
    let entry = account.entry().unwrap_or_default();
    let created = facts.deeds.iter().find(|it| creates(&it.job, &entry)).map(|it| it.job.at());
    for (grant, change) in grants {
        if change.has_ended && created <= Some(change.job.at()) {
            facts.symptoms.push(Symptom::Loss(grant, change));
        } else {
            facts.deeds.push(change.to_deed(Rank::SetUp));
        }
    }
    Ok(facts)
}
