//! The second hash chain of the history, whose links can all be recomputed even after pruning.
//!
//! The first chain ([`crate::chain`]) hashes complete records. A pruned record leaves only its
//! hash, which cannot be verified against the preceding record. The second chain hashes digests,
//! and a pruned record leaves its digest. `daemon/docs/evidence.md` specifies it for authors of
//! verifiers, so the hashed form must never change.
//!
//! This module does no I/O. The links are created when raft entries are applied, and checked when a
//! job file directory is verified.

use crate::canonical;
use crate::chain::{self, Hash};
use memchr::memmem::Finder;
use serde::{Deserialize, Serialize};
use serde_json::{Map, Value};
use std::sync::LazyLock;

/// The domain separator that is hashed into each link of the chain over record digests.
const DOMAIN: &[u8] = b"tiebeam record 2\0";

/// The fields of a job's command or result that hold output and can be erased later. If the command
/// or result has a `salt` field, the record's digest covers only a hash of these fields. Replacing
/// them by that hash therefore leaves the digest, and the hash chain over digests, unchanged.
const ERASABLE: [&str; 6] =
    ["output", "output_sha256", "result_desc", "result_output", "result_warnings", "salt"];
/// The keys of a record, besides the list `commands`, whose values have erasable fields.
const ERASABLE_SECTIONS: [&str; 2] = ["command", "result"];

/// The JSON key under which a command or result stores the hash of its erased output fields.
const SEAL: &str = "erasable";

/// The digest of a record: the SHA-256 of its JSON, after each erasable command output has been
/// replaced by its hash. `canonical` is the record's RFC 8785 JSON.
pub fn digest(canonical: &[u8]) -> Hash {
    chain::sha256(&[erased_form(canonical).as_deref().unwrap_or(canonical)])
}

/// The record without its commands' outputs, which has the same digest. Returns `None` for a record
/// that has no erasable part.
pub fn erased_form(canonical: &[u8]) -> Option<Vec<u8>> {
    if may_contain_salt(canonical) { encode_for_hashing(canonical) } else { None }
}

/// Whether the record may contain a `salt` field, which marks a command or result whose output can
/// be erased. This substring search avoids parsing the many records without one.
fn may_contain_salt(canonical: &[u8]) -> bool {
    const KEY: &[u8] = br#""salt":"#;
    static FINDER: LazyLock<Finder<'static>> = LazyLock::new(|| Finder::new(KEY));
    FINDER.find(canonical).is_some()
}

/// The bytes from which a record's digest is computed. They are the record's JSON, with the output
/// fields (`ERASABLE`) of each command and result that has a `salt` replaced by the hash of those
/// fields.
fn encode_for_hashing(canonical: &[u8]) -> Option<Vec<u8>> {
    let mut record: Value = serde_json::from_slice(canonical).ok()?;
    let fields = record.as_object_mut()?;
    if let Some(Value::Array(commands)) = fields.get_mut("commands") {
        commands.iter_mut().for_each(replace_erasable_with_digest);
    }
    for name in ERASABLE_SECTIONS {
        fields.get_mut(name).into_iter().for_each(replace_erasable_with_digest);
    }
    Some(canonical::to_vec(&record))
}

/// Whether `record` is the placeholder that remains in a job file after the whole record was
/// erased. It has only the keys `erased_by` and `job`.
pub fn is_tombstone(record: &Value) -> bool {
    record.as_object().is_some_and(|members| members.keys().eq(["erased_by", "job"]))
}

/// Whether any part of a record was erased. If so, the record's hash in the first hash chain, which
/// covers complete records, cannot be recomputed.
pub fn is_erased(record: &Value) -> bool {
    let commands = record["commands"].as_array().into_iter().flatten();
    is_tombstone(record)
        || commands
            .chain(ERASABLE_SECTIONS.map(|name| &record[name]))
            .any(|part| part.get(SEAL).is_some())
}

/// Replaces a command's output fields (`ERASABLE`) with their hash. Does nothing if the command has
/// no `salt` field, or if its output was already replaced.
fn replace_erasable_with_digest(command: &mut Value) {
    let is_sealed = |fields: &Map<String, Value>| fields.contains_key(SEAL);
    let fields = command.as_object_mut().filter(|fields| fields.contains_key("salt"));
    let Some(fields) = fields.filter(|fields| !is_sealed(fields)) else { return };
    let mut part = Map::new();
    for name in ERASABLE {
        part.extend(fields.remove(name).map(|value| (name.to_owned(), value)));
    }
    let digest = canonical::digest(&Value::Object(part));
    fields.insert(SEAL.to_owned(), Value::String(chain::to_text(&digest)));
}

/// Computes the link of a record from its digest and the previous link.
pub fn link(previous: &Hash, digest: &Hash) -> Hash {
    chain::sha256(&[DOMAIN, previous, digest])
}

/// The name of the file that holds one day's part of the hash chain over record digests, with one
/// line per record. It lies next to that day's job files.
pub const LINES_NAME: &str = "proof.jsonl";

/// One line of a day's [`LINES_NAME`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ProofLine {
    /// The record's digest.
    pub digest: String,
    /// The record's index in the history.
    pub index: u64,
    /// The chain link of the preceding record.
    pub previous: String,
}

impl ProofLine {
    /// Serializes the line, including its newline. The bytes are the same on every node.
    pub fn to_line(&self) -> String {
        // Serializing strings and a number cannot fail.
        let mut line = serde_json::to_string(self).unwrap_or_default();
        line.push('\n');
        line
    }

    /// Parses a line without its newline into index, previous link and digest. Returns `None` if
    /// the line is malformed.
    pub fn parse(line: &[u8]) -> Option<(u64, Hash, Hash)> {
        let line: ProofLine = serde_json::from_slice(line).ok()?;
        Some((line.index, chain::from_text(&line.previous)?, chain::from_text(&line.digest)?))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;
    use sha2::{Digest, Sha256};

    fn record_digest(record: &Value) -> Hash {
        digest(&canonical::to_vec(record))
    }

    /// External verifiers rely on the test vectors in `evidence.md`.
    #[test]
    fn the_vectors_of_the_manual_hold() {
        let page = concat!(env!("CARGO_MANIFEST_DIR"), "/../daemon/docs/evidence.md");
        // A packaged crate does not include the manual.
        let Ok(text) = std::fs::read_to_string(page) else { return };
        let vectors = text.split("```json\n").nth(1).and_then(|rest| rest.split("```").next());
        let vectors: Value = serde_json::from_str(vectors.expect("vectors")).unwrap();
        let text_of = |value: &Value| value.as_str().unwrap().to_owned();
        let mut previous = chain::from_text(&text_of(&vectors["previous"])).unwrap();
        let records = vectors["records"].as_array().unwrap();
        assert!(records.len() >= 5);
        for vector in records {
            let digest = record_digest(&vector["record"]);
            assert_eq!(chain::to_text(&digest), text_of(&vector["digest"]), "{vector}");
            previous = link(&previous, &digest);
            assert_eq!(chain::to_text(&previous), text_of(&vector["link"]), "{vector}");
        }
    }

    #[test]
    fn only_erasing_the_output_preserves_the_digest() {
        let command = json!({"name": "run", "node": 11, "output": "pass: x", "output_bytes": 7,
            "output_sha256": "ab", "result": "ok", "salt": "00ff"});
        let record = json!({"commands": [command], "job": "11.1"});
        let original = record_digest(&record);
        let mut erased = record.clone();
        replace_erasable_with_digest(&mut erased["commands"][0]);
        assert_eq!(erased["commands"][0].as_object().unwrap().len(), 5);
        assert_eq!(record_digest(&erased), original);
        for (field, value) in [("output", json!("pass: y")), ("salt", json!("00fe"))] {
            let mut other = record.clone();
            other["commands"][0][field] = value;
            assert_ne!(record_digest(&other), original, "{field}");
        }
        // Adding a seal next to the unerased fields must change the digest.
        let mut other = record.clone();
        other["commands"][0][SEAL] = erased["commands"][0][SEAL].clone();
        assert_ne!(record_digest(&other), original);
        let mut other = erased;
        other["commands"][0]["result"] = json!("failed");
        assert_ne!(record_digest(&other), original);
    }

    #[test]
    fn without_a_salt_the_record_itself_is_hashed() {
        for record in [
            json!({"commands": [{"output": "x"}], "job": "11.1"}),
            json!({"parameters": {"salt": "x"}, "job": "11.1"}),
            json!({"commands": "none", "salt": "x"}),
        ] {
            let expected: Hash = Sha256::digest(canonical::to_vec(&record)).into();
            assert_eq!(record_digest(&record), expected, "{record}");
        }
    }

    #[test]
    fn proof_line_round_trips() {
        let previous = [1; 32];
        let digest = [2; 32];
        let line = ProofLine {
            digest: chain::to_text(&digest),
            index: 7,
            previous: chain::to_text(&previous),
        };
        let text = line.to_line();
        assert_eq!(text.matches('\n').count(), 1);
        assert_eq!(ProofLine::parse(text.trim_end().as_bytes()), Some((7, previous, digest)));
        assert_eq!(ProofLine::parse(b"{\"index\":7}"), None);
    }
}
