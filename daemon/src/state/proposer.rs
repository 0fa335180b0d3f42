//! The daemon's interface to the raft log: proposes an entry and awaits the result of applying it,
//! or requests a read index.
//!
//! A proposal took effect if and only if the entry applied at the proposal's index has the
//! proposal's term. This module adds the wall clock and the elapsed time to the proposal's header.

use super::applied_state_publisher::AppliedStatePublisher;
use crate::local::wall_clock;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};
use tiebeam_core::apply_effects::ApplyResult;
use tiebeam_core::feature_level::LARGE_CALLS;
use tiebeam_core::membership::{MemberChange, MemberRole};
use tiebeam_core::raft_proposal::{Body, Proposal, RaftProposalHeader};
use tiebeam_proto::time::Time;
use tiebeam_proto::{ErrorCode, RpcError};
use tiebeam_replica::membership::RaftMemberChange;
use tokio::sync::oneshot;

/// The limit of an entry below [`LARGE_CALLS`]. An older node could not fetch the record of a
/// larger one when it catches up.
const EARLY_ENTRY_BYTES_MAX: usize = 8 << 20;
/// Timeout for the result of a proposal or a read index.
const RESULT_TIMEOUT: Duration = Duration::from_secs(10);

#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ProposeError {
    /// This node is not the master. The proposal was never appended, or is known to be lost.
    #[error("this node is not the master")]
    NotMaster,
    /// Too many proposals are pending.
    #[error("the log is full for now")]
    TooBusy,
    /// The proposal exceeds the maximum size of a log entry.
    #[error("the proposal is longer than an entry of the log may be")]
    TooLong,
    /// The entry was proposed, and this node does not know whether it took effect.
    #[error("whether the call took effect is not known")]
    Unknown,
}

impl ProposeError {
    /// Converts to the RPC error for the client. `retry_safe` is true if the call had a request id,
    /// which makes a retry idempotent.
    pub fn to_rpc_error(self, retry_safe: bool) -> RpcError {
        match self {
            ProposeError::NotMaster => {
                RpcError::new(ErrorCode::NoMaster, "there is no master to take this call")
            }
            ProposeError::TooBusy => {
                RpcError::new(ErrorCode::TooBusy, "too many calls are waiting for the log")
                    .hint("try again in a moment")
            }
            ProposeError::TooLong => RpcError::new(ErrorCode::InvalidArguments, self.to_string())
                .hint("send it in several calls"),
            ProposeError::Unknown => RpcError {
                retryable: retry_safe,
                ..RpcError::new(ErrorCode::OutcomeUnknown, self.to_string())
                    .hint("look for the job with job_history before you call again")
            },
        }
    }
}

pub type ProposalResult = Result<ApplyResult, ProposeError>;

/// A proposal on its way to the raft thread.
pub struct PendingProposal {
    /// The entry's bytes.
    pub payload: Vec<u8>,
    /// The decoded proposal, so that this node need not decode it again.
    pub proposal: Arc<Proposal>,
    pub reply: oneshot::Sender<ProposalResult>,
    /// The raft conf change that carries this proposal as its context, if any.
    pub change: Option<RaftMemberChange>,
}

/// Converts a membership change to raft's representation.
pub fn to_conf_change(change: &MemberChange) -> RaftMemberChange {
    match change.raft_id_and_role() {
        (raft_id, MemberRole::Voter) => RaftMemberChange::AddVoter(raft_id),
        (raft_id, MemberRole::Learner) => RaftMemberChange::AddLearner(raft_id),
        (raft_id, MemberRole::Removed) => RaftMemberChange::Remove(raft_id),
    }
}

/// Tracks the elapsed time that has not yet been added to cluster time, the monotonic clock that
/// the log carries.
///
/// Each entry carries the time since its proposer's previous entry. Time that another master's
/// entries have already added must not be added again.
#[derive(Debug)]
pub struct ClusterClockDeltaTracker {
    started: Instant,
    last_us: AtomicU64,
    /// The elapsed time that rejected proposals would have added to the cluster clock. The next
    /// proposal carries this time instead.
    refunded_us: AtomicU64,
}

impl Default for ClusterClockDeltaTracker {
    fn default() -> ClusterClockDeltaTracker {
        ClusterClockDeltaTracker {
            started: Instant::now(),
            last_us: AtomicU64::new(0),
            refunded_us: AtomicU64::new(0),
        }
    }
}

impl ClusterClockDeltaTracker {
    /// Returns the elapsed microseconds that no proposal has added to cluster time yet, and resets
    /// that count to zero.
    pub fn take_elapsed_us(&self) -> u64 {
        let now_us = u64::try_from(self.started.elapsed().as_micros()).unwrap_or(u64::MAX);
        let last = self.last_us.fetch_max(now_us, Ordering::Relaxed);
        now_us.saturating_sub(last) + self.refunded_us.swap(0, Ordering::Relaxed)
    }

    /// Marks the elapsed time that a rejected proposal carried as not yet counted, so that the next
    /// log entry adds that time to the cluster clock.
    fn refund_elapsed_us(&self, us: u64) {
        self.refunded_us.fetch_add(us, Ordering::Relaxed);
    }
}

pub enum LocalRaftRequest {
    /// Append this proposal.
    Propose(Box<PendingProposal>),
    /// Confirm leadership and return the read index.
    Read(oneshot::Sender<Result<u64, ProposeError>>),
    /// Transfer leadership to this member, or to the most up-to-date voter.
    Transfer(Option<u64>),
    /// Take a snapshot now, so that the log before it may be dropped.
    Snapshot,
    /// Stop the raft thread.
    Stop,
}

/// The sending side of the raft thread's queue.
pub trait RaftRequestSink: Send + Sync {
    /// Enqueues a request. Returns false if the raft thread has exited.
    fn enqueue(&self, request: LocalRaftRequest) -> bool;
}

/// The handle through which the daemon proposes log entries and requests read indexes.
pub struct Proposer {
    inbox: Box<dyn RaftRequestSink>,
    node: u32,
    applied: Arc<AppliedStatePublisher>,
    stamp: Arc<ClusterClockDeltaTracker>,
    in_flight: Arc<AtomicU64>,
}

/// A guard that counts one proposal as in flight until it is dropped.
struct InFlightProposalGuard<'a>(&'a AtomicU64);

impl Drop for InFlightProposalGuard<'_> {
    fn drop(&mut self) {
        self.0.fetch_sub(1, Ordering::Relaxed);
    }
}

impl Proposer {
    /// Creates a proposer for this node. `in_flight` counts the pending proposals. `stamp` measures
    /// the time since the previous proposal, which each proposal carries in its header.
    pub fn new(
        inbox: Box<dyn RaftRequestSink>,
        node: u32,
        applied: &Arc<AppliedStatePublisher>,
        in_flight: &Arc<AtomicU64>,
        stamp: Arc<ClusterClockDeltaTracker>,
    ) -> Proposer {
        Proposer { inbox, node, applied: applied.clone(), stamp, in_flight: in_flight.clone() }
    }

    fn new_proposal_header(&self) -> RaftProposalHeader {
        RaftProposalHeader {
            wall: self.wall_now(),
            elapsed_us: self.stamp.take_elapsed_us(),
            proposer: self.node,
        }
    }

    /// The current wall-clock time, which is only displayed and never used for deadlines.
    pub fn wall_now(&self) -> Time {
        wall_clock::wall_now()
    }

    /// Proposes `body` and awaits the result of applying it.
    pub async fn propose(&self, body: Body) -> ProposalResult {
        self.propose_entry(body, None).await
    }

    /// Proposes a raft conf change with `body` as its context.
    pub async fn propose_conf_change(&self, change: &MemberChange, body: Body) -> ProposalResult {
        self.propose_entry(body, Some(to_conf_change(change))).await
    }

    async fn propose_entry(&self, body: Body, change: Option<RaftMemberChange>) -> ProposalResult {
        self.in_flight.fetch_add(1, Ordering::Relaxed);
        let _counted = InFlightProposalGuard(&self.in_flight);
        let proposal = Arc::new(Proposal { header: self.new_proposal_header(), body });
        let elapsed_us = proposal.header.elapsed_us;
        let (reply, answer) = oneshot::channel();
        let payload = proposal.encode();
        if payload.len() > EARLY_ENTRY_BYTES_MAX && self.applied.state().feature_level < LARGE_CALLS
        {
            self.stamp.refund_elapsed_us(elapsed_us);
            return Err(ProposeError::TooLong);
        }
        let proposed = PendingProposal { payload, proposal, reply, change };
        if !self.inbox.enqueue(LocalRaftRequest::Propose(Box::new(proposed))) {
            return Err(ProposeError::NotMaster);
        }
        match tokio::time::timeout(RESULT_TIMEOUT, answer).await {
            Ok(Ok(answered)) => {
                // The replicated cluster clock advances by the elapsed time that each applied
                // proposal carries. A rejected proposal is never applied, so let the next proposal
                // carry its time. Do not do so after `NotMaster`, because the new master's entries
                // already include that time.
                if matches!(answered, Err(ProposeError::TooBusy | ProposeError::TooLong)) {
                    self.stamp.refund_elapsed_us(elapsed_us);
                }
                answered
            }
            Ok(Err(_)) | Err(_) => Err(ProposeError::Unknown),
        }
    }

    /// Requests a read index. Reads are linearizable once that index is applied.
    pub async fn read_index(&self) -> Result<u64, ProposeError> {
        let (reply, answer) = oneshot::channel();
        if !self.inbox.enqueue(LocalRaftRequest::Read(reply)) {
            return Err(ProposeError::NotMaster);
        }
        match tokio::time::timeout(RESULT_TIMEOUT, answer).await {
            Ok(Ok(read)) => read,
            Ok(Err(_)) | Err(_) => Err(ProposeError::NotMaster),
        }
    }

    /// Requests a snapshot now. A snapshot already in progress satisfies the request.
    pub fn request_snapshot(&self) {
        self.inbox.enqueue(LocalRaftRequest::Snapshot);
    }

    /// Transfers leadership to this member, or to the most up-to-date voter.
    pub fn transfer_leadership(&self, to: Option<u64>) {
        self.inbox.enqueue(LocalRaftRequest::Transfer(to));
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use tiebeam_core::fixture::{config_set_submission, single_node_state};
    use tiebeam_core::raft_proposal::{JobFunctionResult, SingleEntryJobProposal};
    use tiebeam_proto::Outcome;

    /// An inbox that rejects every proposal as too busy.
    struct FullInbox;

    impl RaftRequestSink for FullInbox {
        fn enqueue(&self, request: LocalRaftRequest) -> bool {
            let LocalRaftRequest::Propose(proposed) = request else { return false };
            let PendingProposal { reply, .. } = *proposed;
            reply.send(Err(ProposeError::TooBusy)).is_ok()
        }
    }

    fn busy_proposer(feature_level: u32, stamp: Arc<ClusterClockDeltaTracker>) -> Proposer {
        let mut state = single_node_state();
        state.feature_level = feature_level;
        let applied = Arc::new(AppliedStatePublisher::new(state));
        Proposer::new(Box::new(FullInbox), 11, &applied, &Arc::default(), stamp)
    }

    #[tokio::test]
    async fn a_large_entry_needs_its_feature_level() {
        for (level, bytes, expected) in [
            (LARGE_CALLS - 1, 7 << 20, ProposeError::TooBusy),
            (LARGE_CALLS - 1, 9 << 20, ProposeError::TooLong),
            (LARGE_CALLS, 9 << 20, ProposeError::TooBusy),
        ] {
            let submission = config_set_submission(&single_node_state());
            let plan = JobFunctionResult::unsuccessful(1, Outcome::Failed, "");
            let output = Some(Arc::new("x".repeat(bytes).into()));
            let plan = JobFunctionResult { output, ..plan };
            let run = SingleEntryJobProposal { submission, plan, times: Default::default() };
            let proposer = busy_proposer(level, Arc::default());
            let refused = proposer.propose(Body::RunOnce(Box::new(run))).await;
            assert_eq!(refused.err(), Some(expected), "{level} {bytes}");
        }
    }

    #[tokio::test]
    async fn elapsed_time_of_a_rejected_proposal_carries_over() {
        let stamp = Arc::new(ClusterClockDeltaTracker::default());
        let proposer = busy_proposer(LARGE_CALLS, stamp.clone());
        std::thread::sleep(Duration::from_millis(100));
        let refused = proposer.propose(Body::Audit(Vec::new())).await;
        assert_eq!(refused.err(), Some(ProposeError::TooBusy));
        assert!(stamp.take_elapsed_us() >= 100_000);
        assert_eq!(stamp.refunded_us.load(Ordering::Relaxed), 0, "and in no other one");
    }
}
