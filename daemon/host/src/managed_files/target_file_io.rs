//! Reads and replaces a file that a template manages. A symbolic link at the file's path is never
//! followed.

use serde::{Deserialize, Serialize};
use sha2::{Digest, Sha256};
use std::fs::{self, File, Permissions};
use std::io::{self, Read, Write};
use std::os::unix::fs::{MetadataExt, OpenOptionsExt, PermissionsExt, fchown};
use std::path::{Path, PathBuf};
use tiebeamd_store::durable_file::sync_folder_io;

const READ_BYTES_MAX: u64 = 64 << 20;

/// A file's content hash, owner and mode. Two versions of a file count as equal if all of these
/// match.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ManagedFileFingerprint {
    pub sha256: String,
    pub uid: u32,
    pub gid: u32,
    pub mode: u32,
}

impl ManagedFileFingerprint {
    pub fn new(content: &[u8], uid: u32, gid: u32, mode: u32) -> ManagedFileFingerprint {
        ManagedFileFingerprint {
            sha256: tiebeam_proto::canonical::hex(&Sha256::digest(content)),
            uid,
            gid,
            mode,
        }
    }
}

pub(super) struct ExistingTemplateTargetFile {
    pub content: Vec<u8>,
    pub facts: ManagedFileFingerprint,
}

/// Returns `None` if there is no such file.
pub(super) fn read_file(path: &Path) -> io::Result<Option<ExistingTemplateTargetFile>> {
    let flags = nix::fcntl::OFlag::O_NOFOLLOW | nix::fcntl::OFlag::O_NONBLOCK;
    let unusable = || io::Error::other("it is a link, no plain file, or larger than 64 MiB");
    let mut file = match File::options().read(true).custom_flags(flags.bits()).open(path) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
        Err(_) if path.is_symlink() => return Err(unusable()),
        opened => opened?,
    };
    let found = file.metadata()?;
    if !found.is_file() || found.len() > READ_BYTES_MAX {
        return Err(unusable());
    }
    let mut content = Vec::new();
    file.read_to_end(&mut content)?;
    let facts =
        ManagedFileFingerprint::new(&content, found.uid(), found.gid(), found.mode() & 0o7777);
    Ok(Some(ExistingTemplateTargetFile { content, facts }))
}

/// The temporary path at which a file's new version is written. The name starts with a dot and has
/// its own suffix, so that a service's `include *.conf` does not match it.
pub(super) fn staged_path(path: &Path) -> PathBuf {
    path.with_file_name(format!(".{}.tiebeam-new", path.file_name().unwrap_or_default().display()))
}

/// Writes and syncs the file's new version at its temporary path, in the same directory.
pub(super) fn stage_file(
    path: &Path,
    content: &[u8],
    facts: &ManagedFileFingerprint,
) -> io::Result<()> {
    let staged = staged_path(path);
    remove_file(&staged)?;
    let mut file = File::options().write(true).create_new(true).mode(0o600).open(staged)?;
    file.write_all(content)?;
    fchown(&file, Some(facts.uid), Some(facts.gid))?;
    file.set_permissions(Permissions::from_mode(facts.mode))?;
    file.sync_all()
}

pub(super) fn rename_staged_file(path: &Path) -> io::Result<()> {
    fs::rename(staged_path(path), path)?;
    path.parent().map_or(Ok(()), sync_folder_io)
}

/// Removes a file durably, if there is one.
pub(super) fn remove_file(path: &Path) -> io::Result<()> {
    match fs::remove_file(path) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
        removed => removed.and_then(|()| path.parent().map_or(Ok(()), sync_folder_io)),
    }
}
