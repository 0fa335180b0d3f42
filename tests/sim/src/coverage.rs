//! Coverage counters, which reveal runs that exercised little.

use std::collections::BTreeMap;
use std::fmt;
use tiebeam_replica::io_traits::CRASH_POINTS;

/// The frequency with which a node reaches a crash point.
#[derive(Clone, Copy, PartialEq, Eq)]
enum HitFrequency {
    Often,
    /// Armed more often, to compensate.
    Seldom,
}

/// Crash points of the shell around the replica: where messages, installs, commands, the history
/// and the scheduler can be stopped. Those of log and snapshots are the replica's own.
const SHELL_POINTS: [(&str, HitFrequency); 32] = [
    ("elected", HitFrequency::Seldom),
    ("send.before", HitFrequency::Often),
    ("send.after", HitFrequency::Often),
    ("receive.before", HitFrequency::Often),
    ("receive.after", HitFrequency::Often),
    ("propose.before", HitFrequency::Often),
    ("conduct.before", HitFrequency::Often),
    ("run.before", HitFrequency::Often),
    ("offer.received", HitFrequency::Seldom),
    ("chunk.given", HitFrequency::Seldom),
    ("chunk.received", HitFrequency::Seldom),
    ("fetch.complete", HitFrequency::Seldom),
    ("install.before", HitFrequency::Seldom),
    ("install.history.after", HitFrequency::Seldom),
    ("install.snapshot.after", HitFrequency::Seldom),
    ("install.apply.before", HitFrequency::Seldom),
    ("range.given", HitFrequency::Seldom),
    ("range.received", HitFrequency::Seldom),
    ("range.filled", HitFrequency::Seldom),
    ("history.write.before", HitFrequency::Often),
    ("history.write.after", HitFrequency::Often),
    ("history.sync.after", HitFrequency::Often),
    ("history.fill.written", HitFrequency::Seldom),
    ("snapshot.begin", HitFrequency::Often),
    ("snapshot.history.after", HitFrequency::Often),
    ("compact.before", HitFrequency::Often),
    ("command.start.before", HitFrequency::Often),
    ("command.start.journaled", HitFrequency::Seldom),
    ("command.start.after", HitFrequency::Seldom),
    ("command.fence.before", HitFrequency::Seldom),
    ("command.fence.after", HitFrequency::Seldom),
    ("command.report", HitFrequency::Often),
];

/// Crash points that a node without others can pass, and does often.
pub(super) fn single_node_points() -> impl Iterator<Item = &'static str> {
    crash_points().filter(|point| CRASH_POINTS.contains(point) || point.starts_with("history.w"))
}

/// All crash points.
pub(super) fn crash_points() -> impl Iterator<Item = &'static str> {
    let shell = SHELL_POINTS.into_iter().map(|(point, _)| point);
    // `reply.after` belongs to the replica's driver. The simulated shell replies by another path.
    CRASH_POINTS.into_iter().filter(|point| *point != "reply.after").chain(shell)
}

/// Crash points that are seldom passed.
pub(super) fn rare_points() -> impl Iterator<Item = &'static str> {
    let seldom = SHELL_POINTS.into_iter().filter(|(_, comes)| *comes == HitFrequency::Seldom);
    seldom.map(|(point, _)| point)
}

/// Counts of a run, or of many.
#[derive(Clone, Debug, Default)]
pub struct Counts {
    /// The number of stopped nodes, by crash point.
    pub stops: BTreeMap<String, u64>,
    /// Faults by name.
    pub faults: BTreeMap<&'static str, u64>,
    /// Members that became voters after joining or losing their disk.
    pub swaps: u64,
    /// Members that were removed.
    pub removed: u64,
    /// Frames that were refused because their sender is no member.
    pub denied: u64,
    /// Results of cancel requests.
    pub cancels: BTreeMap<&'static str, u64>,
    /// Elections won.
    pub elections: u64,
    /// Those of them that were won just after the leader's port had refused.
    pub early_elections: u64,
    /// Snapshots offered by leaders.
    pub offers: u64,
    /// Snapshots fetched completely.
    pub installs: u64,
    /// Pieces of history fetched.
    pub ranges: u64,
    /// Commands started.
    pub commands: u64,
    /// Commands that were fenced.
    pub fences: u64,
    /// Members named as pending in a committed stamp.
    pub pending: u64,
    /// Disk copies with a flipped bit, and how many of them a node refused to start from.
    pub rotten: (u64, u64),
}

impl Counts {
    pub(super) fn count_crash(&mut self, point: &str) {
        *self.stops.entry(point.to_owned()).or_default() += 1;
    }

    pub(super) fn count_fault(&mut self, name: &'static str) {
        *self.faults.entry(name).or_default() += 1;
    }

    /// Counts the result of a cancel request.
    pub(super) fn count_cancel(&mut self, result: &'static str) {
        *self.cancels.entry(result).or_default() += 1;
    }

    /// Adds those of another run.
    pub fn add(&mut self, other: &Counts) {
        for (point, count) in &other.stops {
            *self.stops.entry(point.clone()).or_default() += count;
        }
        for (fault, count) in &other.faults {
            *self.faults.entry(fault).or_default() += count;
        }
        for (result, count) in &other.cancels {
            *self.cancels.entry(result).or_default() += count;
        }
        self.swaps += other.swaps;
        self.removed += other.removed;
        self.denied += other.denied;
        self.elections += other.elections;
        self.early_elections += other.early_elections;
        self.offers += other.offers;
        self.installs += other.installs;
        self.ranges += other.ranges;
        self.commands += other.commands;
        self.fences += other.fences;
        self.pending += other.pending;
        self.rotten.0 += other.rotten.0;
        self.rotten.1 += other.rotten.1;
    }

    /// Crash points at which no node was stopped.
    pub fn missed_points(&self) -> Vec<&'static str> {
        crash_points().filter(|point| !self.stops.contains_key(*point)).collect()
    }
}

impl fmt::Display for Counts {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Counts {
            swaps,
            removed,
            denied,
            cancels,
            elections,
            offers,
            installs,
            ranges,
            commands,
            fences,
            pending,
            ..
        } = self;
        writeln!(
            out,
            "{elections} elections, {swaps} members joined, {removed} removed, {denied} frames of \
             strangers, cancels {cancels:?}, {offers} snapshots offered, \
             {installs} fetched, {ranges} ranges of history fetched, {commands} commands started, \
             {fences} fenced, {pending} members pending, {} rotten copies of which {} were refused",
            self.rotten.0, self.rotten.1
        )?;
        writeln!(out, "{} early elections", self.early_elections)?;
        writeln!(out, "faults:")?;
        for (fault, count) in &self.faults {
            writeln!(out, "  {fault:<32} {count}")?;
        }
        writeln!(out, "stops by crash point:")?;
        for point in crash_points() {
            writeln!(out, "  {point:<32} {}", self.stops.get(point).unwrap_or(&0))?;
        }
        let missed = self.missed_points();
        write!(
            out,
            "{} of {} crash points hit",
            crash_points().count() - missed.len(),
            crash_points().count()
        )
    }
}
