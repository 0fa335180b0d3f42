//! The master's decisions for one database: when to elect a new primary, and which standbys are
//! synchronous.
//!
//! Safety does not depend on the timeouts here. Each decision is proposed to raft as a step, and
//! the state machine validates the step again when it applies it. A master that decides from
//! outdated state therefore does no harm.

use crate::agent_protocol::{
    ObservedPostgresInstance, ObservedPostgresInstances, PostgresInstanceRole,
    PostgresInstanceStatus,
};
use crate::config::ResolvedDatabase;
use crate::disk_space::OWN_DISK;
use crate::health::{Health, RunState};
use std::collections::{BTreeMap, BTreeSet};
use tiebeam_core::database_failover::{
    DatabaseFailoverState, DatabaseFailoverStep, FailoverElectionQuorum,
};

/// The time for which an election waits for the WAL positions of instances that are not required to
/// decide it.
const OPTIONAL_REPORT_WAIT_MS: u64 = 10_000;
/// A synchronous standby is dropped after it has not streamed, or was offline, for this long.
const STANDBY_TIMEOUT_MS: u64 = 5_000;
/// A standby becomes synchronous when it is less than this far behind.
const LAG_BYTES_MAX: u64 = 16 << 20;
/// A read-only primary is replaced when its disk has lacked space for this long.
const FULL_DISK_TIMEOUT_MS: u64 = 5_000;

/// The master's timers for one database. A new master starts them anew.
#[derive(Clone, Debug, Default)]
pub struct DatabaseFailoverController {
    epoch: u32,
    epoch_began_ms: u64,
    /// For each synchronous standby that has stopped streaming, the time at which the primary first
    /// reported it missing.
    missing_since_ms: BTreeMap<u32, u64>,
    offline_since_ms: BTreeMap<u32, u64>,
    disk_full_since_ms: Option<u64>,
}

impl DatabaseFailoverController {
    /// The step to propose in the current epoch, if any. `node_name` formats a node for users.
    pub fn next_step(
        &mut self,
        database: &ResolvedDatabase,
        instances: &ObservedPostgresInstances,
        now_ms: u64,
        node_name: &dyn Fn(u32) -> String,
    ) -> Option<DatabaseFailoverStep> {
        let state = database.failover.as_ref()?;
        let is_managed = database.config.running && !state.held;
        if self.epoch != state.epoch || !is_managed {
            self.epoch = state.epoch;
            self.epoch_began_ms = now_ms;
            self.missing_since_ms.clear();
            self.disk_full_since_ms = None;
        }
        self.offline_since_ms.retain(|node, _| instances.get(node).is_some_and(|i| i.is_offline));
        for (node, _) in instances.iter().filter(|(_, instance)| instance.is_offline) {
            self.offline_since_ms.entry(*node).or_insert(now_ms);
        }
        if !is_managed {
            return None;
        }
        let Some(primary) = state.primary else {
            let has_waited = now_ms - self.epoch_began_ms >= OPTIONAL_REPORT_WAIT_MS;
            return step_to_end_election(state, instances, has_waited);
        };
        let instance = instances.get(&primary)?;
        if let Some(step) = step_to_begin_election(state, instances, instance, &node_name(primary))
        {
            return Some(step);
        }
        // Remove a standby from the synchronous set only if a running primary reports it missing.
        // When the primary itself fails, all standbys stop streaming. Removing them then would
        // leave no standby that could be elected.
        let status = instance.status_in_epoch(state.epoch);
        let status = status.filter(|status| status.role == PostgresInstanceRole::Primary)?;
        let generation = state.generation;
        let is_pending = !state.writable || state.quorum != state.synchronous;
        if is_pending && status.confirmed == Some(generation) {
            return Some(DatabaseFailoverStep::Confirmed { generation });
        }
        let set = self.synchronous_standbys(database, state, status, now_ms);
        if set != state.synchronous {
            return Some(DatabaseFailoverStep::Synchronous { generation, set });
        }
        if !state.writable || status.disk_bytes.is_none_or(|[free, _]| free >= OWN_DISK.reopening) {
            self.disk_full_since_ms = None;
            return None;
        }
        if !status.is_disk_full()
            || now_ms - *self.disk_full_since_ms.get_or_insert(now_ms) < FULL_DISK_TIMEOUT_MS
        {
            return None;
        }
        step_to_leave_full_disk(database, instances, status, &node_name(primary))
    }

    /// An active node that a reserve should replace, because it has been offline for too long. Call
    /// this after [`Self::next_step`], which keeps the timers.
    pub fn offline_node_to_replace(&self, health: &Health, now_ms: u64) -> Option<u32> {
        let config = &health.database.config;
        // Replace the offline node only while a primary accepts writes. Otherwise an election may
        // still need the offline node's data.
        let is_running = health.run_state() == RunState::Running;
        let (_, primary) =
            health.primary().filter(|_| is_running && !health.database.is_held_after_recovery())?;
        config.reserve.iter().find(|node| health.is_usable(**node))?;
        let is_due = |node: &u32| {
            let offline_ms = self.offline_since_ms.get(node).map(|since_ms| now_ms - since_ms);
            offline_ms.is_some_and(|ms| ms / 1000 >= config.volume_move_delay)
                && !primary.standbys.contains_key(node)
        };
        config.active.iter().copied().find(is_due)
    }

    fn synchronous_standbys(
        &mut self,
        database: &ResolvedDatabase,
        state: &DatabaseFailoverState,
        primary: &PostgresInstanceStatus,
        now_ms: u64,
    ) -> BTreeSet<u32> {
        if !database.is_synchronous() {
            return BTreeSet::new();
        }
        let is_streaming = |node: &u32| primary.standbys.contains_key(node);
        let is_active = |node: &u32| database.config.active.contains(node);
        let missing = BTreeSet::from_iter(state.synchronous.iter().filter(|n| !is_streaming(n)));
        self.missing_since_ms.retain(|node, _| missing.contains(node));
        for node in missing {
            self.missing_since_ms.entry(*node).or_insert(now_ms);
        }
        let has_timed_out = |node: &u32| {
            let timers = [&self.missing_since_ms, &self.offline_since_ms];
            let mut starts = timers.into_iter().filter_map(|timer| timer.get(node));
            starts.any(|since_ms| now_ms - since_ms >= STANDBY_TIMEOUT_MS)
        };
        let remaining = state.synchronous.iter().filter(|node| !has_timed_out(node));
        let caught_up = primary.standbys.iter().filter(|(_, lag)| **lag < LAG_BYTES_MAX);
        let added = caught_up.map(|(node, _)| node);
        let added = added.filter(|node| !self.offline_since_ms.contains_key(node));
        let set: BTreeSet<u32> = remaining.chain(added).copied().filter(is_active).collect();
        if !set.is_empty() {
            return set;
        }
        // No other standby qualifies, so keep each synchronous standby that still streams, even if
        // its node's daemon is down. PostgreSQL keeps running without the daemon, so that standby
        // still receives each commit.
        let streaming = state.synchronous.iter().copied().filter(is_streaming);
        let streaming: BTreeSet<u32> = streaming.filter(is_active).collect();
        if streaming.is_empty() && database.config.strict {
            return state.synchronous.clone();
        }
        streaming
    }
}

/// Returns the step that switches over to the standby with the most room, if it has enough. Kept
/// WAL counts as room, and a standby that has all unarchived WAL comes first. A primary that has
/// won the election of such a switchover is not asked again.
fn step_to_leave_full_disk(
    database: &ResolvedDatabase,
    instances: &ObservedPostgresInstances,
    primary: &PostgresInstanceStatus,
    name: &str,
) -> Option<DatabaseFailoverStep> {
    let why = format!("the disk of {name} was nearly full");
    let state = database.failover.as_ref()?;
    if state.switchover.is_some() || state.why == why {
        return None;
    }
    let rank = |node: &u32| {
        primary.standbys.get(node).filter(|lag| **lag < LAG_BYTES_MAX)?;
        let status = instances.get(node)?.status_in_epoch(state.epoch)?;
        let [free, _] = status.disk_bytes?;
        let room = free + status.kept_wal_bytes;
        (room >= OWN_DISK.takeover).then_some((!status.lacks_unarchived_wal, room, *node))
    };
    let (_, _, standby) = database.config.active.iter().filter_map(rank).max()?;
    let number = state.restart_count(state.last) + 1;
    Some(DatabaseFailoverStep::Restart { node: state.last, number, prefer: Some(standby), why })
}

/// Returns the step that begins an election if the primary is deposed, failed or offline. Without
/// the old primary, an election can finish only if all confirmed synchronous standbys
/// (`state.quorum`) report their WAL positions. For a failed or offline primary, the election
/// therefore begins only if they all can.
fn step_to_begin_election(
    state: &DatabaseFailoverState,
    instances: &ObservedPostgresInstances,
    primary: &ObservedPostgresInstance,
    name: &str,
) -> Option<DatabaseFailoverStep> {
    let elect = |prefer, why| {
        let needs = FailoverElectionQuorum::Usual;
        Some(DatabaseFailoverStep::Elect { prefer, needs, above: 0, why })
    };
    if let Some(status) = primary.status_in_epoch(state.epoch).filter(|status| status.is_deposed) {
        return match &state.switchover {
            Some(switchover) => elect(switchover.prefer, switchover.why.clone()),
            None if status.was_stopped_by_job => elect(Some(state.last), "it was started".into()),
            None => elect(None, format!("PostgreSQL on {name} ended")),
        };
    }
    let can_report =
        |node| instances.get(&node).is_some_and(ObservedPostgresInstance::can_join_election);
    if !state.have_quorum_standbys_reported(can_report) {
        return None;
    }
    let is_streamed =
        instances.values().any(|instance| instance.role() == PostgresInstanceRole::Standby);
    match primary.role() {
        PostgresInstanceRole::Failed => elect(None, format!("the instance on {name} failed")),
        PostgresInstanceRole::Offline if !is_streamed => {
            elect(None, format!("{name} is offline and no standby streams from it"))
        }
        PostgresInstanceRole::Offline if !state.writable => {
            elect(None, format!("{name} went offline before it took writes"))
        }
        _ => None,
    }
}

/// The step that ends the election, if enough instances have reported.
fn step_to_end_election(
    state: &DatabaseFailoverState,
    instances: &ObservedPostgresInstances,
    has_waited: bool,
) -> Option<DatabaseFailoverStep> {
    let status_of = |node: &u32| instances.get(node)?.status_in_epoch(state.epoch);
    let mut reported: BTreeMap<u32, &PostgresInstanceStatus> =
        instances.keys().filter_map(|node| Some((*node, status_of(node)?))).collect();
    // The winner is promoted to a timeline whose number is the election epoch, and a promotion must
    // raise the timeline. Ignore instances whose timeline has already reached that number.
    reported.retain(|_, status| status.report.is_some_and(|at| at.timeline < state.epoch));
    let is_settled =
        |node| reported.contains_key(node) || status_of(node).is_some_and(|s| !s.has_data);
    let is_complete = match state.needs {
        FailoverElectionQuorum::Usual => {
            let is_awaited = |node: &u32| {
                !reported.contains_key(node)
                    && instances.get(node).is_some_and(|i| i.can_join_election())
            };
            let is_any_awaited = state.synchronous.iter().chain(&state.prefer).any(is_awaited);
            state.has_enough_election_reports(|node| reported.contains_key(&node))
                && (has_waited || !is_any_awaited)
        }
        FailoverElectionQuorum::All => instances.keys().all(is_settled),
        FailoverElectionQuorum::Any => has_waited || instances.keys().all(is_settled),
    };
    // A reset or a forced failover replaces the database's contents and raises its generation
    // number (`data_base`). WAL positions from before and after that cannot be compared, so
    // consider only the instances with the highest number.
    let is_forced = state.needs == FailoverElectionQuorum::Any;
    let history =
        |status: &PostgresInstanceStatus| (status.data_base, is_forced && status.is_trusted);
    let newest = reported.values().map(|status| history(status)).max()?;
    reported.retain(|_, status| history(status) == newest);
    let reports = reported.iter().filter_map(|(node, status)| Some((*node, status.report?)));
    let (highest_base, _) = newest;
    is_complete.then(|| DatabaseFailoverStep::Elected { reports: reports.collect(), highest_base })
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The second at which the master asks for a switchover, given the primary's free MiB in each.
    /// The standby has 400 MiB free.
    fn switchover_second(free_mib: &[u64], standby_kept_mib: u64) -> Option<u64> {
        let mut state = DatabaseFailoverState::for_new_database(11, 1, "11.1", 0);
        (state.primary, state.writable) = (Some(11), true);
        let epoch = state.epoch;
        let mut database = ResolvedDatabase { failover: Some(state), ..Default::default() };
        (database.config.running, database.config.active) = (true, vec![11, 12]);
        let instance = |role, free_mib: u64| ObservedPostgresInstance {
            is_offline: false,
            status: Some(PostgresInstanceStatus {
                epoch,
                role,
                disk_bytes: Some([free_mib << 20, 1 << 30]),
                kept_wal_bytes: standby_kept_mib << 20,
                standbys: [(12, 0)].into(),
                ..Default::default()
            }),
        };
        let mut controller = DatabaseFailoverController::default();
        (0..).zip(free_mib).find_map(|(second, free)| {
            let primary = instance(PostgresInstanceRole::Primary, *free);
            let instances = [(11, primary), (12, instance(PostgresInstanceRole::Standby, 400))];
            let name = |node| format!("n{node}");
            let step = controller.next_step(&database, &instances.into(), second * 1000, &name)?;
            assert!(matches!(step, DatabaseFailoverStep::Restart { prefer: Some(12), .. }));
            Some(second)
        })
    }

    #[test]
    fn a_primary_leaves_a_disk_that_stays_full_or_is_full_again_and_again() {
        for (free_mib, expected) in [
            ([245, 245, 245, 245, 245, 245, 245], Some(5)),
            ([245, 261, 245, 277, 245, 261, 245], Some(6)),
            ([245, 261, 261, 261, 261, 261, 261], None),
            ([261, 261, 261, 261, 261, 261, 245], None),
            ([245, 245, 245, 288, 245, 245, 245], None),
        ] {
            assert_eq!(switchover_second(&free_mib, 400), expected, "{free_mib:?}");
            assert_eq!(switchover_second(&free_mib, 300), None, "{free_mib:?}");
        }
    }
}
