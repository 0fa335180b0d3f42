//! Reads and removes the WAL segments of a data directory, without a session.

use crate::control_file::parse_lsn;
use crate::programs::{PostgresBinDirectory, run_and_capture};
use std::fs;
use std::path::Path;
use tiebeam_core::database_failover::WalPosition;
use tiebeam_databases::wal_archive_state::{SEGMENT_BYTES, WalSegment};

/// The place of `restart_lsn` in a slot's `state` file, which is the same from 15 to 18.
const SLOT_RESTART_OFFSET: usize = 96;

pub(crate) struct File {
    pub segment: WalSegment,
    name: String,
}

/// The whole and the partial segments, oldest first.
pub(crate) fn list(data: &Path) -> Vec<File> {
    let parse = |entry: fs::DirEntry| {
        let name = entry.file_name().into_string().ok()?;
        Some(File { segment: WalSegment::from_name(name.trim_end_matches(".partial"))?, name })
    };
    let entries = fs::read_dir(data.join("pg_wal")).into_iter().flatten().flatten();
    let mut files = Vec::from_iter(entries.filter_map(parse));
    files.sort_by_key(|file| (file.segment.number, file.segment.timeline));
    files
}

impl File {
    pub(crate) fn waits_for_archive(&self, data: &Path) -> bool {
        data.join(format!("pg_wal/archive_status/{}.ready", self.name)).exists()
    }

    /// Errors are ignored, because a checkpoint may remove or recycle the file at the same time.
    pub(crate) fn remove(&self, data: &Path) {
        let _ = fs::remove_file(data.join("pg_wal").join(&self.name));
        for mark in ["ready", "done"] {
            let _ =
                fs::remove_file(data.join(format!("pg_wal/archive_status/{}.{mark}", self.name)));
        }
    }
}

/// The first position that a slot needs after a restart. A slot that cannot be read needs all.
pub(crate) fn stored_slots_lsn(data: &Path) -> Option<u64> {
    let needed = |slot: fs::DirEntry| {
        let state = fs::read(slot.path().join("state")).unwrap_or_default();
        let bytes = state.get(SLOT_RESTART_OFFSET..).and_then(<[u8]>::first_chunk);
        bytes.map_or(1, |bytes| u64::from_ne_bytes(*bytes))
    };
    let slots = fs::read_dir(data.join("pg_replslot")).into_iter().flatten().flatten();
    slots.map(needed).filter(|lsn| *lsn != 0).min()
}

/// The position of the last valid record. A recycled segment has none.
pub(crate) fn find_end(data: &Path, programs: &PostgresBinDirectory) -> Option<WalPosition> {
    let mut files = list(data);
    files.sort_by_key(|file| file.segment.timeline);
    files.iter().rev().find_map(|File { segment, name }| {
        let mut dump = programs.command("pg_waldump");
        dump.arg("--quiet").arg(data.join("pg_wal").join(name));
        let output = run_and_capture(&mut dump, "").ok()?;
        let lsn = if output.status.success() {
            (segment.number + 1) * SEGMENT_BYTES
        } else {
            let errors = String::from_utf8_lossy(&output.stderr);
            parse_lsn(errors.split_once("error in WAL record at ")?.1.split_once(':')?.0)?
        };
        Some(WalPosition { timeline: segment.timeline, lsn })
    })
}
