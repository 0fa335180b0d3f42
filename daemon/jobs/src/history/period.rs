//! Reads a period of the history for `what_happened`.
//!
//! Events are kept, because outages are put together from them. Of all other records only the
//! newest are kept, without their parameters and changes. The older ones are counted.

use super::question::{Question, WhatHappened};
use super::reader::{Coverage, FoundRecord, RecordQuery};
use crate::JobError;
use std::collections::BTreeMap;
use std::ops::ControlFlow;
use tiebeam_proto::Kind;
use tiebeam_proto::time::Time;
use tiebeam_proto::timeline::{Placed, Row, Seen, Tally, in_order, rows};

/// Events that one answer is made from. Each takes about 1 KiB.
const EVENTS_MAX: usize = 10_000;
/// Other records that are kept for rows. Alike logins fold into one row, so a row may take many.
const KEPT_MAX: usize = 5_000;
/// Rows that are kept beyond the limit: the order of the chain is not quite the order in time.
const SPARE_ROWS: usize = 50;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Listing {
    /// It gets no row.
    Omitted,
    /// It gets a row, and is in no count.
    Shown,
    /// It gets a row, and is counted.
    Counted,
}

impl Listing {
    pub fn counted_if(fits: bool) -> Listing {
        if fits { Listing::Counted } else { Listing::Omitted }
    }
}

pub(super) struct Period {
    /// The events and the newest other records, in the order in which they happened.
    pub placed: Vec<Placed>,
    /// The rows and counts, without sentences.
    pub answer: WhatHappened,
}

struct Collector<'a> {
    question: &'a Question<'a>,
    since: Time,
    until: Time,
    /// Newest first.
    kept: Vec<(u64, Seen)>,
    /// The kept records that get a row.
    listed: BTreeMap<u64, Listing>,
    events: usize,
    kept_rows: usize,
    last_row: Option<Row>,
    tally: Tally,
    left_out: u64,
    cut_at: Option<Time>,
}

impl Period {
    /// Reads a period. `listing` gets each record of it that the caller sees, newest first.
    pub fn read(
        question: &Question<'_>,
        since: Time,
        until: Option<Time>,
        mut listing: impl FnMut(&Seen) -> Listing,
    ) -> Result<Period, JobError> {
        let mut collector = Collector {
            question,
            since,
            until: until.unwrap_or(Time(i64::MAX)),
            kept: Vec::new(),
            listed: BTreeMap::new(),
            events: 0,
            kept_rows: 0,
            last_row: None,
            tally: Tally::default(),
            left_out: 0,
            cut_at: None,
        };
        let owner = question.owner();
        let query = RecordQuery { since: Some(since), until, owner, ..RecordQuery::default() };
        let coverage =
            question.history.records(&query, &mut |found| collector.take(found, &mut listing))?;
        collector.finish(coverage)
    }
}

impl Collector<'_> {
    fn take(
        &mut self,
        found: FoundRecord<'_>,
        listing: &mut impl FnMut(&Seen) -> Listing,
    ) -> ControlFlow<()> {
        let mut seen = Seen::read(found.canonical);
        if !self.question.sees(&seen) {
            return ControlFlow::Continue(());
        }
        if seen.event.is_some() {
            if self.events == EVENTS_MAX {
                self.cut_at = Some(seen.at());
                return ControlFlow::Break(());
            }
            self.events += 1;
            let listing = Some(listing(&seen)).filter(|listing| *listing != Listing::Omitted);
            self.listed.extend(listing.map(|listing| (found.index, listing)));
            self.kept.push((found.index, seen));
            return ControlFlow::Continue(());
        }
        let off_us = found.off_us.saturating_add(seen.clock_offset_us.unwrap_or(0));
        let time = Time(seen.at().0.saturating_sub(off_us));
        if !(self.since..=self.until).contains(&time) {
            return ControlFlow::Continue(());
        }
        let listing = listing(&seen);
        if listing != Listing::Omitted {
            seen.condense(&self.question.names);
            let placed = Placed { index: found.index, seen, time, off_s: 0, log: 0 };
            self.keep_or_count(placed, listing);
        }
        ControlFlow::Continue(())
    }

    fn keep_or_count(&mut self, placed: Placed, listing: Listing) {
        let Some(row) = rows::row(&placed, &self.question.names) else { return };
        let folds = self.last_row.as_ref().is_some_and(|last| rows::folds(last, &row));
        let has_room = self.kept_rows < self.question.limit + SPARE_ROWS
            && self.kept.len() - self.events < KEPT_MAX;
        if has_room {
            self.kept_rows += usize::from(!folds);
            self.listed.insert(placed.index, listing);
            self.kept.push((placed.index, placed.seen));
        } else {
            self.left_out += u64::from(!folds);
            count(&mut self.tally, &placed.seen, &row, listing);
        }
        self.last_row = Some(row);
    }

    fn finish(mut self, coverage: Coverage) -> Result<Period, JobError> {
        let question = self.question;
        let oldest = self.kept.iter().map(|(index, _)| *index).min().unwrap_or(u64::MAX);
        let later_steps = question.history.clock_steps()?.iter().filter(|step| step.0 > oldest);
        self.kept.extend(later_steps.cloned());
        self.kept.sort_by_key(|(index, _)| *index);
        self.kept.dedup_by_key(|(index, _)| *index);

        let mut placed = in_order(self.kept, question.run.clock().clock_error_us());
        placed.retain(|one| (self.since..=self.until).contains(&one.time));
        placed.retain(|one| question.sees(&one.seen));
        for one in &placed {
            if let Some(listing) = self.listed.get(&one.index)
                && let Some(row) = rows::row(one, &question.names)
            {
                count(&mut self.tally, &one.seen, &row, *listing);
            }
        }
        let mut rows = rows(&placed, &question.names);
        rows.retain(|row| self.listed.contains_key(&row.record));
        let answer = WhatHappened {
            sentences: Vec::new(),
            rows,
            left_out: self.left_out,
            tally: self.tally,
            from: self.since,
            coverage: self.cut_at.map_or(coverage, |time| Coverage::Limit { time, revision: None }),
        };
        Ok(Period { placed, answer })
    }
}

fn count(tally: &mut Tally, seen: &Seen, row: &Row, listing: Listing) {
    match listing {
        Listing::Counted if seen.kind == Some(Kind::Read) => tally.add_read(row),
        Listing::Counted => tally.add(row),
        Listing::Shown | Listing::Omitted => {}
    }
}
