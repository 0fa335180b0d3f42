//! Tests that a signed bundle verifies, and that a known checkpoint exposes each change of it.

use super::{BundleCheckpointSelector, BundleHeader, BundleReport, BundleTrailer, verify_bundle};
use crate::checkpoint_verification::is_valid_signature;
use crate::export_line::{
    HistoryExportLine, HistoryExportLineOptions, HistoryExportLineType, write_pruned,
};
use proptest::prelude::*;
use ring::rand::SystemRandom;
use ring::signature::{ECDSA_P256_SHA256_ASN1_SIGNING, EcdsaKeyPair, KeyPair};
use serde_json::{Map, Value, json};
use std::collections::BTreeMap;
use std::io::Cursor;
use std::sync::LazyLock;
use tiebeam_proto::checkpoint::{Checkpoint, SignedCheckpoint};
use tiebeam_proto::time::Time;
use tiebeam_proto::{canonical, chain, proof};

const VOTERS: [u32; 3] = [11, 12, 13];
const READS_FROM: u64 = 3;
const KEY_PREFIX: &str = "3059301306072a8648ce3d020106082a8648ce3d030107034200";

fn generate_keys() -> BTreeMap<u32, EcdsaKeyPair> {
    let random = SystemRandom::new();
    let algorithm = &ECDSA_P256_SHA256_ASN1_SIGNING;
    let generate = |node: u32| {
        let document = EcdsaKeyPair::generate_pkcs8(algorithm, &random).unwrap();
        (node, EcdsaKeyPair::from_pkcs8(algorithm, document.as_ref(), &random).unwrap())
    };
    (11..=16).map(generate).collect()
}

/// A history with the keys of its nodes.
struct SignedHistory {
    keys: BTreeMap<u32, EcdsaKeyPair>,
    records: Vec<Value>,
    checkpoints: Vec<SignedCheckpoint>,
    has_outputs: bool,
}

impl SignedHistory {
    /// Records 1 to 3, and their checkpoint as record 4.
    fn begin() -> SignedHistory {
        let mut history = SignedHistory {
            keys: generate_keys(),
            records: Vec::new(),
            checkpoints: Vec::new(),
            has_outputs: true,
        };
        history.add_job("modify");
        history.add_job("read");
        history.records.push(json!({"audit": "login", "user": "alice", "time": history.now()}));
        history.sign(&VOTERS, &VOTERS);
        history
    }

    /// Seven records, with checkpoints of records 3 and 7. Record 5 has an output.
    fn sample() -> SignedHistory {
        let mut history = SignedHistory::begin();
        history.add_job("act");
        history.records[4]["commands"] =
            json!([{"name": "run", "node": 11, "output": "hunter2 \"é\"\n", "salt": "8f0b"}]);
        history.records.push(json!({"addendum": "11.5", "note": "late", "time": history.now()}));
        history.add_job("modify");
        history.sign(&VOTERS, &VOTERS);
        history
    }

    fn newest(&self) -> u64 {
        self.records.len() as u64
    }

    fn now(&self) -> Time {
        Time(1_795_147_506_000_000 + self.records.len() as i64 * 1_000_000)
    }

    fn canonical(&self, index: u64) -> Vec<u8> {
        canonical::to_vec(&self.records[index as usize - 1])
    }

    fn link(&self, index: u64) -> String {
        let digests = (1..=index).map(|index| proof::digest(&self.canonical(index)));
        chain::to_text(&digests.fold(chain::GENESIS, |link, digest| proof::link(&link, &digest)))
    }

    fn add_job(&mut self, kind: &str) {
        let job = format!("11.{}", self.newest() + 1);
        let stages = json!({"finished": self.now()});
        self.records.push(json!({"job": job, "kind": kind, "user": "alice", "stages": stages}));
    }

    /// Adds a checkpoint of the newest record, which names `voters` for the next one.
    fn sign(&mut self, voters: &[u32], signers: &[u32]) {
        let public_key = |node: &u32| {
            let point = canonical::hex(self.keys[node].public_key().as_ref());
            (*node, format!("{KEY_PREFIX}{point}"))
        };
        let checkpoint = Checkpoint {
            cluster: "c1".to_owned(),
            incarnation: 1,
            index: self.newest(),
            link: self.link(self.newest()),
            computed_from: 1,
            floor: 1,
            reads_from: READS_FROM,
            time: self.now(),
            voters: voters.iter().map(public_key).collect(),
            later_members: Map::new(),
        };
        let signature = |node: &u32| {
            let signature = self.keys[node].sign(&SystemRandom::new(), &checkpoint.signed_bytes());
            (*node, canonical::hex(signature.unwrap().as_ref()))
        };
        let signatures = signers.iter().map(signature).collect();
        let signed = SignedCheckpoint { checkpoint, signatures };
        let mut event = json!(signed);
        event["event"] = json!("checkpoint");
        event["time"] = json!(self.now());
        self.records.push(event);
        self.checkpoints.push(signed);
    }

    /// The lines of a bundle. Every digest in them is computed from the present records.
    fn bundle(&self, from: u64, to: u64) -> Vec<String> {
        let header = BundleHeader {
            cluster: "c1".to_owned(),
            nodes: BTreeMap::from([(11, "n11".to_owned())]),
            joined: BTreeMap::from([(11, Time(0))]),
            from,
            to,
            previous: self.link(from - 1),
        };
        let mut lines = vec![header.to_line()];
        let format = HistoryExportLineOptions { has_digests: true, has_outputs: self.has_outputs };
        for index in from..=to {
            let mut line = String::new();
            format.write_record(&mut line, index, &self.canonical(index));
            lines.push(line);
        }
        let mut trailer = BundleCheckpointSelector::new(to);
        for signed in self.checkpoints.iter().rev() {
            trailer.add_older(signed.clone());
        }
        lines.push(trailer.into_line());
        lines
    }
}

fn verify_bytes(bytes: &[u8], known: &[SignedCheckpoint]) -> BundleReport {
    verify_bundle(&mut Cursor::new(bytes), known).unwrap()
}

fn verify(lines: &[String], known: &[SignedCheckpoint]) -> BundleReport {
    verify_bytes(lines.concat().as_bytes(), known)
}

#[track_caller]
fn assert_signed_to(report: &BundleReport, index: u64) {
    assert!(report.problems.is_empty(), "{:?}", report.problems);
    assert_eq!(report.signed_to.as_ref().map(|signed| signed.index), Some(index));
}

#[track_caller]
fn assert_problem(report: &BundleReport, text: &str) {
    let is_reported = report.problems.iter().any(|problem| problem.what.contains(text));
    assert!(is_reported, "no problem says {text:?}: {:?}", report.problems);
}

#[test]
fn an_intact_bundle_verifies_with_any_known_checkpoint() {
    let history = SignedHistory::sample();
    let all = history.checkpoints.as_slice();
    for known in [&all[..0], &all[..1], &all[1..], all] {
        for from in [1, 4, 6] {
            let report = verify(&history.bundle(from, 7), known);
            assert_signed_to(&report, 7);
            assert_eq!((report.records, report.head), (8 - from, history.link(7)));
        }
    }
    assert_signed_to(&verify(&history.bundle(1, 8), all), 7);
}

#[test]
fn a_bundle_without_outputs_has_the_same_links() {
    let history = SignedHistory { has_outputs: false, ..SignedHistory::sample() };
    let lines = history.bundle(1, 7);
    assert!(!lines.concat().contains("hunter2"));
    let report = verify(&lines, &history.checkpoints);
    assert_signed_to(&report, 7);
    assert_eq!(report.erased, 1);
}

#[test]
fn an_edited_line_is_named() {
    let history = SignedHistory::sample();
    for (at, old, new, problem) in [
        (0, "n11", "n12", "the first line was edited"),
        (0, r#""format":1"#, r#""format":2"#, "it has format 2"),
        (1, "alice", "mallory", "record 1 was edited"),
        (3, r#""type":"access""#, r#""type":"event""#, "is not that of record 3"),
        (5, "hunter2", "hunter3", "record 5 was edited"),
        (5, r#""record":{"#, r#""record":{"user":"eve","#, "record 5 is not canonical"),
        (7, r#""time":"2026"#, r#""time":"2025"#, "is not that of record 7"),
        (7, r#""record":"#, r#""note":"x","record":"#, "it is no line of a bundle"),
    ] {
        let mut lines = history.bundle(1, 7);
        lines[at] = lines[at].replacen(old, new, 1);
        let report = verify(&lines, &history.checkpoints);
        assert_problem(&report, problem);
        assert_eq!(report.problems[0].line, at as u64 + 1, "{problem}");
    }
}

#[test]
fn each_removal_repetition_swap_and_cut_is_found() {
    let history = SignedHistory::sample();
    let intact = history.bundle(1, 7);
    for at in 0..intact.len() {
        let mut removed = intact.clone();
        removed.remove(at);
        let mut repeated = intact.clone();
        repeated.insert(at, intact[at].clone());
        let mut swapped = intact.clone();
        swapped.swap(at, (at + 1) % intact.len());
        let cut = intact[..at].to_vec();
        let mut torn = cut.clone();
        torn.push(intact[at][..20].to_owned());
        for (nth, lines) in [removed, repeated, swapped, cut, torn].iter().enumerate() {
            let report = verify(lines, &history.checkpoints[1..]);
            assert!(report.problem_count > 0, "change {nth} of line {at}");
        }
    }
}

#[test]
fn a_recomputed_chain_is_placed_between_two_checkpoints() {
    let changes: [fn(&mut [Value]); 3] = [
        |records| records[4]["user"] = json!("mallory"),
        |records| records.swap(4, 6),
        // Record 5 goes, and the later ones move up.
        |records| records[4..].rotate_left(1),
    ];
    for change in changes {
        let mut history = SignedHistory::sample();
        change(&mut history.records);
        for known in [&history.checkpoints[..0], &history.checkpoints[..1]] {
            let report = verify(&history.bundle(1, 7), known);
            assert_problem(&report, "the checkpoint of record 7 at");
            assert_problem(&report, "between this checkpoint and that of record 3");
        }
    }
}

#[test]
fn a_history_that_was_signed_anew_contradicts_the_known_checkpoint() {
    let known = SignedHistory::sample().checkpoints;
    // Other keys give another event of the first checkpoint, and so another link of record 7.
    let forged = SignedHistory::sample();
    assert_signed_to(&verify(&forged.bundle(1, 7), &[]), 7);
    assert_problem(&verify(&forged.bundle(1, 7), &known[1..]), "signs another link");
}

#[test]
fn a_known_checkpoint_must_belong_to_the_bundle() {
    let mut history = SignedHistory::sample();
    let known = std::mem::take(&mut history.checkpoints);
    assert_problem(&verify(&history.bundle(1, 6), &known[1..]), "is beyond the end");
    assert_problem(&verify(&history.bundle(5, 7), &known[..1]), "older than these records");
    let mut foreign = known[1].clone();
    foreign.checkpoint.cluster = "c2".to_owned();
    assert_problem(&verify(&history.bundle(1, 7), &[foreign]), "is of another cluster");
}

#[test]
fn trust_ends_without_a_majority_of_the_previous_voters() {
    let cases: [(&[u32], &[u32], bool); 5] = [
        (&VOTERS, &[11], false),
        (&[11], &[11], false),
        (&[14, 15, 16], &[14, 15, 16], false),
        (&[11, 14, 15], &[11, 14, 15], false),
        (&VOTERS, &VOTERS, true),
    ];
    for (voters, signers, has_forged_keys) in cases {
        let mut history = SignedHistory::begin();
        if has_forged_keys {
            history.keys = generate_keys();
        }
        history.add_job("modify");
        history.sign(voters, signers);
        let report = verify(&history.bundle(1, 5), &history.checkpoints[..1]);
        assert_problem(&report, "trust ends at record 3");
        assert_eq!(report.signed_to.map(|signed| signed.index), Some(3));
    }
}

#[test]
fn a_signature_counts_only_for_its_node_and_its_checkpoint() {
    let mut history = SignedHistory::sample();
    let known = [history.checkpoints[0].clone()];
    let of_other_node = history.checkpoints[1].signatures[&11].clone();
    let of_other_checkpoint = known[0].signatures[&12].clone();
    for wrong in [of_other_node, of_other_checkpoint, "no hex".to_owned()] {
        history.checkpoints[1].signatures.insert(12, wrong);
        assert_problem(&verify(&history.bundle(1, 7), &known), "wrong signature of node 12");
    }
    history.checkpoints[1].signatures.remove(&12);
    assert_signed_to(&verify(&history.bundle(1, 7), &known), 7);
    history.checkpoints[1].signatures.clear();
    assert_problem(&verify(&history.bundle(1, 7), &known), "has no signature");
}

#[test]
fn only_a_record_below_the_signed_bound_may_be_pruned() {
    let history = SignedHistory::sample();
    for index in 1..=7 {
        let mut lines = history.bundle(1, 7);
        let line = &mut lines[index as usize];
        line.clear();
        write_pruned(line, index, &proof::digest(&history.canonical(index)));
        let report = verify(&lines, &history.checkpoints[1..]);
        assert_eq!(report.pruned, 1);
        if index < READS_FROM {
            assert_signed_to(&report, 7);
        } else {
            assert_problem(&report, &format!("record {index} is left out"));
        }
    }
}

#[test]
fn trust_survives_the_replacement_of_every_voter() {
    let mut history = SignedHistory::begin();
    let mut voters = VOTERS.to_vec();
    for node in [14, 15, 16] {
        let grown = [voters.as_slice(), &[node]].concat();
        history.sign(&grown, &voters);
        voters = grown[1..].to_vec();
        history.sign(&voters, &grown);
    }
    history.add_job("modify");
    let last = history.newest();
    history.sign(&voters, &voters);
    let known = [history.checkpoints[0].clone()];
    assert_signed_to(&verify(&history.bundle(1, last), &known), last);
    // This bundle has no event of a checkpoint, so its last line alone must carry the trust.
    assert_signed_to(&verify(&history.bundle(last, last), &known), last);
    history.checkpoints.retain(|signed| [3, last].contains(&signed.checkpoint.index));
    assert_problem(&verify(&history.bundle(last, last), &known), "trust ends at record 3");
}

#[test]
fn the_last_line_has_the_oldest_the_changes_the_closing_and_the_newest_checkpoint() {
    let template = SignedHistory::begin().checkpoints.remove(0);
    // Each row has the only voter of the checkpoints 1, 2 and so on, and the bundle's last record.
    let cases: [(&[u32], u64, &[u64]); 5] = [
        (&[], 1, &[]),
        (&[11], 1, &[1]),
        (&[11, 11, 11, 11], 9, &[1, 4]),
        (&[11, 11, 11, 11], 2, &[1, 2, 4]),
        (&[11, 11, 12, 12, 12, 11, 11, 11], 4, &[1, 3, 4, 6, 8]),
    ];
    for (voters, last_record, expected) in cases {
        let mut trailer = BundleCheckpointSelector::new(last_record);
        for (at, voter) in voters.iter().enumerate().rev() {
            let mut signed = template.clone();
            signed.checkpoint.index = at as u64 + 1;
            signed.checkpoint.voters.retain(|node, _| node == voter);
            trailer.add_older(signed);
        }
        let line: BundleTrailer = serde_json::from_str(&trailer.into_line()).unwrap();
        let selected = Vec::from_iter(line.checkpoints.iter().map(|one| one.checkpoint.index));
        assert_eq!(selected, expected, "{voters:?}");
    }
}

/// External verifiers rely on the test vectors in `evidence.md`.
#[test]
#[allow(clippy::disallowed_methods, reason = "only this test reads a file")]
fn the_checkpoint_of_the_manual_has_a_valid_signature() {
    let page = concat!(env!("CARGO_MANIFEST_DIR"), "/../../daemon/docs/evidence.md");
    // A packaged crate does not include the manual.
    let Ok(text) = std::fs::read_to_string(page) else { return };
    let section = text.split("## Test vectors").nth(1).unwrap();
    let vectors = section.split("```json\n").nth(1).and_then(|rest| rest.split("```").next());
    let vectors: Value = serde_json::from_str(vectors.unwrap()).unwrap();
    let read = |vector: &Value| {
        let record = canonical::to_vec(&vector["record"]);
        SignedCheckpoint::from_record(&record)
    };
    let signed = vectors["records"].as_array().unwrap().iter().find_map(read);
    let SignedCheckpoint { mut checkpoint, signatures } = signed.unwrap();
    let key = checkpoint.voters[&11].clone();
    assert!(is_valid_signature(&checkpoint, &key, &signatures[&11]));
    checkpoint.later_members.insert("later".to_owned(), json!(1));
    assert!(!is_valid_signature(&checkpoint, &key, &signatures[&11]));
}

/// A record's index, type, time and JSON.
type ReadLine<'a> = (u64, HistoryExportLineType, Option<Time>, Option<&'a [u8]>);

/// The parsed lines of a bundle. Some bytes do not matter, such as the case of a time's `Z`.
fn read_lines(bytes: &[u8]) -> Vec<ReadLine<'_>> {
    let lines = bytes.split(|byte| *byte == b'\n').filter_map(HistoryExportLine::parse);
    lines.map(|line| (line.index, line.kind, line.time, line.canonical())).collect()
}

static SAMPLE: LazyLock<(Vec<u8>, Vec<SignedCheckpoint>)> = LazyLock::new(|| {
    let history = SignedHistory::sample();
    (history.bundle(1, 7).concat().into_bytes(), history.checkpoints[1..].to_vec())
});

proptest! {
    #![proptest_config(tiebeam_testkit::proptest_config(7))]
    #[test]
    fn a_changed_byte_is_a_problem_or_changes_no_meaning(
        at in any::<prop::sample::Index>(),
        // A flip of a low bit often leaves valid JSON, which most other bytes do not.
        flip in prop_oneof![1..4_u8, Just(0x20_u8), 1..=255_u8],
    ) {
        let (intact, known) = &*SAMPLE;
        let mut changed = intact.clone();
        changed[at.index(intact.len())] ^= flip;
        let report = verify_bytes(&changed, known);
        if report.problem_count == 0 {
            assert_eq!(report, verify_bytes(intact, known));
            assert_eq!(read_lines(&changed), read_lines(intact));
        }
    }
}
