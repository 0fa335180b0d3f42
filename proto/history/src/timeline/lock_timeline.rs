//! Builds the `what_happened` report for a lock: who held it at the period's end, and before.

use super::query::{HistoryTimelineReport, TimelineQuery};
use super::source::{HistoryScanCoverage, TimelineError, TimelineScanFilter};
use super::subject::Subject;
use memchr::memmem::Finder;
use std::collections::{BTreeMap, BTreeSet};
use std::ops::ControlFlow::{self, Break, Continue};
use tiebeam_proto::locks::{FREED, TAKEN, is_named};
use tiebeam_proto::timeline::{Seen, in_order, rows};

/// Visits the records of this lock that the caller may see, newest first.
fn scan(
    question: &TimelineQuery<'_>,
    name: &str,
    mut visit: impl FnMut(u64, Seen) -> ControlFlow<()>,
) -> Result<HistoryScanCoverage, TimelineError> {
    let filter =
        TimelineScanFilter { locks_only: true, own_jobs_only: false, ..question.until_then() };
    let needle = Finder::new(name.split(['"', '\\']).next().unwrap_or_default());
    question.source.scan_records(&filter, &mut |found| {
        let Some(_) = needle.find(found.canonical) else { return Continue(()) };
        let record = Seen::read(found.canonical);
        let key = record.object.as_deref().filter(|_| record.fence.is_some()).unwrap_or_default();
        let is_wanted = !key.is_empty()
            && is_named(key, name)
            && question.until.is_none_or(|until| record.at() <= until)
            && (question.sees_all || question.source.may_read_lock(key));
        if is_wanted { visit(found.index, record) } else { Continue(()) }
    })
}

pub(super) fn is_known(question: &TimelineQuery<'_>, name: &str) -> Result<bool, TimelineError> {
    let mut is_found = false;
    scan(question, name, |_, _| {
        is_found = true;
        Break(())
    })?;
    Ok(is_found)
}

fn holder(record: &Seen) -> String {
    let [user, address] =
        [&record.user, &record.source].map(|it| it.as_deref().unwrap_or_default());
    let (host, fence) = (record.host.as_deref().unwrap_or(address), record.fence.unwrap_or(0));
    format!("{user} on {host} (fence {fence}, from {address})")
}

pub(super) fn build(
    question: &TimelineQuery<'_>,
    subject: &Subject,
) -> Result<HistoryTimelineReport, TimelineError> {
    let (name, from) = (subject.name.as_str(), question.start_time());
    let (mut listed, mut left_out, mut held) = (Vec::new(), 0, None);
    let (mut freed, mut holders, mut last_loss) = (BTreeSet::new(), Vec::new(), None);
    let coverage = scan(question, name, |index, record| {
        let held = *held.get_or_insert(record.holders.unwrap_or(0));
        let hold = (record.object.clone(), record.fence);
        match record.audit.as_deref() {
            Some(FREED) => {
                last_loss.get_or_insert_with(|| record.clone());
                freed.insert(hold);
            }
            Some(TAKEN) if !freed.remove(&hold) => holders.push(record.clone()),
            _ => {}
        }
        match record.at() >= from {
            true if listed.len() < question.limit => listed.push((index, record)),
            true => left_out += 1,
            false if holders.len() >= held => return Break(()),
            false => {}
        }
        Continue(())
    })?;
    let state = question.until.map_or("is".to_owned(), |until| format!("was, at {until},"));
    let held =
        |it: &Seen| format!("The lock {name} {state} held by {} since {}.", holder(it), it.at());
    let mut sentences = Vec::from_iter(holders.iter().rev().map(held));
    if let Some(loss) = &last_loss {
        if holders.is_empty() {
            sentences.push(format!("The lock {name} {state} free."));
        }
        let why = loss.reason.as_deref().unwrap_or_default();
        sentences.push(format!("{} held it until {}: {why}.", holder(loss), loss.at()));
    }
    if sentences.is_empty() {
        let whose = if question.sees_all { "" } else { " that your permits show" };
        sentences.push(format!("No record{whose} has a holder of the lock {name}."));
    }
    listed.reverse();
    let rows = rows(&in_order(listed, 0), &question.names);
    Ok(HistoryTimelineReport {
        sentences,
        tokens: BTreeMap::new(),
        rests_on: None,
        running_at: None,
        needs_counts: false,
        before: None,
        tally: rows.iter().collect(),
        rows,
        left_out,
        from,
        coverage,
    })
}
