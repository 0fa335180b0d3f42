//! Truncates the history, and archives a full configuration tree every [`TREE_EVERY`] revisions so
//! that old revisions stay readable.
//!
//! A full tree is a separate record. It directly follows the record of the job that created the
//! revision, so it can be found at the next record index without a lookup table. Until the tree is
//! archived, State holds a reference to it through `retain_base_config`.

use super::ApplyContext;
use crate::apply_effects::ApplyResult;
use crate::config::tree::Redacted;
use crate::raft_proposal::TruncateHistoryProposal;
use crate::replicated_state::State;
use tiebeam_proto::record::{FORMAT, FullTree, JobRecord, TreeRecord};
use tiebeam_proto::time::Time;
use tiebeam_proto::{chain, whole_floats};

/// The number of revisions between two full copies of the configuration in the history. An old
/// revision is reconstructed by undoing diffs from a full copy. A larger value therefore saves
/// space (up to 4 MiB per copy), but makes old revisions slower to read.
pub const TREE_EVERY: u64 = 1_000;

fn is_full_config_copy_due(revision: u64) -> bool {
    revision.is_multiple_of(TREE_EVERY)
}

#[derive(serde::Serialize)]
struct TypedTreeRecord<C> {
    #[serde(flatten)]
    record: TreeRecord<C>,
    #[serde(skip_serializing_if = "Option::is_none")]
    whole_floats: Option<String>,
}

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

    /// Retains the current configuration if the history must store a full copy of it. The copy is
    /// archived later, together with the job that created it. `revision` must be the newest
    /// revision.
    pub(super) fn retain_config_for_archive(&mut self, revision: u64) {
        if is_full_config_copy_due(revision) {
            self.retain_base_config(revision);
        }
    }

    /// Archives the configuration that `job` created, if the history is to store a full copy of
    /// that revision. Call this right after archiving the job.
    pub(super) fn archive_full_config(
        &mut self,
        entry: &mut ApplyContext,
        job: &JobRecord,
        time: Time,
    ) {
        let revision =
            job.result.result_revision.filter(|revision| is_full_config_copy_due(*revision));
        let Some(revision) = revision else { return };
        let (_, tree) = self.bases.get(&revision).expect("it is held since it was made");
        let tree = tree.clone();
        let root = chain::to_text(&tree.hash());
        let has_floats = self.has_number_types_at(revision) && tree.root().float_digest() != 0;
        let whole_floats =
            has_floats.then(|| whole_floats::places([&tree.root().to_redacted_value()]));
        let tree = FullTree { revision, root, config: Redacted(tree.root()) };
        let record = TreeRecord { format: FORMAT, tree, time };
        self.archive_record(entry, &TypedTreeRecord { record, whole_floats }, None);
        self.release_base_config(revision);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::config::path::path;
    use crate::fixture::{self, single_node_state};
    use crate::raft_proposal::{
        Body, JobFunctionResult, MarkJobsCommittedProposal, PlannedStateWrite, Proposal,
        RaftProposalHeader, SingleEntryJobProposal,
    };
    use serde_json::{Value, json};
    use tiebeam_proto::Outcome;
    use tiebeam_proto::record::{Archived, Stages};

    fn apply(state: &mut State, body: Body) -> Vec<Archived> {
        fixture::archived_records(fixture::apply_next_entry(state, body).1)
    }

    /// A job that writes the next revision's number to `app/n`.
    fn change(state: &State) -> Body {
        let submission = fixture::config_set_submission(state);
        let value = json!(state.revision + 1);
        let write = PlannedStateWrite::Set { path: "app/n".into(), value };
        let ended = JobFunctionResult::unsuccessful(state.revision, Outcome::Ok, "");
        let plan = JobFunctionResult { error: None, writes: vec![write], ..ended };
        Body::RunOnce(Box::new(SingleEntryJobProposal {
            submission,
            plan,
            times: Stages::default(),
        }))
    }

    fn committed(jobs: Vec<u64>) -> Body {
        Body::Committed(MarkJobsCommittedProposal {
            jobs,
            time: Time(7),
            applied: vec![11],
            pending: Vec::new(),
        })
    }

    #[test]
    fn every_thousandth_revision_is_followed_by_its_full_tree() {
        let mut one = single_node_state();
        let secret = crate::config::tree::encode_sealed_secret("sealed text", "sha256:ab");
        one.config = one.config.set(&path(&["app", "key"]), &secret, 1).unwrap();
        one.revision = 2 * TREE_EVERY - 2;
        let mut two = one.clone();
        let run = |state: &mut State| {
            for _ in 0..3 {
                let made = change(state);
                assert!(apply(state, made).is_empty(), "not before it is committed");
            }
            // State is already past revision 2000, but the archived tree must be that revision's.
            apply(state, committed(vec![1, 2, 3]))
        };
        let records = run(&mut one);
        let again = run(&mut two);
        assert_eq!((&records, one.state_digest()), (&again, two.state_digest()));
        let values: Vec<Value> =
            records.iter().map(|r| serde_json::from_slice(&r.canonical).unwrap()).collect();
        let made: Vec<_> = values.iter().map(|v| v["result"]["result_revision"].as_u64()).collect();
        assert_eq!(made, [Some(1_999), Some(2_000), None, Some(2_001)]);
        let record: TreeRecord = serde_json::from_value(values[2].clone()).unwrap();
        assert_eq!((record.tree.revision, record.time), (2_000, Time(7)));
        assert_eq!(record.tree.config["app"], json!({"key": {"secret": "sha256:ab"}, "n": 2_000}));
        assert!(one.bases.is_empty(), "nothing is held any more");
        assert_eq!((one.chain.index, records[3].link.index), (4, 4));
    }

    #[test]
    fn a_full_tree_keeps_its_floats_from_level_22_on() {
        let floats = json!({"a": 1, "b": [50.0, 99.5], "c": 2.0});
        let integers = json!({"a": 1, "b": [50, 99.5], "c": 2});
        for (level, expected) in [(21, &integers), (22, &floats)] {
            let mut state = single_node_state();
            state.feature_level = level;
            state.config = state.config.set(&path(&["app", "x"]), &floats, 1).unwrap();
            state.revision = TREE_EVERY - 1;
            let made = change(&state);
            apply(&mut state, made);
            let records = apply(&mut state, committed(vec![1]));
            let bytes = records[1].canonical.to_vec();
            let stored: Value = serde_json::from_slice(&bytes).unwrap();
            assert_eq!(tiebeam_proto::canonical::to_vec(&stored), bytes);
            assert_eq!(stored.get("whole_floats").is_some(), level == 22);
            assert_eq!(&whole_floats::read_tree(&bytes).unwrap().tree.config["app"]["x"], expected);
        }
    }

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
