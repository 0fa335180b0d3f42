//! Writes job files into daily directories, counts them, and enforces the retention limits.
//!
//! Files are written atomically. When a limit is exceeded, files are deleted starting with the
//! oldest job of the oldest day. Deletion never depends on the wall clock. The day limit counts
//! days that have job files, so a clock jump uses up only one day of the limit.

use crate::history::JobId;
use rustix::fs::{CWD, RenameFlags, renameat_with};
use std::collections::BTreeMap;
use std::fs::{self, DirBuilder, OpenOptions};
use std::io::{self, Write};
use std::os::unix::fs::{DirBuilderExt, OpenOptionsExt};
use std::path::{Path, PathBuf};
use tiebeam_proto::chain::LINES_NAME;

/// The directory for temporary files, which are renamed into a day's directory once they are
/// written. Creating and removing an entry here costs half as much as in a day's directory with
/// many thousand entries.
const DRAFTS: &str = ".drafts";

/// Retention limits for job files. The first limit that is reached applies.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct JobYamlRetentionLimits {
    /// Maximum number of files. The default covers about 20 seconds at peak rate, or a year of a
    /// typical cluster.
    pub files: usize,
    /// Maximum total size of the files.
    pub bytes: u64,
    /// Maximum number of days that have job files.
    pub days: usize,
    /// Maximum number of days that have hash chain lines. With 0, lines stay as long as records.
    pub chain_days: usize,
}

impl Default for JobYamlRetentionLimits {
    fn default() -> JobYamlRetentionLimits {
        JobYamlRetentionLimits { files: 100_000, bytes: 1 << 30, days: 30, chain_days: 0 }
    }
}

/// The directory of a day's job files: `<folder>/YYYY/MM/DD`.
pub(super) fn day_path(folder: &Path, (year, month, day): (u32, u32, u32)) -> PathBuf {
    folder.join(format!("{year:04}/{month:02}/{day:02}"))
}

/// Creates a directory that only its owner can access.
pub(super) fn create_private_dir(path: &Path) -> io::Result<()> {
    DirBuilder::new().recursive(true).mode(0o700).create(path)
}

/// The day folders below a folder of job files, oldest first.
pub(super) fn list_day_directories(folder: &Path) -> io::Result<Vec<PathBuf>> {
    let mut found = vec![folder.to_owned()];
    for digits in [4, 2, 2] {
        let mut inner = Vec::new();
        for path in found {
            let entries = match fs::read_dir(&path) {
                Ok(entries) => entries,
                Err(error) if error.kind() == io::ErrorKind::NotFound => continue,
                Err(error) => return Err(error),
            };
            for entry in entries {
                let entry = entry?;
                let name = entry.file_name();
                let number = name.to_str().is_some_and(|name| {
                    name.len() == digits && name.bytes().all(|b| b.is_ascii_digit())
                });
                if number && entry.file_type()?.is_dir() {
                    inner.push(entry.path());
                }
            }
        }
        found = inner;
    }
    found.sort();
    Ok(found)
}

/// Removes a day's directory. `chain.jsonl` is deleted last, so that a crash leaves no job file
/// without its hash chain line.
pub(super) fn remove_day_directory(day: &Path) -> io::Result<()> {
    for entry in fs::read_dir(day)? {
        let entry = entry?;
        if entry.file_name() != LINES_NAME && !entry.file_type()?.is_dir() {
            fs::remove_file(entry.path())?;
        }
    }
    fs::remove_dir_all(day)
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
struct JobFileDiskUsage {
    files: usize,
    bytes: u64,
}

/// The directory of job files, with the number and size of the files per day.
pub(super) struct JobFileDir {
    path: PathBuf,
    limits: JobYamlRetentionLimits,
    days: BTreeMap<PathBuf, JobFileDiskUsage>,
    total: JobFileDiskUsage,
}

impl JobFileDir {
    /// Counts the existing job files, and removes temporary files left by a crash.
    pub(super) fn open(path: &Path, limits: JobYamlRetentionLimits) -> io::Result<JobFileDir> {
        create_private_dir(path)?;
        let mut folder = JobFileDir {
            path: path.to_owned(),
            limits,
            days: BTreeMap::new(),
            total: JobFileDiskUsage::default(),
        };
        for day in list_day_directories(path)? {
            for entry in fs::read_dir(&day)? {
                let entry = entry?;
                let name = entry.file_name();
                match name.to_str() {
                    Some(name) if name.starts_with('.') && name.ends_with(".tmp") => {
                        fs::remove_file(entry.path())?;
                    }
                    Some(name) if job_id_from_file_name(name).is_some() => {
                        folder.adjust_usage(&day, 1, entry.metadata()?.len() as i64);
                    }
                    Some(_) | None => {}
                }
            }
        }
        Ok(folder)
    }

    pub(super) fn bytes(&self) -> u64 {
        self.total.bytes
    }

    fn adjust_usage(&mut self, day: &Path, files: isize, bytes: i64) {
        let counts = self.days.entry(day.to_owned()).or_default();
        for counts in [counts, &mut self.total] {
            counts.files = counts.files.saturating_add_signed(files);
            counts.bytes = counts.bytes.saturating_add_signed(bytes);
        }
        if self.days.get(day).is_some_and(|day| day.files == 0) {
            self.days.remove(day);
        }
    }

    /// The path of the file of a job that was submitted on this day.
    pub(super) fn job_path(&self, id: JobId, day: (u32, u32, u32)) -> PathBuf {
        day_path(&self.path, day).join(format!("{id}.yaml"))
    }

    /// Writes a job's file atomically, replacing any older version.
    pub(super) fn write(&mut self, path: &Path, text: &str) -> io::Result<()> {
        let day = path.parent().unwrap_or(&self.path).to_owned();
        if !self.days.contains_key(&day) {
            create_private_dir(&day)?;
        }
        let draft = self.path.join(DRAFTS).join("job");
        let before = write_draft(&draft, text).and_then(|()| publish_draft(&draft, path));
        let before = before.inspect_err(|_| drop(fs::remove_file(&draft)))?;
        let grown = text.len() as i64 - before.unwrap_or(0);
        self.adjust_usage(&day, isize::from(before.is_none()), grown);
        Ok(())
    }

    /// Removes the file of a job that was submitted on `day`. Returns whether the file existed.
    pub(super) fn remove(&mut self, id: JobId, day: (u32, u32, u32)) -> io::Result<bool> {
        let path = self.job_path(id, day);
        let bytes = match fs::symlink_metadata(&path) {
            Ok(metadata) => metadata.len(),
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(false),
            Err(error) => return Err(error),
        };
        fs::remove_file(&path)?;
        self.adjust_usage(&day_path(&self.path, day), -1, -(bytes as i64));
        Ok(true)
    }

    /// Whether old job files should be deleted now. Deletion starts only once the file count or the
    /// total size exceeds its limit by 1 %. Each cleanup has to list a whole directory, so it
    /// should not run for every new file.
    pub(super) fn should_prune(&self) -> bool {
        self.total.files > self.limits.files + self.limits.files / 100
            || self.total.bytes > self.limits.bytes + self.limits.bytes / 100
            || self.days.len() > self.limits.days
    }

    /// Removes the oldest files until all limits are met, and returns their number. Calls
    /// `before_remove` with the files before deleting them.
    pub(super) fn enforce_limits(
        &mut self,
        mut before_remove: impl FnMut(&[PathBuf]) -> io::Result<()>,
    ) -> io::Result<u64> {
        let mut removed = 0;
        while let Some(day) = self.days.keys().next().cloned().filter(|_| self.exceeds_limits()) {
            let files = list_job_files(&day)?;
            let counted = (self.days.clone(), self.total);
            if files.is_empty() {
                // Another program deleted this day's job files, so subtract them from the usage
                // counters.
                let gone = self.days.get(&day).copied().unwrap_or_default();
                self.adjust_usage(&day, -(gone.files as isize), -(gone.bytes as i64));
            }
            let mut to_remove = Vec::new();
            for path in files {
                if !self.exceeds_limits() || !self.days.contains_key(&day) {
                    break;
                }
                self.adjust_usage(&day, -1, -(fs::symlink_metadata(&path)?.len() as i64));
                to_remove.push(path);
            }
            before_remove(&to_remove).inspect_err(|_| (self.days, self.total) = counted)?;
            to_remove.iter().try_for_each(fs::remove_file)?;
            removed += to_remove.len() as u64;
        }
        Ok(removed)
    }

    fn exceeds_limits(&self) -> bool {
        self.total.files > self.limits.files
            || self.total.bytes > self.limits.bytes
            || self.days.len() > self.limits.days
    }
}

fn write_draft(draft: &Path, text: &str) -> io::Result<()> {
    let mut options = OpenOptions::new();
    options.write(true).create(true).truncate(true).mode(0o600);
    let mut file = match (options.open(draft), draft.parent()) {
        (Err(error), Some(drafts)) if error.kind() == io::ErrorKind::NotFound => {
            create_private_dir(drafts)?;
            options.open(draft)?
        }
        (opened, _) => opened?,
    };
    file.write_all(text.as_bytes())
}

/// Renames a draft to `path`, and returns the size of the file that it replaced.
fn publish_draft(draft: &Path, path: &Path) -> io::Result<Option<i64>> {
    // Try a rename that refuses to replace a file first, because nearly every file is new. Some
    // file systems do not support `NOREPLACE`, so after any error fall back to reading the old
    // file's size and renaming normally.
    if renameat_with(CWD, draft, CWD, path, RenameFlags::NOREPLACE).is_ok() {
        return Ok(None);
    }
    let replaced = fs::symlink_metadata(path).ok().map(|old| old.len() as i64);
    fs::rename(draft, path)?;
    Ok(replaced)
}

/// The job files of a day, the oldest job first.
pub(super) fn list_job_files(day: &Path) -> io::Result<Vec<PathBuf>> {
    let files = fs::read_dir(day)?.flatten().filter_map(|entry| {
        let id = job_id_from_file_name(entry.file_name().to_str()?)?;
        Some(((id.sequence, id.node), entry.path()))
    });
    Ok(BTreeMap::from_iter(files).into_values().collect())
}

/// Parses the job id from a job file's name.
fn job_id_from_file_name(name: &str) -> Option<JobId> {
    name.strip_suffix(".yaml").and_then(JobId::parse)
}
