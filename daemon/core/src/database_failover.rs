//! The replicated failover state of a database, and the steps that change it.
//!
//! The state names the primary, and the standbys that together have every acknowledged commit. The
//! steps preserve three invariants:
//!
//! - A: the instance on `last` has every acknowledged commit.
//! - B: if `quorum` is not empty, each such commit is on one of its members, and the primary can
//!   acknowledge nothing without one of them.
//! - C: an instance that has reported in an epoch confirms nothing to an older primary.
//!
//! So the reports that decide an election also fence the old primary, and no clock guards a write.

use serde::{Deserialize, Serialize};
use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

/// The configuration section that defines the databases.
pub const SECTION: &str = "databases";

/// A position in PostgreSQL's write-ahead log. A later timeline sorts higher at any LSN.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct WalPosition {
    pub timeline: u32,
    pub lsn: u64,
}

/// The database instances that must report their WAL positions before a new primary is elected.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum FailoverElectionQuorum {
    /// The election needs the WAL position of the most recent primary. If that is unavailable, it
    /// needs the positions of all standbys that together have every acknowledged commit (the set
    /// `quorum`). If that set is empty, the election must wait for the most recent primary.
    #[default]
    Usual,
    /// The election needs the WAL positions of all instances. This is used if the cluster's
    /// replicated state may be outdated, as after a restore, and so cannot tell which instance has
    /// the newest data.
    All,
    /// The election uses whichever WAL positions are reported in time. Acknowledged commits may be
    /// lost.
    Any,
}

/// A switchover that has been requested, and whose election has not begun.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct RequestedSwitchover {
    /// The standby that should become the primary.
    pub prefer: Option<u32>,
    pub why: String,
}

/// The part of State that decides which instance of a database is the primary.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct DatabaseFailoverState {
    /// The number of the most recent election. It is also the PostgreSQL timeline on which the
    /// elected primary writes.
    pub epoch: u32,
    /// The node that was elected primary in this epoch, or `None` while the election runs.
    pub primary: Option<u32>,
    /// The node that was most recently elected primary. Unlike `primary`, it stays set during an
    /// election.
    pub last: u32,
    /// The epoch in which the node `last` was elected primary.
    pub won_epoch: u32,
    /// The WAL position that the primary reported in its election. Its new timeline branches off
    /// there.
    pub fork: WalPosition,
    /// The node to elect if several instances report the same highest WAL position.
    pub prefer: Option<u32>,
    pub needs: FailoverElectionQuorum,
    /// The standbys that commits wait for. Any one of them is enough.
    pub synchronous: BTreeSet<u32>,
    /// The version of the `synchronous` set. It increases whenever a step sets it, so that steps
    /// based on an older set are refused.
    pub generation: u64,
    /// The standbys that together have every acknowledged commit. If the set is empty, only the
    /// most recent primary (`last`) is known to have them all.
    pub quorum: BTreeSet<u32>,
    /// Whether the primary may accept writes. It is set once the synchronous standbys of this epoch
    /// are confirmed to have every commit.
    pub writable: bool,
    /// A number that changes whenever the database's contents are replaced, by a reset or by a
    /// forced election that may lose commits. It then rises to the raft log index of that event, or
    /// higher. A data directory with a lower number is obsolete.
    pub base: u64,
    /// The job that last created an empty data directory.
    pub seed: String,
    /// Whether the database is on hold after a recovery or restore of the cluster. The nodes'
    /// database agents then change nothing until the next election.
    pub held: bool,
    /// The last primary that took writes.
    pub previous: Option<u32>,
    /// The reason for the last election.
    pub why: String,
    /// The cluster time at which the database stopped being writable.
    pub unwritable_since_us: u64,
    /// The number of restarts that were requested, by node.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub restarts: BTreeMap<u32, u64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub switchover: Option<RequestedSwitchover>,
}

/// A change of a database's failover state.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum DatabaseFailoverStep {
    /// Begins the election of a primary. The new epoch is greater than both the current epoch and
    /// the field `above`.
    Elect { prefer: Option<u32>, needs: FailoverElectionQuorum, above: u32, why: String },
    /// Ends the election, and chooses the primary from the WAL positions that the nodes reported. A
    /// forced election, which may lose commits, gives the winner's data a new generation number
    /// (`base`) to mark all other copies as obsolete. That number exceeds `highest_base`, the
    /// highest one that an instance reported.
    Elected { reports: BTreeMap<u32, WalPosition>, highest_base: u64 },
    /// Replaces the set of synchronous standbys, if that set still has the version `generation`.
    Synchronous { generation: u64, set: BTreeSet<u32> },
    /// Confirms that the synchronous standbys in the set with version `generation` have every
    /// commit, and that later commits wait for them.
    Confirmed { generation: u64 },
    /// Requests a restart of the instance on `node`. `number` must be that node's next restart
    /// number, so that a repeated step is refused. Restarting the primary causes a switchover,
    /// because stopping it triggers an election.
    Restart { node: u32, number: u64, prefer: Option<u32>, why: String },
    /// A job has created an empty data directory on `node`. All other data is obsolete.
    Seeded { node: u32, timeline: u32, job: String },
    /// Removes the failover state of a database that does not run.
    Deleted,
}

/// The raft log entry that makes one change to the failover state of one database.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct DatabaseFailoverStepProposal {
    pub name: String,
    /// Distinguishes the database from earlier ones of the same name.
    pub id: String,
    /// The database's election number (epoch) at the time when the master decided on this step. The
    /// raft state machine refuses the step if the epoch has changed since.
    pub epoch: u32,
    pub step: DatabaseFailoverStep,
}

impl DatabaseFailoverState {
    /// The failover state of a new database. Its only instance is the primary, as if it had won the
    /// first election.
    pub fn for_new_database(
        node: u32,
        timeline: u32,
        job: &str,
        index: u64,
    ) -> DatabaseFailoverState {
        let epoch = timeline.saturating_add(1);
        DatabaseFailoverState {
            epoch,
            primary: Some(node),
            last: node,
            won_epoch: epoch,
            fork: WalPosition { timeline, lsn: 0 },
            generation: 1,
            base: index,
            seed: job.to_owned(),
            why: "it was created".to_owned(),
            ..DatabaseFailoverState::default()
        }
    }

    /// The state after the database's data was reset or replaced. `node` becomes the primary, and
    /// the data of all other instances is obsolete.
    pub fn after_data_reset(&self, node: u32, timeline: u32, job: &str, index: u64) -> Self {
        let base = index.max(self.base.saturating_add(1));
        let seeded =
            DatabaseFailoverState::for_new_database(node, timeline.max(self.epoch), job, base);
        DatabaseFailoverState {
            fork: WalPosition { timeline, lsn: 0 },
            generation: self.generation + 1,
            why: "it was reset".to_owned(),
            restarts: self.restarts.clone(),
            ..seeded
        }
    }

    /// Whether the most recent primary (`last`) became primary because a job created its data
    /// directory, rather than through an election.
    pub fn is_primary_freshly_initialized(&self) -> bool {
        self.fork.lsn == 0
    }

    /// The number of restarts that were requested for the instance on `node`.
    pub fn restart_count(&self, node: u32) -> u64 {
        self.restarts.get(&node).copied().unwrap_or(0)
    }

    /// Whether enough nodes have reported their WAL positions to elect a primary without losing
    /// commits. That takes the most recent primary, or all standbys in `quorum`.
    pub fn has_enough_election_reports(&self, has_reported: impl Fn(u32) -> bool) -> bool {
        has_reported(self.last) || self.have_quorum_standbys_reported(&has_reported)
    }

    /// Whether `quorum` is not empty and every standby in it has reported its WAL position.
    pub fn have_quorum_standbys_reported(&self, has_reported: impl Fn(u32) -> bool) -> bool {
        !self.quorum.is_empty() && self.quorum.iter().all(|node| has_reported(*node))
    }

    /// Applies a step of the current epoch at log index `index`. Returns false if it is refused.
    pub fn apply_step(&mut self, step: &DatabaseFailoverStep, index: u64) -> bool {
        let is_electing = self.primary.is_none();
        let is_current = |generation: &u64| !is_electing && *generation == self.generation;
        match step {
            DatabaseFailoverStep::Elect { prefer, needs, above, why } => {
                let Some(epoch) = self.epoch.max(*above).checked_add(1) else { return false };
                if self.held && *needs == FailoverElectionQuorum::Usual {
                    return false;
                }
                if !is_electing || *needs != FailoverElectionQuorum::Usual {
                    self.needs = *needs;
                }
                self.epoch = epoch;
                self.primary = None;
                self.writable = false;
                self.held = false;
                self.switchover = None;
                self.prefer = *prefer;
                self.why.clone_from(why);
            }
            DatabaseFailoverStep::Elected { reports, highest_base } if is_electing => {
                // Compute the data generation number (`base`) for the winner, in case this election
                // is forced and may lose commits. Data directories with a lower number count as
                // obsolete, so the new number must be the highest. The raft log index alone does
                // not ensure that, because indexes repeat if the same cluster backup is restored
                // twice.
                let new_base = index.max(highest_base.saturating_add(1));
                return self.elect_primary(reports, new_base);
            }
            DatabaseFailoverStep::Synchronous { generation, set } if is_current(generation) => {
                // `quorum` lists the standbys that together have every acknowledged commit. The
                // former synchronous standbys stay in it until the new ones are confirmed to have
                // caught up, because they may have commits that the new ones lack.
                if set.is_empty() {
                    self.quorum.clear();
                } else if !self.quorum.is_empty() {
                    self.quorum.extend(set);
                }
                self.synchronous.clone_from(set);
                self.generation += 1;
            }
            DatabaseFailoverStep::Confirmed { generation } if is_current(generation) => {
                self.quorum.clone_from(&self.synchronous);
                self.writable = true;
                self.previous = self.primary;
            }
            DatabaseFailoverStep::Restart { node, number, prefer, why }
                if !is_electing && !self.held && *number == self.restart_count(*node) + 1 =>
            {
                self.restarts.insert(*node, *number);
                if self.primary == Some(*node) {
                    let why = why.clone();
                    self.switchover = Some(RequestedSwitchover { prefer: *prefer, why });
                }
            }
            _ => return false,
        }
        true
    }

    fn elect_primary(&mut self, reports: &BTreeMap<u32, WalPosition>, new_base: u64) -> bool {
        let is_usual = self.needs == FailoverElectionQuorum::Usual;
        if is_usual && !self.has_enough_election_reports(|node| reports.contains_key(&node)) {
            return false;
        }
        let rank = |(node, position): &(&u32, &WalPosition)| {
            (**position, Some(**node) == self.prefer, **node == self.last, Reverse(**node))
        };
        let Some((&winner, &fork)) = reports.iter().max_by_key(rank) else { return false };
        for set in [&mut self.synchronous, &mut self.quorum] {
            if !is_usual {
                set.clear();
            } else if !set.is_empty() {
                set.insert(self.last);
                set.remove(&winner);
            }
        }
        if !is_usual {
            // After a forced election, raise the data generation (`base`) to mark the other
            // instances' data as obsolete. Comparing timelines would not be enough, because an
            // instance that did not report may have a higher timeline than the new primary.
            self.base = new_base;
        }
        self.primary = Some(winner);
        self.last = winner;
        self.won_epoch = self.epoch;
        self.fork = fork;
        self.needs = FailoverElectionQuorum::Usual;
        self.generation += 1;
        true
    }
}

#[cfg(test)]
mod tests {
    use super::DatabaseFailoverStep::{Confirmed, Elect, Elected, Synchronous};
    use super::FailoverElectionQuorum::{All, Any, Usual};
    use super::*;

    /// Node 11 is the primary, and `standbys` are confirmed.
    fn protected_by(standbys: &[u32]) -> DatabaseFailoverState {
        let mut state = DatabaseFailoverState::for_new_database(11, 1, "11.1", 5);
        let set = standbys.iter().copied().collect();
        assert!(state.apply_step(&Synchronous { generation: 1, set }, 6));
        assert!(state.quorum.is_empty());
        assert!(state.apply_step(&Confirmed { generation: 2 }, 7));
        state
    }

    fn elect(needs: FailoverElectionQuorum) -> DatabaseFailoverStep {
        Elect { prefer: None, needs, above: 0, why: String::new() }
    }

    fn elected(reports: &[(u32, u32, u64)]) -> DatabaseFailoverStep {
        let report = |&(node, timeline, lsn)| (node, WalPosition { timeline, lsn });
        Elected { reports: reports.iter().map(report).collect(), highest_base: 20 }
    }

    #[test]
    fn an_election_needs_last_or_the_whole_quorum() {
        type Case = (&'static [u32], &'static [(u32, u32, u64)], Option<u32>, &'static [u32]);
        let cases: [Case; 7] = [
            (&[12, 13], &[(12, 2, 9)], None, &[12, 13]),
            (&[12, 13], &[(12, 2, 9), (13, 2, 10)], Some(13), &[11, 12]),
            (&[12, 13], &[(12, 2, 9), (13, 2, 9)], Some(12), &[11, 13]),
            (&[12, 13], &[(11, 2, 9), (12, 2, 9)], Some(11), &[12, 13]),
            (&[12, 13], &[(12, 1, 99), (13, 2, 9)], Some(13), &[11, 12]),
            (&[], &[(12, 2, 9), (13, 2, 9)], None, &[]),
            (&[], &[(11, 2, 9)], Some(11), &[]),
        ];
        for (standbys, reports, winner, quorum) in cases {
            let mut state = protected_by(standbys);
            assert!(state.apply_step(&elect(Usual), 8));
            assert_eq!(state.apply_step(&elected(reports), 9), winner.is_some(), "{reports:?}");
            assert_eq!(state.primary, winner, "{reports:?}");
            assert_eq!(Vec::from_iter(state.quorum), quorum, "{reports:?}");
            assert_eq!(state.base, 5);
        }
    }

    #[test]
    fn quorum_shrinks_only_when_the_new_set_is_confirmed() {
        let mut state = protected_by(&[12]);
        assert!(state.apply_step(&Synchronous { generation: 2, set: [13].into() }, 8));
        assert_eq!(state.quorum, [12, 13].into());
        assert!(!state.apply_step(&Confirmed { generation: 2 }, 9));
        assert!(state.apply_step(&Confirmed { generation: 3 }, 10));
        assert_eq!(state.quorum, [13].into());
        assert!(state.apply_step(&elect(Usual), 11));
        assert!(!state.apply_step(&Synchronous { generation: 3, set: [].into() }, 12));
        assert!(!state.apply_step(&Confirmed { generation: 3 }, 13));
    }

    #[test]
    fn forced_and_full_elections_begin_a_new_base() {
        for needs in [All, Any] {
            let mut state = DatabaseFailoverState { held: true, ..protected_by(&[12, 13]) };
            assert!(!state.apply_step(&elect(Usual), 8));
            assert!(state.apply_step(&elect(needs), 8));
            assert!(state.apply_step(&elect(Usual), 9));
            assert_eq!(state.needs, needs);
            assert!(state.apply_step(&elected(&[(13, 2, 1)]), 10));
            assert_eq!((state.primary, state.base, state.held), (Some(13), 21, false));
            assert!(state.quorum.is_empty() && state.synchronous.is_empty());
        }
    }
}
