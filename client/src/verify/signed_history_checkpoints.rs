//! Reads and checks signed history checkpoints: those in a folder of job files, and copies that an
//! operator saved outside the cluster.

use super::{FolderReport, JobFileFolderVerifier, for_each_line};
use std::io;
use std::path::Path;
use tiebeam_history::checkpoint_verification::{SignedCheckpointVerifier, SignedTo};
use tiebeam_proto::checkpoint::{LINES_NAME, SignedCheckpoint};

/// The result of [`verify_signed_folder`](super::verify_signed_folder).
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct SignedFolderReport {
    /// The counts and all problems, those of checkpoints too.
    pub folder: FolderReport,
    /// The newest checkpoint that passed verification.
    pub signed_to: Option<SignedTo>,
}

/// Reads a file with one or more checkpoints, as `tiebeam history checkpoint` prints them.
///
/// # Errors
/// The file cannot be read, or holds anything else.
pub fn read_checkpoints(path: &Path) -> io::Result<Vec<SignedCheckpoint>> {
    let input = io::BufReader::new(std::fs::File::open(path)?);
    let all: Result<Vec<_>, _> = serde_json::Deserializer::from_reader(input).into_iter().collect();
    let why = match all {
        Ok(all) if !all.is_empty() => return Ok(all),
        Ok(_) => "it is empty".to_owned(),
        Err(error) if error.is_io() => return Err(error.into()),
        Err(error) => error.to_string(),
    };
    let text = format!("it is not what `tiebeam history checkpoint` prints: {why}");
    Err(io::Error::new(io::ErrorKind::InvalidData, text))
}

impl JobFileFolderVerifier {
    /// Reads the folder's checkpoints, and returns the newest record that one of them signs.
    pub(super) fn load_checkpoints(
        &mut self,
        folder: &Path,
        known: &[SignedCheckpoint],
    ) -> io::Result<u64> {
        let path = folder.join(LINES_NAME);
        let mut found = Vec::new();
        if path.is_file() {
            for_each_line(&path, |number, bytes| match serde_json::from_slice(bytes) {
                Ok(signed) => found.push(signed),
                Err(_) => self.add_problem(None, &path, number, "it is no checkpoint"),
            })?;
        }
        let newest = found.iter().map(|one: &SignedCheckpoint| one.checkpoint.index).max();
        self.checkpoints = SignedCheckpointVerifier::new(found, known);
        Ok(newest.unwrap_or(0))
    }

    pub(super) fn check_checkpoints(&mut self, folder: &Path, newest: u64) -> Option<SignedTo> {
        let path = folder.join(LINES_NAME);
        let FolderReport { from, to, computed_from, .. } = self.report;
        let checked = self.checkpoints.verify(from..=to, None);
        for (index, what) in checked.problems {
            self.add_problem(Some(index), &path, 0, what);
        }
        // Detect lines that were deleted from the start of `proof.jsonl`, the hash chain that
        // checkpoints sign. A checkpoint states the record index at which that chain starts. The
        // chain in this folder must reach back to that index, or to the folder's oldest record if
        // that record is newer.
        let required_from = checked.computed_from.map(|signed| signed.max(from));
        if let Some(required) = required_from.filter(|required| *required < computed_from) {
            let what =
                format!("the second chain lacks records {required} to {}", computed_from - 1);
            self.add_problem(Some(required), &path, 0, what);
        }
        if newest > to {
            let what = format!("record {newest} is signed, but the lines end with record {to}");
            self.add_problem(Some(to + 1), &path, 0, what);
        }
        checked.signed_to
    }
}
