//! This node's view of the cluster: the members, their progress reports, and which members must
//! apply a change before its caller gets a response.
//!
//! `peer` is the channel between members, and `peer_rpc` sends requests over it.
//! `member_progress_report` encodes a member's progress. `apply_waiters` tracks the calls that wait
//! until the members have applied a change. `master_succession` decides which members may lead.
//! `forwarded_call_registry` tracks the calls from followers. `open_snapshot_files` serves
//! snapshots, and `pending_snapshot_offer` holds the snapshot that this node must fetch.
//! `clock_skew` compares wall clocks. `cert_coverage` knows which nodes the clients would refuse.

mod apply_stalls;
mod apply_waiters;
pub mod cert_coverage;
pub mod clock_skew;
mod forwarded_call_registry;
mod late_members;
pub mod master_succession;
mod member_progress_report;
pub mod open_snapshot_files;
pub mod peer;
pub mod peer_download;
pub mod peer_rpc;
pub mod pending_snapshot_offer;
pub mod stop_notice;

use crate::cluster::clock_skew::ClockSkewMonitor;
use crate::cluster::peer::{
    LinkStatus, PeerConnectionManager, PeerDialTarget, PeerMembershipSource,
};
use crate::state::applied_state_publisher::AppliedStatePublisher;
use crate::state::raft_role::RaftLeadershipView;
use crate::state::raft_thread::RaftPeerSender;
use apply_waiters::ClusterWideApplyWaiters;
use forwarded_call_registry::ForwardedCalls;
pub use member_progress_report::{DurableHistoryRangesReport, MemberProgressReport};
use open_snapshot_files::OpenSnapshotFileCache;
use parking_lot::Mutex;
use pending_snapshot_offer::SnapshotOfferSlot;
use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::{Duration, Instant};
use tiebeam_core::State;
use tiebeam_core::access::credential_expiry::Now;
use tiebeam_core::change_propagation::{ConfigPropagationStatus, MemberApplyProgress};
use tiebeam_core::membership::{MemberLiveness, RaftId};
use tiebeam_executor::change_propagation_wait::{
    self, MemberApplyProgressSource, MemberApplyWaitTracker,
};
use tiebeam_replica::RaftLogPosition;
use tiebeam_replica::compaction::DurableJobHistoryRange;
use tokio::sync::{Notify, watch};

/// Frame kind of a raft message.
pub const FRAME_RAFT: u8 = 1;
/// Frame kind of a member's progress report to the master.
pub const FRAME_REPORT: u8 = 2;
/// Frame kind of the master's report that lists which range of job history records each member has
/// on disk.
pub const FRAME_HISTORIES: u8 = 3;
/// Frame kind of a member's notice of why it is stopping.
pub const FRAME_STOP_REASON: u8 = 4;
/// Timeout for sending the stop reason of a failing member.
const STOP_REASON_WAIT: Duration = Duration::from_millis(200);
/// While a call waits for all online members to apply its change, the master checks at this
/// interval whether one of them has gone offline.
const POLL_INTERVAL: Duration = Duration::from_millis(50);
const HEARTBEAT_WAIT: Duration = Duration::from_secs(1);

pub struct ClusterHandle {
    /// This node's raft id.
    pub raft_id: u64,
    applied: Arc<AppliedStatePublisher>,
    cluster_id: String,
    election_timeout: Duration,
    /// Member addresses from this node's settings. They override those in the configuration.
    pub addresses: Mutex<BTreeMap<u32, String>>,
    role: watch::Receiver<RaftLeadershipView>,
    peers: OnceLock<Arc<PeerConnectionManager>>,
    reports: Mutex<BTreeMap<u64, MemberProgressReport>>,
    stalls: apply_stalls::ApplyStalls,
    late: late_members::LateMembers,
    commits: ClusterWideApplyWaiters,
    /// The number of calls that wait for the members to apply their proposals.
    waiting_calls: AtomicU64,
    /// The highest log index whose caller has finished waiting for the online members to apply it,
    /// either because they all did or because the wait timed out.
    reported_committed: AtomicU64,
    /// The snapshot that this node must fetch.
    pub snapshot_offers: SnapshotOfferSlot,
    /// Whether everything that was committed when this process started is applied.
    caught_up: AtomicBool,
    /// Fires when a member's report may need the master's action.
    reported: Notify,
    /// The number of the current cluster key if this node has that key, otherwise 0.
    key_number: AtomicU64,
    /// The version number of the shared encryption key (cluster key) that this master lacks, and
    /// the time since which the key has been missing.
    missing_key: Mutex<Option<(u32, Instant)>>,
    /// The members' wall clocks.
    pub clocks: ClockSkewMonitor,
    /// Calls that other members forwarded to this node.
    pub forwarded: ForwardedCalls,
    /// Snapshots that members fetch from this node.
    pub open_snapshots: OpenSnapshotFileCache,
    pub stop_notices: stop_notice::PeerStopNotices,
    pub cert_coverage: cert_coverage::CertCoverage,
    /// Whether this node has been cut off from the log for an election timeout.
    pub isolated: watch::Sender<bool>,
    pub cut_off_since: Mutex<Option<Instant>>,
}

/// Lets the raft thread send to peers, without giving that thread access to the rest of
/// `ClusterHandle`.
pub struct ClusterRaftSender(pub Arc<ClusterHandle>);

impl RaftPeerSender for ClusterRaftSender {
    fn send(&self, to: u64, message: Vec<u8>) -> bool {
        self.0.peers.get().is_some_and(|peers| peers.send(to, FRAME_RAFT, message))
    }

    fn announce_upcoming_message(&self, to: u64) {
        if let Some(peers) = self.0.peers.get() {
            peers.announce_upcoming_frame(to);
        }
    }

    fn fetch_snapshot(&self, position: RaftLogPosition) {
        self.0.snapshot_offers.replace_offer(position);
    }

    fn is_serving_snapshot(&self, index: u64) -> bool {
        self.0.open_snapshots.is_open(index)
    }

    fn has_caller_awaiting_commit(&self) -> bool {
        self.0.waiting_calls.load(Ordering::Relaxed) > 0
    }
}

impl PeerMembershipSource for ClusterHandle {
    fn cluster_id(&self) -> String {
        self.cluster_id.clone()
    }

    fn other_members(&self) -> Vec<PeerDialTarget> {
        let state = self.applied.state();
        let others = state.members.values().filter(|member| member.raft_id != self.raft_id);
        others
            .filter_map(|member| {
                let overridden = self.addresses.lock().get(&RaftId(member.raft_id).node()).cloned();
                let address = overridden.or_else(|| member_address(&state, member.raft_id))?;
                let key_hash = member.key_hash.clone();
                Some(PeerDialTarget { raft_id: member.raft_id, key_hash, address })
            })
            .collect()
    }
}

struct ProgressInTerm<'a>(&'a ClusterHandle, u64);

impl MemberApplyProgressSource for ProgressInTerm<'_> {
    fn progress(&self, raft_id: u64) -> MemberApplyProgress {
        self.0.member_progress(raft_id, self.1)
    }

    fn is_awaited(&self, raft_id: u64) -> bool {
        self.0.late.is_awaited((self.1, raft_id))
    }
}

/// The advertised `host:port` of a member.
pub fn member_address(state: &State, raft_id: u64) -> Option<String> {
    let (node, _) = state.member_by_raft_id(raft_id)?;
    let entry = state.config.redacted_value(&State::node_path(node))?;
    entry["address"].as_str().map(str::to_owned)
}

/// A guard that counts one call as waiting for the members to apply a change, until the guard is
/// dropped.
pub struct ApplyWaiterCountGuard(Arc<ClusterHandle>);

impl ApplyWaiterCountGuard {
    /// Increments the number of waiting calls.
    pub fn begin(cluster: &Arc<ClusterHandle>) -> ApplyWaiterCountGuard {
        cluster.waiting_calls.fetch_add(1, Ordering::Relaxed);
        ApplyWaiterCountGuard(cluster.clone())
    }
}

impl Drop for ApplyWaiterCountGuard {
    fn drop(&mut self) {
        self.0.waiting_calls.fetch_sub(1, Ordering::Relaxed);
    }
}

impl ClusterHandle {
    /// The current time for checking the expiry of tokens and of permits (temporary rights to act
    /// on devices).
    pub fn now_for_expiry(&self) -> Now {
        let wall = self.clocks.wall_time_capped_at_median(&self.applied.state());
        Now { clock_us: self.applied.cluster_time_us(), wall }
    }

    /// Creates the cluster view of a node that has not heard from any peer yet.
    pub fn new(
        raft_id: u64,
        cluster_id: String,
        applied: Arc<AppliedStatePublisher>,
        role: watch::Receiver<RaftLeadershipView>,
        election_timeout: Duration,
        addresses: BTreeMap<u32, String>,
    ) -> ClusterHandle {
        ClusterHandle {
            addresses: Mutex::new(addresses),
            raft_id,
            applied,
            cluster_id,
            election_timeout,
            role,
            peers: OnceLock::new(),
            reports: Mutex::default(),
            stalls: apply_stalls::ApplyStalls::default(),
            late: late_members::LateMembers::default(),
            commits: ClusterWideApplyWaiters::default(),
            waiting_calls: AtomicU64::new(0),
            reported_committed: AtomicU64::new(0),
            snapshot_offers: SnapshotOfferSlot::default(),
            caught_up: AtomicBool::new(false),
            reported: Notify::new(),
            key_number: AtomicU64::new(0),
            missing_key: Mutex::default(),
            clocks: ClockSkewMonitor::new(RaftId(raft_id).node()),
            forwarded: ForwardedCalls::default(),
            open_snapshots: OpenSnapshotFileCache::default(),
            stop_notices: stop_notice::PeerStopNotices::default(),
            cert_coverage: cert_coverage::CertCoverage::default(),
            isolated: watch::Sender::new(false),
            cut_off_since: Mutex::default(),
        }
    }

    /// Installs the peer connections once they have been started.
    pub fn set_peers(&self, peers: Arc<PeerConnectionManager>) {
        // The `set` cannot fail, because this function is called only once, at startup.
        let _ = self.peers.set(peers);
    }

    /// The peer connections, or `None` before they are installed.
    pub fn peers(&self) -> Option<&Arc<PeerConnectionManager>> {
        self.peers.get()
    }

    /// This node's id.
    pub fn node_id(&self) -> u32 {
        RaftId(self.raft_id).node()
    }

    pub fn election_timeout(&self) -> Duration {
        self.election_timeout
    }

    /// Whether this node leads and has applied the first entry of its term.
    pub fn is_master(&self) -> bool {
        self.role.borrow().leadership().is_master(&self.applied.state())
    }

    /// The raft id of the leader, if it is reachable from this node.
    /// Raft's own value is not enough. Raft forgets an unresponsive leader when it campaigns, and a
    /// learner or a removed node never campaigns.
    pub fn online_leader(&self) -> Option<u64> {
        let leader = self.role.borrow().leader?;
        let is_member = self.applied.state().members.contains_key(&self.node_id());
        (is_member && self.is_reachable(leader)).then_some(leader)
    }

    /// Records that this node has applied every entry that was committed before this process
    /// started. The node may then write `cluster.yaml`, send reports and serve reads.
    pub fn mark_caught_up(&self) {
        self.caught_up.store(true, Ordering::Release);
    }

    /// Whether this node has applied every entry that was committed before this process started.
    pub fn is_caught_up(&self) -> bool {
        self.caught_up.load(Ordering::Acquire)
    }

    /// Whether a member made contact within one election timeout and has not stopped or
    /// crashed since. This node always counts as online.
    pub fn is_online(&self, raft_id: u64) -> bool {
        raft_id == self.raft_id
            || self.peers().is_some_and(|peers| peers.is_alive(raft_id, self.election_timeout))
    }

    /// Whether a member is online, and messages pass in both directions. Every claim that a member
    /// takes part rests on this. To be heard shows only that the member's daemon runs.
    pub fn is_reachable(&self, raft_id: u64) -> bool {
        let has_link = || self.peers().is_some_and(|peers| peers.has_working_link(raft_id));
        raft_id == self.raft_id || self.is_online(raft_id) && has_link()
    }

    pub fn link_status(&self, raft_id: u64) -> Option<LinkStatus> {
        self.peers()?.link_status(raft_id)
    }

    /// Whether a member announced its shutdown and has not reconnected.
    pub fn has_announced_shutdown(&self, raft_id: u64) -> bool {
        self.peers.get().is_some_and(|peers| peers.has_announced_shutdown(raft_id))
    }

    /// The time since the last message from a member.
    pub fn since_last_contact(&self, raft_id: u64) -> Option<Duration> {
        self.peers.get()?.last_contact(raft_id).map(|at| at.elapsed())
    }

    /// Whether a node is a member that does not answer.
    pub fn is_offline(&self, node: u32) -> bool {
        self.applied.state().members.contains_key(&node) && self.node_liveness(node).is_offline()
    }

    /// The node's liveness. A node that is not a member counts as offline.
    pub fn node_liveness(&self, node: u32) -> MemberLiveness {
        let state = self.applied.state();
        // Keepalives come only once a second, so a member with one stream is not always heard
        // within an election timeout.
        let has_one_stream =
            |raft_id| self.link_status(raft_id).is_some_and(|it| it.missing_direction().is_some());
        match state.members.get(&node) {
            Some(member) if member.joining => MemberLiveness::Joining,
            Some(member) if self.is_reachable(member.raft_id) => MemberLiveness::Online,
            Some(member) if has_one_stream(member.raft_id) => MemberLiveness::Unreachable,
            _ => MemberLiveness::Offline,
        }
    }

    /// A member's last progress report, even if it was sent in an earlier term.
    pub fn last_member_report(&self, raft_id: u64) -> Option<MemberProgressReport> {
        self.reports.lock().get(&raft_id).copied()
    }

    /// An online member's last report to this master in its current term.
    pub fn member_report_in_current_term(&self, raft_id: u64) -> Option<MemberProgressReport> {
        let term = self.role.borrow().term;
        let report = self.last_member_report(raft_id).filter(|report| report.term == term);
        report.filter(|_| self.is_reachable(raft_id))
    }

    /// Whether an online member is behind, and has applied nothing for seconds.
    pub fn has_stopped_applying(&self, raft_id: u64) -> bool {
        self.stalls.is_stalled(raft_id) && self.member_report_in_current_term(raft_id).is_some()
    }

    /// Whether an online member keeps applying changes later than `jobs.commit_wait_ms`.
    pub fn stays_late(&self, raft_id: u64) -> bool {
        self.member_report_in_current_term(raft_id)
            .is_some_and(|report| self.late.stays_late((report.term, raft_id), Instant::now()))
    }

    /// Notes the online members that lack the change at `index`, whose wait ends at `due`.
    fn record_lagging_members(&self, state: &State, index: u64, due: Instant) {
        let now = Instant::now();
        if now < due && self.late.is_empty()
            || change_propagation_wait::member_apply_timeout_us(state) == 0
        {
            return;
        }
        let term = self.role.borrow().term;
        for member in state.members.values().filter(|it| !it.joining && it.raft_id != self.raft_id)
        {
            let progress = self.member_progress(member.raft_id, term);
            if progress.online && progress.applied < index {
                self.late.record_lag((term, member.raft_id), (index, due), now);
            }
        }
    }

    /// A member's progress as the master knows it in this term.
    fn member_progress(&self, raft_id: u64, term: u64) -> MemberApplyProgress {
        let report = self.last_member_report(raft_id).filter(|report| report.term == term);
        MemberApplyProgress {
            applied: report.map_or(0, |report| report.applied),
            online: self.is_reachable(raft_id) && !report.is_some_and(|report| report.log_stalls),
        }
    }

    /// Stores a member's report and wakes the tasks that wait for it.
    pub fn store_member_report(&self, from: u64, report: MemberProgressReport) {
        let before = {
            let mut reports = self.reports.lock();
            let report = report.merged_with(reports.get(&from));
            reports.insert(from, report)
        };
        if report.leaving
            && let Some(peers) = self.peers.get()
        {
            peers.record_shutdown_notice(from);
        }
        self.commits.wake_waiters_up_to(|| self.min_applied_index());
        let summary =
            |report: &MemberProgressReport| (report.term, report.feature_level, report.key);
        let state = self.applied.state();
        let has_moved =
            before.is_none_or(|it| report.applied > it.applied || report.term != it.term);
        let is_stuck = !has_moved && report.applied < state.applied;
        self.stalls.record_report(from, is_stuck, Instant::now());
        self.late.record_report((report.term, from), report.applied, state.applied, Instant::now());
        let joins = state.member_by_raft_id(from).is_some_and(|(_, member)| member.joining);
        if joins || before.as_ref().map(summary) != Some(summary(&report)) {
            self.reported.notify_one();
        }
    }

    /// Resolves when a member reports something that may need the master's action: the member's
    /// presence, feature level or cluster key. Resolves at once if such a report has arrived since
    /// the last wait.
    pub async fn wait_for_member_status_change(&self) {
        self.reported.notified().await;
    }

    /// Records the number of the current cluster key if this node has that key, or 0 if not.
    pub fn set_cluster_key_number(&self, number: u64) {
        self.key_number.store(number, Ordering::Relaxed);
    }

    /// The number of the current cluster key if this node has that key, otherwise 0.
    pub fn cluster_key_number(&self) -> u64 {
        self.key_number.load(Ordering::Relaxed)
    }

    /// Records which cluster key this master lacks, if any, and returns how long it has been
    /// missing.
    pub fn track_missing_cluster_key(&self, missing: Option<u32>) -> Option<Duration> {
        let mut noted = self.missing_key.lock();
        let before = noted.filter(|(number, _)| Some(*number) == missing);
        *noted = missing.map(|number| before.unwrap_or_else(|| (number, Instant::now())));
        noted.map(|(_, since)| since.elapsed())
    }

    /// The members' progress as the master knows it in this term.
    pub fn member_progress_source(&self, term: u64) -> impl MemberApplyProgressSource {
        ProgressInTerm(self, term)
    }

    /// The highest log index up to which a call need not wait for the members to apply its change.
    /// Either every online member has applied that index, or an earlier call has already waited
    /// `commit_wait_ms` for that index and was then answered anyway.
    fn cluster_wide_applied_index(&self) -> u64 {
        match self.min_applied_index() {
            0 => 0,
            all => all.max(self.reported_committed.load(Ordering::Relaxed)),
        }
    }

    /// The highest log index that all other online members have applied, ignoring members that are
    /// late or still joining. Returns 0 without a quorum.
    fn min_applied_index(&self) -> u64 {
        let term = self.role.borrow().term;
        change_propagation_wait::lowest_applied_index(
            &self.applied.state(),
            self.node_id(),
            &self.member_progress_source(term),
        )
    }

    /// Whether a caller can stop waiting for the change at log index `index`. This is true once
    /// every online member has applied the change, or once an earlier caller's wait for it has
    /// timed out. It is stricter than raft's commit by a majority.
    pub fn is_applied_cluster_wide(&self, index: u64) -> bool {
        self.cluster_wide_applied_index() >= index
    }

    /// Waits at most `commit_wait_ms` until every online member has applied the change at `index`,
    /// which this node has already applied. Returns `None` if this node lost leadership, because
    /// only the master may confirm the change.
    pub async fn wait_for_cluster_wide_apply(&self, index: u64) -> Option<ConfigPropagationStatus> {
        let begin = tokio::time::Instant::now();
        let elapsed_us = || u64::try_from(begin.elapsed().as_micros()).unwrap_or(u64::MAX);
        let state = self.applied.state();
        let wait = MemberApplyWaitTracker::begin(&state, self.role.borrow().leadership(), index, 0);
        let until = begin + Duration::from_micros(wait.deadline_us());
        self.record_lagging_members(&state, index, until.into_std());
        if !wait.is_over(self.cluster_wide_applied_index(), 0) {
            let mut wakeup = self.commits.wait(index);
            loop {
                let next_poll = (tokio::time::Instant::now() + POLL_INTERVAL).min(until);
                let woken = tokio::time::timeout_at(next_poll, &mut wakeup).await.is_ok();
                if woken || wait.is_over(self.cluster_wide_applied_index(), elapsed_us()) {
                    break;
                }
            }
        }
        let leadership = self.role.borrow().leadership();
        let status = wait.status(
            &state,
            self.node_id(),
            leadership,
            &self.member_progress_source(leadership.term),
        )?;
        self.record_lagging_members(&state, index, until.into_std());
        self.reported_committed.fetch_max(index, Ordering::Relaxed);
        Some(status)
    }

    /// Sends this node's report to the master, unless it is the master or knows none.
    pub fn send_report(&self, report: impl FnOnce() -> MemberProgressReport) {
        let role = *self.role.borrow();
        let Some(leader) = role.leader.filter(|leader| *leader != self.raft_id) else { return };
        if !self.is_caught_up() {
            return;
        }
        if let Some(peers) = self.peers.get() {
            let report = MemberProgressReport { term: role.term, ..report() };
            // A lost report is harmless, because the next one supersedes it.
            peers.send_batched(leader, FRAME_REPORT, report.encode());
        }
    }

    /// Notifies the members that this node is shutting down, so that the master stops waiting for
    /// it. All members are notified, because this node may not know the next leader. Older daemon
    /// versions ignore the `leaving` flag and keep waiting.
    pub fn announce_shutdown(&self, report: MemberProgressReport) {
        let Some(peers) = self.peers.get() else { return };
        // The master uses a report's applied index only if the report has the current term. Send
        // term 0 while this node is still catching up after its start, so that its applied index is
        // ignored.
        let term = if self.is_caught_up() { self.role.borrow().term } else { 0 };
        let last = MemberProgressReport { term, leaving: true, ..report }.encode();
        for member in self.other_members() {
            peers.send(member, FRAME_REPORT, last.clone());
        }
    }

    /// Sends this node's stop reason to every member. `why` is empty for a requested shutdown.
    pub fn broadcast_stop_reason(&self, why: &str) {
        let Some(peers) = self.peers.get() else { return };
        let notice = stop_notice::PeerShutdownNotice {
            time: crate::local::wall_clock::wall_now(),
            why: why.to_owned(),
        };
        for member in self.other_members() {
            peers.send(member, FRAME_STOP_REASON, notice.encode());
        }
    }

    /// Broadcasts a fatal error just before the process exits. Returns how long the caller should
    /// wait for the frame to be sent.
    pub fn broadcast_fatal_error(&self, why: &str) -> Duration {
        self.broadcast_stop_reason(why);
        if self.other_members().is_empty() { Duration::ZERO } else { STOP_REASON_WAIT }
    }

    /// Collects the durable range of each member's history. This node's range is taken from the
    /// report `own`.
    pub fn durable_history_ranges(&self, own: MemberProgressReport) -> DurableHistoryRangesReport {
        let range_of = |report: &MemberProgressReport| DurableJobHistoryRange {
            from: report.history_from,
            to: report.history_to,
        };
        let state = self.applied.state();
        let members = state.members.values().map(|member| member.raft_id);
        let others = members.filter(|raft_id| *raft_id != self.raft_id);
        let ranges = others
            .filter_map(|raft_id| Some((raft_id, range_of(&self.last_member_report(raft_id)?))));
        DurableHistoryRangesReport(ranges.chain([(self.raft_id, range_of(&own))]).collect())
    }

    /// Whether this node considers the member with this raft id to be the leader.
    pub fn is_following(&self, raft_id: u64) -> bool {
        self.role.borrow().leader == Some(raft_id)
    }

    /// As [`Self::is_following`], but a node that knows no leader first waits for a heartbeat.
    /// After a start or an election, the master's request can arrive before that.
    pub async fn will_follow(&self, raft_id: u64) -> bool {
        let mut role = self.role.clone();
        let has_leader = role.wait_for(|role| role.leader.is_some());
        tokio::time::timeout(HEARTBEAT_WAIT, has_leader).await.is_ok() && self.is_following(raft_id)
    }

    /// Sends every member the durable ranges of all members' histories.
    pub fn broadcast_durable_ranges(&self, histories: &DurableHistoryRangesReport) {
        let Some(peers) = self.peers.get() else { return };
        let frame = histories.encode();
        for member in self.other_members() {
            // A lost frame is harmless, because this report is broadcast periodically.
            peers.send(member, FRAME_HISTORIES, frame.clone());
        }
    }
}
