//! Captures a command's output. Bytes up to a limit are stored and hashed. Of the bytes beyond the
//! limit only the count and the last 32 KiB are saved, for the excerpt.
//!
//! This module writes the output file, redacts secrets before any of their bytes reach a file, and
//! builds the excerpt for the job's record. The shim (the command's supervisor process) writes the
//! output, and the daemon reads it. A full disk stops the capture but not the command.

use sha2::{Digest, Sha256};
use std::{
    collections::VecDeque,
    fs::{File, OpenOptions},
    io::{self, Read, Seek, SeekFrom, Write},
    os::unix::fs::OpenOptionsExt,
    path::{Path, PathBuf},
};
use tiebeam_proto::phrases::BYTES_NOT_SHOWN;
use zeroize::Zeroizing;

/// An excerpt shows this many bytes from the start of the output, and as many from its end.
pub const EXCERPT_BYTES: usize = 32 << 10;
/// The replacement for a secret in an output.
const REDACTED: &[u8] = b"[secret]";
/// The minimum length of a secret that is redacted. A shorter one would match in almost any output.
const SECRET_BYTES_MIN: usize = 4;
/// The minimum length at which a single line of a secret is redacted on its own. A secret input may
/// be a script, whose short lines would match ordinary output.
const LINE_BYTES_MIN: usize = 8;
/// The size of the pieces in which a long secret is matched. A secret is split if it has at least
/// twice this size. Splitting keeps the buffer small, and keeps the cost per output byte about the
/// same for a 4 MiB secret as for a password.
const PIECE_BYTES: usize = 4 << 10;
/// The size, in bits, of an index into the prefix filter, a table that tells whether a secret may
/// start with four given bytes. The table must stay sparse even for a 1 MiB key file, whose 14,000
/// lines each count as a secret.
const PREFIX_HASH_BITS: u32 = 18;

/// Replaces secrets in a byte stream, including secrets that span several chunks.
pub(crate) struct Redactor {
    /// Sorted, so that secrets with a common prefix are adjacent.
    secrets: Vec<Zeroizing<Vec<u8>>>,
    /// For each secret, the index of the longest other secret that is a prefix of it.
    longest_prefix: Vec<Option<usize>>,
    /// A table indexed by the hash of four bytes. An entry is true if some secret may start with
    /// those bytes. The table rules out most positions in the output without a search.
    prefix_filter: Vec<bool>,
    held: Zeroizing<Vec<u8>>,
    /// The number of upcoming bytes to skip, because they belong to a secret that was already
    /// replaced.
    replaced: usize,
}

impl Redactor {
    /// Creates a redactor that treats `values` and `input` as secrets. Each secret is replaced
    /// where it appears in full. A line of a secret is also replaced on its own if it is a single
    /// word of at least 8 bytes, such as a password or a line of a key. Other lines are not
    /// redacted, because they may be a script or a filter's input. Overlapping secrets are replaced
    /// together.
    pub fn new(values: Vec<String>, input: &[u8]) -> Redactor {
        let values: Vec<_> =
            values.into_iter().map(|value| Zeroizing::new(value.into_bytes())).collect();
        let texts = values.iter().map(|value| value.as_slice()).chain([input]);
        let texts: Vec<&[u8]> = texts.map(<[u8]>::trim_ascii).collect();
        let lines = texts.iter().flat_map(|text| text.split(|byte| *byte == b'\n'));
        let lines = lines.map(<[u8]>::trim_ascii);
        let words = lines.filter(|line| {
            line.len() >= LINE_BYTES_MIN && !line.iter().any(u8::is_ascii_whitespace)
        });
        let mut secrets: Vec<_> = texts
            .iter()
            .copied()
            .chain(words)
            .filter(|secret| secret.len() >= SECRET_BYTES_MIN)
            .flat_map(split_secret)
            .map(|piece| Zeroizing::new(piece.to_vec()))
            .collect();
        secrets.sort_unstable_by(|one, other| one.as_slice().cmp(other.as_slice()));
        secrets.dedup();
        let mut prefix_filter = vec![false; 1 << PREFIX_HASH_BITS];
        for four in secrets.iter().filter_map(|secret| secret.first_chunk::<4>()) {
            prefix_filter[prefix_filter_slot(*four)] = true;
        }
        let longest_prefix = longest_prefix_secret_indexes(&secrets);
        Redactor { secrets, longest_prefix, prefix_filter, held: Zeroizing::default(), replaced: 0 }
    }

    /// Redacts the next chunk and returns the bytes that are safe to emit. A possible start of a
    /// secret is buffered until more input arrives.
    pub fn redact(&mut self, bytes: &[u8]) -> Vec<u8> {
        if self.secrets.is_empty() {
            return bytes.to_vec();
        }
        self.held.extend_from_slice(bytes);
        self.redact_buffered(false)
    }

    /// Ends the stream and returns the remaining buffered bytes, redacted.
    pub fn finish(&mut self) -> Vec<u8> {
        self.redact_buffered(true)
    }

    fn redact_buffered(&mut self, last: bool) -> Vec<u8> {
        let mut out = Vec::with_capacity(self.held.len());
        let mut rest = self.held.as_slice();
        while let Some((&first, behind)) = rest.split_first() {
            let may_begin = rest
                .first_chunk::<4>()
                .is_none_or(|four| self.prefix_filter[prefix_filter_slot(*four)]);
            let found = if may_begin { self.longest_secret_match(rest, last) } else { Some(0) };
            let Some(secret_bytes) = found else { break };
            if self.replaced == 0 && secret_bytes > 0 {
                out.extend_from_slice(REDACTED);
            }
            // Extend the redacted range if needed, because a secret that begins inside another
            // secret may end after that secret.
            self.replaced = self.replaced.max(secret_bytes);
            match self.replaced.checked_sub(1) {
                Some(left) => self.replaced = left,
                None => out.push(first),
            }
            rest = behind;
        }
        let held = Zeroizing::new(rest.to_vec());
        self.held = held;
        out
    }

    /// Length of the longest secret that `bytes` starts with, or 0 if there is none. Returns `None`
    /// if more input could complete a longer secret, unless `last` is set.
    fn longest_secret_match(&self, bytes: &[u8], last: bool) -> Option<usize> {
        let behind = self.secrets.partition_point(|secret| secret.as_slice() <= bytes);
        // Wait for more input if a longer secret starts with `bytes`. The secrets are sorted, so it
        // is enough to check the first secret that sorts after `bytes`.
        if !last && self.secrets.get(behind).is_some_and(|secret| secret.starts_with(bytes)) {
            return None;
        }
        // Any secret that is a prefix of `bytes` is either the one sorted just before `bytes`, or a
        // prefix of that one.
        let mut found = behind.checked_sub(1);
        while let Some(at) = found.filter(|at| !bytes.starts_with(&self.secrets[*at])) {
            found = self.longest_prefix[at];
        }
        Some(found.map_or(0, |at| self.secrets[at].len()))
    }
}

/// For each of the sorted secrets, the index of the longest other secret that is a prefix of it.
fn longest_prefix_secret_indexes(secrets: &[Zeroizing<Vec<u8>>]) -> Vec<Option<usize>> {
    let mut prefixes: Vec<Option<usize>> = Vec::with_capacity(secrets.len());
    for (at, secret) in secrets.iter().enumerate() {
        let mut before = at.checked_sub(1);
        while let Some(other) = before.filter(|other| !secret.starts_with(&secrets[*other])) {
            before = prefixes[other];
        }
        prefixes.push(before);
    }
    prefixes
}

/// Hashes the first four bytes of a secret to an index into `prefix_filter`. Different prefixes may
/// get the same index.
fn prefix_filter_slot(four: [u8; 4]) -> usize {
    // Take the upper bits of the product, which depend on all four bytes.
    (u32::from_le_bytes(four).wrapping_mul(0x9e37_79b1) >> (32 - PREFIX_HASH_BITS)) as usize
}

/// Splits a long secret into pieces of about equal size. `secret` must not be empty.
fn split_secret(secret: &[u8]) -> std::slice::Chunks<'_, u8> {
    let count = (secret.len() / PIECE_BYTES).max(1);
    secret.chunks(secret.len().div_ceil(count))
}

/// Writes one command's output to its file.
pub(crate) struct OutputWriter {
    file: File,
    end_path: PathBuf,
    redactor: Redactor,
    digest: Sha256,
    /// The configured maximum size of the output file. `limit` is the effective maximum, which is
    /// lowered when the disk is full.
    configured_limit: u64,
    limit: u64,
    stored_bytes: u64,
    total: u64,
    tail: VecDeque<u8>,
    write_error: Option<String>,
}

pub(crate) struct OutputSummary {
    pub output_bytes: u64,
    pub kept_bytes: u64,
    pub sha256: Option<String>,
    pub write_error: Option<String>,
}

impl OutputWriter {
    /// Creates an output file of at most `limit` bytes. The tail of any further output goes to
    /// `end_path`.
    pub fn create(
        path: &Path,
        end_path: PathBuf,
        limit: u64,
        redactor: Redactor,
    ) -> io::Result<OutputWriter> {
        let file =
            OpenOptions::new().write(true).create(true).truncate(true).mode(0o600).open(path)?;
        Ok(OutputWriter {
            file,
            end_path,
            redactor,
            digest: Sha256::new(),
            configured_limit: limit,
            limit,
            stored_bytes: 0,
            total: 0,
            tail: VecDeque::new(),
            write_error: None,
        })
    }

    /// Redacts and stores the next chunk of the program's output.
    pub fn write(&mut self, bytes: &[u8]) {
        let redacted = self.redactor.redact(bytes);
        self.store_up_to_limit(&redacted);
    }

    fn store_up_to_limit(&mut self, bytes: &[u8]) {
        self.total += bytes.len() as u64;
        let room = usize::try_from(self.limit - self.stored_bytes).unwrap_or(usize::MAX);
        let (within, beyond) = bytes.split_at(room.min(bytes.len()));
        match self.file.write_all(within) {
            Ok(()) => {
                self.stored_bytes += within.len() as u64;
                self.digest.update(within);
            }
            Err(error) => {
                // Drop the partly written chunk, so that the digest covers exactly `stored_bytes`.
                let _ = self.file.set_len(self.stored_bytes);
                self.limit = self.stored_bytes;
                self.write_error.get_or_insert(format!("the output could not be kept: {error}"));
                self.buffer_tail(within);
            }
        }
        self.buffer_tail(beyond);
    }

    /// Keeps the last bytes of the output that exceeds the storage limit, for the excerpt in the
    /// job's history record. Nothing is kept if the configured limit is smaller than an excerpt (64
    /// KiB).
    fn buffer_tail(&mut self, bytes: &[u8]) {
        if self.configured_limit < 2 * EXCERPT_BYTES as u64 {
            return;
        }
        let last = bytes.get(bytes.len().saturating_sub(EXCERPT_BYTES)..).unwrap_or_default();
        let excess = (self.tail.len() + last.len()).saturating_sub(EXCERPT_BYTES);
        self.tail.drain(..excess);
        self.tail.extend(last);
    }

    /// Writes the remaining buffered bytes, syncs the output file, and returns its sizes and
    /// digest.
    pub fn finish(mut self) -> OutputSummary {
        let held = self.redactor.finish();
        self.store_up_to_limit(&held);
        let written = if self.tail.is_empty() { Ok(()) } else { self.write_tail() };
        if let Err(error) = written.and_then(|()| self.file.sync_all()) {
            self.write_error.get_or_insert(format!("the output could not be kept: {error}"));
        }
        OutputSummary {
            output_bytes: self.total,
            kept_bytes: self.stored_bytes,
            sha256: (self.stored_bytes > 0).then(|| hex(&self.digest.finalize())),
            write_error: self.write_error,
        }
    }

    fn write_tail(&mut self) -> io::Result<()> {
        let mut file = OpenOptions::new()
            .write(true)
            .create(true)
            .truncate(true)
            .mode(0o600)
            .open(&self.end_path)?;
        file.write_all(self.tail.make_contiguous())?;
        file.sync_all()
    }
}

/// Bytes as lower-case hex.
pub(crate) fn hex(bytes: &[u8]) -> String {
    bytes.iter().map(|byte| format!("{byte:02x}")).collect()
}

/// Builds the output excerpt for a record. Up to 64 KiB it is the full output. Otherwise it has
/// both ends and the number of omitted bytes. The flag is true if anything was omitted.
pub(crate) fn read_excerpt(
    output: &Path,
    output_end: &Path,
    kept: u64,
    total: u64,
) -> io::Result<(String, bool)> {
    let mut last = match kept == total {
        true => Vec::new(),
        false => read_file_range(output_end, 0, EXCERPT_BYTES)?,
    };
    // `kept` bytes from the start of the output are stored, and `last` holds the output's end. If
    // the two do not add up to `total`, bytes between them were dropped because the output was too
    // long or the disk was full.
    let is_contiguous = kept + last.len() as u64 == total;
    if is_contiguous && total <= 2 * EXCERPT_BYTES as u64 {
        let mut complete = read_file_range(output, 0, 2 * EXCERPT_BYTES)?;
        complete.append(&mut last);
        return Ok(truncate_text(
            &String::from_utf8_lossy(&complete),
            2 * EXCERPT_BYTES,
            KeepSide::First,
        ));
    }
    let first = read_file_range(output, 0, EXCERPT_BYTES)?;
    if is_contiguous {
        // `last` holds only the bytes beyond the storage limit. Fill the rest of the excerpt's tail
        // from the end of the output file.
        let room = EXCERPT_BYTES - last.len();
        let kept_last = read_file_range(output, total - EXCERPT_BYTES as u64, room)?;
        last = [kept_last, last].concat();
    }
    let between = total.saturating_sub((first.len() + last.len()) as u64);
    let (first, _) =
        truncate_text(&String::from_utf8_lossy(&first), EXCERPT_BYTES, KeepSide::First);
    let (last, _) = truncate_text(&String::from_utf8_lossy(&last), EXCERPT_BYTES, KeepSide::Last);
    Ok((format!("{first}\n[{between}{BYTES_NOT_SHOWN}\n{last}"), true))
}

/// Selects whether truncation keeps the beginning or the end of a string.
#[derive(Clone, Copy)]
enum KeepSide {
    First,
    Last,
}

/// Truncates a string to at most `bytes` bytes. Output that was read within a size limit can exceed
/// it after `String::from_utf8_lossy`, which replaces an invalid byte with a three-byte character.
fn truncate_text(text: &str, bytes: usize, side: KeepSide) -> (String, bool) {
    let part = match side {
        KeepSide::First => text.get(..text.floor_char_boundary(bytes)),
        KeepSide::Last => text.get(text.ceil_char_boundary(text.len().saturating_sub(bytes))..),
    };
    (part.unwrap_or_default().to_owned(), text.len() > bytes)
}

/// Reads at most `bytes` bytes of a file, starting at `offset`. A missing file reads as empty.
pub(crate) fn read_file_range(path: &Path, offset: u64, bytes: usize) -> io::Result<Vec<u8>> {
    let mut file = match File::open(path) {
        Ok(file) => file,
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(Vec::new()),
        Err(error) => return Err(error),
    };
    file.seek(SeekFrom::Start(offset))?;
    let mut part = Vec::new();
    file.take(bytes as u64).read_to_end(&mut part)?;
    Ok(part)
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    fn redact_secrets(secrets: &[&str], text: &str, size: usize) -> String {
        let secrets = secrets.iter().map(ToString::to_string).collect();
        redact_in_chunks(Redactor::new(secrets, b""), text, size)
    }

    fn redact_in_chunks(mut redactor: Redactor, text: &str, size: usize) -> String {
        let mut out = Vec::new();
        for piece in text.as_bytes().chunks(size) {
            out.extend(redactor.redact(piece));
        }
        out.extend(redactor.finish());
        String::from_utf8(out).unwrap()
    }

    #[test]
    fn a_secret_is_withheld_however_it_arrives() {
        let text = "a hunter2 b hunhunter2hunter22 hunter";
        for size in 1..=text.len() {
            let out = redact_secrets(&["hunter2", "hunter22", "abc"], text, size);
            assert_eq!(out, "a [secret] b hun[secret][secret] hunter", "pieces of {size}");
        }
        assert_eq!(redact_secrets(&[], text, 5), text);
        let out = redact_secrets(&["aaaa", "aaaabcde"], "aaaabcz aaaabcde aaa", 3);
        assert_eq!(out, "[secret]bcz [secret] aaa");
        let out = redact_secrets(&["user:abc123", "123xyz"], "user:abc123xyz, 123xyz", 3);
        assert_eq!(out, "[secret], [secret]", "nothing is left of one that overlaps another");
    }

    proptest! {
        #![proptest_config(tiebeam_testkit::proptest_config(1))]
        #[test]
        fn exactly_what_lies_in_a_secret_is_replaced(
            secrets in proptest::collection::vec("[ab]{4,7}", 1..6),
            text in "[ab]{0,40}",
            size in 1..9_usize
        ) {
            let is_in_one = |at: usize| secrets.iter().any(|secret| {
                let first = (at + 1).saturating_sub(secret.len());
                (first..=at).any(|from| text[from..].starts_with(secret.as_str()))
            });
            let others = text.char_indices().filter(|(at, _)| !is_in_one(*at));
            let others: String = others.map(|(_, letter)| letter).collect();
            let out = redact_in_chunks(Redactor::new(secrets, b""), &text, size);
            prop_assert_eq!(out.replace("[secret]", ""), others);
        }
    }

    #[test]
    fn an_input_that_is_printed_is_withheld() {
        let printed = |input: &str, text: &str, size| {
            redact_in_chunks(Redactor::new(Vec::new(), input.as_bytes()), text, size)
        };
        for size in [1, 7, 100] {
            let one = printed("my pass phrase\n", "got 'my pass phrase', my pass", size);
            assert_eq!(one, "got '[secret]', my pass");
            // Each line of a key is redacted, however the output is chunked. The BEGIN and END
            // lines are not secret.
            let key = "-----BEGIN KEY-----\nMIIEvQIBAD\r\nkqhkiG9w0B\nAA==\n-----END KEY-----\n";
            assert_eq!(printed(key, &format!("<{key}>"), size), "<[secret]\n>");
            let part = printed(key, "-----BEGIN KEY-----\nkqhkiG9w0B,MIIEvQIBAD", size);
            assert_eq!(part, "-----BEGIN KEY-----\n[secret],[secret]");
            // The same key in a variable, printed by a shell without its line breaks.
            let part = redact_secrets(&[key], "KEY----- MIIEvQIBAD kqhkiG9w0B", size);
            assert_eq!(part, "KEY----- [secret] [secret]");
            // A script's output is not redacted just because it matches a line of the script.
            let script = "set -e\nif true; then\necho done\nfi\n";
            assert_eq!(printed(script, "done, set -e\n", size), "done, set -e\n");
        }
    }

    #[test]
    fn an_input_of_any_size_is_withheld_and_little_is_held_back() {
        let input: String = (0..90_000).map(|number| format!("row {number}\n")).collect();
        let mut redactor = Redactor::new(Vec::new(), input.as_bytes());
        let mut out = Vec::new();
        for piece in input.as_bytes().chunks(1000) {
            out.extend(redactor.redact(piece));
            assert!(redactor.held.len() < 2 * PIECE_BYTES);
        }
        out.extend(redactor.finish());
        let out = String::from_utf8(out).unwrap();
        assert_eq!(out.replace("[secret]", ""), "\n");
        // Without its first line the input does not match as a whole, but most of its pieces do.
        let most = redact_in_chunks(redactor, &input["row 0\n".len()..], 1000);
        assert!(most.len() < 3 * PIECE_BYTES && most.starts_with("row 1\n"), "{}", most.len());
    }

    #[test]
    fn the_limit_keeps_the_beginning_and_the_very_end() {
        let folder = std::env::temp_dir().join(format!("tiebeam-capture-{}", std::process::id()));
        std::fs::create_dir_all(&folder).unwrap();
        let path = folder.join("output");
        let end = folder.join("output.end");
        let redactor = Redactor::new(Vec::new(), b"");
        let limit = 2 * EXCERPT_BYTES as u64;
        let mut capture = OutputWriter::create(&path, end.clone(), limit, redactor).unwrap();
        capture.write(b"0123456");
        capture.write(&vec![b'x'; 200_000]);
        capture.write(b"the end");
        let captured = capture.finish();
        assert_eq!((captured.output_bytes, captured.kept_bytes), (200_014, limit));
        let kept = [b"0123456".to_vec(), vec![b'x'; 65_529]].concat();
        assert_eq!(captured.sha256, Some(hex(&Sha256::digest(kept))));
        let (text, truncated) = read_excerpt(&path, &end, limit, 200_014).unwrap();
        assert!(truncated && text.starts_with("0123456xxx"));
        assert!(text.contains("\n[134478 bytes not shown]\n") && text.ends_with("xthe end"));
        std::fs::remove_dir_all(&folder).unwrap();
    }

    #[test]
    fn a_small_limit_keeps_nothing_else() {
        let folder = std::env::temp_dir().join(format!("tiebeam-small-{}", std::process::id()));
        std::fs::create_dir_all(&folder).unwrap();
        let path = folder.join("output");
        let end = folder.join("output.end");
        for (limit, shown) in [(0, "\n[13 bytes not shown]\n"), (5, "custo\n[8 bytes not shown]\n")]
        {
            let redactor = Redactor::new(Vec::new(), b"");
            let mut capture = OutputWriter::create(&path, end.clone(), limit, redactor).unwrap();
            capture.write(b"customer list");
            let captured = capture.finish();
            assert_eq!(captured.kept_bytes, limit);
            assert!(!end.exists(), "{limit}");
            let text =
                read_excerpt(&path, &end, captured.kept_bytes, captured.output_bytes).unwrap();
            assert_eq!(text, (shown.to_owned(), true));
        }
        std::fs::remove_dir_all(&folder).unwrap();
    }

    #[test]
    fn tail_just_beyond_the_limit_joins_stored_output() {
        let folder = std::env::temp_dir().join(format!("tiebeam-joined-{}", std::process::id()));
        std::fs::create_dir_all(&folder).unwrap();
        let path = folder.join("output");
        let end = folder.join("output.end");
        let shown = |limit: u64, text: &str| {
            let redactor = Redactor::new(Vec::new(), b"");
            let mut capture = OutputWriter::create(&path, end.clone(), limit, redactor).unwrap();
            capture.write(text.as_bytes());
            let captured = capture.finish();
            assert_eq!(captured.kept_bytes, limit);
            read_excerpt(&path, &end, captured.kept_bytes, captured.output_bytes).unwrap()
        };
        let long = format!("{}the end", "x".repeat(100_000));
        let (text, truncated) = shown(100_005, &long);
        let last = &long[long.len() - EXCERPT_BYTES..];
        assert!(truncated && text.ends_with(&format!(" bytes not shown]\n{last}")));
        std::fs::remove_dir_all(&folder).unwrap();
    }

    #[test]
    fn invalid_utf8_does_not_exceed_the_excerpt_limit() {
        let folder = std::env::temp_dir().join(format!("tiebeam-excerpt-{}", std::process::id()));
        std::fs::create_dir_all(&folder).unwrap();
        let path = folder.join("output");
        std::fs::write(&path, vec![0xff; 60_000]).unwrap();
        let (text, truncated) = read_excerpt(&path, Path::new("/none"), 60_000, 60_000).unwrap();
        assert!(truncated && text.len() <= 2 * EXCERPT_BYTES);
        std::fs::write(&path, vec![b'y'; 200_000]).unwrap();
        let (text, truncated) = read_excerpt(&path, Path::new("/none"), 200_000, 200_000).unwrap();
        assert!(truncated && text.contains(&format!("[{} bytes", 200_000 - 2 * EXCERPT_BYTES)));
        std::fs::remove_dir_all(&folder).unwrap();
    }
}
