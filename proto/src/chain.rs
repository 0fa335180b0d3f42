//! The hash chain of the history, which links each record to the one before it.
//!
//! `this = SHA-256("tiebeam record 1\0" ‖ previous ‖ canonical)`, with `previous` as 32 raw bytes
//! and `canonical` as RFC 8785 JSON of the record without its link. The first record's `previous`
//! is [`GENESIS`]. This module does no I/O. The state machine uses it to create links when it
//! applies raft entries. The history store and offline verification use it to check them.

use crate::record::ChainLink;
use serde::{Deserialize, Serialize};

/// A SHA-256 as raw bytes.
pub type Hash = [u8; 32];

/// The hash before the first record.
pub const GENESIS: Hash = [0; 32];

/// Domain separator for record hashes. The number is the version of the chain's format.
const DOMAIN: &[u8] = b"tiebeam record 1\0";

/// The prefix of a hash's text form.
const PREFIX: &str = "sha256:";

/// The hash of a record that follows `previous`.
pub fn hash(previous: &Hash, canonical: &[u8]) -> Hash {
    sha256(&[DOMAIN, previous, canonical])
}

/// The SHA-256 of these parts in a row, for what every change hashes. On a processor without SHA
/// instructions, ring's vector code is much faster than the crate sha2.
pub fn sha256(parts: &[&[u8]]) -> Hash {
    let mut context = ring::digest::Context::new(&ring::digest::SHA256);
    parts.iter().for_each(|part| context.update(part));
    let mut hash = Hash::default();
    hash.copy_from_slice(context.finish().as_ref());
    hash
}

/// The text form, `sha256:` and 64 lower-case hex digits.
pub fn to_text(hash: &Hash) -> String {
    const DIGITS: &[u8; 16] = b"0123456789abcdef";
    let digits = hash.map(|byte| [DIGITS[usize::from(byte >> 4)], DIGITS[usize::from(byte & 15)]]);
    [PREFIX, std::str::from_utf8(digits.as_flattened()).unwrap_or_default()].concat()
}

/// Parses the string form of a hash. Returns `None` unless the input is in exactly that form.
pub fn from_text(text: &str) -> Option<Hash> {
    let digits = text.strip_prefix(PREFIX)?.as_bytes();
    if digits.len() != 64 {
        return None;
    }
    let mut hash = GENESIS;
    for (byte, pair) in hash.iter_mut().zip(digits.chunks_exact(2)) {
        *byte = parse_hex_digit(pair[0])? << 4 | parse_hex_digit(pair[1])?;
    }
    Some(hash)
}

fn parse_hex_digit(digit: u8) -> Option<u8> {
    match digit {
        b'0'..=b'9' => Some(digit - b'0'),
        b'a'..=b'f' => Some(digit - b'a' + 10),
        _ => None,
    }
}

/// The head of a chain: the newest record's number and hash.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Head {
    /// The newest record's number; 0 while there is none.
    pub index: u64,
    /// The newest record's hash, or [`GENESIS`] if there is no record.
    pub hash: Hash,
}

impl Head {
    /// The head of a chain without records.
    pub const EMPTY: Head = Head { index: 0, hash: GENESIS };

    /// Links the next record to this head, and advances the head to that record.
    pub fn extend(&mut self, canonical: &[u8]) -> ChainLink {
        let this = hash(&self.hash, canonical);
        let link = ChainLink {
            index: self.index + 1,
            previous: to_text(&self.hash),
            this: to_text(&this),
        };
        *self = Head { index: link.index, hash: this };
        link
    }
}

/// Whether `link.this` is the hash of `canonical` chained to `link.previous`.
pub fn holds(link: &ChainLink, canonical: &[u8]) -> bool {
    let claimed = from_text(&link.previous).zip(from_text(&link.this));
    claimed.is_some_and(|(previous, this)| hash(&previous, canonical) == this)
}

/// The name of the file that holds a day's chain lines, next to its job files.
pub const LINES_NAME: &str = "chain.jsonl";

/// One line of a day's [`LINES_NAME`] file. Every archived record has a line, whether or not it has
/// a job file.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct ChainLine {
    /// The record's number.
    pub index: u64,
    /// The type of the record. For a job it is `read`, `modify` or `act` (an action on nodes or
    /// devices). Otherwise it is `addendum`, `audit`, `tree` (a full copy of the configuration) or
    /// `unknown`.
    pub kind: String,
    /// The job id, for a job record or an addendum.
    pub job: Option<String>,
    /// The hash of the preceding record.
    pub previous: String,
    /// The hash of this record.
    pub this: String,
}

impl ChainLine {
    /// Serializes the line, including its newline. The bytes are the same on every node.
    pub fn to_line(&self) -> String {
        // Serializing strings and a number cannot fail.
        let mut line = serde_json::to_string(self).unwrap_or_default();
        line.push('\n');
        line
    }

    /// Parses a line without its newline. Returns `None` if the line is malformed.
    pub fn parse(line: &[u8]) -> Option<ChainLine> {
        serde_json::from_slice(line).ok()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use sha2::{Digest, Sha256};

    #[test]
    fn a_hash_covers_the_one_before_it_and_the_record() {
        let mut input = b"tiebeam record 1\0".to_vec();
        input.extend_from_slice(&[0; 32]);
        input.extend_from_slice(b"{}");
        let expected: Hash = Sha256::digest(&input).into();
        assert_eq!(hash(&GENESIS, b"{}"), expected);
    }

    #[test]
    fn links_follow_each_other_and_bind_their_bytes() {
        let mut head = Head::EMPTY;
        let first = head.extend(b"{\"a\":1}");
        let second = head.extend(b"{\"a\":2}");
        assert_eq!((first.index, second.index), (1, 2));
        assert_eq!(second.previous, first.this);
        assert_eq!(first.previous, format!("sha256:{}", "0".repeat(64)));
        assert!(holds(&second, b"{\"a\":2}") && !holds(&second, b"{\"a\":3}"));
    }

    #[test]
    fn only_the_exact_text_form_is_a_hash() {
        let text = to_text(&hash(&GENESIS, b"x"));
        assert_eq!(from_text(&text).map(|hash| to_text(&hash)), Some(text.clone()));
        for wrong in [&text[..70], &text[7..], &text.to_uppercase(), "", "sha256:é"] {
            assert_eq!(from_text(wrong), None, "{wrong}");
        }
    }

    #[test]
    fn chain_line_round_trips_as_one_line() {
        let line = ChainLine {
            index: 7,
            kind: "audit".into(),
            job: None,
            previous: to_text(&GENESIS),
            this: to_text(&hash(&GENESIS, b"\n")),
        };
        let text = line.to_line();
        assert_eq!(text.matches('\n').count(), 1);
        assert_eq!(ChainLine::parse(text.trim_end().as_bytes()), Some(line));
        assert_eq!(ChainLine::parse(b"{\"index\":7}"), None);
    }
}
