//! Orders records by when they happened, and corrects their times for clock steps.
//!
//! Records of raft entries are sorted in log order. An event that a node observed locally is placed
//! by that node's clock, but after the last entry that the node had applied, and before the entry
//! that reported the event. Times from a wrong clock are corrected and marked.

use super::Seen;
use crate::time::{Time, rounded_s};
use std::collections::BTreeSet;

/// A clock error up to this size is neither corrected nor flagged in the timeline.
const EXACT_US: i64 = 1_000_000;

/// A record with its corrected time and its position in the timeline.
#[derive(Clone, Debug)]
pub struct Placed {
    /// The record's index in the chain.
    pub index: u64,
    /// The record's fields.
    pub seen: Seen,
    /// The time of the record, corrected for clock errors.
    pub time: Time,
    /// The seconds by which the reporting clock was ahead; 0 if it was right.
    pub off_s: i64,
    /// The raft log index by which the record is ordered.
    pub log: u64,
}

impl Placed {
    fn correct_clock_offset(&mut self, off_us: i64) {
        if off_us.abs() > EXACT_US {
            (self.time, self.off_s) = (Time(self.time.0 - off_us), rounded_s(off_us));
        }
    }

    /// Shifts `time` by the same clock correction as this record's own time. `time` must come from
    /// the same clock as the record.
    pub fn corrected(&self, time: Time) -> Time {
        Time(time.0 + self.time.0 - self.seen.at().0)
    }
}

/// Sorts records from chain order into chronological order. `off_us` is the amount by which the
/// master's clock is currently ahead.
pub fn in_order(records: Vec<(u64, Seen)>, off_us: i64) -> Vec<Placed> {
    let (mut logged, mut observed): (Vec<Placed>, Vec<Placed>) = (Vec::new(), Vec::new());
    let mut newest = 0;
    let mut stops = BTreeSet::new();
    for (index, seen) in records {
        // Skip a duplicate `stopped` event. A node that shuts down tells every other node why, and
        // the master records that. If the master changes, the new master may record the same
        // shutdown again.
        if seen.is("stopped") && !stops.insert((seen.node, seen.time)) {
            continue;
        }
        // Records from older daemon versions (before cluster feature level 3) have no raft log
        // index. Such a record gets the highest index seen so far, so that it stays behind the
        // records that precede it in the history.
        let is_step = seen.clock_step_us().is_some();
        let log = if is_step { seen.after } else { seen.log.last() }.unwrap_or(newest);
        newest = newest.max(log);
        let list = if seen.after.is_some() && !is_step { &mut observed } else { &mut logged };
        list.push(Placed { index, time: seen.at(), off_s: 0, log, seen });
    }
    logged.sort_by_key(|one| (one.log, one.seen.is("clock_step"), one.index));
    move_clock_step_events_earlier(&mut logged);
    let offsets = correct_for_clock_steps(&mut logged, off_us);
    let mut places: Vec<_> =
        observed.into_iter().map(|one| position_local_event(&logged, &offsets, one)).collect();
    places.sort_by_key(|(at, one)| (*at, one.time, one.index));
    let mut placed = Vec::with_capacity(logged.len() + places.len());
    let mut observed = places.into_iter().peekable();
    for (at, one) in logged.into_iter().enumerate() {
        while let Some((_, before)) = observed.next_if(|(place, _)| *place <= at) {
            placed.push(before);
        }
        placed.push(one);
    }
    placed.extend(observed.map(|(_, one)| one));
    placed
}

/// Moves each event that reports a jump of the master's clock ahead of the records whose timestamps
/// were taken after the jump. Such records can precede the event in the log, because the master
/// detects a jump slightly late.
fn move_clock_step_events_earlier(logged: &mut [Placed]) {
    for at in 0..logged.len() {
        if logged[at].seen.clock_step_us().is_some() {
            let noticed = logged[at].time.0;
            let is_new = |one: &&Placed| (noticed - one.time.0).abs() < EXACT_US;
            let first = at - logged[..at].iter().rev().take_while(is_new).count();
            logged[at].log = logged[first].log;
            logged[first..=at].rotate_right(1);
        }
    }
}

/// Corrects each record's time for the jumps of the master's clock that happened after the record.
/// Returns the offset of the master's clock before each record and after the last one.
fn correct_for_clock_steps(logged: &mut [Placed], mut off_us: i64) -> Vec<i64> {
    let mut offsets = vec![off_us; logged.len() + 1];
    for (at, one) in logged.iter_mut().enumerate().rev() {
        one.correct_clock_offset(off_us);
        off_us = off_us.saturating_sub(one.seen.clock_step_us().unwrap_or(0));
        offsets[at] = off_us;
    }
    offsets
}

/// Corrects the time of an event that a node observed locally, and finds the record in `logged`
/// before which the event belongs.
fn position_local_event(logged: &[Placed], offsets: &[i64], mut one: Placed) -> (usize, Placed) {
    let after = one.seen.after.unwrap_or_default();
    // Find the last record that certainly precedes this event. `after` is the last raft index that
    // the reporting node had applied when it observed the event. Skip a record of a clock jump that
    // is sorted at that same index. Such a jump is only known to have happened after that raft
    // entry, so it may be later than this event.
    let was_known =
        |other: &Placed| other.log > 0 && !(other.log == after && other.seen.after.is_some());
    let applied = logged.partition_point(|other| other.log <= after);
    let begin = logged[..applied].iter().rposition(was_known).map_or(0, |at| at + 1);
    let end = logged.partition_point(|other| other.log < one.log).max(begin);
    let earliest = begin.checked_sub(1).map_or(i64::MIN, |at| logged[at].time.0 - EXACT_US);
    let latest = logged.get(end).map_or(i64::MAX, |next| next.time.0 + EXACT_US);
    // The error of the node's clock at the time of the event is uncertain, because a clock may have
    // been set between the event and its report. Try the candidate offsets, most likely first. Use
    // the first one that puts the event's corrected time between `earliest` and `latest`, the times
    // of the surrounding raft entries.
    let likely = match one.seen.clock_offset_us {
        Some(own) => [offsets[end].saturating_add(own), offsets[begin], 0],
        None => [offsets[begin], offsets[end], 0],
    };
    let time = one.time.0;
    let fits = |off_us: &i64| (earliest..=latest).contains(&time.saturating_sub(*off_us));
    let nearest = time.saturating_sub(likely[0]).min(latest).max(earliest);
    one.correct_clock_offset(likely.into_iter().find(fits).unwrap_or(time - nearest));
    let later = logged[begin..end].iter().position(|other| other.time > one.time);
    (later.map_or(end, |at| begin + at), one)
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::{Value, json};

    const S: i64 = 1_000_000;

    fn job(id: &str, log: u64, second: i64) -> Value {
        json!({"job": id, "log": [log], "stages": {"finished": Time(second * S)}})
    }

    fn event(word: &str, (after, log): (u64, u64), second: i64) -> Value {
        json!({"event": word, "after": after, "log": log, "time": Time(second * S), "node": 11})
    }

    fn ordered(records: &[Value]) -> Vec<(String, i64, i64)> {
        let read = |value: &Value| Seen::read(value.to_string().as_bytes());
        let records = (1..).zip(records.iter().map(read)).collect();
        let word = |one: &Placed| {
            one.seen.job.clone().or_else(|| one.seen.event.clone()).unwrap_or_default()
        };
        in_order(records, 0).iter().map(|one| (word(one), one.time.0 / S, one.off_s)).collect()
    }

    fn words(records: &[Value]) -> Vec<String> {
        ordered(records).into_iter().map(|(word, ..)| word).collect()
    }

    #[test]
    fn observation_is_ordered_by_clock_within_log_bounds() {
        let jobs = [job("a", 10, 100), job("b", 20, 200), job("c", 30, 300)];
        let with = |seen: Value| words(&[&jobs[..], &[seen]].concat());
        assert_eq!(with(event("x", (5, 40), 150)), ["a", "x", "b", "c"]);
        assert_eq!(with(event("x", (20, 40), 150)), ["a", "b", "x", "c"], "it knew b");
        assert_eq!(with(event("x", (5, 15), 900)), ["a", "x", "b", "c"], "it was told before b");
        assert_eq!(with(event("x", (30, 40), 1)), ["a", "b", "c", "x"]);
    }

    #[test]
    fn a_job_between_a_step_and_its_notice_has_the_new_time() {
        let mut step = event("clock_step", (2, 9), 60);
        step["reason"] = json!((-41 * S).to_string());
        let times = ordered(&[job("a", 1, 100), job("b", 2, 60), step]);
        let expected = [("a", 59, 41), ("clock_step", 60, 0), ("b", 60, 0)];
        assert_eq!(times, expected.map(|(word, time, off)| (word.to_owned(), time, off)));
    }

    #[test]
    fn job_is_ordered_by_its_last_log_entry() {
        let late = json!({"job": "late", "log": [8, 9], "stages": {"finished": Time(90 * S)}});
        assert_eq!(words(&[job("a", 10, 100), late]), ["late", "a"]);
    }

    #[test]
    fn skewed_times_are_corrected_and_marked() {
        let step = |log: u64, second: i64, by: i64| {
            json!({"event": "clock_step", "after": log, "log": 99, "time": Time(second * S),
                   "reason": (by * S).to_string()})
        };
        let records = [
            job("a", 1, 100),
            step(2, 151, 41),
            job("b", 3, 161),
            step(4, 130, -41),
            job("c", 5, 131),
        ];
        let jobs: Vec<_> =
            ordered(&records).into_iter().filter(|(word, ..)| word.len() == 1).collect();
        let expected = [("a", 100, 0), ("b", 120, 41), ("c", 131, 0)];
        assert_eq!(jobs, expected.map(|(word, time, off)| (word.to_owned(), time, off)));
    }
}
