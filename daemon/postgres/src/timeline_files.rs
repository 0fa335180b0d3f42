//! Manages the timeline history files in `pg_wal`. They make a promoted primary's timeline id equal
//! to the number (epoch) of the failover election that it won.

use crate::format_path_error;
use std::fs;
use std::path::{Path, PathBuf};

/// A WAL segment or a history file.
struct WalSegmentOrHistoryFile {
    path: PathBuf,
    timeline: u32,
    is_history: bool,
}

fn list_timeline_files(data: &Path) -> Vec<WalSegmentOrHistoryFile> {
    let parse = |entry: fs::DirEntry| {
        let name = entry.file_name().into_string().ok()?;
        let (timeline, rest) = name.split_at_checked(8)?;
        let is_history = rest == ".history";
        let timeline = u32::from_str_radix(timeline, 16).ok()?;
        (is_history || rest.len() == 16).then(|| WalSegmentOrHistoryFile {
            path: entry.path(),
            timeline,
            is_history,
        })
    };
    fs::read_dir(data.join("pg_wal")).into_iter().flatten().flatten().filter_map(parse).collect()
}

/// The path of a timeline's history file in the data directory.
pub(crate) fn history_path(timeline: u32) -> String {
    format!("pg_wal/{timeline:08X}.history")
}

pub(crate) fn has_newer_timeline_history(data: &Path, timeline: u32) -> bool {
    list_timeline_files(data).iter().any(|file| file.is_history && file.timeline > timeline)
}

/// Removes the segments and history files of timelines that replay has not reached.
pub(crate) fn remove_timelines_above(data: &Path, timeline: u32) -> Result<(), String> {
    let newer = list_timeline_files(data).into_iter().filter(|file| file.timeline > timeline);
    for file in newer {
        fs::remove_file(&file.path).map_err(format_path_error("remove", &file.path))?;
    }
    Ok(())
}

/// Removes the history files of timelines that are newer than every local WAL segment. At startup,
/// PostgreSQL follows the newest timeline for which it finds a history file. It refuses to start if
/// that timeline branched off before the server's last checkpoint.
pub(crate) fn remove_orphan_timeline_history(data: &Path) -> Result<(), String> {
    let segments = list_timeline_files(data).into_iter().filter(|file| !file.is_history);
    match segments.map(|file| file.timeline).max() {
        Some(newest) => remove_timelines_above(data, newest),
        None => Ok(()),
    }
}

/// Creates empty history files for the timelines between `from` and `epoch`, the number of the
/// failover election that this server has won. PostgreSQL promotes a server to the first unused
/// timeline id, so the new timeline's id is then `epoch`. The files must stay, because a standby
/// fetches every history file up to its primary's timeline.
pub(crate) fn reserve_timelines_below(data: &Path, from: u32, epoch: u32) -> Result<(), String> {
    for timeline in from + 1..epoch {
        let path = data.join(history_path(timeline));
        let file = fs::File::options().create(true).append(true).open(&path);
        file.map_err(format_path_error("create", &path))?;
    }
    Ok(())
}

/// Copies each `.partial` WAL segment to its name without that suffix. A promotion adds the suffix
/// to the old timeline's last segment, but a standby that is two timelines behind requests the
/// segment by its original name.
pub(crate) fn copy_partial_segments(data: &Path) {
    let wal = data.join("pg_wal");
    for entry in fs::read_dir(&wal).into_iter().flatten().flatten() {
        let name = entry.file_name().to_string_lossy().into_owned();
        let segment = name.strip_suffix(".partial").filter(|name| !wal.join(name).exists());
        // Ignore errors. A standby that needs the missing segment is rebuilt from a base backup.
        let _ = segment.map(|segment| copy_segment(&entry.path(), &wal, segment));
    }
}

/// Copies a partial WAL segment to the name `segment`. A hard link would be unsafe, because
/// PostgreSQL recycles an old segment file by renaming it to a future segment. It could recycle
/// both links, and then write two different segments into the same file.
fn copy_segment(partial: &Path, wal: &Path, segment: &str) -> std::io::Result<()> {
    let temporary = wal.join("xlogtemp.agent");
    fs::copy(partial, &temporary)?;
    // Mark the copy as already archived, so that PostgreSQL does not archive an incomplete segment
    // under the name of a complete one.
    fs::File::create(wal.join(format!("archive_status/{segment}.done")))?;
    fs::File::open(&temporary)?.sync_all()?;
    fs::rename(&temporary, wal.join(segment))
}
