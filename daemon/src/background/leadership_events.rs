//! Records elections and member failures as events. Every node tracks them, so that the next master
//! can continue.

use super::members::reconcile::facts_of;
use super::observations;
use crate::engine::Engine;
use crate::local::clock::wall_now;
use std::collections::BTreeMap;
use std::time::{Duration, Instant};
use tiebeam_core::member::RaftId;
use tiebeam_core::observation::{CLOCK_SLACK_US, ObservedEvent};
use tiebeam_proto::time::{Time, rounded_s};

/// A member that was not heard for so long is silent.
const SILENT_AFTER: Duration = Duration::from_secs(5);
/// Longest wait for the clock of the master before.
const CLOCK_WAIT: Duration = Duration::from_millis(500);

/// A member that is not there.
struct Absence {
    /// When this node began to miss the member.
    missed: Instant,
    /// When the member was last heard.
    since: Time,
    /// Whether the event `silent` is behind us.
    is_reported: bool,
}

/// This node's books.
#[derive(Default)]
pub struct LeadershipTracker {
    /// The term whose election this node has recorded.
    term: u64,
    /// The time at which this node won an election that it has not recorded yet.
    elected: Option<Time>,
    /// The last entry that was applied at the look before: news since then came after that entry.
    after: u64,
    /// The raft id of the last leader.
    before: Option<u64>,
    /// By raft id.
    absent: BTreeMap<u64, Absence>,
}

fn event(word: &str, member: u64, reason: impl ToString, text: String) -> ObservedEvent {
    let (node, reason) = (Some(RaftId(member).node()), Some(reason.to_string()));
    ObservedEvent {
        event: word.to_owned(),
        node,
        reason,
        text: Some(text),
        time: wall_now(),
        other: None,
    }
}

/// The event that the master's clock shows another time from now on.
pub fn clock_step(engine: &Engine, step_us: i64) -> ObservedEvent {
    let (way, seconds) = (if step_us > 0 { "ahead" } else { "back" }, rounded_s(step_us).abs());
    let text = format!("the master's clock was set {way} by {seconds} s");
    event("clock_step", engine.cluster.raft_id, step_us, text)
}

/// The time since this process last heard from a member.
fn silence(engine: &Engine, member: u64) -> Duration {
    engine.cluster.since_last_contact(member).unwrap_or(engine.started.elapsed())
}

impl LeadershipTracker {
    /// Whether this node has won an election and is not the master yet.
    pub fn is_about_to_lead(&self) -> bool {
        self.elected.is_some()
    }

    /// Looks once.
    pub async fn step(&mut self, engine: &Engine) {
        let (role, applied) = (*engine.role.borrow(), engine.applied.state().applied);
        let is_master = role.leads && engine.is_master();
        let is_new = role.leads && self.term != role.term;
        self.elected = is_new.then(|| self.elected.unwrap_or_else(wall_now));
        // Without a master, a member's return would not be recorded.
        if role.leader.is_none() || (role.leads && !is_master) {
            return;
        }
        if let Some(elected) = self.elected.take() {
            self.term = role.term;
            self.report_election(engine, role.was_handed, elected).await;
        }
        if is_master {
            for (member, words) in engine.cluster.words.take_failed() {
                let stopped = event("stopped", member, "failed", words.why);
                observations::event_after(
                    engine,
                    self.after,
                    ObservedEvent { time: words.time, ..stopped },
                );
            }
        }
        for seen in self.absences(engine).into_iter().filter(|_| is_master) {
            observations::event(engine, seen);
        }
        engine.cluster.words.forget_outlived(|member| silence(engine, member));
        (self.before, self.after) = (role.leader, applied);
    }

    async fn report_election(&mut self, engine: &Engine, was_handed: bool, time: Time) {
        let (cluster, applied) = (&engine.cluster, engine.applied.state().applied);
        let (reason, text) = self.why_it_leads(engine, was_handed);
        let before = self.before.filter(|before| *before != cluster.raft_id);
        let other = before.map(|before| RaftId(before).node());
        let master =
            ObservedEvent { other, time, ..event("master", cluster.raft_id, reason, text) };
        observations::event_after(engine, self.after, master);
        let Some((before, node)) = before.zip(other) else { return };
        if reason == "silent" {
            self.failure(engine, before);
        }
        // The last note of that clock may be seconds old, and the clock set since.
        if let Ok(Ok(facts)) = tokio::time::timeout(CLOCK_WAIT, facts_of(cluster, before)).await {
            facts["wall_us"].as_i64().into_iter().for_each(|us| cluster.clocks.note(node, us));
        }
        if let Some(step_us) = cluster.clocks.ahead_of(node).filter(|us| us.abs() > CLOCK_SLACK_US)
        {
            observations::event_after(
                engine,
                applied,
                ObservedEvent { time, ..clock_step(engine, step_us) },
            );
        }
    }

    fn why_it_leads(&self, engine: &Engine, was_handed: bool) -> (&'static str, String) {
        let cluster = &engine.cluster;
        let before = match self.before {
            None => return ("started", "elected after its start".to_owned()),
            Some(own) if own == cluster.raft_id => return ("again", "elected again".to_owned()),
            Some(before) => before,
        };
        let name = format!("node {}", RaftId(before).node());
        match cluster.words.of(before) {
            Some(words) if words.why.is_empty() => ("stopped", format!("{name} was stopped")),
            Some(words) => ("failed", format!("{name} stopped: {}", words.why)),
            None if cluster.has_left(before) => ("stopped", format!("{name} was stopped")),
            None if was_handed => ("handed_over", format!("{name} handed over")),
            None => ("silent", format!("{name} was silent")),
        }
    }

    fn failure(&mut self, engine: &Engine, member: u64) -> &mut Absence {
        let silent_us = i64::try_from(silence(engine, member).as_micros()).unwrap_or(0);
        let since = Time(wall_now().0 - silent_us);
        self.absent.entry(member).or_insert(Absence {
            missed: Instant::now(),
            since,
            is_reported: false,
        })
    }

    /// The events `silent` and `back` since the last look.
    fn absences(&mut self, engine: &Engine) -> Vec<ObservedEvent> {
        let (state, cluster, mut events) = (engine.applied.state(), &engine.cluster, Vec::new());
        self.absent.retain(|member, _| state.member_of(*member).is_some());
        let members = state.members.values().filter(|member| !member.joining);
        for member in members.map(|member| member.raft_id).filter(|id| *id != cluster.raft_id) {
            let silence = silence(engine, member);
            let is_back =
                self.absent.get(&member).is_some_and(|one| silence < one.missed.elapsed());
            if is_back && let Some(Absence { since, .. }) = self.absent.remove(&member) {
                let seconds = rounded_s(wall_now().0 - since.0).max(0);
                events.push(event("back", member, seconds, format!("silent for {seconds} s")));
            } else if silence >= SILENT_AFTER && !cluster.has_left(member) {
                let Absence { since, is_reported, .. } = self.failure(engine, member);
                if !std::mem::replace(is_reported, true) {
                    events.push(event(
                        "silent",
                        member,
                        *since,
                        format!("not heard since {since}"),
                    ));
                }
            }
        }
        events
    }
}
