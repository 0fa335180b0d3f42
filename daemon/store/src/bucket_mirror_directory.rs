//! Manages `<files.folder>/buckets`, which holds copies of the buckets' files for other programs on
//! this machine to read.
//!
//! A copy is written to the `.incoming` subdirectory, synced, and renamed into place, so a reader
//! sees either the old file or the new one, even after a power cut. Access to a private bucket is
//! restricted only by the mode of the bucket's top directory.

use crate::crash_point::crash_point;
use crate::file_store::read_dir_ignoring_errors;
use crate::incoming_file::TempFileGuard;
use std::collections::BTreeSet;
use std::fs::{self, File, Permissions};
use std::io;
use std::os::unix::fs::{DirBuilderExt, MetadataExt, PermissionsExt};
use std::path::{Path, PathBuf};
use std::time::UNIX_EPOCH;

/// The subdirectory for copies that are still being written. Its presence also shows that Tiebeam
/// created the parent directory and may delete files in it.
const INCOMING: &str = ".incoming";
const PUBLIC_MODE: u32 = 0o755;
const PRIVATE_MODE: u32 = 0o750;
const FILE_MODE: u32 = 0o644;

/// The directory with the local copies of all buckets' files. Every method does blocking I/O. Path
/// arguments have the form `BUCKET/PATH`, and the caller must have validated them.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LocalBucketMirrorDirectory(PathBuf);

/// Removes a file, link or directory, if there is one.
fn remove_entry(path: &Path) -> io::Result<()> {
    match fs::symlink_metadata(path) {
        Ok(found) if found.is_dir() => fs::remove_dir_all(path),
        Ok(_) => fs::remove_file(path),
        Err(_) => Ok(()),
    }
}

fn is_non_symlink_directory(path: &Path) -> bool {
    fs::symlink_metadata(path).is_ok_and(|found| found.is_dir())
}

/// Ensures that `path` is a directory with this mode. A file or symlink at `path` is deleted first.
fn force_directory_with_mode(path: &Path, mode: u32) -> io::Result<()> {
    match fs::symlink_metadata(path) {
        Ok(found) if found.is_dir() && found.permissions().mode() & 0o777 == mode => return Ok(()),
        Ok(found) if found.is_dir() => {}
        _ => remove_entry(path).and_then(|()| fs::DirBuilder::new().mode(0o700).create(path))?,
    }
    fs::set_permissions(path, Permissions::from_mode(mode))
}

impl LocalBucketMirrorDirectory {
    pub fn in_files_folder(files_folder: &Path) -> LocalBucketMirrorDirectory {
        LocalBucketMirrorDirectory(files_folder.join("buckets"))
    }

    pub fn path_of_copy(&self, path: &str) -> PathBuf {
        self.0.join(path)
    }

    /// Whether Tiebeam has created the folder.
    fn exists(&self) -> bool {
        is_non_symlink_directory(&self.0.join(INCOMING))
    }

    /// Tells this folder from another at the same path, such as on a disk that is mounted later.
    /// The device's number is left out, because it can change with a boot.
    pub fn identity(&self) -> Option<String> {
        let found = fs::symlink_metadata(self.0.join(INCOMING)).ok()?;
        let created = found.created().ok().and_then(|time| time.duration_since(UNIX_EPOCH).ok());
        let created = created.unwrap_or_default().as_nanos();
        Some(format!("{} {created} {}", found.ino(), self.0.display()))
    }

    pub fn set_aside_folder(&self) -> PathBuf {
        self.0.with_file_name("set-aside")
    }

    /// Moves the chosen copies of all buckets into the subfolder `name` of the set-aside folder.
    /// Only the daemon's user can enter that, because the copies may be private.
    pub fn set_aside(&self, name: &str, is_chosen: impl Fn(&str) -> bool) -> io::Result<()> {
        let entries = read_dir_ignoring_errors(&self.0);
        let buckets = entries.filter_map(|entry| entry.file_name().into_string().ok());
        let mut paths = Vec::new();
        for bucket in buckets.filter(|bucket| bucket != INCOMING && self.has_bucket(bucket)) {
            self.for_each_copy(&bucket, &mut |path| paths.push(path.to_owned()));
        }
        let mut folders = BTreeSet::new();
        for path in paths.iter().filter(|path| is_chosen(path)) {
            let target = self.set_aside_folder().join(name).join(path);
            let parent = target.parent().unwrap_or(&target);
            fs::DirBuilder::new().recursive(true).mode(0o700).create(parent)?;
            fs::rename(self.path_of_copy(path), &target)?;
            folders.insert(parent.to_owned());
        }
        folders.iter().try_for_each(|folder| crate::durable_file::sync_folder_io(folder))
    }

    /// Whether this bucket's directory exists, inside a folder that Tiebeam created.
    pub fn has_bucket(&self, name: &str) -> bool {
        self.exists() && is_non_symlink_directory(&self.0.join(name))
    }

    pub fn has_private_bucket(&self, name: &str) -> bool {
        let is_private = |found: fs::Metadata| found.permissions().mode() & 0o777 != PUBLIC_MODE;
        self.has_bucket(name) && fs::symlink_metadata(self.0.join(name)).is_ok_and(is_private)
    }

    /// Creates the folder, unless it exists.
    ///
    /// # Errors
    /// The folder has files that Tiebeam did not put there, or the disk failed.
    fn create_or_reject_foreign_dir(&self) -> io::Result<()> {
        if self.exists() {
            return Ok(());
        }
        if read_dir_ignoring_errors(&self.0).next().is_some() {
            let folder = self.0.display();
            return Err(io::Error::other(format!("{folder} has other files; move them away")));
        }
        crate::durable_file::create_readable_dirs(&self.0)?;
        force_directory_with_mode(&self.0.join(INCOMING), 0o700)
    }

    /// Creates a directory for each listed bucket, with public or private permissions, and removes
    /// the directories of all other buckets.
    pub fn reconcile_bucket_directories(
        &self,
        is_public_by_name: &[(impl AsRef<str>, bool)],
    ) -> io::Result<()> {
        if is_public_by_name.is_empty() && !self.0.join(INCOMING).exists() {
            return Ok(());
        }
        self.create_or_reject_foreign_dir()?;
        for (name, is_public) in is_public_by_name {
            let mode = if *is_public { PUBLIC_MODE } else { PRIVATE_MODE };
            force_directory_with_mode(&self.0.join(name.as_ref()), mode)?;
        }
        for entry in read_dir_ignoring_errors(&self.0) {
            let found = entry.file_name();
            let is_bucket = is_public_by_name.iter().any(|(name, _)| found == name.as_ref());
            if !is_bucket && found != INCOMING {
                remove_entry(&entry.path())?;
            }
        }
        Ok(())
    }

    /// Removes the partial copies that the previous daemon process left behind.
    pub fn remove_incoming_files(&self) -> io::Result<()> {
        read_dir_ignoring_errors(&self.0.join(INCOMING))
            .try_for_each(|entry| remove_entry(&entry.path()))
    }

    /// Copies `source` to a temporary file and syncs that file. The caller then renames the file to
    /// its final path.
    pub fn stage_copy(&self, mut source: File) -> io::Result<TempFileGuard> {
        let (path, mut copy) = TempFileGuard::create_in(&self.0.join(INCOMING))?;
        io::copy(&mut source, &mut copy)?;
        copy.set_permissions(Permissions::from_mode(FILE_MODE))?;
        copy.sync_all().map(|()| path)
    }

    /// The parent directories of the file at `path`, outermost first, without the bucket's top
    /// directory.
    fn parent_directories(&self, path: &str) -> Vec<PathBuf> {
        path.match_indices('/').skip(1).map(|(at, _)| self.0.join(&path[..at])).collect()
    }

    /// Renames a staged copy to its final path. A file or directory that blocks the path is
    /// removed, because it can only be left over from files that were deleted from the bucket.
    pub fn rename_staged_copy(&self, staged: &TempFileGuard, path: &str) -> io::Result<()> {
        crash_point("file.copy.before");
        let parents = self.parent_directories(path);
        parents.iter().try_for_each(|parent| force_directory_with_mode(parent, PUBLIC_MODE))?;
        let target = self.path_of_copy(path);
        if is_non_symlink_directory(&target) {
            fs::remove_dir_all(&target)?;
        }
        fs::rename(staged.path(), target)
    }

    /// Removes a copy, and the directories that it leaves empty.
    pub fn remove_copy(&self, path: &str) -> io::Result<()> {
        let parents = self.parent_directories(path);
        let target = self.path_of_copy(path);
        // Delete nothing if `target` is a directory. The bucket then has newer files below the
        // deleted file's path, and the directory holds their copies. Also delete nothing if a
        // parent is not a real directory, because a symlink could lead outside the bucket.
        if !parents.iter().all(|parent| is_non_symlink_directory(parent))
            || is_non_symlink_directory(&target)
        {
            return Ok(());
        }
        remove_entry(&target)?;
        // Remove the empty parents, innermost first. `remove_dir` fails at the first one that is
        // not empty, which ends the loop.
        let _ = parents.iter().rev().try_for_each(fs::remove_dir);
        Ok(())
    }

    /// Calls `visit` with the path of everything in this bucket that is not a directory.
    pub fn for_each_copy(&self, bucket_or_directory: &str, visit: &mut impl FnMut(&str)) {
        for entry in read_dir_ignoring_errors(&self.0.join(bucket_or_directory)) {
            let Ok(name) = entry.file_name().into_string() else { continue };
            let path = format!("{bucket_or_directory}/{name}");
            match entry.file_type().is_ok_and(|kind| kind.is_dir()) {
                true => self.for_each_copy(&path, visit),
                false => visit(&path),
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::durable_file::scratch::ScratchFolder;

    #[test]
    fn a_folder_with_other_files_is_left_alone() {
        let scratch = ScratchFolder::new();
        let folder = LocalBucketMirrorDirectory::in_files_folder(scratch.path());
        fs::create_dir_all(folder.path_of_copy("theirs")).unwrap();
        assert!(folder.reconcile_bucket_directories(&[("ml", true)]).is_err());
        folder.reconcile_bucket_directories(&[("ml", true); 0]).unwrap();
        assert!(folder.path_of_copy("theirs").exists());
    }

    #[test]
    fn a_late_removal_spares_newer_files_and_follows_no_link() {
        let scratch = ScratchFolder::new();
        let source = scratch.path().join("source");
        fs::write(&source, "bytes").unwrap();
        let folder = LocalBucketMirrorDirectory::in_files_folder(scratch.path());
        folder.reconcile_bucket_directories(&[("ml", false)]).unwrap();
        for (old, new) in [("ml/a", "ml/a/b"), ("ml/c/d", "ml/c")] {
            for path in [old, new] {
                let staged = folder.stage_copy(File::open(&source).unwrap()).unwrap();
                folder.rename_staged_copy(&staged, path).unwrap();
            }
            folder.remove_copy(old).unwrap();
            assert_eq!(fs::read(folder.path_of_copy(new)).unwrap(), b"bytes");
        }
        std::os::unix::fs::symlink(scratch.path(), folder.path_of_copy("ml/link")).unwrap();
        folder.remove_copy("ml/link/source").unwrap();
        assert!(source.exists());
    }
}
