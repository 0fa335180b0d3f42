//! Linearizable reads. All waiting reads share one read index request to raft, called a round.
//!
//! Raft silently drops such a request if there is no leader, if a new leader has committed nothing
//! yet, or if messages are lost. A round that times out is therefore retried under a new number,
//! and a read that has waited too long fails. Leader leases are never used. This module only does
//! the bookkeeping, and [`super::RaftNode`] sends the requests.
//!
//! An answer serves every read that began before its round, however late the answer is. Between
//! distant nodes, each answer comes after its retry.

use std::collections::{BTreeMap, VecDeque};

/// The maximum number of unanswered read index requests (rounds). A new request can be sent before
/// earlier ones are answered.
const ROUNDS_MAX: usize = 4;

#[derive(Debug, Clone, Copy)]
struct PendingLinearizableRead {
    ticket: u64,
    since_tick: u64,
    /// The number of the first round that begins after this read.
    first_round: u64,
}

/// The linearizable reads that wait for raft's read index.
#[derive(Debug)]
pub(super) struct PendingLinearizableReads {
    /// A random number per process run, so that responses to requests from before a restart are
    /// ignored.
    nonce: u64,
    next_round: u64,
    /// In the order of their beginning.
    reads: VecDeque<PendingLinearizableRead>,
    /// The tick at which each round began, until it is answered or times out.
    rounds: BTreeMap<u64, u64>,
    retry_ticks: u64,
    give_up_ticks: u64,
}

impl PendingLinearizableReads {
    pub(super) fn new(
        nonce: u64,
        retry_ticks: u64,
        give_up_ticks: u64,
    ) -> PendingLinearizableReads {
        PendingLinearizableReads {
            nonce,
            next_round: 1,
            reads: VecDeque::new(),
            rounds: BTreeMap::new(),
            retry_ticks,
            give_up_ticks,
        }
    }

    /// Number of pending reads.
    pub(super) fn count(&self) -> usize {
        self.reads.len()
    }

    pub(super) fn add(&mut self, ticket: u64, tick: u64) {
        let first_round = self.next_round;
        self.reads.push_back(PendingLinearizableRead { ticket, since_tick: tick, first_round });
    }

    /// Starts a round and returns its request context. Returns `None` if the rounds in flight serve
    /// all reads, or if there are too many of them.
    pub(super) fn start_round(&mut self, tick: u64) -> Option<Vec<u8>> {
        let is_served = self.rounds.range(self.reads.back()?.first_round..).next().is_some();
        if is_served || self.rounds.len() >= ROUNDS_MAX {
            return None;
        }
        let number = self.next_round;
        self.next_round += 1;
        self.rounds.insert(number, tick);
        let mut context = self.nonce.to_le_bytes().to_vec();
        context.extend_from_slice(&number.to_le_bytes());
        Some(context)
    }

    /// Takes raft's answer to a round, and returns the tickets of the reads that it serves.
    pub(super) fn complete_round(&mut self, context: &[u8]) -> Vec<u64> {
        let (Some(nonce), Some(number)) = (context.get(..8), context.get(8..16)) else {
            return Vec::new();
        };
        if nonce != self.nonce.to_le_bytes() {
            return Vec::new();
        }
        let mut bytes = [0; 8];
        bytes.copy_from_slice(number);
        let number = u64::from_le_bytes(bytes);
        self.rounds.retain(|round, _| *round > number);
        self.take_while(|read| read.first_round <= number)
    }

    /// Lets late rounds be retried, and returns the tickets of reads that have waited too long.
    pub(super) fn handle_timeouts(&mut self, tick: u64) -> Vec<u64> {
        let (retry_ticks, give_up_ticks) = (self.retry_ticks, self.give_up_ticks);
        self.rounds.retain(|_, begun| tick < *begun + retry_ticks);
        self.take_while(|read| tick >= read.since_tick + give_up_ticks)
    }

    /// Lets all rounds be retried, because their requests went to the previous leader.
    pub(super) fn requeue_in_flight_reads(&mut self) {
        self.rounds.clear();
    }

    /// Abandons all pending reads and returns their tickets.
    pub(super) fn abandon_all(&mut self) -> Vec<u64> {
        self.rounds.clear();
        self.take_while(|_| true)
    }

    fn take_while(&mut self, is_done: impl Fn(&PendingLinearizableRead) -> bool) -> Vec<u64> {
        let count = self.reads.iter().take_while(|read| is_done(read)).count();
        self.reads.drain(..count).map(|read| read.ticket).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn reads_share_a_round_that_is_retried_until_they_time_out() {
        let mut reads = PendingLinearizableReads::new(77, 3, 10);
        assert_eq!(reads.start_round(0), None);
        (1..=3).for_each(|ticket| reads.add(ticket, 0));
        let first = reads.start_round(0).unwrap();
        assert!(reads.handle_timeouts(2).is_empty() && reads.start_round(2).is_none());
        assert!(reads.handle_timeouts(3).is_empty());
        let mut again = reads.start_round(3).unwrap();
        assert_ne!(first, again);
        again[0] ^= 1;
        assert!(reads.complete_round(&again).is_empty(), "that answer is to a former process");
        assert_eq!((reads.handle_timeouts(10), reads.count()), (vec![1, 2, 3], 0));
    }

    #[test]
    fn a_late_answer_serves_only_the_reads_that_began_before_its_round() {
        let mut reads = PendingLinearizableReads::new(77, 3, 10);
        reads.add(1, 0);
        let first = reads.start_round(0).unwrap();
        reads.add(2, 0);
        assert!(reads.handle_timeouts(3).is_empty());
        let second = reads.start_round(3).unwrap();
        reads.add(3, 3);
        assert_eq!(reads.complete_round(&first), [1]);
        assert!(reads.complete_round(&first).is_empty());
        let third = reads.start_round(4).unwrap();
        assert_eq!(reads.complete_round(&third), [2, 3]);
        reads.add(4, 5);
        assert!(reads.complete_round(&second).is_empty());
        assert!(reads.start_round(5).is_some());
    }
}
