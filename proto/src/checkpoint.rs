//! A checkpoint makes tampering with the history evident. It holds one hash of the history's hash
//! chain over record digests ([`crate::proof`]), signed by a majority of the raft voters.
//!
//! An attacker who can write a node's history can recompute its hash chains, but cannot forge the
//! signatures of other nodes. `daemon/docs/evidence.md` specifies the signed bytes, so they must
//! never change.

use crate::canonical;
use crate::time::Time;
use serde::{Deserialize, Serialize};
use serde_json::{Map, Value, json};
use std::collections::BTreeMap;

/// The name of the event that records a checkpoint.
pub const EVENT: &str = "checkpoint";

/// The file with one line for each checkpoint, at the top of a folder of job files.
pub const LINES_NAME: &str = "checkpoints.jsonl";

/// The prefix of the signed bytes, a domain separator. A node signs TLS handshakes with the same
/// key, so the prefix keeps one kind of signature from passing as the other.
const DOMAIN: &[u8] = b"tiebeam checkpoint 1\0";

/// P-256 public keys by node id. Each is a SubjectPublicKeyInfo in DER, as hex.
pub type PublicKeys = BTreeMap<u32, String>;

/// The content of a checkpoint, which the raft voters sign.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Checkpoint {
    /// The cluster's id.
    pub cluster: String,
    /// The cluster's incarnation number, which increases with each restore or recovery.
    pub incarnation: u32,
    /// The newest record that the checkpoint covers.
    pub index: u64,
    /// The hash of record `index` in the hash chain over record digests ([`crate::proof`]), in text
    /// form.
    pub link: String,
    /// The index of the first record that the hash chain over record digests ([`crate::proof`])
    /// covers.
    pub computed_from: u64,
    /// The oldest record that the cluster retains.
    pub floor: u64,
    /// The records of read-only jobs are retained from this index on.
    pub reads_from: u64,
    /// The time at which the checkpoint was created, by the master's clock.
    pub time: Time,
    /// The keys that may sign the next checkpoint.
    pub voters: PublicKeys,
    /// Unknown JSON fields that a later daemon version added. The signatures cover these fields
    /// too, so they must be preserved.
    #[serde(flatten)]
    pub later_members: Map<String, Value>,
}

/// A checkpoint with its signatures.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct SignedCheckpoint {
    /// The content that the signatures cover.
    pub checkpoint: Checkpoint,
    /// ECDSA signatures by node id, each in DER, as hex.
    pub signatures: BTreeMap<u32, String>,
}

impl Checkpoint {
    /// The bytes that a voter signs by ECDSA with SHA-256.
    pub fn signed_bytes(&self) -> Vec<u8> {
        let mut bytes = DOMAIN.to_vec();
        canonical::write(&json!(self), &mut bytes);
        bytes
    }
}

impl SignedCheckpoint {
    /// The checkpoint in a record of the history. Returns `None` for every other record.
    pub fn from_record(canonical: &[u8]) -> Option<SignedCheckpoint> {
        memchr::memmem::find(canonical, br#""signatures":{"#)?;
        serde_json::from_slice(canonical).ok()
    }

    /// The checkpoint as one line of JSON, including its newline.
    pub fn to_line(&self) -> String {
        format!("{}\n", json!(self))
    }
}

/// Whether `count` voters are more than half of `voters`.
pub const fn is_majority(count: usize, voters: usize) -> bool {
    2 * count > voters
}
