//! Writes an incoming file into the working directory.

use sha2::{Digest, Sha256};
use std::io::{self, Read, Write};
use tiebeam_devices::firmware::image::FirmwareImageFileInfo;
use tiebeam_devices::firmware::image_store_protocol::FILE_BYTES_MAX;
use tiebeam_proto::canonical::hex;

/// The temporary file name. One name suffices, because only one file is written at a time.
const TEMP_FILE_NAME: &str = "spool";
/// Disk space that an import must leave free, because the raft log is on the same disk.
const FREE_BYTES_MIN: u64 = 1 << 30;

/// A writer that stores a file while it counts and hashes the bytes.
pub struct FirmwareImageSpoolWriter {
    file: std::fs::File,
    hash: Sha256,
    bytes: u64,
    bytes_max: u64,
}

impl FirmwareImageSpoolWriter {
    /// Creates an empty spool file.
    pub fn new() -> io::Result<FirmwareImageSpoolWriter> {
        let disk = rustix::fs::statvfs(".")?;
        let bytes_max = disk.f_bavail.saturating_mul(disk.f_frsize).saturating_sub(FREE_BYTES_MIN);
        Ok(FirmwareImageSpoolWriter {
            file: std::fs::File::create(TEMP_FILE_NAME)?,
            hash: Sha256::new(),
            bytes: 0,
            bytes_max,
        })
    }

    /// Spools the entire content of a reader.
    pub fn spool_from_reader(
        name: &str,
        reader: &mut impl Read,
    ) -> io::Result<FirmwareImageFileInfo> {
        let mut spool = FirmwareImageSpoolWriter::new()?;
        io::copy(reader, &mut spool)?;
        spool.finish(name)
    }

    /// Renames the file to its SHA-256, and returns its metadata.
    pub fn finish(self, name: &str) -> io::Result<FirmwareImageFileInfo> {
        let sha256 = hex(&self.hash.finalize());
        std::fs::rename(TEMP_FILE_NAME, &sha256)?;
        let name = tiebeam_devices::check::sanitize_line(name.rsplit('/').next().unwrap_or(name));
        Ok(FirmwareImageFileInfo { name, bytes: self.bytes, sha256 })
    }
}

impl Write for FirmwareImageSpoolWriter {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.bytes += bytes.len() as u64;
        if self.bytes > FILE_BYTES_MAX {
            return Err(io::Error::other("a file has at most 1 GiB"));
        }
        if self.bytes > self.bytes_max {
            return Err(io::Error::other("less than 1 GiB would be left on the node's disk"));
        }
        self.hash.update(bytes);
        self.file.write_all(bytes).and(Ok(bytes.len()))
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}
