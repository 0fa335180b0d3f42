//! `checkpoints.jsonl`, which has one line for each signed checkpoint of the history.
//!
//! A checkpoint is appended only after the hash chain lines of the records that it covers, so a
//! verifier can recompute the hash that the checkpoint signs. After a crash, the missing
//! checkpoints are found by comparing the file with the history.

use super::hash_chain_file::append_to_file;
use crate::history::{History, HistoryError};
use std::fs::OpenOptions;
use std::io::{self, BufRead, BufReader};
use std::ops::ControlFlow;
use std::path::{Path, PathBuf};
use tiebeam_proto::checkpoint::{LINES_NAME, SignedCheckpoint};

pub(super) struct SignedCheckpointFileWriter {
    folder: PathBuf,
    /// The index of the newest record that the file's last checkpoint covers, or 0 if the file has
    /// no checkpoint.
    signed_to: u64,
    /// Whether the history may have checkpoints that the file lacks.
    pub(super) is_behind: bool,
}

impl SignedCheckpointFileWriter {
    /// Opens the file, and cuts off the lines that a power loss has torn.
    pub(super) fn open(folder: &Path) -> io::Result<SignedCheckpointFileWriter> {
        let mut opened =
            SignedCheckpointFileWriter { folder: folder.to_owned(), signed_to: 0, is_behind: true };
        let file = match OpenOptions::new().read(true).write(true).open(folder.join(LINES_NAME)) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(opened),
            file => file?,
        };
        let mut lines = BufReader::new(&file);
        let mut line = Vec::new();
        let mut intact_bytes = 0;
        while lines.read_until(b'\n', &mut line)? > 0 {
            let Some(signed) = line.strip_suffix(b"\n").and_then(SignedCheckpoint::from_record)
            else {
                file.set_len(intact_bytes)?;
                break;
            };
            opened.signed_to = signed.checkpoint.index;
            intact_bytes += line.len() as u64;
            line.clear();
        }
        Ok(opened)
    }

    /// Appends the checkpoints that the history has stored up to record `upto` and that the file
    /// lacks.
    pub(super) fn catch_up(&mut self, history: &History, upto: u64) -> io::Result<()> {
        if !self.is_behind {
            return Ok(());
        }
        let mut missing = Vec::new();
        let visited = history.visit_checkpoints(self.signed_to + 1..=upto, |signed| {
            if signed.checkpoint.index <= self.signed_to {
                return ControlFlow::Break(());
            }
            missing.push((signed.checkpoint.index, signed.to_line()));
            ControlFlow::Continue(())
        });
        match visited {
            Ok(()) => {}
            // Only log corruption in the history, because returning an error would keep the thread
            // from writing job files.
            Err(error @ HistoryError::Damaged { .. }) => {
                tracing::warn!(%error, "a checkpoint cannot be read");
            }
            // Append nothing after any other error, so that the next call retries. Checkpoints are
            // read newest first, so appending those read so far would leave the older ones out of
            // the file for good.
            Err(error) => return Err(io::Error::other(error)),
        }
        let lines: String = missing.iter().rev().map(|(_, line)| line.as_str()).collect();
        append_to_file(&self.folder, LINES_NAME, &lines)?;
        self.signed_to = missing.first().map_or(self.signed_to, |(index, _)| *index);
        self.is_behind = false;
        Ok(())
    }
}
