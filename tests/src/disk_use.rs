//! Limits the disk space that fixtures need while they run, and that they leave behind.

use std::fs;
use std::path::{Path, PathBuf};

/// The environment of every daemon under test, so that a nearly full disk does not make it refuse
/// jobs. Tests of full disks override it.
pub const DISK_SETTINGS: [(&str, &str); 3] = [
    ("TIEBEAMD_DISK_FREE_PERCENT_MIN", "0"),
    ("TIEBEAMD_DISK_FREE_BYTES_MIN", "16MiB"),
    ("TIEBEAMD_DISK_RESERVE_BYTES", "0"),
];

/// The folder for containers, disk images and executables. `TMPDIR` may be a tmpfs, which is small
/// and often mounted with `noexec`.
pub fn disk_temp_dir() -> PathBuf {
    std::env::var_os("TIEBEAM_DISK_TMPDIR").map_or_else(std::env::temp_dir, PathBuf::from)
}

/// Removes a fixture's folder. After a failure, its logs and job files stay. Never panics.
pub fn clean_folder(folder: &Path, has_failed: bool) {
    if has_failed {
        keep_logs_and_job_files(folder);
        eprintln!("logs and job files are kept in {}", folder.display());
    } else {
        let _ = fs::remove_dir_all(folder);
    }
}

fn keep_logs_and_job_files(folder: &Path) {
    for entry in fs::read_dir(folder).into_iter().flatten().flatten() {
        let path = entry.path();
        if path.ends_with("jobs") || path.extension().is_some_and(|ending| ending == "log") {
            continue;
        }
        if entry.file_type().is_ok_and(|kind| kind.is_dir()) {
            keep_logs_and_job_files(&path);
            let _ = fs::remove_dir(&path);
        } else {
            let _ = fs::remove_file(&path);
        }
    }
}
