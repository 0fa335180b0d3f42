//! The backup file format: a tar archive whose last entry is a manifest with the digests of all
//! other entries. The file can be inspected with `tar` and `sha256sum`, and a truncated file lacks
//! its manifest. Nothing is unpacked until the entire archive has been verified.
//!
//! This module owns the format. [`super`] writes the entries, and [`crate::program::restore`] reads
//! them.

use ring::digest;
use serde::{Deserialize, Serialize};
use std::fs::{File, OpenOptions};
use std::io::{self, BufRead, Read, Write};
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};
use tiebeam_proto::canonical::hex;
use tiebeam_proto::time::Time;

/// The format that this version writes and reads.
pub const FORMAT: u32 = 1;
/// The name of the archive entry that holds the replicated State, in snapshot encoding.
pub const STATE: &str = "state";
/// The name of the archive entry that holds the history records that are newer than the backed-up
/// segment files. Each record is one line of canonical JSON.
pub const RECORDS: &str = "records.jsonl";
/// The name of the archive entry that holds the CA's certificate.
pub const CA: &str = "ca.crt";
/// The name of the archive entry that holds the keys, encrypted with a passphrase.
pub const KEYS: &str = "keys.sealed";
/// The prefix of the history's files, which keep their names.
pub const HISTORY: &str = "history/";
/// The prefix of command outputs, which are named by their digests.
pub const BLOBS: &str = "blobs/";
/// The prefix of the buckets' files, which are named by their digests.
pub const FILES: &str = "images/";
/// The name of the manifest, which is the archive's last entry.
const MANIFEST: &str = "manifest.json";
/// The size limit of a manifest. It needs about 100 bytes per entry, and one entry per 64 MiB of
/// history.
const MANIFEST_BYTES_MAX: u64 = 64 << 20;

/// The manifest's description of one archive entry.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct BackupManifestEntry {
    /// The entry's name in the archive.
    pub name: String,
    pub bytes: u64,
    /// `sha256:<hex>` of the content.
    pub sha256: String,
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct BackupManifest {
    /// The format number, [`FORMAT`] in new backups.
    pub format: u32,
    /// The backup's creation time, by its node's wall clock.
    pub made: Time,
    /// The version of the daemon that created the backup.
    pub version: String,
    /// The cluster's id.
    pub cluster_id: String,
    /// The cluster's name.
    pub cluster: String,
    /// The cluster's incarnation number, which rises with each restore or recovery.
    pub incarnation: u32,
    /// The node on which the backup was created.
    pub node: u32,
    /// Index of the last raft log entry that is applied in the backed-up State.
    pub index: u64,
    /// The configuration's revision.
    pub revision: u64,
    /// Hash of the configuration.
    pub root: String,
    /// Index of the newest history record.
    pub chain_index: u64,
    /// The hash chain's value at the newest history record.
    pub chain_head: String,
    /// Index of the newest record in the history segment files. Later records are in [`RECORDS`].
    pub segments_to: u64,
    /// The hash chain's value at the history record whose index is `segments_to`.
    pub segments_head: String,
    /// Whether the backup contains the keys.
    pub keys: bool,
    /// All other entries of the archive, in order.
    pub parts: Vec<BackupManifestEntry>,
}

#[derive(Debug, thiserror::Error)]
pub enum BackupFileError {
    /// The target file already exists.
    #[error("{} is there already: a backup never overwrites anything", .0.display())]
    Exists(PathBuf),
    /// The backup file could not be written.
    #[error("the backup {} cannot be written", path.display())]
    Write {
        path: PathBuf,
        #[source]
        source: io::Error,
    },
    /// The backup file could not be read.
    #[error("the backup {} cannot be read", path.display())]
    Read {
        path: PathBuf,
        #[source]
        source: io::Error,
    },
    /// A file became shorter while it was copied.
    #[error("{0} became shorter while it was copied")]
    Shrunk(String),
    /// The file is damaged, or is not a backup.
    #[error("{} is no whole backup: {what}", path.display())]
    Damaged { path: PathBuf, what: String },
    /// The file was compressed after the backup.
    #[error("{} is compressed: unpack it with `{program}` first", path.display())]
    Compressed {
        path: PathBuf,
        /// The program that decompresses the file.
        program: &'static str,
    },
    /// The backup has a later version's format.
    #[error("the backup has format {0}; this version reads format {FORMAT}")]
    Format(u32),
}

impl BackupFileError {
    /// Classifies a read error. An error without an OS code comes from the tar reader. Its message
    /// is dropped, because it may quote the file's bytes.
    fn from_read_error(path: &Path, source: io::Error) -> BackupFileError {
        let path = path.to_owned();
        if source.raw_os_error().is_some() {
            return BackupFileError::Read { path, source };
        }
        let what = "it was cut off or changed, or it is no file of `tiebeamd backup`".to_owned();
        BackupFileError::Damaged { path, what }
    }
}

/// The first bytes of compressed files, with the program that unpacks each.
const COMPRESSED: [(&[u8], &str); 5] = [
    (b"\x1f\x8b", "gunzip"),
    (b"\x28\xb5\x2f\xfd", "unzstd"),
    (b"\xfd7zXZ", "unxz"),
    (b"BZh", "bunzip2"),
    (b"PK\x03\x04", "unzip"),
];

/// A reader or writer that counts and hashes its bytes.
struct Hashing<R> {
    inner: R,
    bytes: u64,
    digest: digest::Context,
}

impl<R> Hashing<R> {
    fn new(inner: R) -> Hashing<R> {
        Hashing { inner, bytes: 0, digest: digest::Context::new(&digest::SHA256) }
    }

    fn into_manifest_entry(self, name: &str) -> BackupManifestEntry {
        let sha256 = format!("sha256:{}", hex(self.digest.finish().as_ref()));
        BackupManifestEntry { name: name.to_owned(), bytes: self.bytes, sha256 }
    }
}

impl<R: Read> Read for Hashing<R> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let read = self.inner.read(buffer)?;
        self.digest.update(buffer.get(..read).unwrap_or_default());
        self.bytes += read as u64;
        Ok(read)
    }
}

impl<W: Write> Write for Hashing<W> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.inner.write_all(bytes)?;
        self.digest.update(bytes);
        self.bytes += bytes.len() as u64;
        Ok(bytes.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        self.inner.flush()
    }
}

/// Writes a backup to a temporary file, which gets its final name only when it is complete.
pub struct ClusterBackupArchiveWriter {
    path: PathBuf,
    temporary: PathBuf,
    archive: tar::Builder<File>,
    made: Time,
    parts: Vec<BackupManifestEntry>,
}

impl ClusterBackupArchiveWriter {
    /// Starts a backup file that only its owner can read.
    ///
    /// # Errors
    /// The file already exists, or an I/O error occurred.
    pub fn create(path: &Path, made: Time) -> Result<ClusterBackupArchiveWriter, BackupFileError> {
        if path.symlink_metadata().is_ok() {
            return Err(BackupFileError::Exists(path.to_owned()));
        }
        let name = path.file_name().unwrap_or_default().to_string_lossy();
        let temporary = path.with_file_name(format!(".{name}.{}.new", std::process::id()));
        // Delete any file at the temporary path. Such a file is either left from an earlier run, or
        // was put there by another user who wants to read the backup.
        let _ = std::fs::remove_file(&temporary);
        let file = OpenOptions::new()
            .write(true)
            .create_new(true)
            .mode(0o600)
            .open(&temporary)
            .map_err(|source| BackupFileError::Write { path: path.to_owned(), source })?;
        let archive = tar::Builder::new(file);
        Ok(ClusterBackupArchiveWriter {
            path: path.to_owned(),
            temporary,
            archive,
            made,
            parts: Vec::new(),
        })
    }

    fn write_error(&self, source: io::Error) -> BackupFileError {
        BackupFileError::Write { path: self.path.clone(), source }
    }

    /// Adds an entry from memory.
    ///
    /// # Errors
    /// An I/O error.
    pub fn add_bytes(&mut self, name: &str, bytes: &[u8]) -> Result<(), BackupFileError> {
        self.add_reader(name, bytes, bytes.len() as u64)
    }

    /// Adds an entry whose size is not known before `write` has ended.
    ///
    /// # Errors
    /// An I/O error.
    pub fn add_written(
        &mut self,
        name: &str,
        write: impl FnOnce(&mut dyn Write) -> io::Result<()>,
    ) -> Result<(), BackupFileError> {
        let mut header = self.header(0);
        let part = self.archive.append_writer(&mut header, name).and_then(|mut entry| {
            let mut digesting = Hashing::new(&mut entry);
            write(&mut digesting)?;
            let part = digesting.into_manifest_entry(name);
            entry.finish().map(|()| part)
        });
        self.parts.push(part.map_err(|source| self.write_error(source))?);
        Ok(())
    }

    /// Adds an entry with the first `bytes` bytes of a reader.
    ///
    /// # Errors
    /// The reader ended early (`Shrunk`), or an I/O error occurred.
    pub fn add_reader(
        &mut self,
        name: &str,
        from: impl Read,
        bytes: u64,
    ) -> Result<(), BackupFileError> {
        let mut digesting = Hashing::new(from.take(bytes));
        self.append_tar_entry(name, &mut digesting, bytes)?;
        if digesting.bytes != bytes {
            return Err(BackupFileError::Shrunk(name.to_owned()));
        }
        self.parts.push(digesting.into_manifest_entry(name));
        Ok(())
    }

    fn header(&self, bytes: u64) -> tar::Header {
        let mut header = tar::Header::new_ustar();
        header.set_size(bytes);
        header.set_mode(0o600);
        header.set_mtime(u64::try_from(self.made.0 / 1_000_000).unwrap_or(0));
        header
    }

    fn append_tar_entry(
        &mut self,
        name: &str,
        from: impl Read,
        bytes: u64,
    ) -> Result<(), BackupFileError> {
        let mut header = self.header(bytes);
        let appended = self.archive.append_data(&mut header, name, from);
        appended.map_err(|source| self.write_error(source))
    }

    /// Appends the manifest, syncs the file and gives it its final name. Returns the manifest, the
    /// manifest's digest, which identifies the backup, and the file's size.
    ///
    /// # Errors
    /// An I/O error. No backup is created then.
    pub fn finish(
        mut self,
        manifest: BackupManifest,
    ) -> Result<(BackupManifest, String, u64), BackupFileError> {
        let manifest =
            BackupManifest { parts: std::mem::take(&mut self.parts), made: self.made, ..manifest };
        let text =
            serde_json::to_vec_pretty(&manifest).map_err(|error| self.write_error(error.into()))?;
        self.append_tar_entry(MANIFEST, text.as_slice(), text.len() as u64)?;
        let ended = (|| {
            self.archive.finish()?;
            let file = self.archive.get_mut();
            file.flush()?;
            file.sync_all()?;
            let bytes = file.metadata()?.len();
            rename_no_replace(&self.temporary, &self.path)?;
            let folder = self.path.parent().filter(|parent| !parent.as_os_str().is_empty());
            File::open(folder.unwrap_or(Path::new(".")))?.sync_all()?;
            Ok(bytes)
        })();
        let bytes = ended.map_err(|source| self.write_error(source))?;
        Ok((manifest, prefixed_sha256(&text), bytes))
    }
}

/// Gives the temporary file its final name, without replacing a file that has appeared at that path
/// meanwhile. A hard link is used, because creating one fails if the target exists. On file systems
/// without hard links, this falls back to a plain rename, which would replace such a file.
fn rename_no_replace(temporary: &Path, path: &Path) -> io::Result<()> {
    match std::fs::hard_link(temporary, path) {
        Err(error) if error.kind() != io::ErrorKind::AlreadyExists => {
            std::fs::rename(temporary, path)
        }
        linked => linked,
    }
}

impl Drop for ClusterBackupArchiveWriter {
    fn drop(&mut self) {
        // Ignore errors. A finished backup already has its final name, so the temporary file may be
        // gone. A destructor also cannot report an error.
        let _ = std::fs::remove_file(&self.temporary);
    }
}

fn prefixed_sha256(bytes: &[u8]) -> String {
    format!("sha256:{}", hex(digest::digest(&digest::SHA256, bytes).as_ref()))
}

/// A backup that has been read completely and matches its manifest.
pub struct VerifiedBackup {
    path: PathBuf,
    pub manifest: BackupManifest,
    /// The manifest's digest, which identifies the backup.
    pub digest: String,
}

impl VerifiedBackup {
    /// Reads all of a backup and compares it with its manifest.
    ///
    /// # Errors
    /// The backup is damaged or has an unsupported format, or an I/O error occurred.
    pub fn open(path: &Path) -> Result<VerifiedBackup, BackupFileError> {
        let damaged =
            |what: &str| BackupFileError::Damaged { path: path.to_owned(), what: what.to_owned() };
        let mut entries = Vec::new();
        let mut text = None;
        visit_entries(path, &mut |name, reader| {
            if text.is_some() {
                return Err(damaged("there is something behind its manifest"));
            }
            if name == MANIFEST {
                let mut bytes = Vec::new();
                reader
                    .take(MANIFEST_BYTES_MAX)
                    .read_to_end(&mut bytes)
                    .map_err(|source| BackupFileError::Read { path: path.to_owned(), source })?;
                text = Some(bytes);
                return Ok(());
            }
            if !is_valid_entry_name(name) {
                return Err(damaged("there is something in it that no backup has"));
            }
            let mut digesting = Hashing::new(reader);
            io::copy(&mut digesting, &mut io::sink())
                .map_err(|source| BackupFileError::Read { path: path.to_owned(), source })?;
            entries.push(digesting.into_manifest_entry(name));
            Ok(())
        })?;
        let text = text.ok_or_else(|| damaged("its manifest, which is its end, is missing"))?;
        let (format, manifest) = parse_manifest(&text);
        if format.is_some_and(|format| format != FORMAT) {
            return Err(BackupFileError::Format(format.unwrap_or_default()));
        }
        let manifest = manifest.ok_or_else(|| damaged("its manifest cannot be read"))?;
        let differs =
            manifest.parts.iter().zip(&entries).find(|(expected, actual)| expected != actual);
        if let Some((expected, _)) = differs {
            return Err(damaged(&format!("{} is not what was written", expected.name)));
        }
        if manifest.parts.len() != entries.len() {
            return Err(damaged("parts are missing or doubled"));
        }
        Ok(VerifiedBackup { path: path.to_owned(), manifest, digest: prefixed_sha256(&text) })
    }

    /// Reads the archive again, and passes each entry except the manifest to `visit`, in order.
    ///
    /// # Errors
    /// An I/O error, or the visitor's error.
    pub fn for_each_entry<E: From<BackupFileError>>(
        &self,
        visit: &mut dyn FnMut(&str, &mut dyn Read) -> Result<(), E>,
    ) -> Result<(), E> {
        visit_entries(&self.path, &mut |name, reader| match name {
            MANIFEST => Ok(()),
            name => visit(name, reader),
        })
    }

    /// Reads a small entry into memory. Returns `None` if the backup has no entry with this name.
    ///
    /// # Errors
    /// An I/O error.
    pub fn read_entry(&self, wanted: &str) -> Result<Option<Vec<u8>>, BackupFileError> {
        if !self.manifest.parts.iter().any(|part| part.name == wanted) {
            return Ok(None);
        }
        let mut found = None;
        self.for_each_entry(&mut |name, reader| {
            if name == wanted {
                let mut bytes = Vec::new();
                let read = reader.read_to_end(&mut bytes);
                read.map_err(|source| BackupFileError::Read { path: self.path.clone(), source })?;
                found = Some(bytes);
            }
            Ok::<(), BackupFileError>(())
        })?;
        Ok(found)
    }
}

fn parse_manifest(text: &[u8]) -> (Option<u32>, Option<BackupManifest>) {
    #[derive(Deserialize)]
    struct FormatOnly {
        format: u32,
    }
    let format = serde_json::from_slice::<FormatOnly>(text).ok().map(|any| any.format);
    (format, serde_json::from_slice(text).ok())
}

/// Whether `name` is a valid name for an entry of a backup archive. Entries with other names are
/// never unpacked.
fn is_valid_entry_name(name: &str) -> bool {
    let digits = |text: &str| text.len() == 20 && text.bytes().all(|byte| byte.is_ascii_digit());
    let is_hex = |text: &str| {
        text.len() == 64 && text.bytes().all(|b| matches!(b, b'0'..=b'9' | b'a'..=b'f'))
    };
    if let Some(file) = name.strip_prefix(HISTORY) {
        let stem = file.strip_suffix(".seg").or_else(|| file.strip_suffix(".idx"));
        return stem.is_some_and(digits);
    }
    if let Some(blob) = name.strip_prefix(BLOBS).or(name.strip_prefix(FILES)) {
        return is_hex(blob);
    }
    [STATE, RECORDS, CA, KEYS].contains(&name)
}

fn visit_entries<E: From<BackupFileError>>(
    path: &Path,
    visit: &mut dyn FnMut(&str, &mut dyn Read) -> Result<(), E>,
) -> Result<(), E> {
    let failed = |source| BackupFileError::from_read_error(path, source);
    let mut file = io::BufReader::with_capacity(1 << 20, File::open(path).map_err(failed)?);
    let start = file.fill_buf().map_err(failed)?;
    if let Some((_, program)) = COMPRESSED.iter().find(|(magic, _)| start.starts_with(magic)) {
        return Err(BackupFileError::Compressed { path: path.to_owned(), program }.into());
    }
    let mut archive = tar::Archive::new(file);
    for entry in archive.entries().map_err(failed)? {
        let mut entry = entry.map_err(failed)?;
        let name = String::from_utf8_lossy(&entry.path_bytes()).into_owned();
        if !entry.header().entry_type().is_file() {
            let what = format!("{name:?} is no plain file");
            return Err(BackupFileError::Damaged { path: path.to_owned(), what }.into());
        }
        visit(&name, &mut entry)?;
    }
    Ok(())
}
