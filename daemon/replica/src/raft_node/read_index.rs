//! Linearizable reads. All waiting reads share one read index request to raft, called a round.
//!
//! Raft silently drops such a request if there is no leader, if a new leader has committed nothing
//! yet, or if messages are lost. A round that times out is therefore retried under a new number,
//! and a read that has waited too long fails. Leader leases are never used. This module only does
//! the bookkeeping, and [`super::RaftNode`] sends the requests.

use std::collections::{BTreeMap, VecDeque};

/// The maximum number of unanswered read index requests (rounds). A new request can be sent before
/// earlier ones are answered.
const ROUNDS_MAX: usize = 4;

#[derive(Debug)]
struct RaftReadIndexRound {
    requested_tick: u64,
    reads: Vec<PendingLinearizableRead>,
}

#[derive(Debug, Clone, Copy)]
struct PendingLinearizableRead {
    ticket: u64,
    since_tick: u64,
}

/// The linearizable reads that wait for raft's read index.
#[derive(Debug)]
pub(super) struct PendingLinearizableReads {
    /// A random number per process run, so that responses to requests from before a restart are
    /// ignored.
    nonce: u64,
    next_round: u64,
    waiting: VecDeque<PendingLinearizableRead>,
    rounds: BTreeMap<u64, RaftReadIndexRound>,
    retry_ticks: u64,
    give_up_ticks: u64,
    count: usize,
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
            waiting: VecDeque::new(),
            rounds: BTreeMap::new(),
            retry_ticks,
            give_up_ticks,
            count: 0,
        }
    }

    /// Number of pending reads.
    pub(super) fn count(&self) -> usize {
        self.count
    }

    pub(super) fn add(&mut self, ticket: u64, tick: u64) {
        self.waiting.push_back(PendingLinearizableRead { ticket, since_tick: tick });
        self.count += 1;
    }

    /// Starts a round for the waiting reads and returns its request context. Returns `None` if no
    /// read is waiting or too many rounds are in flight.
    pub(super) fn start_round(&mut self, tick: u64) -> Option<Vec<u8>> {
        if self.waiting.is_empty() || self.rounds.len() >= ROUNDS_MAX {
            return None;
        }
        let number = self.next_round;
        self.next_round += 1;
        let reads = self.waiting.drain(..).collect();
        self.rounds.insert(number, RaftReadIndexRound { requested_tick: tick, reads });
        let mut context = self.nonce.to_le_bytes().to_vec();
        context.extend_from_slice(&number.to_le_bytes());
        Some(context)
    }

    /// Completes the read index round that raft answered, and returns the ids (tickets) of its
    /// reads. The list is empty if the round has been retried in the meantime.
    pub(super) fn complete_round(&mut self, context: &[u8]) -> Vec<u64> {
        let (Some(nonce), Some(number)) = (context.get(..8), context.get(8..16)) else {
            return Vec::new();
        };
        if nonce != self.nonce.to_le_bytes() {
            return Vec::new();
        }
        let mut bytes = [0; 8];
        bytes.copy_from_slice(number);
        let Some(round) = self.rounds.remove(&u64::from_le_bytes(bytes)) else {
            return Vec::new();
        };
        self.count -= round.reads.len();
        round.reads.into_iter().map(|read| read.ticket).collect()
    }

    /// Requeues the reads of rounds that timed out, and returns the tickets of reads that have
    /// waited too long.
    pub(super) fn handle_timeouts(&mut self, tick: u64) -> Vec<u64> {
        let late = |round: &RaftReadIndexRound| tick >= round.requested_tick + self.retry_ticks;
        let late: Vec<u64> =
            self.rounds.iter().filter(|(_, round)| late(round)).map(|(nr, _)| *nr).collect();
        for number in late {
            if let Some(round) = self.rounds.remove(&number) {
                self.waiting.extend(round.reads);
            }
        }
        let mut given_up = Vec::new();
        let give_up_ticks = self.give_up_ticks;
        self.waiting.retain(|read| {
            let old = tick >= read.since_tick + give_up_ticks;
            if old {
                given_up.push(read.ticket);
            }
            !old
        });
        self.count -= given_up.len();
        given_up
    }

    /// Requeues all reads in flight, because their requests went to the previous leader.
    pub(super) fn requeue_in_flight_reads(&mut self) {
        for (_, round) in std::mem::take(&mut self.rounds) {
            self.waiting.extend(round.reads);
        }
    }

    /// Abandons all pending reads and returns their tickets.
    pub(super) fn abandon_all(&mut self) -> Vec<u64> {
        self.requeue_in_flight_reads();
        self.count = 0;
        self.waiting.drain(..).map(|read| read.ticket).collect()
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
        reads.add(4, 1);
        let second = reads.start_round(1).unwrap();
        assert_eq!(reads.complete_round(&second), [4]);
        assert!(reads.handle_timeouts(2).is_empty() && reads.start_round(2).is_none());
        assert!(reads.handle_timeouts(3).is_empty());
        let again = reads.start_round(3).unwrap();
        assert_ne!(first, again);
        assert!(reads.complete_round(&first).is_empty(), "late answers do not count twice");
        let mut foreign = again.clone();
        foreign[0] ^= 1;
        assert!(reads.complete_round(&foreign).is_empty(), "nor those to a former life");
        assert_eq!((reads.handle_timeouts(10), reads.count()), (vec![1, 2, 3], 0));
    }
}
