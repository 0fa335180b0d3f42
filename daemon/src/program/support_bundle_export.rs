//! `tiebeamd export`: writes the history of a stopped node as a support bundle.
//!
//! The command is meant for a cluster in which no node starts, so it exports whatever is still
//! readable. If the raft log is damaged, the command uses only the newest snapshot and the
//! history's segment files.

use super::offline_state::{self, OfflineRaftStorage, OfflineStateLoadError};
use crate::engine::support_bundle_header::support_bundle_header;
use std::io::{self, Write};
use std::ops::ControlFlow;
use std::path::Path;
use tiebeam_history::bundle::BundleCheckpointSelector;
use tiebeam_history::export_line::{HistoryExportLineOptions, write_pruned};
use tiebeam_proto::checkpoint::SignedCheckpoint;
use tiebeam_proto::report;
use tiebeamd_store::history::offline_reader::OfflineHistoryReader;
use tiebeamd_store::history::{FullOrPrunedRecord, HistoryError};

#[derive(Debug, thiserror::Error)]
pub enum OfflineHistoryExportError {
    #[error("the node's state cannot be read")]
    State(#[from] OfflineStateLoadError),
    #[error("the history cannot be read")]
    History(#[from] HistoryError),
    #[error("the bundle cannot be written")]
    Output(#[from] io::Error),
    #[error("records {0} are not on this node: the file has all others, but does not verify")]
    Missing(String),
}

/// Writes history records to a support bundle, one per line and in order. Also collects the signed
/// checkpoints for the bundle's last line, and the ranges of missing records, which make the export
/// end with an error.
struct SupportBundleWriter<W> {
    out: W,
    format: HistoryExportLineOptions,
    next: u64,
    missing: Vec<String>,
    checkpoints: Vec<SignedCheckpoint>,
}

impl<W: Write> SupportBundleWriter<W> {
    fn write(&mut self, index: u64, record: FullOrPrunedRecord<'_>) -> io::Result<()> {
        let canonical = record.canonical_json();
        let mut line = String::new();
        match record {
            _ if index < self.next => return Ok(()),
            FullOrPrunedRecord::Full(json) => self.format.write_record(&mut line, index, json),
            FullOrPrunedRecord::Pruned(Some(digest)) => write_pruned(&mut line, index, &digest),
            FullOrPrunedRecord::Pruned(None) => return Ok(()),
        }
        self.checkpoints.extend(canonical.and_then(SignedCheckpoint::from_record));
        self.skip_to(index);
        self.next = index + 1;
        self.out.write_all(line.as_bytes())
    }

    fn skip_to(&mut self, index: u64) {
        if index > self.next {
            self.missing.push(format!("{} to {}", self.next, index - 1));
        }
    }
}

/// Writes the bundle of the node in `data` to `out`.
///
/// # Errors
/// Nothing can be read, `out` cannot be written, or some records are missing.
pub fn export_bundle(
    data: &Path,
    has_outputs: bool,
    mut out: impl Write,
) -> Result<(), OfflineHistoryExportError> {
    let from_log = OfflineRaftStorage::read(data)
        .and_then(|storage| storage.replay_to(storage.known_commit_index()));
    let replayed = from_log.or_else(|error| {
        eprintln!("tiebeamd: the log is left out: {}", report::chain(&error));
        offline_state::newest_snapshot_state(data)
    })?;
    let stored = OfflineHistoryReader::open(&data.join("history"))?;
    stored.errors.iter().for_each(|error| eprintln!("tiebeamd: {}", report::chain(error)));
    let mut header = support_bundle_header(&replayed.state);
    header.to = header.to.max(stored.last_index());
    out.write_all(header.to_line().as_bytes())?;

    let format = HistoryExportLineOptions { has_digests: true, has_outputs };
    let mut writer = SupportBundleWriter {
        out,
        format,
        next: header.from,
        missing: Vec::new(),
        checkpoints: Vec::new(),
    };
    let mut written = Ok(());
    // Merge in the records that the raft log replay produced. The history's segment files may lack
    // records that are newer than the last snapshot.
    let mut replayed_records = replayed.records.iter().peekable();
    let mut write_replayed_before = |writer: &mut SupportBundleWriter<_>, index: u64| {
        while let Some(one) = replayed_records.next_if(|one| one.link.index < index) {
            writer.write(one.link.index, FullOrPrunedRecord::Full(&one.canonical))?;
        }
        io::Result::Ok(())
    };
    stored.visit(|index, record| {
        written =
            write_replayed_before(&mut writer, index).and_then(|()| writer.write(index, record));
        if written.is_ok() { ControlFlow::Continue(()) } else { ControlFlow::Break(()) }
    })?;
    written?;
    write_replayed_before(&mut writer, u64::MAX)?;
    writer.skip_to(header.to + 1);

    let mut trailer = BundleCheckpointSelector::new(header.to);
    writer.checkpoints.into_iter().rev().for_each(|signed| trailer.add_older(signed));
    writer.out.write_all(trailer.into_line().as_bytes())?;
    writer.out.flush()?;
    if writer.missing.is_empty() {
        return Ok(());
    }
    Err(OfflineHistoryExportError::Missing(writer.missing.join(", ")))
}
