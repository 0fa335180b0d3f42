//! The queue in which proposals wait to be replicated as one batch, called a round. Raft takes the
//! queued proposals only when the previous round is committed and enough proposals for the next
//! round have arrived. Most proposals are therefore queued without waking a thread.

use crate::state::proposer::{PendingProposal, ProposeError};
use parking_lot::Mutex;

/// The maximum size of the queued proposals. It equals raft's limit on uncommitted bytes.
const BYTES_MAX: usize = 64 << 20;

#[derive(Default)]
pub struct ProposalQueue(Mutex<ProposalQueueState>);

#[derive(Default)]
struct ProposalQueueState {
    list: Vec<PendingProposal>,
    bytes: usize,
    /// The queue length at which `push` reports that the next batch can be replicated. `None` while
    /// a batch is being replicated, and after `push` has reported once.
    awaited: Option<usize>,
    /// Whether the raft thread has exited.
    is_closed: bool,
}

impl ProposalQueue {
    /// Enqueues or rejects a proposal. Returns true if enough proposals are now queued for raft to
    /// replicate them as the next batch.
    pub fn push(&self, proposed: PendingProposal) -> bool {
        let mut waiting = self.0.lock();
        let bytes = waiting.bytes + proposed.payload.len();
        let refused = match () {
            () if waiting.is_closed => Some(ProposeError::NotMaster),
            () if bytes > BYTES_MAX && !waiting.list.is_empty() => Some(ProposeError::TooBusy),
            () => None,
        };
        if let Some(why) = refused {
            // The proposer may have stopped waiting.
            let _ = proposed.reply.send(Err(why));
            return false;
        }
        waiting.bytes = bytes;
        waiting.list.push(proposed);
        let queued = waiting.list.len();
        waiting.awaited.take_if(|awaited| queued >= *awaited).is_some()
    }

    /// Moves all queued proposals into `list`, which must be empty, if there are at least `wanted`.
    /// With `None` nothing is moved. The caller passes `None` while earlier proposals are still
    /// being replicated, so that new ones collect into one batch.
    pub fn drain_into(&self, wanted: Option<usize>, list: &mut Vec<PendingProposal>) {
        let mut waiting = self.0.lock();
        let queued = waiting.list.len();
        waiting.awaited = wanted.filter(|wanted| queued < *wanted);
        if wanted.is_some_and(|wanted| queued >= wanted) {
            waiting.bytes = 0;
            std::mem::swap(&mut waiting.list, list);
        }
    }

    /// Closes the queue when the raft thread exits. Queued proposals fail with `NotMaster`.
    pub fn close(&self) {
        let mut waiting = self.0.lock();
        waiting.is_closed = true;
        for proposed in std::mem::take(&mut waiting.list) {
            let _ = proposed.reply.send(Err(ProposeError::NotMaster));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::state::proposer::ProposalResult;
    use std::sync::Arc;
    use tiebeam_core::raft_proposal::{Body, Proposal, RaftProposalHeader};
    use tokio::sync::oneshot;

    fn proposed(bytes: usize) -> (PendingProposal, oneshot::Receiver<ProposalResult>) {
        let (reply, answer) = oneshot::channel();
        let header = RaftProposalHeader { wall: Default::default(), elapsed_us: 0, proposer: 11 };
        let proposal = Arc::new(Proposal { header, body: Body::Audit(Vec::new()) });
        (PendingProposal { payload: vec![0; bytes], proposal, reply, change: None }, answer)
    }

    #[test]
    fn the_raft_thread_is_woken_once_and_not_while_a_round_is_under_way() {
        let queue = ProposalQueue::default();
        let mut list = Vec::new();
        queue.drain_into(Some(1), &mut list);
        assert!(queue.push(proposed(1).0));
        assert!(!queue.push(proposed(1).0), "it is woken already");
        queue.drain_into(None, &mut list);
        assert!(list.is_empty() && !queue.push(proposed(1).0));
        queue.drain_into(Some(1), &mut list);
        assert_eq!(list.len(), 3);
        list.clear();
        queue.drain_into(Some(1), &mut list);
        assert!(list.is_empty() && queue.push(proposed(1).0));
    }

    #[test]
    fn rejected_proposals_get_an_error() {
        let queue = ProposalQueue::default();
        let ((first, mut waits), (second, mut refused)) = (proposed(BYTES_MAX), proposed(1));
        queue.push(first);
        queue.push(second);
        assert_eq!(refused.try_recv(), Ok(Err(ProposeError::TooBusy)));
        queue.close();
        assert_eq!(waits.try_recv(), Ok(Err(ProposeError::NotMaster)));
        let (late, mut refused) = proposed(1);
        assert!(!queue.push(late));
        assert_eq!(refused.try_recv(), Ok(Err(ProposeError::NotMaster)));
    }
}
