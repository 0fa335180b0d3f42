//! The loop that detects cluster events and records them in the history: jumps of the wall clock,
//! health problems that persist, and changes of leadership.

use super::health;
use super::leadership_events::{LeadershipTracker, clock_step_event, report_gap};
use crate::engine::Engine;
use crate::engine::events::spool_event;
use crate::local::poll_timer::next_poll;
use crate::local::previous_daemon_exit;
use crate::local::wall_clock::wall_now;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, Instant};
use tiebeam_core::node_audit_events::{CLOCK_SLACK_US, NodeObservedClusterEvent};
use tiebeam_history::timeline::Problem;
use tiebeam_proto::time::Time;

/// The normal interval between checks for events. The shorter `POLL_SOON` applies while this node
/// has won a raft election but has not yet applied the first entry of its term, which makes it the
/// master.
const POLL_INTERVAL: Duration = Duration::from_millis(500);
const POLL_SOON: Duration = Duration::from_millis(2);
/// The interval at which this process records on disk that it is still running.
const TOUCH_EVERY: Duration = Duration::from_secs(5);
/// A health problem is recorded as an event once it has lasted this long.
const PROBLEM_AFTER: Duration = Duration::from_secs(10);
/// A problem counts as solved once it has been absent for this long.
const SOLVED_AFTER: Duration = Duration::from_secs(60);
/// One dead node can hurt every database. Further subjects are reported when these are solved.
const SUBJECTS_MAX: usize = 20;

/// Polls for events until the node stops.
pub async fn run_event_detection(engine: Arc<Engine>) {
    let mut leadership = LeadershipTracker::default();
    let mut tracker = HealthProblemTracker::default();
    let mut role = engine.role.clone();
    let mut clock = ClockStepDetector::new();
    let mut touched = Instant::now();
    let mut touching = tokio::task::spawn_blocking(previous_daemon_exit::record_still_alive);
    loop {
        let round = Instant::now();
        role.mark_unchanged();
        if let Some(step_us) = clock.detect_step().filter(|_| engine.is_master()) {
            spool_event(&engine, clock_step_event(&engine, step_us));
        }
        leadership.poll_and_record_events(&engine).await;
        // Record on disk that this daemon is still running. The write runs on a blocking thread,
        // and only one runs at a time, so that a hung disk neither blocks this task nor ties up
        // more threads.
        if touched.elapsed() >= TOUCH_EVERY && touching.is_finished() {
            let engine = engine.clone();
            touched = Instant::now();
            touching = tokio::task::spawn_blocking(move || {
                previous_daemon_exit::record_still_alive();
                engine.crashes.refresh_trace();
            });
        }
        // Skip the problem `silent` (unresponsive members), because separate events report those
        // members. Only the master reports cluster-wide problems.
        let mut current = health::local_problems(&engine);
        if engine.is_master() {
            current.extend(
                health::cluster_problems(&engine).into_iter().filter(|it| it.key != "silent"),
            );
        }
        for event in tracker.detect_problem_events(Instant::now(), current) {
            spool_event(
                &engine,
                NodeObservedClusterEvent { node: Some(engine.identity.node_id), ..event },
            );
        }
        let is_about_to_lead = leadership.is_becoming_master();
        tokio::select! {
            () = next_poll(if is_about_to_lead { POLL_SOON } else { POLL_INTERVAL }) => {}
            // Wake as soon as the raft role changes. Polling alone would miss an election if this
            // node gained and lost leadership between two polls.
            _ = role.changed() => {}
            () = engine.stop.cancelled() => return,
        }
        report_gap(&engine, "stalled", "its daemon was paused or starved", round);
    }
}

/// Detects steps of the wall clock by comparing it with the monotonic clock.
struct ClockStepDetector {
    wall: Time,
    at: Instant,
}

impl ClockStepDetector {
    fn new() -> ClockStepDetector {
        ClockStepDetector { wall: wall_now(), at: Instant::now() }
    }

    /// Returns how far the wall clock has jumped since the last call, in microseconds, or `None` if
    /// the jump is within `CLOCK_SLACK_US`.
    fn detect_step(&mut self) -> Option<i64> {
        let before = std::mem::replace(self, ClockStepDetector::new());
        let passed_us = i64::try_from((self.at - before.at).as_micros()).unwrap_or(i64::MAX);
        let step_us = self.wall.0.saturating_sub(before.wall.0).saturating_sub(passed_us);
        (step_us.abs() > CLOCK_SLACK_US).then_some(step_us)
    }
}

/// A health problem that is present now, or that disappeared less than `SOLVED_AFTER` ago.
struct TrackedHealthProblem {
    since: Instant,
    /// The last time that the problem was present.
    last_present: Instant,
    text: String,
    is_reported: bool,
}

/// Tracks this node's problems by key and subject, because their text may change while they last.
#[derive(Default)]
struct HealthProblemTracker(BTreeMap<(&'static str, Option<String>), TrackedHealthProblem>);

impl HealthProblemTracker {
    /// Compares the current problems with the tracked problems, and returns the `problem` and
    /// `solved` events to record.
    fn detect_problem_events(
        &mut self,
        now: Instant,
        problems: Vec<Problem>,
    ) -> Vec<NodeObservedClusterEvent> {
        let mut events = Vec::new();
        let mut emit = |event: &str, key: &str, text: &str| {
            let event = event.to_owned();
            let reason = Some(key.to_owned());
            let text = text.to_owned();
            let text = Some(text);
            let time = wall_now();
            events.push(NodeObservedClusterEvent {
                event,
                reason,
                text,
                time,
                ..NodeObservedClusterEvent::default()
            });
        };
        let mut reported: BTreeMap<&str, usize> = BTreeMap::new();
        for ((key, _), problem) in &self.0 {
            *reported.entry(*key).or_default() += usize::from(problem.is_reported);
        }
        for Problem { key, text, subject, .. } in problems {
            let count = reported.entry(key).or_default();
            let new = TrackedHealthProblem {
                since: now,
                last_present: now,
                text: text.clone(),
                is_reported: false,
            };
            let trouble = self.0.entry((key, subject.map(|it| it.to_string()))).or_insert(new);
            (trouble.last_present, trouble.text) = (now, text);
            if !trouble.is_reported && now - trouble.since >= PROBLEM_AFTER && *count < SUBJECTS_MAX
            {
                *count += 1;
                trouble.is_reported = true;
                emit("problem", key, &trouble.text);
            }
        }
        self.0.retain(|(key, _), trouble| {
            // If no `problem` event was recorded for a problem, forget the problem as soon as it
            // disappears, without waiting for `SOLVED_AFTER`.
            let is_over = now > trouble.last_present
                && (!trouble.is_reported || now - trouble.last_present >= SOLVED_AFTER);
            if is_over && trouble.is_reported {
                emit("solved", key, &trouble.text);
            }
            !is_over
        });
        events
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_subject_of_a_key_gets_its_events_up_to_the_limit() {
        let mut tracker = HealthProblemTracker::default();
        let begin = Instant::now();
        let mut poll = |seconds: u64, names: std::ops::Range<usize>| {
            let kind = &tiebeam_history::timeline::kinds::DATABASE;
            let problems =
                names.map(|name| Problem::new("database", name.to_string()).about(kind, name));
            let events = tracker
                .detect_problem_events(begin + Duration::from_secs(seconds), problems.collect());
            Vec::from_iter(
                events.into_iter().map(|it| format!("{} {}", it.event, it.text.unwrap())),
            )
        };
        poll(0, 0..25);
        assert_eq!(poll(10, 0..25).len(), SUBJECTS_MAX);
        assert_eq!(poll(70, 1..25), ["solved 0"]);
        assert_eq!(poll(71, 1..25), ["problem 20"]);
    }

    #[test]
    fn a_lasting_problem_is_reported_and_later_solved() {
        let mut troubles = HealthProblemTracker::default();
        let begin = Instant::now();
        let mut poll = |seconds: u64, text: &[&str]| -> Vec<String> {
            let problem = |text: &&str| Problem::new("disk", (*text).to_owned());
            let now = begin + Duration::from_secs(seconds);
            let events = troubles.detect_problem_events(now, text.iter().map(problem).collect());
            events.into_iter().map(|one| format!("{} {}", one.event, one.text.unwrap())).collect()
        };
        let none: Vec<String> = Vec::new();
        assert_eq!(poll(0, &["1 s"]), none);
        assert_eq!(poll(5, &[]), none, "it was short, and begins anew");
        assert_eq!(poll(6, &["1 s"]), none);
        assert_eq!(poll(15, &["9 s"]), none);
        assert_eq!(poll(16, &["10 s"]), ["problem 10 s"]);
        assert_eq!(poll(30, &["24 s"]), none, "once");
        assert_eq!(poll(60, &[]), none, "it may come back");
        assert_eq!(poll(70, &["1 s"]), none);
        assert_eq!(poll(129, &[]), none);
        assert_eq!(poll(130, &[]), ["solved 1 s"]);
        assert_eq!(poll(131, &[]), none);
    }
}
