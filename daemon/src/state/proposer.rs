//! The way into the raft log: propose a body and await the answer that apply gives it; or ask for
//! a read index.
//!
//! The answer comes from the log: once proposed, a proposal took effect exactly if its index is
//! applied here with its term. This module stamps the header with both clocks; it decides nothing.

use crate::local::clock;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};
use tiebeam_core::effect::ApplyResult;
use tiebeam_core::member::{MemberChange, MemberRole};
use tiebeam_core::proposal::{Body, Header, Proposal};
use tiebeam_proto::time::Time;
use tiebeam_proto::{ErrorCode, RpcError};
use tiebeam_replica::membership::Change;
use tokio::sync::oneshot;

/// Longest wait for the log's answer.
const RESULT_TIMEOUT: Duration = Duration::from_secs(10);

#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ProposeError {
    /// This node is not the master; nothing was proposed, or what was is known to be lost.
    #[error("this node is not the master")]
    NotMaster,
    /// The log takes nothing more for now.
    #[error("the log is full for now")]
    TooBusy,
    /// It is longer than an entry of the log may be.
    #[error("the proposal is longer than an entry of the log may be")]
    TooLong,
    /// The entry was proposed, and this node does not know whether it took effect.
    #[error("whether the call took effect is not known")]
    Unknown,
}

impl ProposeError {
    /// The error as the client sees it; `retry_safe` if the call had a request id.
    pub fn to_rpc(self, retry_safe: bool) -> RpcError {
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
    /// The change of membership whose context it is, if it is one.
    pub change: Option<Change>,
}

/// Raft's name of a change of membership.
pub fn raft_change(change: &MemberChange) -> Change {
    match change.role() {
        (raft_id, MemberRole::Voter) => Change::AddVoter(raft_id),
        (raft_id, MemberRole::Learner) => Change::AddLearner(raft_id),
        (raft_id, MemberRole::Removed) => Change::Remove(raft_id),
    }
}

/// The last moment that cluster time has counted, in microseconds since the start.
///
/// An entry carries the time since its proposer's last one; time that another master's entries have
/// counted must not be counted again.
#[derive(Debug)]
pub struct ElapsedCounter {
    started: Instant,
    last_us: AtomicU64,
    /// The cluster time of rejected proposals, which the next one carries.
    refunded_us: AtomicU64,
}

impl Default for ElapsedCounter {
    fn default() -> ElapsedCounter {
        ElapsedCounter {
            started: Instant::now(),
            last_us: AtomicU64::new(0),
            refunded_us: AtomicU64::new(0),
        }
    }
}

impl ElapsedCounter {
    /// Everything up to now is counted; how much of it was not before.
    pub fn take_us(&self) -> u64 {
        let now_us = u64::try_from(self.started.elapsed().as_micros()).unwrap_or(u64::MAX);
        let last = self.last_us.fetch_max(now_us, Ordering::Relaxed);
        now_us.saturating_sub(last) + self.refunded_us.swap(0, Ordering::Relaxed)
    }

    /// There is no entry that carries this time: it is for the next one.
    fn refund(&self, us: u64) {
        self.refunded_us.fetch_add(us, Ordering::Relaxed);
    }
}

pub enum RaftRequest {
    /// Propose this.
    Propose(Box<PendingProposal>),
    /// Confirm leadership; the index up to which reads are then safe.
    Read(oneshot::Sender<Result<u64, ProposeError>>),
    /// Hand leadership to this member, or to the voter that is furthest.
    Transfer(Option<u64>),
    /// Take a snapshot now, so that the log before it may be dropped.
    Snapshot,
    /// Stop.
    Stop,
}

/// The raft thread's queue, seen from outside.
pub trait RaftRequestSink: Send + Sync {
    /// Puts a request into the queue; false if the thread has gone.
    fn put(&self, request: RaftRequest) -> bool;
}

/// The handle for proposals and read indexes. It is cheap to clone.
pub struct Proposer {
    inbox: Box<dyn RaftRequestSink>,
    node: u32,
    stamp: Arc<ElapsedCounter>,
    in_flight: Arc<AtomicU64>,
}

/// One proposal under way; counted until this is dropped.
struct InFlight<'a>(&'a AtomicU64);

impl Drop for InFlight<'_> {
    fn drop(&mut self) {
        self.0.fetch_sub(1, Ordering::Relaxed);
    }
}

impl Proposer {
    /// A proposer for this node; `in_flight` counts what is under way, `stamp` what cluster time
    /// has counted.
    pub fn new(
        inbox: Box<dyn RaftRequestSink>,
        node: u32,
        in_flight: Arc<AtomicU64>,
        stamp: Arc<ElapsedCounter>,
    ) -> Proposer {
        Proposer { inbox, node, stamp, in_flight }
    }

    fn header(&self) -> Header {
        Header { wall: self.wall_now(), elapsed_us: self.stamp.take_us(), proposer: self.node }
    }

    /// The wall clock, for display.
    pub fn wall_now(&self) -> Time {
        clock::wall_now()
    }

    /// Proposes `body` and awaits what apply answers.
    pub async fn propose(&self, body: Body) -> ProposalResult {
        self.propose_entry(body, None).await
    }

    /// Proposes a change of membership with `body` as its context.
    pub async fn propose_member(&self, change: &MemberChange, body: Body) -> ProposalResult {
        self.propose_entry(body, Some(raft_change(change))).await
    }

    async fn propose_entry(&self, body: Body, change: Option<Change>) -> ProposalResult {
        self.in_flight.fetch_add(1, Ordering::Relaxed);
        let _counted = InFlight(&self.in_flight);
        let proposal = Arc::new(Proposal { header: self.header(), body });
        let elapsed_us = proposal.header.elapsed_us;
        let (reply, answer) = oneshot::channel();
        let payload = proposal.encode();
        let proposed = PendingProposal { payload, proposal, reply, change };
        if !self.inbox.put(RaftRequest::Propose(Box::new(proposed))) {
            return Err(ProposeError::NotMaster);
        }
        match tokio::time::timeout(RESULT_TIMEOUT, answer).await {
            Ok(Ok(answered)) => {
                // If another node is the master, its entries advance cluster time.
                if matches!(answered, Err(ProposeError::TooBusy | ProposeError::TooLong)) {
                    self.stamp.refund(elapsed_us);
                }
                answered
            }
            Ok(Err(_)) | Err(_) => Err(ProposeError::Unknown),
        }
    }

    /// A read index: what is applied up to it may be read as the newest.
    pub async fn read_index(&self) -> Result<u64, ProposeError> {
        let (reply, answer) = oneshot::channel();
        if !self.inbox.put(RaftRequest::Read(reply)) {
            return Err(ProposeError::NotMaster);
        }
        match tokio::time::timeout(RESULT_TIMEOUT, answer).await {
            Ok(Ok(read)) => read,
            Ok(Err(_)) | Err(_) => Err(ProposeError::NotMaster),
        }
    }

    /// Asks for a snapshot now; one that is being taken will do.
    pub fn take_snapshot(&self) {
        self.inbox.put(RaftRequest::Snapshot);
    }

    /// Hands leadership to this member, or to the voter that is furthest.
    pub fn transfer_leadership(&self, to: Option<u64>) {
        self.inbox.put(RaftRequest::Transfer(to));
    }

    /// Asks the raft thread to stop.
    pub fn stop(&self) {
        self.inbox.put(RaftRequest::Stop);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The queue of a log that takes nothing.
    struct FullInbox;

    impl RaftRequestSink for FullInbox {
        fn put(&self, request: RaftRequest) -> bool {
            let RaftRequest::Propose(proposed) = request else { return false };
            let PendingProposal { reply, .. } = *proposed;
            reply.send(Err(ProposeError::TooBusy)).is_ok()
        }
    }

    #[tokio::test]
    async fn elapsed_time_of_a_rejected_proposal_carries_over() {
        let stamp = Arc::new(ElapsedCounter::default());
        let proposer = Proposer::new(Box::new(FullInbox), 11, Arc::default(), stamp.clone());
        std::thread::sleep(Duration::from_millis(100));
        let refused = proposer.propose(Body::Audit(Vec::new())).await;
        assert_eq!(refused.err(), Some(ProposeError::TooBusy));
        assert!(stamp.take_us() >= 100_000);
        assert_eq!(stamp.refunded_us.load(Ordering::Relaxed), 0, "and in no other one");
    }
}
