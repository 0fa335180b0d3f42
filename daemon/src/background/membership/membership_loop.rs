//! The membership loop. Every node reports its progress to the master, and fetches the cluster keys
//! that it lacks. The master marks new nodes as joined, and promotes learners that have caught up.
//!
//! Every decision is derived from the replicated state and the members' reports, so a new master
//! continues where the old one stopped. One loop checks everything after each relevant change. Slow
//! work is a `MembershipLoopBackgroundTask`, and runs in its own tokio task.

use super::cluster_key_rotation;
use super::leader_affinity::PreferredLeaderHandover;
use crate::background::health::{FactsRequest, links};
use crate::cluster::master_succession::{
    affinity_allows_leading, is_caught_up_with_full_history, is_eligible_leader, is_only_voter,
    master_affinity, nodes_config_path, ranked_successors,
};
use crate::cluster::peer_rpc::{self, PeerRpcError};
use crate::cluster::{ClusterHandle, MemberProgressReport, open_snapshot_files};
use crate::engine::{Engine, peer_request};
use crate::local::poll_timer::next_poll;
use crate::state::raft_thread::RaftThreadMessage;
use futures_util::future::BoxFuture;
use serde_json::Value;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::mpsc::Sender;
use std::time::{Duration, Instant};
use tiebeam_core::apply_effects::ApplyResult;
use tiebeam_core::membership::{AutomaticMemberStatusChange, MemberChange, RaftId};
use tiebeam_core::raft_proposal::{Body, RaiseFeatureLevelProposal};
use tiebeam_core::replicated_state::Member;
use tiebeam_core::{State, feature_level};
use tiebeam_jobs::shared::node_facts::NodeFacts;
use tokio::task::JoinHandle;

/// The loop also polls, because a lost message or an unresponsive member causes no event.
const POLL_INTERVAL: Duration = Duration::from_millis(500);
/// The interval for polling the other members' status data (facts).
const FACTS_EVERY: Duration = Duration::from_secs(5);
/// Number of election timeouts without a master after which a node may lead even without its index
/// of recent history records (hot index).
const MASTERLESS_TIMEOUTS: u32 = 5;
/// Election timeouts between two attempts to transfer leadership.
const TRANSFER_TIMEOUTS: u32 = 10;
/// The node counts as idle once no entry has been applied for this long.
const QUIET_AFTER: Duration = Duration::from_millis(100);
/// Builds this node's current report for the master.
pub fn build_member_report(engine: &Engine) -> MemberProgressReport {
    let state = engine.applied.state();
    let floor = state.chain.floor_index.max(1);
    let metrics = engine.history_thread.metrics();
    let history_from = engine.history.first_index_after_gaps(floor);
    let log_stalls = engine.metrics.log_stalls.active_for().is_some();
    MemberProgressReport {
        term: 0,
        applied: state.applied,
        published: engine.published.revision(),
        history_to: metrics.durable.load(Relaxed),
        history_from,
        wall_us: u64::try_from(engine.proposer.wall_now().0).unwrap_or(0),
        feature_level: u64::from(feature_level::supported()),
        key: engine.cluster.cluster_key_number(),
        leaving: false,
        cannot_lead: log_stalls
            || history_from > floor
            || metrics.index_out_of_use.load(Relaxed)
            || !engine.space.has_enough_space(),
        log_stalls,
    }
}

/// Makes the apply thread send this member's progress report to the master after every batch of
/// applied entries. The master answers a client only once the online members have reported applying
/// its change. Waking another thread to send the report would therefore add latency to client
/// calls.
pub fn install_progress_report_hook(engine: &Arc<Engine>) {
    let weak = Arc::downgrade(engine);
    engine.applied.set_batch_callback(Box::new(move || {
        if let Some(engine) = weak.upgrade().filter(|engine| !engine.stop.is_cancelled()) {
            engine.cluster.send_report(|| build_member_report(&engine));
        }
    }));
}

/// On the leader, periodically reports which range of job history records each member has on disk.
/// The report goes to all members and to the local raft thread. Raft needs it, because log entries
/// may be compacted only after a majority has stored the history records that they produced.
pub async fn broadcast_durable_ranges(engine: Arc<Engine>, raft: Sender<RaftThreadMessage>) {
    loop {
        if engine.role.borrow().leads {
            let histories = engine.cluster.durable_history_ranges(build_member_report(&engine));
            engine.cluster.broadcast_durable_ranges(&histories);
            // The send fails only if the node is stopping.
            let _ = raft.send(RaftThreadMessage::DurableRanges(histories.0));
        }
        tokio::select! {
            () = next_poll(POLL_INTERVAL) => {}
            () = engine.stop.cancelled() => return,
        }
    }
}

/// Postpones the writing of YAML job files while this node is busy applying log entries. The
/// function adds one to the counter `jobs_waiting` during that time, and the writer of job files
/// defers its work while the counter is above zero. Running jobs thus take priority over that
/// writer on every member, and not only on the member that receives the client calls.
pub async fn defer_job_files_while_applying(engine: Arc<Engine>, jobs_waiting: Arc<AtomicU64>) {
    let mut applied = engine.applied.watch_applied_index();
    loop {
        tokio::select! {
            changed = applied.changed() => if changed.is_err() { return },
            () = engine.stop.cancelled() => return,
        }
        jobs_waiting.fetch_add(1, Relaxed);
        // Wait until no more entries are applied. This polls, because waking up for every applied
        // batch would itself add load.
        loop {
            applied.mark_unchanged();
            tokio::time::sleep(QUIET_AFTER).await;
            if !applied.has_changed().unwrap_or(false) {
                break;
            }
        }
        jobs_waiting.fetch_sub(1, Relaxed);
    }
}

/// Waits until this node has applied everything that was committed when it started, and then marks
/// the node as caught up.
pub async fn wait_and_mark_caught_up(engine: Arc<Engine>) {
    while !engine.cluster.is_caught_up() {
        if let Ok(index) = engine.proposer.read_index().await {
            engine.applied.wait_for_index(index).await;
            engine.cluster.mark_caught_up();
            tracing::info!(index, "caught up with what was committed at the start");
            return;
        }
        tokio::select! {
            () = tokio::time::sleep(Duration::from_millis(20)) => {}
            () = engine.stop.cancelled() => return,
        }
    }
}

/// A slow membership task, such as fetching a key. It runs in its own tokio task, so that it does
/// not block the membership loop.
struct MembershipLoopBackgroundTask {
    /// Whether there is something to do.
    is_due: fn(&Engine) -> bool,
    /// Runs the task once. After a failure it is due again at the next poll.
    run: fn(Arc<Engine>) -> BoxFuture<'static, ()>,
}

/// The slow tasks that the membership loop starts. Each runs independently, with at most one
/// instance at a time, so a task that waits for an unresponsive member blocks no other task.
const TASKS: [MembershipLoopBackgroundTask; 4] = [
    MembershipLoopBackgroundTask {
        is_due: is_membership_step_due,
        run: |engine| Box::pin(propose_next_membership_change(engine)),
    },
    MembershipLoopBackgroundTask {
        is_due: cluster_key_rotation::lacks_newest_key,
        run: |engine| Box::pin(cluster_key_rotation::fetch_newest_key(engine)),
    },
    MembershipLoopBackgroundTask {
        is_due: cluster_key_rotation::lacks_earlier_key,
        run: |engine| Box::pin(cluster_key_rotation::fetch_earlier_key(engine)),
    },
    MembershipLoopBackgroundTask {
        is_due: cluster_key_rotation::is_master_with_pending_rotation,
        run: |engine| Box::pin(cluster_key_rotation::advance_key_rotation(engine)),
    },
];

struct MembershipReconciler {
    engine: Arc<Engine>,
    raft: Sender<RaftThreadMessage>,
    /// The members at the last refresh of the peer connections.
    members: Vec<(u32, Member)>,
    /// The revision of the `nodes` section at the last refresh of the peer connections.
    nodes_revision: Option<u64>,
    candidacy: LeaderEligibilityTracker,
    balancer: PreferredLeaderHandover,
}

/// Runs the membership loop until the node stops.
pub async fn run_membership_loop(engine: Arc<Engine>, raft: Sender<RaftThreadMessage>) {
    let mut changes = engine.applied.watch_cluster_changes();
    let mut role = engine.role.clone();
    let mut published = engine.published.subscribe();
    let mut reconciler = MembershipReconciler {
        // Start with an empty member list, so that the first pass refreshes the peer connections.
        members: Vec::new(),
        nodes_revision: None,
        candidacy: LeaderEligibilityTracker::new(),
        balancer: PreferredLeaderHandover::default(),
        engine: engine.clone(),
        raft,
    };
    let mut handles: [Option<JoinHandle<()>>; TASKS.len()] = Default::default();
    loop {
        reconciler.reconcile();
        for (task, handle) in TASKS.iter().zip(&mut handles) {
            let is_free = handle.as_ref().is_none_or(JoinHandle::is_finished);
            if is_free && (task.is_due)(&engine) {
                *handle = Some(tokio::spawn((task.run)(engine.clone())));
            }
        }
        tokio::select! {
            _ = changes.changed() => {}
            _ = role.changed() => {}
            _ = published.changed() => {}
            () = engine.cluster.wait_for_member_status_change() => {}
            () = next_poll(POLL_INTERVAL) => {}
            () = engine.stop.cancelled() => return,
        }
    }
}

impl MembershipReconciler {
    /// Runs the non-blocking membership work: key activation, the report to the master, leadership
    /// checks and peer connections.
    fn reconcile(&mut self) {
        let engine = &*self.engine;
        let state = engine.applied.state();
        cluster_key_rotation::activate_cluster_key_if_due(engine, &state.shared_key);
        engine.cluster.set_cluster_key_number(u64::from(
            engine.keys.key_number_if_present(&state.shared_key),
        ));
        engine.cluster.send_report(|| build_member_report(engine));
        engine.cluster.open_snapshots.close_unused(open_snapshot_files::IDLE_TIMEOUT);
        self.candidacy.update_and_transfer_leadership(engine, &state, &self.raft);
        self.balancer.transfer_leadership_if_due(engine, &state);
        self.refresh_peer_connections(&state);
    }

    /// Opens and closes peer connections to match the membership.
    fn refresh_peer_connections(&mut self, state: &State) {
        let nodes = state.config.revision_at(&nodes_config_path());
        let members = || state.members.iter().map(|(node, member)| (*node, member.clone()));
        if (nodes != self.nodes_revision || !members().eq(self.members.iter().cloned()))
            && let Some(peers) = self.engine.cluster.peers()
        {
            peers.refresh();
            (self.members, self.nodes_revision) = (members().collect(), nodes);
        }
    }
}

/// Converts a node's affinity (its configured priority as master) to a raft election priority. The
/// default affinity of 1 maps to 0, which is also the priority of a member that has not learned the
/// affinities yet. If the default mapped to a higher value, the other members would refuse to vote
/// for such a member. Raft denies its vote to a candidate with a lower priority than its own,
/// unless the candidate has more log entries.
fn raft_priority(state: &State, node: u32) -> u32 {
    u32::try_from(master_affinity(state, node).saturating_sub(1)).unwrap_or(0)
}

/// Whether a node may become leader. A gap in its history disqualifies the node, unless it is the
/// only voter. Health checks and history verification still report the gap of a sole voter.
fn is_electable(state: &State, node: u32, is_complete: bool) -> bool {
    (is_complete || is_only_voter(state, node)) && affinity_allows_leading(state, node)
}

/// Finds a successor for this master when a voter refuses its connections. Such a voter was offline
/// when this node joined, so its outdated member list lacks this node. A member that joined earlier
/// may be on that list, and could bring the voter up to date as leader. Returns `None` if no voter
/// refuses, or if no such earlier member is available.
///
/// Voters cannot simply accept every certificate from the cluster's CA, because that would admit
/// removed members.
fn successor_if_membership_denied(
    state: &State,
    own: u64,
    refusing: &[u32],
    answering: &[u64],
) -> Option<u64> {
    let is_refused = state.voters().any(|(node, _)| refusing.contains(&node));
    let elders: Vec<u64> = state.voters_joined_before(own).collect();
    let is_candidate = |next: &&u64| {
        let node = state.member_by_raft_id(**next).map(|(node, _)| node);
        elders.contains(next) && node.is_some_and(|node| !refusing.contains(&node))
    };
    answering.iter().find(is_candidate).copied().filter(|_| is_refused)
}

/// The member to transfer leadership to, if any. Only members that are able to lead are considered.
/// If a voter denies that this node is a member, the target is a voter that joined before this
/// node. Otherwise the target is the best-ranked successor, but only if this node may not lead or
/// has a full disk.
fn leadership_transfer_target(engine: &Engine, state: &State, electable: bool) -> Option<u64> {
    let mut next = ranked_successors(&engine.cluster, state);
    next.retain(|one| is_eligible_leader(&engine.cluster, state, *one));
    let refusing =
        engine.cluster.peers().map(|peers| peers.nodes_denying_membership()).unwrap_or_default();
    let older_member =
        successor_if_membership_denied(state, engine.cluster.raft_id, &refusing, &next);
    older_member.or(next.first().copied().filter(|_| !electable))
}

/// Tracks whether this node may become leader, and with which election priority, as last sent to
/// the raft thread. It also holds the timers for these decisions.
struct LeaderEligibilityTracker {
    electable: bool,
    priority: u32,
    /// The last time that a master was known.
    master_seen_at: Instant,
    /// The time of the last attempt to transfer leadership.
    last_transfer: Option<Instant>,
}

impl LeaderEligibilityTracker {
    /// Starts with the same electability and priority as a new raft node.
    fn new() -> LeaderEligibilityTracker {
        LeaderEligibilityTracker {
            electable: true,
            priority: 0,
            master_seen_at: Instant::now(),
            last_transfer: None,
        }
    }

    /// Updates this node's electability and priority in raft, and transfers leadership if
    /// necessary.
    ///
    /// A node with a gap in its history or with master affinity 0 must not lead. Elections prefer a
    /// node with a higher affinity. If a voter missed this node's join and so does not know it yet,
    /// this node leads only if no member that joined earlier can. A node without its index of
    /// recent records (hot index) cannot look up the newest jobs, so it leads only if there would
    /// otherwise be no master.
    fn update_and_transfer_leadership(
        &mut self,
        engine: &Engine,
        state: &State,
        raft: &Sender<RaftThreadMessage>,
    ) {
        let timeout = engine.cluster.election_timeout();
        let own = engine.identity.node_id;
        if engine.role.borrow().leader.is_some() {
            self.master_seen_at = Instant::now();
        }
        let is_complete = engine.history.gaps(state.chain.floor_index.max(1)).is_empty();
        let indexed = !engine.history_thread.metrics().index_out_of_use.load(Relaxed);
        let is_needed = self.master_seen_at.elapsed() > timeout * MASTERLESS_TIMEOUTS;
        let able = is_electable(state, own, is_complete && (indexed || is_needed));
        let priority = raft_priority(state, own);
        if priority != self.priority {
            self.priority = priority;
            let _ = raft.send(RaftThreadMessage::Priority(priority));
        }
        if able != self.electable {
            self.electable = able;
            tracing::info!(electable = able, "whether this node may lead");
            // The send fails only if the node is stopping.
            let _ = raft.send(RaftThreadMessage::Electable(able));
        }
        // Rate-limit the attempts, because a leadership transfer blocks all proposals and the
        // successor may fail to take over.
        if engine.cluster.is_master()
            && self.last_transfer.is_none_or(|at| at.elapsed() > timeout * TRANSFER_TIMEOUTS)
            && let Some(next) =
                leadership_transfer_target(engine, state, able && engine.space.has_enough_space())
        {
            self.last_transfer = Some(Instant::now());
            engine.proposer.transfer_leadership(Some(next));
        }
    }
}

fn is_membership_step_due(engine: &Engine) -> bool {
    let state = engine.applied.state();
    let has_step = || {
        next_membership_step(&engine.cluster, &state).is_some()
            || state.next_common_feature_level().is_some()
    };
    engine.is_master() && has_step()
}

/// Proposes the next due membership change, such as the promotion of a learner. If none is due,
/// proposes to raise the cluster's feature level, which enables behaviour that all members'
/// versions support. Runs on the master.
async fn propose_next_membership_change(engine: Arc<Engine>) {
    let state = engine.applied.state();
    if let Some(step) = next_membership_step(&engine.cluster, &state) {
        propose_membership_step(&engine, step).await;
    } else if let Some(level) = state.next_common_feature_level() {
        raise_feature_level(&engine, level).await;
    }
}

async fn propose_membership_step(engine: &Arc<Engine>, step: AutomaticMemberStatusChange) {
    let body = Body::Member(step.clone());
    let result = match &step {
        AutomaticMemberStatusChange::Joined { .. }
        | AutomaticMemberStatusChange::Supports { .. } => engine.proposer.propose(body).await,
        AutomaticMemberStatusChange::Seated { change } => {
            crate::background::history_checkpoints::propose_member_change(engine, change, body)
                .await
        }
    };
    match result {
        Ok(ApplyResult::Stale) => tracing::debug!(?step, "the members have changed meanwhile"),
        Ok(_) => tracing::info!(?step, "membership"),
        Err(error) => tracing::debug!(?step, %error, "to be tried again"),
    }
}

/// Raises the cluster to a feature level that every member supports.
async fn raise_feature_level(engine: &Engine, level: u32) {
    match engine.proposer.propose(Body::Raise(RaiseFeatureLevelProposal { level })).await {
        Ok(_) => tracing::info!(level, "every node supports it: the feature level is raised"),
        Err(error) => tracing::debug!(level, %error, "to be tried again"),
    }
}

/// Finds the first member whose reported feature level (the newest behaviour that its version
/// supports) differs from the level that the replicated state has for it. Returns the
/// `AutomaticMemberStatusChange::Supports` change that stores the reported level.
fn next_member_feature_level_change(
    cluster: &ClusterHandle,
    state: &State,
) -> Option<AutomaticMemberStatusChange> {
    state.members.iter().find_map(|(node, member)| {
        let level = match *node == cluster.node_id() {
            true => feature_level::supported(),
            false => {
                u32::try_from(cluster.member_report_in_current_term(member.raft_id)?.feature_level)
                    .ok()?
            }
        };
        let raft_id = member.raft_id;
        (level != state.member_feature_level(raft_id))
            .then_some(AutomaticMemberStatusChange::Supports { raft_id, level })
    })
}

/// Returns the next membership step that is due. Members change one at a time.
fn next_membership_step(
    cluster: &ClusterHandle,
    state: &State,
) -> Option<AutomaticMemberStatusChange> {
    for (node, member) in &state.members {
        let Some(report) = cluster.last_member_report(member.raft_id) else { continue };
        if member.joining && report.applied > member.since {
            return Some(AutomaticMemberStatusChange::Joined {
                node: *node,
                raft_id: member.raft_id,
            });
        }
    }
    // Promote only a learner that responds. An offline voter would raise the quorum without
    // contributing to it.
    let due = |(node, member): &(&u32, &Member)| {
        let report = cluster.member_report_in_current_term(member.raft_id);
        report.is_some_and(|report| is_promotable(state, **node, member, &report))
    };
    let Some((node, member)) = state.members.iter().find(due) else {
        return next_member_feature_level_change(cluster, state);
    };
    let change = MemberChange::Promote { node: *node, raft_id: member.raft_id };
    Some(AutomaticMemberStatusChange::Seated { change })
}

/// Whether a learner is configured as a voter and has caught up enough to be promoted.
fn is_promotable(state: &State, node: u32, member: &Member, report: &MemberProgressReport) -> bool {
    let role = state.config.redacted_value(&State::node_path(node).child("role"));
    let wanted = role.as_ref().and_then(Value::as_str) == Some("voter");
    wanted && !member.voter && !member.joining && is_caught_up_with_full_history(state, report)
}

/// Periodically fetches the status data (facts) and clock readings of the other members. Every node
/// runs this loop.
pub async fn poll_member_statuses(engine: Arc<Engine>) {
    loop {
        let mut facts = BTreeMap::new();
        for member in engine.cluster.other_members() {
            let node = RaftId(member).node();
            if engine.cluster.is_online(member)
                && let Ok(mut found) = request_member_status(&engine.cluster, member).await
            {
                links::discard_outdated_errors(&engine, &mut found);
                if let Some(theirs_us) = found.wall_us {
                    engine.cluster.clocks.record_reading(node, theirs_us);
                }
                facts.insert(node, found);
            }
        }
        engine.members_facts.store(Arc::new(facts));
        engine.cluster.clocks.log_changed_warnings(&engine.applied.state());
        crate::background::node_anomaly_notices::report_clock_status(&engine).await;
        tokio::select! {
            () = wait_for_next_status_poll(&engine) => {}
            () = engine.stop.cancelled() => return,
        }
    }
}

/// Waits until the members' status data (facts) is due to be polled again. Returns early if this
/// node has no status data yet for an online member.
async fn wait_for_next_status_poll(engine: &Engine) {
    let started = tokio::time::Instant::now();
    let mut changes = engine.applied.watch_cluster_changes();
    loop {
        // An operator asks for the status as soon as a node has joined.
        tokio::select! {
            () = tokio::time::sleep(POLL_INTERVAL) => {}
            Ok(()) = changes.changed() => {}
        }
        let facts = engine.members_facts.load();
        let is_new = |member: u64| {
            !facts.contains_key(&RaftId(member).node()) && engine.cluster.is_online(member)
        };
        let has_new_member = engine.cluster.other_members().into_iter().any(is_new);
        if has_new_member || started.elapsed() >= FACTS_EVERY {
            return;
        }
    }
}

/// Requests a member's status data (facts), such as its version, load and disk space.
pub(crate) async fn request_member_status(
    cluster: &ClusterHandle,
    member: u64,
) -> Result<NodeFacts, PeerRpcError> {
    peer_request::send(cluster, member, FactsRequest, peer_rpc::RESPONSE_TIMEOUT).await
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;
    use tiebeam_core::ConfigTree;

    #[test]
    fn a_gap_keeps_a_node_from_leading_only_if_there_is_another_voter() {
        let member = |node: u64, voter: bool| Member {
            raft_id: node << 16 | 1,
            key_hash: String::new(),
            voter,
            joining: false,
            since: 0,
        };
        let state_with = |second: bool| {
            let members = [(11_u32, member(11, true)), (12, member(12, second))];
            State { members: members.into_iter().collect(), ..State::default() }
        };
        assert!(
            !is_electable(&state_with(true), 11, false)
                && is_electable(&state_with(true), 11, true)
        );
        assert!(is_electable(&state_with(false), 11, false), "12 is a learner");
        assert!(!is_only_voter(&state_with(false), 12) && !is_only_voter(&State::default(), 11));
    }

    #[test]
    fn a_master_that_a_voter_refuses_transfers_to_an_older_member() {
        let member = |node: u64, since| Member {
            raft_id: node << 16 | 1,
            key_hash: String::new(),
            voter: true,
            joining: false,
            since,
        };
        let members = [(11_u32, member(11, 0)), (12, member(12, 0)), (13, member(13, 70))];
        let state = State { members: members.into_iter().collect(), ..State::default() };
        let own = |node: u64| node << 16 | 1;
        let answering = [own(11), own(12)];
        assert_eq!(
            successor_if_membership_denied(&state, own(13), &[12], &answering),
            Some(own(11))
        );
        assert_eq!(
            successor_if_membership_denied(&state, own(13), &[], &answering),
            None,
            "nobody refuses it"
        );
        assert_eq!(
            successor_if_membership_denied(&state, own(13), &[14], &answering),
            None,
            "no voter refuses it"
        );
        assert_eq!(
            successor_if_membership_denied(&state, own(13), &[11, 12], &answering),
            None,
            "nobody would do"
        );
        assert_eq!(
            successor_if_membership_denied(&state, own(11), &[12], &[own(13)]),
            None,
            "nobody is older"
        );
    }

    #[test]
    fn a_learner_is_promoted_once_it_has_caught_up() {
        let at = State::node_path(12);
        let config =
            ConfigTree::new().set(&at, &json!({"role": "voter"}), 1).expect("a small tree");
        let mut state = State { config, applied: 5_000, ..State::default() };
        (state.chain.index, state.chain.floor_index) = (4_000, 10);
        let member = Member {
            raft_id: 12 << 16 | 1,
            key_hash: String::new(),
            voter: false,
            joining: false,
            since: 3,
        };
        let caught_up = MemberProgressReport {
            applied: 4_500,
            history_from: 10,
            history_to: 3_990,
            ..Default::default()
        };
        assert!(is_promotable(&state, 12, &member, &caught_up));
        for lacks in [
            MemberProgressReport { applied: 3_000, ..caught_up },
            MemberProgressReport { history_from: 11, ..caught_up },
            MemberProgressReport { history_to: 100, ..caught_up },
        ] {
            assert!(!is_promotable(&state, 12, &member, &lacks), "{lacks:?}");
        }
        let joining = Member { joining: true, ..member };
        assert!(!is_promotable(&state, 12, &joining, &caught_up));
    }
}
