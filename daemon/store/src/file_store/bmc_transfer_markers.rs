//! Marker files that record the transfers of firmware images to BMCs.
//!
//! The code that sends an image writes a progress marker, and then checks for the `closed` marker,
//! which forbids further sending. The code that ends a transfer writes `closed`, and then reads the
//! progress markers. If both run at once, at least one of them sees the other's marker, so no lock
//! is needed.

use super::{ContentAddressedFileStore, is_older_than, read_dir_ignoring_errors};
use crate::durable_file::sync_folder_io;
use std::fs::{self, File};
use std::io;
use std::path::PathBuf;
use std::time::{Duration, SystemTime};

pub(super) const FOLDER: &str = "given";
/// The age at which a transfer's marker file is deleted. It exceeds the duration of the longest
/// firmware update.
const MARK_TTL: Duration = Duration::from_secs(2 * 86_400);

#[derive(Clone, Copy, Debug)]
pub enum FirmwareTransferMarkerKind {
    /// The transfer has started to send bytes.
    Asked,
    /// The transfer has reached the end of the file and is sending the last byte.
    Whole,
    /// The transfer must send no more bytes.
    Closed,
}

impl ContentAddressedFileStore {
    fn transfer_mark_path(&self, attempt: &str, mark: FirmwareTransferMarkerKind) -> PathBuf {
        self.folder.join(FOLDER).join(format!("{attempt}.{mark:?}").to_lowercase())
    }

    /// Durably creates the marker file for one stage of a transfer attempt, so that the node still
    /// knows after a restart that it sent bytes of the image.
    pub fn write_transfer_mark(
        &self,
        attempt: &str,
        mark: FirmwareTransferMarkerKind,
    ) -> io::Result<()> {
        let given = self.folder.join(FOLDER);
        if !given.exists() {
            fs::create_dir_all(&given).and_then(|()| sync_folder_io(&self.folder))?;
        }
        File::create(self.transfer_mark_path(attempt, mark)).and_then(|_| sync_folder_io(&given))
    }

    /// Whether the marker file for this stage of a transfer attempt exists.
    pub fn has_transfer_mark(
        &self,
        attempt: &str,
        mark: FirmwareTransferMarkerKind,
    ) -> io::Result<bool> {
        self.transfer_mark_path(attempt, mark).try_exists()
    }

    pub(super) fn remove_expired_marks(&self, now: SystemTime) -> io::Result<()> {
        for mark in read_dir_ignoring_errors(&self.folder.join(FOLDER)) {
            if is_older_than(mark.metadata()?.modified()?, MARK_TTL, now) {
                fs::remove_file(mark.path())?;
            }
        }
        Ok(())
    }
}
