//! Buckets and the list of their files.
//!
//! A bucket is the configuration entry `buckets/NAME`. Its files are listed in [`State::files`],
//! because they would not fit into the configuration. State never holds a file's bytes.

use crate::config::tree::{ConfigTree, TreeNode};
use crate::feature_level;
use crate::file_digest::FileDigest;
use crate::replicated_state::State;
use imbl::OrdMap;
use imbl::ordmap::DiffItem;
use serde::{Deserialize, Serialize};
use serde_json::Value;
use std::ops::Bound;
use std::sync::Arc;

pub const SECTION: &str = "buckets";
/// The built-in bucket for the archives of plug-ins. It has no configuration entry and no
/// passwords.
pub const PLUGIN_BUCKET: &str = "plugins";
/// The group that manages buckets, beside the administrators.
pub const GROUP: &str = "exabfsadm";
pub const READ_PASSWORD_KEY: &str = "read_password";
pub const WRITE_PASSWORD_KEY: &str = "write_password";

pub const FILES_MAX: usize = 100_000;
pub const FILE_BYTES_MAX: u64 = 16 << 30;
const BUCKET_NAME_BYTES_MAX: usize = 64;
const PATH_BYTES_MAX: usize = 1024;
/// The maximum length of one path segment, which is the file name limit of Linux file systems.
const SEGMENT_BYTES_MAX: usize = 255;

/// The prefix of the user name `bucket:NAME`, under which jobs run for a client that logged in with
/// a bucket's write password. It cannot collide with a real user, because user names have no colon.
const LOGIN_PREFIX: &str = "bucket:";

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct FileDigestAndSize {
    pub sha256: FileDigest,
    pub bytes: u64,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ReplicatedBucketFileMetadata {
    pub sha256: FileDigest,
    pub bytes: u64,
    /// The id of the job that put the file.
    pub job: Arc<str>,
}

impl ReplicatedBucketFileMetadata {
    pub fn content(&self) -> FileDigestAndSize {
        FileDigestAndSize { sha256: self.sha256, bytes: self.bytes }
    }
}

/// The files of all buckets, by `BUCKET/PATH`.
pub type BucketFiles = OrdMap<Arc<str>, ReplicatedBucketFileMetadata>;

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum BucketFileChange {
    Put { path: String, content: FileDigestAndSize },
    Delete { path: String },
    DeleteAll { bucket: String },
}

#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum BucketFileValidationError {
    #[error("{0}")]
    InvalidPath(&'static str),
    #[error("there is no bucket {0}; bucket_add creates one")]
    NoBucket(String),
    #[error("the file {0} is in the way: one name cannot be both a file and a folder")]
    InTheWay(Arc<str>),
    #[error("a file may have 16 GiB; split it")]
    TooLarge,
    #[error("the buckets have {FILES_MAX} files, which is the limit; delete some")]
    TooManyFiles,
}

/// Checks that a bucket's name is valid.
///
/// # Errors
/// The name is invalid. The message states the naming rule.
pub fn check_bucket_name(name: &str) -> Result<(), &'static str> {
    let is_valid = name.starts_with(|c: char| c.is_ascii_alphanumeric())
        && name.len() <= BUCKET_NAME_BYTES_MAX
        && name.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"_-.".contains(&byte));
    let rule = "a bucket's name has up to 64 ASCII letters, digits, `_`, `-` and `.`, and begins \
                with a letter or digit";
    is_valid.then_some(()).ok_or(rule)
}

/// Checks a `BUCKET/PATH`. A valid path stays below its bucket's folder on every node.
///
/// # Errors
/// The rule that the path breaks.
pub fn check_file_path(path: &str) -> Result<(), &'static str> {
    let (bucket, within) = path.split_once('/').ok_or("a file's path is BUCKET/PATH")?;
    check_bucket_name(bucket)?;
    let has_segment = |is_bad: fn(&str) -> bool| within.split('/').any(is_bad);
    let broken = [
        (path.len() > PATH_BYTES_MAX, "a path may have 1024 bytes"),
        (path.contains(char::is_control), "a path may have no control characters"),
        (has_segment(str::is_empty), "a path may have no `//`, and no `/` at its end"),
        (has_segment(|name| name == "." || name == ".."), "a path may have no `.` or `..`"),
        (has_segment(|name| name.len() > SEGMENT_BYTES_MAX), "a name in a path may have 255 bytes"),
    ];
    broken.into_iter().find(|(is_broken, _)| *is_broken).map_or(Ok(()), |(_, rule)| Err(rule))
}

/// The bucket of a `BUCKET/PATH`, or of a bare `BUCKET`.
pub fn bucket_of(path: &str) -> &str {
    path.split_once('/').map_or(path, |(bucket, _)| bucket)
}

/// The user name that the history shows for a client that logged in with this bucket's password.
pub fn pseudo_user_for_bucket(bucket: &str) -> String {
    format!("{LOGIN_PREFIX}{bucket}")
}

/// Returns the bucket's name if `user` has the form `bucket:NAME`.
pub fn bucket_of_pseudo_user(user: &str) -> Option<&str> {
    user.strip_prefix(LOGIN_PREFIX)
}

/// The files whose paths begin with `prefix` and sort after `after`, in byte order.
pub fn files_with_prefix<'a>(
    files: &'a BucketFiles,
    prefix: &'a str,
    after: Option<&str>,
) -> impl Iterator<Item = (&'a Arc<str>, &'a ReplicatedBucketFileMetadata)> + use<'a> {
    let start: Bound<Arc<str>> = match after.filter(|after| *after >= prefix) {
        Some(after) => Bound::Excluded(after.into()),
        None => Bound::Included(prefix.into()),
    };
    files.range((start, Bound::Unbounded)).take_while(move |(path, _)| path.starts_with(prefix))
}

/// The paths that were added, replaced or removed.
pub fn changed_paths(old: &BucketFiles, new: &BucketFiles) -> Vec<Arc<str>> {
    let path = |item| match item {
        DiffItem::Add(path, _) | DiffItem::Remove(path, _) => Arc::clone(path),
        DiffItem::Update { new: (path, _), .. } => Arc::clone(path),
    };
    old.diff(new).map(path).collect()
}

/// The name and entry of each bucket in the configuration. The built-in bucket for plug-ins is not
/// included.
pub fn configured_buckets(config: &ConfigTree) -> Vec<(Arc<str>, Arc<TreeNode>)> {
    let entries = config.children(&[SECTION]);
    entries.map(|(name, entry)| (name.clone(), entry.clone())).collect()
}

impl State {
    pub fn has_bucket(&self, name: &str) -> bool {
        name == PLUGIN_BUCKET && self.feature_level >= feature_level::FILES
            || self.config.get_by_segments(&[SECTION, name]).is_some()
    }

    pub fn is_public_bucket(&self, name: &str) -> bool {
        let entry = self.config.get_by_segments(&[SECTION, name]);
        entry.and_then(|entry| entry.leaf_child_value("public")) == Some(&Value::Bool(true))
    }

    /// The config revision at which the bucket's write password was set, or `None` if the bucket
    /// has no write password.
    pub(crate) fn bucket_write_password_revision(&self, bucket: &str) -> Option<u64> {
        let password = self.config.get_by_segments(&[SECTION, bucket, WRITE_PASSWORD_KEY]);
        password.map(|password| password.revision())
    }

    pub fn bucket_file_count(&self, bucket: &str) -> usize {
        files_with_prefix(&self.files, &format!("{bucket}/"), None).count()
    }

    /// Checks that a file of this size may be put at `path`.
    ///
    /// # Errors
    /// The first rule that forbids it.
    pub fn check_bucket_upload(
        &self,
        path: &str,
        bytes: u64,
    ) -> Result<(), BucketFileValidationError> {
        check_file_path(path).map_err(BucketFileValidationError::InvalidPath)?;
        let bucket = bucket_of(path);
        if !self.has_bucket(bucket) {
            return Err(BucketFileValidationError::NoBucket(bucket.to_owned()));
        }
        if bytes > FILE_BYTES_MAX {
            return Err(BucketFileValidationError::TooLarge);
        }
        if self.files.contains_key(path) {
            return Ok(());
        }
        let mut folders = path.match_indices('/').map(|(at, _)| &path[..at]);
        let above = folders.find_map(|folder| self.files.get_key_value(folder));
        let as_folder = format!("{path}/");
        if let Some((other, _)) = above.or(files_with_prefix(&self.files, &as_folder, None).next())
        {
            return Err(BucketFileValidationError::InTheWay(other.clone()));
        }
        (self.files.len() < FILES_MAX).then_some(()).ok_or(BucketFileValidationError::TooManyFiles)
    }

    /// Checks that the new configuration removes no bucket that still has files after `change`.
    pub(crate) fn check_removed_buckets_are_empty(
        &self,
        new: &ConfigTree,
        change: Option<&BucketFileChange>,
    ) -> Result<(), String> {
        for (name, _) in configured_buckets(&self.config) {
            let is_emptied =
                matches!(change, Some(BucketFileChange::DeleteAll { bucket }) if **bucket == *name);
            if is_emptied || new.get_by_segments(&[SECTION, &name]).is_some() {
                continue;
            }
            if let count @ 1.. = self.bucket_file_count(&name) {
                let files = if count == 1 { "file" } else { "files" };
                return Err(format!(
                    "the bucket {name} has {count} {files}; delete what it has, or give `force`"
                ));
            }
        }
        Ok(())
    }

    pub(crate) fn apply_bucket_file_change(&mut self, change: &BucketFileChange, job: &Arc<str>) {
        match change {
            BucketFileChange::Put { path, content: FileDigestAndSize { sha256, bytes } } => {
                let file = ReplicatedBucketFileMetadata {
                    sha256: *sha256,
                    bytes: *bytes,
                    job: job.clone(),
                };
                self.files.insert(path.as_str().into(), file);
            }
            BucketFileChange::Delete { path } => drop(self.files.remove(path.as_str())),
            BucketFileChange::DeleteAll { bucket } => {
                let before = self.files.clone();
                for (path, _) in files_with_prefix(&before, &format!("{bucket}/"), None) {
                    self.files.remove(path);
                }
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn put(state: &mut State, path: &str) {
        let content = FileDigestAndSize { sha256: FileDigest::of(path.as_bytes()), bytes: 1 };
        state.apply_bucket_file_change(
            &BucketFileChange::Put { path: path.to_owned(), content },
            &"11.1".into(),
        );
    }

    #[test]
    fn a_path_cannot_leave_its_bucket() {
        let long_name = format!("b/{}", "ä".repeat(128));
        let long_path = format!("b{}", "/abc".repeat(256));
        let refused = ["", "b", "b/", "/b/x", "b//x", "b/x/", "b/./x", "b/../x", "../x", ".b/x"];
        for path in refused.into_iter().chain(["b/x\ny", "b/\0", "ä/x", &long_name, &long_path]) {
            assert!(check_file_path(path).is_err(), "{path:?}");
        }
        for path in ["b/x", "B.1/..x/.y", "b/größe 5%.txt", "b/a\\b", &long_name[..256]] {
            assert_eq!(check_file_path(path), Ok(()), "{path:?}");
        }
    }

    #[test]
    fn a_name_is_a_file_or_a_folder() {
        let mut state = State { feature_level: feature_level::FILES, ..State::default() };
        put(&mut state, "plugins/a/b");
        put(&mut state, "plugins/a.txt");
        let in_the_way = Err(BucketFileValidationError::InTheWay("plugins/a/b".into()));
        assert_eq!(state.check_bucket_upload("plugins/a", 0), in_the_way);
        assert_eq!(state.check_bucket_upload("plugins/a/b/c", 0), in_the_way);
        for path in ["plugins/a/b", "plugins/a/bc", "plugins/ab"] {
            assert_eq!(state.check_bucket_upload(path, FILE_BYTES_MAX), Ok(()), "{path}");
        }
        let too_large = state.check_bucket_upload("plugins/c", FILE_BYTES_MAX + 1);
        assert_eq!(too_large, Err(BucketFileValidationError::TooLarge));
    }

    #[test]
    fn a_full_list_takes_only_replacements() {
        let mut state = State { feature_level: feature_level::FILES, ..State::default() };
        (0..FILES_MAX).for_each(|number| put(&mut state, &format!("plugins/{number}")));
        assert_eq!(
            state.check_bucket_upload("plugins/new", 0),
            Err(BucketFileValidationError::TooManyFiles)
        );
        assert_eq!(state.check_bucket_upload("plugins/7", 0), Ok(()));
    }

    #[test]
    fn emptying_a_bucket_spares_those_with_a_longer_name() {
        let mut state = State::default();
        ["ml/a", "ml/b/c", "ml2/a", "ml.x/a"].into_iter().for_each(|path| put(&mut state, path));
        let before = state.files.clone();
        state.apply_bucket_file_change(
            &BucketFileChange::DeleteAll { bucket: "ml".into() },
            &"11.2".into(),
        );
        assert_eq!(changed_paths(&before, &state.files), [Arc::from("ml/a"), Arc::from("ml/b/c")]);
    }
}
