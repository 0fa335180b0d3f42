//! Searches for a string in every encoding in which it could have been stored.

use base64::Engine;
use base64::engine::general_purpose::STANDARD_NO_PAD;
use serde_json::Value;
use std::collections::{BTreeMap, HashMap};
use std::path::Path;
use std::time::{Duration, Instant};
use tiebeam_tests::TestNode;

/// The magic number of a zstd frame.
const ZSTD_MAGIC: [u8; 4] = [0x28, 0xb5, 0x2f, 0xfd];
/// Size limit of a decompressed frame.
const FRAME_BYTES_MAX: usize = 64 << 20;

/// Named byte buffers to search for secrets.
#[derive(Default)]
pub(crate) struct Haystack(Vec<(String, Vec<u8>)>);

/// Returns the encodings of a string: raw, hex, and base64 at each of its three alignments.
fn encodings(text: &str) -> Vec<Vec<u8>> {
    let hex: String = text.bytes().map(|byte| format!("{byte:02x}")).collect();
    let mut forms = vec![text.as_bytes().to_vec(), hex.into_bytes()];
    for shift in 0..3 {
        let padded = [vec![0; shift], text.as_bytes().to_vec()].concat();
        let encoded = STANDARD_NO_PAD.encode(padded);
        // Trim both ends, because their encoding depends on the adjacent bytes.
        let middle = &encoded.as_bytes()[4..encoded.len() - 4];
        forms.push(middle.to_vec());
    }
    forms
}

/// Decompresses and concatenates all zstd frames in a file.
fn decompress_frames(bytes: &[u8]) -> Vec<u8> {
    let starts = bytes.windows(4).enumerate().filter(|(_, window)| *window == ZSTD_MAGIC);
    let blocks = starts.filter_map(|(at, _)| {
        let mut out = Vec::new();
        let block = zstd::stream::read::Decoder::with_buffer(&bytes[at..]).ok()?.single_frame();
        let mut block = std::io::Read::take(block, FRAME_BYTES_MAX as u64);
        // Ignore the error, so that a truncated frame yields its partial output.
        let _ = std::io::Read::read_to_end(&mut block, &mut out);
        Some(out)
    });
    blocks.flatten().collect()
}

impl Haystack {
    pub(crate) fn add(&mut self, name: &str, bytes: Vec<u8>) {
        self.0.push((name.to_owned(), bytes));
    }

    /// The daemon's own log.
    pub(crate) fn add_log(&mut self, node: &TestNode) {
        self.add("the daemon's log", std::fs::read(node.log_file()).expect("its log"));
    }

    /// Adds every file below a directory, both raw and decompressed.
    pub(crate) fn add_folder(&mut self, folder: &Path) {
        for entry in std::fs::read_dir(folder).expect("a folder") {
            let entry = entry.expect("an entry");
            let kind = entry.file_type().expect("its type");
            let path = entry.path();
            if kind.is_dir() {
                self.add_folder(&path);
            } else if kind.is_file() {
                let bytes = std::fs::read(&path).unwrap_or_default();
                let name = path.display().to_string();
                self.add(&format!("{name}, unfolded"), decompress_frames(&bytes));
                self.add(&name, bytes);
            }
        }
    }

    pub(crate) fn contains(&self, text: &str) -> bool {
        let secrets = [("it", text.to_owned())];
        let needles = Needles::new(&secrets);
        self.0.iter().any(|(_, bytes)| !needles.find(bytes).is_empty())
    }

    /// Panics if any of the secrets occurs in any encoding.
    #[track_caller]
    pub(crate) fn assert_absent(&self, secrets: &[(&'static str, String)]) {
        let needles = Needles::new(secrets);
        let mut found = Vec::new();
        for (name, bytes) in &self.0 {
            for (place, at) in needles.find(bytes) {
                let around = &bytes[at.saturating_sub(80)..bytes.len().min(at + 160)];
                let around = String::from_utf8_lossy(around);
                found.push(format!("{place} in {name} at {at}: …{around:?}…"));
            }
        }
        assert!(found.is_empty(), "{}", found.join("\n"));
    }
}

/// Length of the prefix by which candidate matches are found.
const PREFIX_LEN: usize = 8;

/// All encodings of all secrets, indexed by prefix so that each file is scanned only once.
struct Needles<'a> {
    by_head: HashMap<[u8; PREFIX_LEN], Vec<(&'a str, Vec<u8>)>>,
    first: [bool; 256],
}

impl<'a> Needles<'a> {
    fn new(secrets: &'a [(&'static str, String)]) -> Needles<'a> {
        let mut needles = Needles { by_head: HashMap::new(), first: [false; 256] };
        for (place, text) in secrets {
            assert!(text.len() >= PREFIX_LEN, "{place} is too short to be looked for");
            for form in encodings(text) {
                // Skip the base64 form of a short secret if it is too short for a meaningful match.
                let Some(head) = form.first_chunk::<PREFIX_LEN>().copied() else { continue };
                needles.first[usize::from(head[0])] = true;
                needles.by_head.entry(head).or_default().push((place, form));
            }
        }
        needles
    }

    /// Returns the description and offset of each secret found in `bytes`.
    fn find(&self, bytes: &[u8]) -> Vec<(&'a str, usize)> {
        let mut found = Vec::new();
        for (at, window) in bytes.windows(PREFIX_LEN).enumerate() {
            if !self.first[usize::from(window[0])] {
                continue;
            }
            let head: [u8; PREFIX_LEN] = window.try_into().expect("a window has this size");
            let Some(candidates) = self.by_head.get(&head) else { continue };
            let here = candidates.iter().filter(|(_, form)| bytes[at..].starts_with(form));
            found.extend(here.map(|(place, _)| (*place, at)));
        }
        found
    }
}

/// The audit records in the history of a stopped node.
pub(in super::super) fn audit_records(folder: &Path) -> Vec<Value> {
    const BEGIN: [&[u8]; 2] = [b"{\"audit\":\"", b"{\"after\":"];
    let mut hay = Haystack::default();
    hay.add_folder(&folder.join("history"));
    let mut records = BTreeMap::new();
    // The literals of a compressed block may happen to read as a record with some bytes missing.
    for (_, bytes) in hay.0.into_iter().filter(|(name, _)| name.ends_with("unfolded")) {
        for at in 0..bytes.len() {
            if !BEGIN.iter().any(|begin| bytes[at..].starts_with(begin)) {
                continue;
            }
            let mut values = serde_json::Deserializer::from_slice(&bytes[at..]).into_iter();
            let record = values.next().and_then(|value: Result<Value, _>| value.ok());
            if let Some(record) = record.filter(|record| record["audit"].is_string()) {
                records.insert(record.to_string(), record);
            }
        }
    }
    records.into_values().collect()
}

/// The arguments and environment of a process, from `/proc`.
pub(crate) struct Process {
    pub(crate) arguments: String,
    pub(crate) environment: String,
}

fn read_proc_file(pid: u32, file: &str) -> String {
    let bytes = std::fs::read(format!("/proc/{pid}/{file}")).unwrap_or_default();
    String::from_utf8_lossy(&bytes).replace('\0', " ")
}

/// Returns `pid` and all of its descendants.
fn process_tree(pid: u32) -> Vec<u32> {
    let mut all = vec![pid];
    for entry in std::fs::read_dir("/proc").expect("/proc").flatten() {
        let Ok(child) = entry.file_name().to_string_lossy().parse::<u32>() else { continue };
        let stat = read_proc_file(child, "stat");
        // The name in parentheses may contain spaces. The parent's pid is the second field after
        // it.
        let parent = stat.rsplit(") ").next().and_then(|rest| rest.split(' ').nth(1));
        if parent == Some(&pid.to_string()) {
            all.extend(process_tree(child));
        }
    }
    all
}

/// The daemon's processes, once one of them runs `program`.
pub(crate) fn processes_when_started(daemon: u32, program: &str) -> Vec<Process> {
    let until = Instant::now() + Duration::from_secs(30);
    loop {
        let found: Vec<Process> = process_tree(daemon)
            .into_iter()
            .map(|pid| Process {
                arguments: read_proc_file(pid, "cmdline"),
                environment: read_proc_file(pid, "environ"),
            })
            .collect();
        if found.iter().any(|process| process.arguments.starts_with(program)) {
            return found;
        }
        assert!(Instant::now() < until, "{program} was not started");
        std::thread::sleep(Duration::from_millis(50));
    }
}
