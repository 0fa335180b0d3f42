//! Manages the timeline history files in `pg_wal`, so that an election's epoch is its timeline.

use crate::format_path_error;
use std::fs;
use std::path::{Path, PathBuf};

/// A WAL segment or a history file.
struct WalTimelineFile {
    path: PathBuf,
    timeline: u32,
    is_history: bool,
}

fn list_timeline_files(data: &Path) -> Vec<WalTimelineFile> {
    let parse = |entry: fs::DirEntry| {
        let name = entry.file_name().into_string().ok()?;
        let (timeline, rest) = name.split_at_checked(8)?;
        let is_history = rest == ".history";
        let timeline = u32::from_str_radix(timeline, 16).ok()?;
        (is_history || rest.len() == 16).then(|| WalTimelineFile {
            path: entry.path(),
            timeline,
            is_history,
        })
    };
    fs::read_dir(data.join("pg_wal")).into_iter().flatten().flatten().filter_map(parse).collect()
}

pub(crate) fn has_history_above(data: &Path, timeline: u32) -> bool {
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

/// Removes the history files of timelines without any WAL. PostgreSQL would aim its recovery at
/// the newest of them, and refuse to start if its data is not on the way there.
pub(crate) fn remove_history_without_wal(data: &Path) -> Result<(), String> {
    let segments = list_timeline_files(data).into_iter().filter(|file| !file.is_history);
    match segments.map(|file| file.timeline).max() {
        Some(newest) => remove_timelines_above(data, newest),
        None => Ok(()),
    }
}

/// Makes `epoch` the first free timeline above `from`, which is the one that a promotion takes.
/// The empty files stay, because a standby fetches every history file up to its primary's.
pub(crate) fn reserve_timelines_below(data: &Path, from: u32, epoch: u32) -> Result<(), String> {
    for timeline in from + 1..epoch {
        let path = data.join(format!("pg_wal/{timeline:08X}.history"));
        let file = fs::File::options().create(true).append(true).open(&path);
        file.map_err(format_path_error("create", &path))?;
    }
    Ok(())
}

/// Gives the last segment of the old timeline its plain name back. A promotion renames it to
/// `.partial`, but a standby two timelines behind is served from that file.
pub(crate) fn copy_partial_segments(data: &Path) {
    let wal = data.join("pg_wal");
    for entry in fs::read_dir(&wal).into_iter().flatten().flatten() {
        let name = entry.file_name().to_string_lossy().into_owned();
        let segment = name.strip_suffix(".partial").filter(|name| !wal.join(name).exists());
        // After an error, such a standby is rebuilt.
        let _ = segment.map(|segment| copy_segment(&entry.path(), &wal, segment));
    }
}

/// A hard link would be cheaper. But PostgreSQL reuses old segments by renaming them, so two future
/// segments would share one file.
fn copy_segment(partial: &Path, wal: &Path, segment: &str) -> std::io::Result<()> {
    let temporary = wal.join("xlogtemp.agent");
    fs::copy(partial, &temporary)?;
    // The segment is incomplete, so it must not be archived under this name.
    fs::File::create(wal.join(format!("archive_status/{segment}.done")))?;
    fs::File::open(&temporary)?.sync_all()?;
    fs::rename(&temporary, wal.join(segment))
}
