//! Reads and replaces a file that a template manages. A symbolic link at the file's path is never
//! followed.

use rustix::fs::{XattrFlags, fgetxattr, flistxattr, fremovexattr, fsetxattr};
use rustix::io::Errno;
use serde::{Deserialize, Serialize};
use sha2::{Digest, Sha256};
use std::collections::BTreeMap;
use std::fs::{self, File, Permissions};
use std::io::{self, Read, Write};
use std::os::unix::fs::{MetadataExt, OpenOptionsExt, PermissionsExt, fchown};
use std::path::{Path, PathBuf};
use tiebeam_os::durable_file::sync_folder_io;

const READ_BYTES_MAX: u64 = 64 << 20;
/// The kernel's limit for one extended attribute, and for the list of their names.
const XATTR_BYTES_MAX: usize = 64 << 10;
const ACL: &str = "system.posix_acl_access";
/// These attributes vouch for one content, so another content must not get them.
const BOUND_TO_CONTENT: [&str; 3] = ["security.capability", "security.evm", "security.ima"];

/// A file's extended attributes, which include its ACL and its SELinux label.
pub(crate) type Xattrs = BTreeMap<String, Vec<u8>>;

/// A file's content hash, owner and mode. Two versions of a file count as equal if all of these
/// match.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Fingerprint {
    pub sha256: String,
    pub uid: u32,
    pub gid: u32,
    pub mode: u32,
}

impl Fingerprint {
    pub fn new(content: &[u8], uid: u32, gid: u32, mode: u32) -> Fingerprint {
        Fingerprint {
            sha256: tiebeam_proto::canonical::hex(&Sha256::digest(content)),
            uid,
            gid,
            mode,
        }
    }
}

/// One version of a file, on the disk or still to be written.
pub(crate) struct FileVersion {
    pub content: Vec<u8>,
    pub facts: Fingerprint,
    /// `None` for a new file, which gets what its directory gives it.
    pub xattrs: Option<Xattrs>,
}

fn read_xattrs(file: &File) -> io::Result<Xattrs> {
    let mut buffer = vec![0; XATTR_BYTES_MAX];
    let listed = match flistxattr(file, &mut buffer[..]) {
        Err(Errno::NOTSUP) => 0,
        listed => listed?,
    };
    let names = String::from_utf8_lossy(&buffer[..listed]).into_owned();
    let mut xattrs = Xattrs::new();
    for name in names.split_terminator('\0').filter(|name| !BOUND_TO_CONTENT.contains(name)) {
        match fgetxattr(file, name, &mut buffer[..]) {
            Err(Errno::NODATA) => {}
            bytes => drop(xattrs.insert(name.to_owned(), buffer[..bytes?].to_vec())),
        }
    }
    Ok(xattrs)
}

fn write_xattrs(file: &File, wanted: &Xattrs) -> io::Result<()> {
    let inherited = read_xattrs(file)?;
    if inherited.contains_key(ACL) && !wanted.contains_key(ACL) {
        fremovexattr(file, ACL)?;
    }
    // The ACL may take away the right to set `user.*`, so the order is backwards.
    for (name, value) in wanted.iter().rev().filter(|(name, it)| inherited.get(*name) != Some(it)) {
        fsetxattr(file, name, value, XattrFlags::empty()).map_err(|why| {
            io::Error::other(format!("its attribute {name} cannot be kept: {why}"))
        })?;
    }
    Ok(())
}

/// Returns `None` if there is no such file.
pub(crate) fn read_file(path: &Path) -> io::Result<Option<FileVersion>> {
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
    let facts = Fingerprint::new(&content, found.uid(), found.gid(), found.mode() & 0o7777);
    Ok(Some(FileVersion { content, facts, xattrs: Some(read_xattrs(&file)?) }))
}

/// The temporary path at which a file's new version is written. The name starts with a dot and has
/// its own suffix, so that a service's `include *.conf` does not match it.
pub(crate) fn staged_path(path: &Path) -> PathBuf {
    path.with_file_name(format!(".{}.tiebeam-new", path.file_name().unwrap_or_default().display()))
}

/// The temporary path of a file that `check` gets as `{staged}`. It keeps the suffix, because
/// checkers such as `systemd-analyze` need it, and the directory, because of relative includes.
pub(crate) fn staged_path_with_suffix(path: &Path) -> PathBuf {
    path.with_file_name(format!(".tiebeam-new.{}", path.file_name().unwrap_or_default().display()))
}

pub(crate) fn remove_staged_files(path: &Path) -> io::Result<()> {
    remove_file(&staged_path(path))?;
    remove_file(&staged_path_with_suffix(path))
}

/// Writes and syncs a version at a temporary path.
pub(crate) fn stage_file(staged: &Path, version: &FileVersion) -> io::Result<()> {
    let Fingerprint { uid, gid, mode, .. } = version.facts;
    remove_file(staged)?;
    let created = File::options().write(true).create_new(true).mode(0o600).open(staged);
    let mut file = created.map_err(|why| {
        io::Error::other(format!("no file can be created in its directory: {why}"))
    })?;
    file.write_all(&version.content)?;
    fchown(&file, Some(uid), Some(gid)).map_err(|why| {
        let remedy = "name an `owner` and `group` that this process may set";
        io::Error::other(format!("it cannot belong to {uid}:{gid}: {why}; {remedy}"))
    })?;
    if let Some(xattrs) = &version.xattrs {
        write_xattrs(&file, xattrs)?;
    }
    file.set_permissions(Permissions::from_mode(mode))?;
    file.sync_all()
}

pub(crate) fn rename_staged_file(staged: &Path, path: &Path) -> io::Result<()> {
    fs::rename(staged, path).map_err(|error| match error.kind() {
        io::ErrorKind::ResourceBusy => {
            io::Error::other("it is a mount point, and cannot be replaced; mount its directory")
        }
        _ => error,
    })?;
    path.parent().map_or(Ok(()), sync_folder_io)
}

/// Removes a file durably, if there is one.
pub(crate) fn remove_file(path: &Path) -> io::Result<()> {
    match fs::remove_file(path) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
        removed => removed.and_then(|()| path.parent().map_or(Ok(()), sync_folder_io)),
    }
}

pub(crate) fn prefix_error_with_path(path: &Path) -> impl Fn(io::Error) -> String + use<'_> {
    move |error| format!("{}: {error}", path.display())
}
