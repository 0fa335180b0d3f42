//! The command journal: a durable record of the commands that this node started, ended or refused,
//! one directory each.
//!
//! This module owns `<journal>/<job>/<key>/` and the file `journal` in it. The file holds
//! checksummed JSON lines, which are appended under an exclusive lock and synced.
//! [`tiebeam_executor::command_journal`] defines their meaning and the allowed transitions. This
//! module neither starts nor signals processes.

use crate::CommandRunnerError;
use crate::procfs::ProcessIdentity;
use std::{
    fs::{self, File, OpenOptions},
    io::{self, Read, Seek, SeekFrom, Write},
    os::unix::fs::OpenOptionsExt,
    path::{Path, PathBuf},
};
use tiebeamd_store::durable_file::{self, sync_folder_io};

/// Read limit for a journal file. A command writes about ten lines, none longer than 8 KiB.
const JOURNAL_BYTES_MAX: u64 = 1 << 20;

/// A line of a command's journal file.
pub type JournalLine = tiebeam_executor::command_journal::JournalLine<ProcessIdentity>;
pub type JournalSummary = tiebeam_executor::command_journal::CommandJournalSummary<ProcessIdentity>;

/// The directory that holds one command's journal and output files.
#[derive(Clone, Debug)]
pub struct JournalDir {
    /// The folder with one command's journal and output: `<journal>/<job>/<name of the command>`.
    pub folder: PathBuf,
}

impl JournalDir {
    /// The folder of (`job`, `key`) under `journal`.
    ///
    /// # Errors
    /// [`CommandRunnerError::BadName`] unless the id is `<number>.<number>` and the key has 1 to 64
    /// characters of `a-z 0-9 . _ -`, not all of them dots.
    pub fn new(journal: &Path, job: &str, key: &str) -> Result<JournalDir, CommandRunnerError> {
        if !is_job_id(job) {
            return Err(CommandRunnerError::BadName { what: "job id", text: truncate_name(job) });
        }
        if !is_command_key(key) {
            return Err(CommandRunnerError::BadName {
                what: "command key",
                text: truncate_name(key),
            });
        }
        Ok(JournalDir { folder: journal.join(job).join(key) })
    }

    /// Creates the directory durably, if it does not exist.
    pub fn create(&self) -> Result<(), CommandRunnerError> {
        let job = self.folder.parent().unwrap_or(&self.folder);
        for folder in [job, self.folder.as_path()] {
            create_private_dir(folder)
                .map_err(CommandRunnerError::wrap_file_error("create the directory", folder))?;
        }
        Ok(())
    }

    /// The job's id.
    pub fn job_id(&self) -> String {
        let job = self.folder.parent().and_then(Path::file_name).unwrap_or_default();
        job.to_string_lossy().into_owned()
    }

    /// The path of the command's journal file.
    pub fn journal_path(&self) -> PathBuf {
        self.folder.join("journal")
    }

    /// The file with the program's output, up to its limit.
    pub fn output_path(&self) -> PathBuf {
        self.folder.join("output")
    }

    /// The file with the tail of the output beyond the limit.
    pub fn output_tail_path(&self) -> PathBuf {
        self.folder.join("output.end")
    }

    /// The file that holds the program's validated JSON result. It is removed once the result is in
    /// the raft log.
    pub fn result_path(&self) -> PathBuf {
        self.folder.join("result")
    }

    /// The marker file that exists once a stop was requested.
    pub fn stop_marker_path(&self) -> PathBuf {
        self.folder.join("stop")
    }

    /// The file that holds the error if the program failed to start. Without such a failure, the
    /// file is blank or absent.
    pub fn launch_error_path(&self) -> PathBuf {
        self.folder.join("launch")
    }

    /// The file that captures the standard error of the shim (the command's supervisor process),
    /// such as a panic message.
    pub fn shim_stderr_path(&self) -> PathBuf {
        self.folder.join("shim")
    }

    /// Reads the command's journal and summarizes its state. This takes no lock, so the result may
    /// already be stale. Code that acts on the state must read it through
    /// [`LockedJournal::lock`] instead.
    pub fn read_summary(&self) -> Result<JournalSummary, CommandRunnerError> {
        let path = self.journal_path();
        match File::open(&path) {
            Ok(mut file) => read_summary(&mut file)
                .map(|read| read.0)
                .map_err(CommandRunnerError::wrap_file_error("read", &path)),
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(JournalSummary::default()),
            Err(error) => Err(CommandRunnerError::wrap_file_error("read", &path)(error)),
        }
    }
}

/// A command's journal, exclusively locked until this value is dropped.
#[derive(Debug)]
pub struct LockedJournal {
    file: File,
    path: PathBuf,
    /// The length of the complete lines. Anything after them is a torn write.
    valid_len: u64,
    pub summary: JournalSummary,
}

impl LockedJournal {
    /// Locks and reads a command's journal. Its directory must exist. Blocks while the daemon or
    /// the shim holds the lock.
    pub fn lock(dir: &JournalDir) -> Result<LockedJournal, CommandRunnerError> {
        let path = dir.journal_path();
        let mut file = OpenOptions::new()
            .read(true)
            .append(true)
            .create(true)
            .mode(0o600)
            .open(&path)
            .map_err(CommandRunnerError::wrap_file_error("open", &path))?;
        file.lock().map_err(CommandRunnerError::wrap_file_error("lock", &path))?;
        let (summary, valid_len) =
            read_summary(&mut file).map_err(CommandRunnerError::wrap_file_error("read", &path))?;
        Ok(LockedJournal { file, path, valid_len, summary })
    }

    /// Appends a line and syncs it, so that it survives a power cut. On error the file is left
    /// unchanged.
    pub fn append(&mut self, line: JournalLine) -> Result<(), CommandRunnerError> {
        self.write(&line).map_err(CommandRunnerError::wrap_file_error("append to", &self.path))?;
        if let Err(error) = self.sync() {
            // Remove the unsynced line, so that a later reader does not mistake it for a durable
            // one.
            let _ = self.file.set_len(self.valid_len);
            return Err(error);
        }
        self.apply_appended_line(line)
    }

    /// Syncs the file. For the first line it also syncs the directory entry.
    fn sync(&self) -> Result<(), CommandRunnerError> {
        self.file.sync_data().map_err(CommandRunnerError::wrap_file_error("sync", &self.path))?;
        match self.path.parent().filter(|_| self.valid_len == 0) {
            Some(folder) => {
                sync_folder_io(folder).map_err(CommandRunnerError::wrap_file_error("sync", folder))
            }
            None => Ok(()),
        }
    }

    /// Appends a line without syncing. The line survives a process crash, but not a power cut.
    pub fn append_unsynced(&mut self, line: JournalLine) -> Result<(), CommandRunnerError> {
        self.write(&line).map_err(CommandRunnerError::wrap_file_error("append to", &self.path))?;
        self.apply_appended_line(line)
    }

    fn write(&mut self, line: &JournalLine) -> io::Result<()> {
        let bytes = tiebeam_executor::command_journal::encode_journal_line(line)
            .map_err(io::Error::other)?;
        if self.file.metadata()?.len() != self.valid_len {
            self.file.set_len(self.valid_len)?;
        }
        if let Err(error) = self.file.write_all(&bytes) {
            let _ = self.file.set_len(self.valid_len);
            return Err(error);
        }
        Ok(())
    }

    fn apply_appended_line(&mut self, line: JournalLine) -> Result<(), CommandRunnerError> {
        let length = self
            .file
            .metadata()
            .map_err(CommandRunnerError::wrap_file_error("read", &self.path))?
            .len();
        self.valid_len = length;
        self.summary.add_line(line);
        Ok(())
    }
}

fn read_summary(file: &mut File) -> io::Result<(JournalSummary, u64)> {
    let mut bytes = Vec::new();
    file.seek(SeekFrom::Start(0))?;
    file.take(JOURNAL_BYTES_MAX).read_to_end(&mut bytes)?;
    Ok(JournalSummary::parse(&bytes))
}

/// Creates a directory with mode 0700 durably, if it does not exist.
pub(crate) fn create_private_dir(folder: &Path) -> io::Result<()> {
    durable_file::ensure_dir(folder, 0o700).map_err(|error| error.source)
}

/// The names of the folders in a folder, sorted; none if it does not exist.
pub(crate) fn list_subdirs(parent: &Path) -> io::Result<Vec<String>> {
    let entries = match fs::read_dir(parent) {
        Ok(entries) => entries,
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(Vec::new()),
        Err(error) => return Err(error),
    };
    let mut names: Vec<String> = entries
        .flatten()
        .filter(|entry| entry.file_type().is_ok_and(|kind| kind.is_dir()))
        .filter_map(|entry| entry.file_name().into_string().ok())
        .collect();
    names.sort();
    Ok(names)
}

/// Whether `text` is a valid job id for the journal: `<node>.<sequence>`.
pub(crate) fn is_job_id(text: &str) -> bool {
    let number = |part: &str| {
        (1..=20).contains(&part.len()) && part.bytes().all(|byte| byte.is_ascii_digit())
    };
    text.split_once('.').is_some_and(|(node, sequence)| number(node) && number(sequence))
}

/// Whether `text` is a valid command key for the journal.
pub(crate) fn is_command_key(text: &str) -> bool {
    let allowed = |byte: u8| matches!(byte, b'a'..=b'z' | b'0'..=b'9' | b'.' | b'_' | b'-');
    (1..=64).contains(&text.len())
        && text.bytes().all(allowed)
        && text.bytes().any(|byte| byte != b'.')
}

fn truncate_name(text: &str) -> String {
    text.chars().take(80).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn intent(nonce: &str) -> JournalLine {
        JournalLine::Intent { nonce: nonce.into(), epoch: 3, digest: String::new(), at_us: 1 }
    }

    #[test]
    fn names_that_are_no_safe_folders_are_refused() {
        let journal = Path::new("/j");
        for job in ["", "11", "11.", ".1", "11.1.1", "../1.1", "11.1/..", "a.1", "11.v7", "1 .1"] {
            assert!(JournalDir::new(journal, job, "k").is_err(), "{job:?}");
        }
        let long = "k".repeat(65);
        for key in ["", ".", "..", "...", "a/b", "A", "a b", "a\0", "ä", long.as_str()] {
            assert!(JournalDir::new(journal, "11.1", key).is_err(), "{key:?}");
        }
        let dir = JournalDir::new(journal, "11.48213", "node-11.run_2").unwrap();
        assert_eq!(dir.folder, Path::new("/j/11.48213/node-11.run_2"));
    }

    #[test]
    fn a_torn_tail_is_cut_before_the_next_line() {
        let folder = std::env::temp_dir().join(format!("tiebeam-journal-{}", std::process::id()));
        let _ = fs::remove_dir_all(&folder);
        fs::create_dir_all(&folder).unwrap();
        let dir = JournalDir::new(&folder, "11.1", "k").unwrap();
        dir.create().unwrap();
        LockedJournal::lock(&dir).unwrap().append(intent("a")).unwrap();
        let mut file = OpenOptions::new().append(true).open(dir.journal_path()).unwrap();
        file.write_all(b"0000 {\"line\":\"refu").unwrap();
        let mut journal = LockedJournal::lock(&dir).unwrap();
        assert!(journal.summary.is_attempt_pending("a"));
        journal.append(JournalLine::Void { nonce: "a".into(), why: "x".into() }).unwrap();
        let summary = dir.read_summary().unwrap();
        assert_eq!((summary.intent, summary.damaged), (None, 0));
        fs::remove_dir_all(&folder).unwrap();
    }

    #[test]
    fn a_line_that_is_not_durable_is_taken_back() {
        let folder = std::env::temp_dir().join(format!("tiebeam-unsynced-{}", std::process::id()));
        let _ = fs::remove_dir_all(&folder);
        fs::create_dir_all(&folder).unwrap();
        let dir = JournalDir::new(&folder, "11.1", "k").unwrap();
        dir.create().unwrap();
        let mut journal = LockedJournal::lock(&dir).unwrap();
        // After the rename, syncing the directory under its old path fails.
        fs::rename(&dir.folder, folder.join("moved")).unwrap();
        assert!(journal.append(intent("a")).is_err());
        assert!(fs::read(folder.join("moved/journal")).unwrap().is_empty());
        fs::remove_dir_all(&folder).unwrap();
    }
}
