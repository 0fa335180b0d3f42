//! The tar archives of backups and plug-ins.

use super::driver::{Parser, file};
use serde_json::json;
use tiebeamd::local::plugin_archive;
use tiebeamd::program::backup::archive_format::{FORMAT, STATE, VerifiedBackup};

const BLOCK_BYTES: usize = 512;
const DIGEST_OF_ABC: &str =
    "sha256:ba7816bf8f01cfea414140de5dae2223b00361a396177a9cb410ff61f20015ad";
const PLUGIN_MANIFEST: &str =
    "name: mail\nversion: a\njobs: {mail_list: {kind: read, summary: List, run: [/bin/ls]}}\n";

pub fn parsers() -> Vec<Parser> {
    // A name of over 100 bytes gets an entry of its own, with another length field.
    let long_name = format!("lib/{}", "a".repeat(100));
    let plugin = archive(&[("plugin.yaml", PLUGIN_MANIFEST), (long_name.as_str(), "")]);
    vec![
        Parser::new("backup archive", read_backup, &[backup()]),
        Parser::new("plug-in archive", read_plugin, &[plugin]),
    ]
}

fn archive(files: &[(&str, &str)]) -> Vec<u8> {
    let mut builder = tar::Builder::new(Vec::new());
    for (name, content) in files {
        let mut header = tar::Header::new_gnu();
        header.set_size(content.len() as u64);
        header.set_mode(0o644);
        builder.append_data(&mut header, name, content.as_bytes()).unwrap();
    }
    builder.into_inner().unwrap()
}

fn backup() -> Vec<u8> {
    let segment = "history/00000000000000000001.seg";
    let parts =
        [STATE, segment].map(|name| json!({"name": name, "bytes": 3, "sha256": DIGEST_OF_ABC}));
    let manifest = json!({
        "format": FORMAT, "made": "2026-03-04T05:06:07.000008Z", "version": "0.1.0",
        "cluster_id": "c", "cluster": "lab", "incarnation": 1, "node": 11, "index": 9,
        "revision": 2, "root": "r", "chain_index": 5, "chain_head": "h", "segments_to": 5,
        "segments_head": "h", "keys": false, "parts": parts,
    });
    archive(&[(STATE, "abc"), (segment, "abc"), ("manifest.json", manifest.to_string().as_str())])
}

/// Without this, a mutated header would be refused before its name and size are used.
fn with_valid_checksums(input: &[u8]) -> Vec<u8> {
    let mut bytes = input.to_vec();
    for block in bytes.chunks_exact_mut(BLOCK_BYTES) {
        let mut header = tar::Header::from_byte_slice(block).clone();
        if header.as_gnu().is_some() {
            header.set_cksum();
            block.copy_from_slice(header.as_bytes());
        }
    }
    bytes
}

fn read_backup(input: &[u8]) -> bool {
    let path = file("backup.tar", &with_valid_checksums(input));
    let Ok(backup) = VerifiedBackup::open(path) else { return false };
    assert_eq!(backup.read_entry(STATE).unwrap(), Some(b"abc".to_vec()));
    true
}

fn read_plugin(input: &[u8]) -> bool {
    plugin_archive::read_manifest(with_valid_checksums(input).as_slice()).is_ok()
}
