//! Verifies the signed checkpoints in a directory of job files or in a support bundle. Each
//! checkpoint signs one hash (link) of the history's hash chain, which is compared with the hash
//! recomputed from the records.
//!
//! A checkpoint names the keys that may sign the next one. Trust therefore starts at a *known*
//! checkpoint, which was kept outside the cluster, and passes from each checkpoint to the next.
//! Without a known checkpoint, the keys come from the files that are being verified, so the
//! signatures prove little.

use ring::signature::{ECDSA_P256_SHA256_ASN1, UnparsedPublicKey};
use std::collections::BTreeMap;
use std::ops::RangeInclusive;
use tiebeam_proto::canonical::parse_hex;
use tiebeam_proto::chain::{self, Hash};
use tiebeam_proto::checkpoint::{Checkpoint, PublicKeys, SignedCheckpoint, is_majority};
use tiebeam_proto::time::Time;

/// The fixed bytes that precede the elliptic curve point in a DER-encoded P-256
/// SubjectPublicKeyInfo (RFC 5480), as hex.
const P256_KEY_PREFIX: &str = "3059301306072a8648ce3d020106082a8648ce3d030107034200";

/// Whether `signature` is a valid signature of `checkpoint` under `public_key`. The signature and
/// the key are hex-encoded DER.
pub fn is_valid_signature(checkpoint: &Checkpoint, public_key: &str, signature: &str) -> bool {
    let point = public_key.strip_prefix(P256_KEY_PREFIX).and_then(parse_hex);
    point.zip(parse_hex(signature)).is_some_and(|(point, signature)| {
        let key = UnparsedPublicKey::new(&ECDSA_P256_SHA256_ASN1, point);
        key.verify(&checkpoint.signed_bytes(), &signature).is_ok()
    })
}

/// The newest checkpoint that passed verification: the last record that it covers, its time, and
/// the nodes that signed it.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct SignedTo {
    pub index: u64,
    pub time: Time,
    pub nodes: Vec<u32>,
}

/// The result of verifying a history's signed checkpoints.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct CheckpointVerificationReport {
    pub signed_to: Option<SignedTo>,
    /// The index from which no record may be pruned, according to the newest validly signed
    /// checkpoint.
    pub reads_from: Option<u64>,
    /// The index of the first record in the hash chain over record digests, according to the newest
    /// validly signed checkpoint. The chain in the verified files must not begin later.
    pub computed_from: Option<u64>,
    /// Each problem with the index of its checkpoint.
    pub problems: Vec<(u64, String)>,
}

/// Verifies signed checkpoints. While a history is read, it collects the recomputed chain hash of
/// each record that a checkpoint signs. Afterwards it checks the checkpoints against those hashes.
#[derive(Debug, Default)]
pub struct SignedCheckpointVerifier {
    /// The checkpoints by record index. The flag is true for a known checkpoint, one that was kept
    /// outside the cluster. Known checkpoints come last in each list.
    checkpoints: BTreeMap<u64, Vec<(SignedCheckpoint, bool)>>,
    links: BTreeMap<u64, Hash>,
}

/// The state of the pass over the checkpoints, from the oldest to the newest.
struct CheckpointTrustChainWalker<'a> {
    records: RangeInclusive<u64>,
    has_known: bool,
    /// Whether an unbroken sequence of valid signatures leads to the current checkpoint from a
    /// trust anchor, a checkpoint that was stored outside the cluster.
    is_trusted: bool,
    previous: Option<&'a Checkpoint>,
    /// The newest checkpoint whose signed hash equals the hash recomputed from the records.
    matched: Option<&'a Checkpoint>,
    /// Whether a signed chain hash has differed from the hash recomputed from the records. All
    /// later hashes then differ too, and are not reported.
    has_diverged: bool,
    report: CheckpointVerificationReport,
}

impl SignedCheckpointVerifier {
    /// Creates a verifier. `found` holds the checkpoints from the files that are being verified, in
    /// any order. `known` holds trusted checkpoints that were kept outside the cluster.
    pub fn new(
        found: Vec<SignedCheckpoint>,
        known: &[SignedCheckpoint],
    ) -> SignedCheckpointVerifier {
        let mut verifier = SignedCheckpointVerifier::default();
        let found = found.into_iter().map(|signed| (signed, false));
        for entry in found.chain(known.iter().map(|signed| (signed.clone(), true))) {
            let same_index = verifier.checkpoints.entry(entry.0.checkpoint.index).or_default();
            if !same_index.contains(&entry) {
                same_index.push(entry);
            }
        }
        verifier
    }

    /// Notes the chain hash that was recomputed for record `index`, for comparison with a
    /// checkpoint that signs this record.
    pub fn add_link(&mut self, index: u64, link: &Hash) {
        if self.checkpoints.contains_key(&index) {
            self.links.insert(index, *link);
        }
    }

    /// Checks all checkpoints. `records` is the range of record indexes in the verified files.
    /// `cluster` is the cluster id that those files state outside their checkpoints, as in a
    /// bundle's header.
    pub fn verify(
        &self,
        records: RangeInclusive<u64>,
        cluster: Option<&str>,
    ) -> CheckpointVerificationReport {
        let all = || self.checkpoints.values().flatten();
        let mut walk = CheckpointTrustChainWalker {
            records,
            has_known: all().any(|(_, is_known)| *is_known),
            is_trusted: false,
            previous: None,
            matched: None,
            has_diverged: false,
            report: CheckpointVerificationReport::default(),
        };
        let first_found = all().find(|(_, is_known)| !is_known);
        let cluster = cluster.or(first_found.map(|(signed, _)| &*signed.checkpoint.cluster));
        let foreign = all().find(|(one, _)| cluster.is_some_and(|id| id != one.checkpoint.cluster));
        if let Some((SignedCheckpoint { checkpoint, .. }, is_known)) = foreign {
            let other = &checkpoint.cluster;
            let own = cluster.unwrap_or_default();
            let what = format!("is of another cluster: {other}, and this history is of {own}");
            walk.add_problem(checkpoint, *is_known, &what);
            return walk.report;
        }
        for (index, same_index) in &self.checkpoints {
            for (signed, is_known) in same_index {
                walk.check(signed, *is_known, self.links.get(index));
            }
            walk.previous = same_index.last().map(|(signed, _)| &signed.checkpoint);
        }
        if walk.has_known && walk.report.signed_to.is_none() && walk.report.problems.is_empty() {
            let what = "the known checkpoint is older than these records, and no later one is here";
            walk.report.problems.push((*walk.records.start(), what.to_owned()));
        }
        walk.report
    }
}

impl<'a> CheckpointTrustChainWalker<'a> {
    fn add_problem(&mut self, checkpoint: &Checkpoint, is_known: bool, what: &str) {
        let Checkpoint { index, time, .. } = checkpoint;
        let known = if is_known { "known " } else { "" };
        let text = format!("the {known}checkpoint of record {index} at {time} {what}");
        self.report.problems.push((*index, text));
    }

    fn check(&mut self, signed: &'a SignedCheckpoint, is_known: bool, link: Option<&Hash>) {
        let checkpoint = &signed.checkpoint;
        self.is_trusted |= is_known;
        let is_signed = is_known || self.check_signatures(signed);
        let has_link = self.check_link(checkpoint, is_known, link);
        if !is_signed || self.has_known && !self.is_trusted {
            return;
        }
        self.report.reads_from = Some(checkpoint.reads_from);
        self.report.computed_from = Some(checkpoint.computed_from);
        if has_link && self.records.contains(&checkpoint.index) {
            let nodes = signed.signatures.keys().copied().collect();
            self.report.signed_to =
                Some(SignedTo { index: checkpoint.index, time: checkpoint.time, nodes });
        }
    }

    fn check_signatures(&mut self, signed: &SignedCheckpoint) -> bool {
        let checkpoint = &signed.checkpoint;
        let allowed = self.previous.map_or(&checkpoint.voters, |previous| &previous.voters);
        let by_allowed = valid_signers(signed, allowed);
        let has_majority = is_majority(by_allowed.len(), allowed.len());
        // A voter that joined after the previous checkpoint has no key in that checkpoint, so also
        // try the keys that this checkpoint lists. The oldest checkpoint has no predecessor to take
        // keys from. If it does not list a signer's key itself, that signature cannot be checked
        // and is not reported as wrong.
        let mut valid = by_allowed;
        if valid.len() < signed.signatures.len() {
            valid.extend(valid_signers(signed, &checkpoint.voters));
        }
        let has_key = |node| self.previous.is_some() || checkpoint.voters.contains_key(node);
        let wrong = signed.signatures.keys().find(|node| !valid.contains(node) && has_key(node));
        let what = match wrong {
            Some(node) => format!("has a wrong signature of node {node}: {}", self.changed_since()),
            None if valid.is_empty() => format!("has no signature: {}", self.changed_since()),
            None if self.is_trusted && !has_majority => self.describe_end_of_trust(checkpoint),
            None => return true,
        };
        self.is_trusted = false;
        self.add_problem(checkpoint, false, &what);
        false
    }

    fn describe_end_of_trust(&self, checkpoint: &Checkpoint) -> String {
        let previous = self.previous.unwrap_or(checkpoint);
        let mut text = format!(
            "is not signed by a majority of the voters before it: trust ends at record {}",
            previous.index
        );
        if checkpoint.incarnation != previous.incarnation {
            text.push_str(&format!(
                ". A restore or recovery began incarnation {}; if you did that, keep a new \
                 checkpoint",
                checkpoint.incarnation
            ));
        }
        text
    }

    /// Whether the chain hash that the checkpoint signs equals `link`, the hash recomputed from the
    /// records.
    fn check_link(&mut self, signed: &'a Checkpoint, is_known: bool, link: Option<&Hash>) -> bool {
        let last = *self.records.end();
        let what = match link {
            Some(link) if chain::to_text(link) == signed.link => {
                // If the caller supplied a checkpoint as a trust anchor, count this checkpoint as
                // the last good one only if it is that anchor or valid signatures lead to it from
                // the anchor. A matching hash alone proves nothing, because a forger can alter
                // records and sign a matching checkpoint with their own keys.
                if is_known || self.is_trusted || !self.has_known {
                    self.matched = Some(signed);
                }
                return true;
            }
            Some(_) if self.has_diverged && !is_known => return false,
            Some(_) => {
                self.has_diverged = true;
                format!("signs another link than the records give: {}", self.changed_since())
            }
            None if self.records.contains(&signed.index) => {
                "cannot be checked: the second chain lacks that record".to_owned()
            }
            None if is_known && signed.index > last => {
                format!("is beyond the end, which is record {last}: later records are missing")
            }
            None => return false,
        };
        self.add_problem(signed, is_known, &what);
        false
    }

    fn changed_since(&self) -> String {
        let since = match self.matched {
            Some(Checkpoint { index, time, .. }) => format!("that of record {index} at {time}"),
            None => format!("the start, record {}", self.records.start()),
        };
        format!("the history was changed between this checkpoint and {since}")
    }
}

fn valid_signers(signed: &SignedCheckpoint, keys: &PublicKeys) -> Vec<u32> {
    let is_valid = |(node, signature): &(&u32, &String)| {
        keys.get(node).is_some_and(|key| is_valid_signature(&signed.checkpoint, key, signature))
    };
    signed.signatures.iter().filter(is_valid).map(|(node, _)| *node).collect()
}
