//! Looks back through the history of this node for what happened, whatever kind of record has it.

use super::Engine;
use std::sync::Arc;
use tiebeam_core::State;
use tiebeam_proto::time::Time;
use tiebeam_proto::timeline::Seen;
use tiebeam_proto::{Outcome, canonical};
use tiebeamd_store::history::{Filter, History, HistoryError};

/// Records that are read at once on the way back.
const STEP: u64 = 512;
/// What happened is looked for so far beyond its time: records stand where the log has them.
const MARGIN_US: i64 = 60_000_000;
/// Pages of jobs of one name that are looked through for one that went well.
const PAGES: usize = 20;

/// What was recorded in a time, in the order of the chain, but for looks that went well. Changes
/// that wait for their committed stamp are the last. `off_us` is by how much the newest times are
/// ahead.
///
/// # Errors
/// The history cannot be read.
pub fn records(
    engine: &Engine,
    since: Time,
    off_us: i64,
) -> Result<Vec<(u64, Seen)>, HistoryError> {
    let state = engine.board.state();
    let mut records = archived(&engine.history, since, off_us)?;
    let known = records.iter().rev().filter_map(|(_, seen)| seen.job.clone());
    let known: std::collections::BTreeSet<String> = known.take(STEP as usize).collect();
    let live = live(&state).filter(|seen| seen.job.as_ref().is_none_or(|job| !known.contains(job)));
    let next = state.chain.index + 1;
    records.extend((next..).zip(live));
    Ok(records)
}

/// Jobs that have ended and are not archived yet.
fn live(state: &State) -> impl Iterator<Item = Seen> {
    let ended = state.jobs.values().filter(|job| job.has_ended());
    ended.map(|job| Seen::read(&canonical::of_sorted(&*job.record)))
}

fn archived(
    history: &History,
    since: Time,
    mut off_us: i64,
) -> Result<Vec<(u64, Seen)>, HistoryError> {
    let (mut found, mut to) = (Vec::new(), history.newest());
    let oldest = history.oldest().unwrap_or(1);
    while to >= oldest && to > 0 {
        let from = to.saturating_sub(STEP - 1).max(oldest);
        let (mut step, mut next) = (Vec::new(), from);
        while next <= to {
            let page = history.range(next, to)?;
            next = page.last().map_or(to + 1, |last| last.link.index + 1);
            step.extend(page.iter().map(|one| (one.link.index, Seen::read(&one.canonical))));
        }
        // Where a clock was set, older records have another time than they say.
        let mut newest_us = i64::MIN;
        for (_, seen) in step.iter().rev() {
            newest_us = newest_us.max(seen.at().0.saturating_sub(off_us));
            off_us = off_us.saturating_sub(seen.clock_step_us().unwrap_or(0));
        }
        let is_over = !step.is_empty() && newest_us < since.0.saturating_sub(MARGIN_US);
        found.extend(step.into_iter().rev().filter(|(_, seen)| !seen.is_look()));
        if is_over {
            break;
        }
        to = from - 1;
    }
    found.reverse();
    Ok(found)
}

/// The last job that went well before this one, was called alike and did the same.
///
/// # Errors
/// The history cannot be read.
pub fn worked_before(engine: &Arc<Engine>, job: &Seen) -> Result<Option<Seen>, HistoryError> {
    let filter = Filter {
        name: Some(job.name.clone()),
        outcome: Some(Outcome::Ok),
        until: Some(job.at()),
        ..Filter::default()
    };
    let mut cursor = None;
    for _ in 0..PAGES {
        let page = engine.history.search(&filter, None, cursor.as_deref(), 200)?;
        for id in page.records.iter().filter_map(|summary| summary["job"].as_str()) {
            let record = engine.history.job(id)?;
            let seen = record.map(|record| Seen::read(&record.canonical));
            if let Some(seen) = seen.filter(|seen| seen.parameters == job.parameters) {
                return Ok(Some(seen));
            }
        }
        cursor = page.cursor;
        if cursor.is_none() {
            break;
        }
    }
    Ok(None)
}
