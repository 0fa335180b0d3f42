//! Truncates the history.

use crate::apply_effects::ApplyResult;
use crate::raft_proposal::TruncateHistoryProposal;
use crate::replicated_state::State;

impl State {
    /// Truncates the history by raising the index of its oldest retained record. The log entry
    /// carries the hash that precedes this record in the hash chain. Every node needs that hash as
    /// the starting point for verification, and cannot compute it from the replicated state.
    pub(super) fn apply_truncate_history(&mut self, cut: &TruncateHistoryProposal) -> ApplyResult {
        if cut.floor_index > self.chain.floor_index && cut.floor_index <= self.chain.index {
            self.chain.floor_index = cut.floor_index;
            self.chain.floor_previous = cut.floor_previous;
            self.chain.truncate_digest_chain(cut.floor_index, cut.floor_proof);
            self.prune_in_doubt_jobs();
        }
        self.prune_read_job_records(cut.reads_below);
        ApplyResult::Done
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::apply::tree_copies::tests::{apply, change, committed};
    use crate::fixture::single_node_state;
    use crate::raft_proposal::{Body, Proposal, RaftProposalHeader};
    use tiebeam_proto::time::Time;

    #[test]
    fn floor_only_rises_and_updates_its_hash() {
        let mut state = single_node_state();
        let made = change(&state);
        apply(&mut state, made);
        let records = apply(&mut state, committed(vec![1]));
        let cut = |floor_index, nth: u8| {
            Body::Cut(TruncateHistoryProposal {
                floor_index,
                floor_previous: [nth; 32],
                ..TruncateHistoryProposal::default()
            })
        };
        for (floor, nth, expected) in
            [(2, 1, (0, [0; 32])), (1, 2, (1, [2; 32])), (1, 3, (1, [2; 32]))]
        {
            apply(&mut state, cut(floor, nth));
            let chain = state.chain;
            assert_eq!((chain.floor_index, chain.floor_previous), expected, "floor {floor}");
        }
        assert_eq!(records.len(), 1);
        let old = Proposal::decode(&legacy_truncate_entry()).unwrap();
        assert_eq!(
            old.body,
            Body::Cut(TruncateHistoryProposal {
                floor_index: 9,
                ..TruncateHistoryProposal::default()
            })
        );
    }

    /// Encodes a truncation entry in the old format, which has no hash.
    fn legacy_truncate_entry() -> Vec<u8> {
        let header = RaftProposalHeader { wall: Time(0), elapsed_us: 1, proposer: 11 };
        let body = Body::Cut(TruncateHistoryProposal {
            floor_index: 9,
            ..TruncateHistoryProposal::default()
        });
        let mut bytes = Proposal { header, body }.encode();
        let json = bytes.iter().position(|byte| *byte == b'{').unwrap();
        bytes.truncate(json);
        bytes.extend_from_slice(br#"{"floor_index":9}"#);
        bytes
    }
}
