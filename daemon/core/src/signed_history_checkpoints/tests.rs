//! Tests of when a checkpoint is due, what a voter disputes, who must sign, and how it is applied.

use super::{INTERVAL_MIN_US, INTERVAL_US, LastSignedHistoryCheckpoint, UNSIGNED_RECORDS_MAX};
use crate::membership::MemberChange;
use crate::replicated_state::Member;
use crate::{ApplyResult, Body, State, feature_level, fixture, state_snapshot};
use serde_json::{Value, json};
use sha2::{Digest, Sha256};
use std::collections::BTreeSet;
use std::sync::Arc;
use tiebeam_proto::canonical;
use tiebeam_proto::checkpoint::{Checkpoint, PublicKeys, SignedCheckpoint};
use tiebeam_proto::record::Archived;
use tiebeam_proto::time::Time;

/// Node 9 sorts before the others as a number, and after them as a text.
const VOTERS: [u32; 3] = [9, 11, 12];
const LEARNER: u32 = 13;

/// State only hashes a key, so any bytes will do.
fn public_keys(nodes: &[u32]) -> PublicKeys {
    nodes.iter().map(|node| (*node, canonical::hex(&node.to_be_bytes()))).collect()
}

/// A cluster with 100 records and no checkpoint.
fn cluster() -> State {
    let mut state = fixture::single_node_state();
    state.feature_level = feature_level::CHECKPOINTS;
    state.chain.index = 100;
    state.chain.proof.first = 1;
    state.chain.proof.head = [7; 32];
    for node in VOTERS.into_iter().chain([LEARNER]) {
        let member = Member {
            raft_id: (u64::from(node) << 16) | 1,
            key_hash: canonical::hex(&Sha256::digest(node.to_be_bytes())),
            voter: node != LEARNER,
            joining: false,
            since: 0,
        };
        state.members.insert(node, member);
    }
    state
}

fn draft(state: &State, change: Option<&MemberChange>) -> Checkpoint {
    state.draft_checkpoint(change, public_keys(&[9, 11, 12, LEARNER]), Time(0))
}

/// A cluster whose checkpoint of record 100 names these nodes. Its event is record 101.
fn signed_cluster(named: &[u32]) -> State {
    let mut state = cluster();
    let checkpoint = Checkpoint { voters: public_keys(named), ..draft(&state, None) };
    state.last_checkpoint = Some(Arc::new(LastSignedHistoryCheckpoint { checkpoint, clock_us: 0 }));
    state.chain.index += 1;
    state
}

#[test]
fn a_checkpoint_is_due_hourly_or_early_but_never_for_nothing() {
    // Each row has the records after the last checkpoint's event, the bound of reads, and the time.
    for (records, reads_below, elapsed_us, is_due) in [
        (0, 0, 100 * INTERVAL_US, false),
        (1, 0, INTERVAL_US - 1, false),
        (1, 0, INTERVAL_US, true),
        (UNSIGNED_RECORDS_MAX - 1, 0, INTERVAL_MIN_US, false),
        (UNSIGNED_RECORDS_MAX, 0, INTERVAL_MIN_US - 1, false),
        (UNSIGNED_RECORDS_MAX, 0, INTERVAL_MIN_US, true),
        (0, 50, INTERVAL_MIN_US - 1, false),
        (0, 50, INTERVAL_MIN_US, true),
    ] {
        let mut state = signed_cluster(&VOTERS);
        state.chain.index += records;
        state.chain.reads_below = reads_below;
        assert_eq!(state.unsigned_records(), records);
        let row = (records, reads_below, elapsed_us);
        assert_eq!(state.is_checkpoint_due(elapsed_us), is_due, "{row:?}");
    }
}

#[test]
fn the_first_checkpoint_needs_its_level_and_the_second_chain() {
    assert!(cluster().is_checkpoint_due(INTERVAL_US));
    let older = State { feature_level: feature_level::CHECKPOINTS - 1, ..cluster() };
    assert!(!older.is_checkpoint_due(INTERVAL_US));
    let mut unproven = cluster();
    unproven.chain.proof.first = 0;
    assert!(!unproven.is_checkpoint_due(INTERVAL_US));
}

/// A change of a draft, and the member that a voter then disputes.
type Dispute = (fn(&mut Checkpoint), Option<&'static str>);

const DISPUTES: [Dispute; 14] = [
    (|draft| draft.time = Time(1), None),
    // The voter's State may be newer than the draft.
    (|draft| (draft.floor, draft.reads_from) = (1, 1), None),
    (|draft| draft.cluster.push('x'), Some("cluster")),
    (|draft| draft.incarnation += 1, Some("incarnation")),
    (|draft| draft.index += 1, Some("index")),
    (|draft| draft.index = 100, Some("index")),
    (|draft| draft.computed_from += 1, Some("computed_from")),
    (|draft| draft.computed_from = 0, Some("computed_from")),
    (|draft| draft.floor += 1, Some("floor")),
    (|draft| draft.reads_from += 1, Some("reads_from")),
    (|draft| draft.voters = public_keys(&[9, 11]), Some("voters")),
    (|draft| draft.voters = public_keys(&[9, 11, 12, LEARNER]), Some("voters")),
    (|draft| draft.voters.extend([(12, "00".to_owned())]), Some("voters")),
    (|draft| draft.later_members.extend([("x".to_owned(), json!(1))]), Some("a further member")),
];

#[test]
fn a_voter_names_the_member_that_contradicts_its_state() {
    let mut state = signed_cluster(&VOTERS);
    state.chain.floor_index = 10;
    state.chain.reads_below = 20;
    for (row, (change, expected)) in DISPUTES.into_iter().enumerate() {
        let mut changed = draft(&state, None);
        change(&mut changed);
        assert_eq!(state.disputed_checkpoint_member(&changed, None), expected, "row {row}");
    }
}

#[test]
fn only_a_minority_of_voters_with_unknown_keys_may_be_left_out() {
    let state = cluster();
    let dispute = |nodes: &[u32]| {
        let draft = state.draft_checkpoint(None, public_keys(nodes), Time(0));
        state.disputed_checkpoint_member(&draft, None)
    };
    assert_eq!(dispute(&[9, 11]), None);
    assert_eq!(dispute(&[11]), Some("voters"));
}

#[test]
fn a_draft_names_the_voters_after_a_change() {
    let state = signed_cluster(&VOTERS);
    for (change, voters) in [
        (MemberChange::Promote { node: LEARNER, raft_id: 0 }, vec![9, 11, 12, LEARNER]),
        (MemberChange::Demote { node: 9, raft_id: 0 }, vec![11, 12]),
        (MemberChange::Remove { node: 12, raft_id: 0 }, vec![9, 11]),
    ] {
        let next = draft(&state, Some(&change));
        assert_eq!(next.voters, public_keys(&voters));
        assert_eq!(state.disputed_checkpoint_member(&next, Some(&change)), None);
        assert_eq!(state.disputed_checkpoint_member(&next, None), Some("voters"));
    }
}

#[test]
fn signers_are_a_majority_of_the_voters_and_of_the_named_keys() {
    let first = cluster();
    assert!(first.has_enough_signers(&BTreeSet::from([9, 11])));
    assert!(!first.has_enough_signers(&BTreeSet::from([11, LEARNER])));
    // Each row has the nodes that the last checkpoint names, and the signers.
    let cases: [(&[u32], &[u32], bool); 8] = [
        (&VOTERS, &[9, 12], true),
        (&VOTERS, &[11], false),
        (&[11, 12, LEARNER], &[9, 11], false),
        (&[11, 12, LEARNER], &[11, LEARNER], false),
        (&[11, 12, LEARNER], &[9, 11, LEARNER], true),
        (&[11, 12, 21], &[9, 11], false),
        // Nodes 21 and 22 are no members any more, so the named keys cannot reach a majority.
        (&[11, 21, 22], &[9, 12], true),
        (&[11, 21, 22], &[11], false),
    ];
    for (named, signers, is_enough) in cases {
        let signers: BTreeSet<u32> = signers.iter().copied().collect();
        let state = signed_cluster(named);
        assert_eq!(state.has_enough_signers(&signers), is_enough, "{named:?} {signers:?}");
    }
}

#[test]
fn a_link_is_computed_from_the_last_checkpoint_while_its_successors_are_kept() {
    assert_eq!(cluster().last_agreed_link(), (0, cluster().chain.proof.begin));
    let mut state = signed_cluster(&VOTERS);
    assert_eq!(state.last_agreed_link(), (100, [7; 32]));
    state.chain.proof.first = 102;
    state.chain.proof.begin = [8; 32];
    assert_eq!(state.last_agreed_link(), (101, [8; 32]));
}

/// Apply does not check signatures, because the master has.
fn sign(checkpoint: Checkpoint) -> SignedCheckpoint {
    let signatures = [(9, "09".to_owned()), (11, "0b".to_owned())].into();
    SignedCheckpoint { checkpoint, signatures }
}

fn apply(state: &mut State, signed: &SignedCheckpoint) -> (ApplyResult, Vec<Archived>) {
    let body = Body::Checkpoint(Box::new(signed.clone()));
    let (result, effects) = fixture::apply_next_entry(state, body);
    (result, fixture::archived_records(effects))
}

#[test]
fn a_checkpoint_becomes_a_canonical_record_and_survives_a_snapshot() {
    let mut state = cluster();
    let signed = sign(draft(&state, None));
    let (result, records) = apply(&mut state, &signed);
    assert_eq!((result, records.len()), (ApplyResult::Done, 1));
    let text = std::str::from_utf8(&records[0].canonical).unwrap();
    assert!(text.contains(r#""signatures":{"11":"0b","9":"09"}"#), "{text}");
    let parsed: Value = serde_json::from_str(text).unwrap();
    assert_eq!(canonical::to_vec(&parsed), text.as_bytes());
    assert_eq!(SignedCheckpoint::from_record(text.as_bytes()), Some(signed));
    assert_eq!((state.signed_to(), state.chain.index, state.unsigned_records()), (100, 101, 0));

    let restored = state_snapshot::decode(&state_snapshot::encode(&state)).unwrap();
    assert_eq!(restored.last_checkpoint, state.last_checkpoint);
    assert_eq!(restored.stored_public_keys(), public_keys(&VOTERS));
}

#[test]
fn a_checkpoint_below_its_level_or_with_a_stale_index_changes_nothing() {
    let older = State { feature_level: feature_level::CHECKPOINTS - 1, ..cluster() };
    // Older versions must be able to read the snapshot.
    assert!(!String::from_utf8_lossy(&state_snapshot::encode(&older)).contains("last_checkpoint"));
    for (before, index) in [
        (older, 100),
        (cluster(), 0),
        (cluster(), 101),
        (signed_cluster(&VOTERS), 99),
        (signed_cluster(&VOTERS), 100),
    ] {
        let mut state = before.clone();
        let signed = sign(Checkpoint { index, ..draft(&before, None) });
        let (result, records) = apply(&mut state, &signed);
        assert_eq!((result, records.len()), (ApplyResult::Stale, 0), "{index}");
        assert_eq!((state.chain, state.last_checkpoint), (before.chain, before.last_checkpoint));
    }
}

#[test]
fn a_result_keeps_its_salt_only_from_this_feature_level_on() {
    use crate::raft_proposal::{JobFunctionResult, SingleEntryJobProposal};
    for (level, is_kept) in [(feature_level::FEED_PARTS, false), (feature_level::CHECKPOINTS, true)]
    {
        let mut state = fixture::single_node_state();
        state.feature_level = level;
        let failed = tiebeam_proto::Outcome::Failed;
        let mut plan = JobFunctionResult::unsuccessful(state.revision, failed, "no space");
        plan.salt = Some("8f0b".to_owned());
        let submission = fixture::config_set_submission(&state);
        let job = SingleEntryJobProposal { submission, plan, times: Default::default() };
        let (result, _) = fixture::apply_next_entry(&mut state, Body::RunOnce(Box::new(job)));
        assert!(format!("{result:?}").contains("no space"), "{result:?}");
        assert_eq!(format!("{result:?}").contains("8f0b"), is_kept, "level {level}");
    }
}
