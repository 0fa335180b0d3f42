use super::*;
use crate::config::path::path;
use crate::fixture::{self, single_node_state};
use crate::raft_proposal::{
    Body, JobFunctionResult, MarkJobsCommittedProposal, PlannedStateWrite, SingleEntryJobProposal,
};
use crate::state_snapshot;
use serde_json::{Value, json};
use tiebeam_proto::Outcome;
use tiebeam_proto::record::{Archived, Stages};

pub(crate) fn apply(state: &mut State, body: Body) -> Vec<Archived> {
    fixture::archived_records(fixture::apply_next_entry(state, body).1)
}

/// A job that writes the next revision's number to `app/n`.
pub(crate) fn change(state: &State) -> Body {
    let submission = fixture::config_set_submission(state);
    let value = json!(state.revision + 1);
    let write = PlannedStateWrite::Set { path: "app/n".into(), value };
    let ended = JobFunctionResult::unsuccessful(state.revision, Outcome::Ok, "");
    let plan = JobFunctionResult { error: None, writes: vec![write], ..ended };
    Body::RunOnce(Box::new(SingleEntryJobProposal { submission, plan, times: Stages::default() }))
}

pub(crate) fn committed(jobs: Vec<u64>) -> Body {
    Body::Committed(MarkJobsCommittedProposal {
        jobs,
        time: Time(7),
        applied: vec![11],
        pending: Vec::new(),
    })
}

#[test]
fn a_thousandth_revision_is_followed_by_its_full_tree() {
    let mut one = single_node_state();
    let secret = crate::config::tree::encode_sealed_secret("sealed text", "sha256:ab");
    one.config = one.config.set(&path(&["app", "key"]), &secret, 1).unwrap();
    one.revision = 2 * TREE_EVERY - 2;
    one.tree_copies.record_bytes = 1 << 20;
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

/// Makes one revision, and returns the copy or piece that follows its record.
fn next_copy(state: &mut State) -> Option<TreeRecord> {
    apply(state, change(state));
    let records = apply(state, committed(vec![state.last_job]));
    records.get(1).map(|it| whole_floats::read_tree(&it.canonical).unwrap())
}

#[test]
fn from_level_25_on_a_copy_waits_for_records_of_four_times_its_size() {
    for (level, has_copies) in [(24, [true, true, true]), (25, [false, true, false])] {
        let mut state = State { feature_level: level, ..single_node_state() };
        let text = json!("x".repeat(300_000));
        state.config = state.config.set(&path(&["app", "x"]), &text, 1).unwrap();
        state.revision = TREE_EVERY - 1;
        let found = [0, 1 << 21, 0].map(|bytes| {
            state.tree_copies.record_bytes += if level == 25 { bytes } else { 0 };
            state.revision = (state.revision + 1).next_multiple_of(TREE_EVERY) - 1;
            next_copy(&mut state).is_some()
        });
        assert_eq!(found, has_copies, "level {level}");
        assert!(state.bases.is_empty());
        assert_eq!(state.tree_copies.is_unused(), level == 24);
    }
}

fn large_state() -> State {
    let mut state = single_node_state();
    for number in 0..50 {
        let service = json!({"share": 50.0, "text": "x".repeat(100_000)});
        let at = path(&["app", &format!("s{number}")]);
        state.config = state.config.set(&at, &service, 1).unwrap();
    }
    (state.revision, state.tree_copies.record_bytes) = (TREE_EVERY - 1, 1 << 30);
    state
}

#[test]
fn a_large_copy_comes_in_pieces_also_across_a_restart() {
    let (mut state, root) = (large_state(), ConfigPath::root());
    let mut pieces = Vec::from_iter(next_copy(&mut state));
    let expected = state.config.redacted_value(&root);
    state = state_snapshot::decode(&state_snapshot::encode(&state)).unwrap();
    pieces.extend(std::iter::from_fn(|| next_copy(&mut state)).take(20));
    let mut built = ConfigTree::new();
    for (number, TreeRecord { tree, .. }) in (0..).zip(&pieces) {
        assert_eq!(
            (tree.revision, tree.piece),
            (1000, Some(TreePiece { is_last: number == 8, number }))
        );
        assert!(tree.config.to_string().len() < PIECE_BYTES + 101_000);
        built = built.with_piece(&root, &tree.config, &state.config).unwrap();
    }
    assert!(built.redacted_value(&root) == expected && state.bases.is_empty());
}

#[test]
fn a_jump_of_the_revisions_frees_an_unfinished_copy() {
    let mut state = large_state();
    next_copy(&mut state);
    state.revision = GAP - 1;
    let first = next_copy(&mut state).unwrap().tree;
    assert_eq!((first.revision, first.piece.unwrap().number), (GAP, 0));
    assert_eq!(Vec::from_iter(state.bases.keys()), [&GAP]);
}
