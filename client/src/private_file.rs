//! Writes and reads files that contain secrets.

use rustix::fs::{Mode, OFlags};
use std::io::{Error, ErrorKind, Read, Write};
use std::os::unix::fs::{MetadataExt, OpenOptionsExt};
use std::path::Path;

/// Atomically replaces a file with one that only its owner can read.
pub(crate) fn write(path: &Path, text: &str) -> std::io::Result<()> {
    // A process id repeats in containers, where a file left by a crash would block every write.
    let mut staged = path.as_os_str().to_owned();
    staged.push(format!(".{}", uuid::Uuid::now_v7().simple()));
    let mut file =
        std::fs::File::options().write(true).create_new(true).mode(0o600).open(&staged)?;
    file.write_all(text.as_bytes())
        .and_then(|()| file.sync_all())
        .and_then(|()| std::fs::rename(&staged, path))
        .inspect_err(|_| drop(std::fs::remove_file(&staged)))
}

/// Whether no other user can have written this file or folder.
pub(crate) fn is_private(facts: &std::fs::Metadata) -> bool {
    facts.uid() == rustix::process::geteuid().as_raw() && facts.mode() & 0o022 == 0
}

/// The text after the header, and whether no other user can have written it.
pub(crate) fn read(file: &Path, header: &str) -> std::io::Result<(String, bool)> {
    let flags = OFlags::RDONLY | OFlags::NOFOLLOW | OFlags::NONBLOCK | OFlags::CLOEXEC;
    let mut opened = std::fs::File::from(rustix::fs::open(file, flags, Mode::empty())?);
    let facts = opened.metadata()?;
    let foreign = || Error::other("it is not a cache of values, so delete it or name another file");
    if !facts.is_file() {
        return Err(foreign());
    }
    let mut text = String::new();
    if opened.read_to_string(&mut text)? == 0 {
        return Err(Error::new(ErrorKind::NotFound, "it is empty"));
    }
    Ok((text.strip_prefix(header).ok_or_else(foreign)?.to_owned(), is_private(&facts)))
}

/// Deletes what a process that was killed in [`write()`] has left beside `path`.
pub(crate) fn remove_staged(path: &Path) {
    let Ok(path) = std::path::absolute(path) else { return };
    let entries = path.parent().and_then(|folder| folder.read_dir().ok());
    for file in entries.into_iter().flatten().flatten().map(|entry| entry.path()) {
        let id = file.extension().and_then(|id| uuid::Uuid::try_parse(id.to_str()?).ok());
        if id.is_some() && file.file_stem() == path.file_name() {
            let _ = std::fs::remove_file(file);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::os::unix::fs::PermissionsExt;

    #[test]
    fn saved_token_is_readable_by_owner_only() {
        let path = std::env::temp_dir().join(format!("tiebeam-token-{}", std::process::id()));
        write(&path, "one").unwrap();
        write(&path, "two").unwrap();
        assert_eq!(std::fs::read_to_string(&path).unwrap(), "two");
        assert_eq!(std::fs::metadata(&path).unwrap().permissions().mode() & 0o777, 0o600);
        std::fs::remove_file(&path).unwrap();
    }
}
