//! Publishes the configuration as `<data>/config/cluster.yaml`, and detects manual edits of that
//! file.
//!
//! The newest config revision is written at most once per 100 ms, and the last 10 published
//! revisions are stored in the same directory. The file is derived from the replicated State. If
//! its content differs from what was published, the file is saved as `edited-<time>.yaml` and
//! rewritten.
//!
//! The newest `cluster-<revision>.yaml` is a hard link, so that the text is written only once.

use super::cluster_yaml_text::{ClusterYaml, Fragments, is_manually_edited};
use crate::engine::Engine;
use std::fs::File;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;
use tiebeam_core::State;
use tiebeam_proto::limits::SMALL_CONFIG_BYTES;
use tiebeam_proto::report;
use tiebeamd_store::{durable_file, pacing};

/// Minimum interval between two publications.
const PUBLISH_INTERVAL_MIN: Duration = Duration::from_millis(100);
/// A large file is published less often, to spare the disk: a second for each MB, up to this pause.
/// Beyond [`SMALL_CONFIG_BYTES`] it grows with the configuration.
const SIZE_PAUSE_MAX: Duration = Duration::from_secs(2);
/// The interval for comparing the file with the published content.
const COMPARE_EVERY: Duration = Duration::from_secs(20);
/// Number of published revisions, and of edited files, that are retained.
const FILES_MAX: usize = 10;
/// The bytes of the published revisions before the newest.
const OLD_BYTES_MAX: u64 = 128 << 20;
/// The subdirectory of the data directory that holds the published configuration.
pub const FOLDER: &str = "config";
/// The published file.
pub const FILE: &str = "cluster.yaml";

#[derive(Debug, thiserror::Error)]
pub enum ClusterYamlWriteError {
    /// A file could not be written.
    #[error("the configuration cannot be published")]
    Write(#[source] durable_file::DurableFileWriteError),
    /// A file could not be read, listed or renamed.
    #[error("cannot read, list or rename {}", .0.display())]
    Folder(PathBuf, #[source] std::io::Error),
}

fn write_file(file: &Path, text: &ClusterYaml) -> Result<(), ClusterYamlWriteError> {
    durable_file::replace_from(file, text.reader(), 0o600).map_err(ClusterYamlWriteError::Write)
}

fn write_revision_files(
    folder: &Path,
    (revision, text): &(u64, ClusterYaml),
) -> Result<(), ClusterYamlWriteError> {
    durable_file::ensure_dir(folder, 0o700).map_err(ClusterYamlWriteError::Write)?;
    let (current, numbered) = (folder.join(FILE), revision_file(folder, *revision));
    write_file(&current, text)?;
    // The link fails if the name exists, as after a restart, and on some file systems.
    std::fs::hard_link(&current, &numbered).or_else(|_| write_file(&numbered, text))?;
    prune_numbered_files(folder, "cluster-", OLD_BYTES_MAX)
}

fn revision_file(folder: &Path, revision: u64) -> PathBuf {
    folder.join(format!("cluster-{revision}.yaml"))
}

/// An edit in place has also changed the numbered file. Writes `published` anew, and removes any
/// other numbered file that has the edit.
fn repair_revision_file(
    folder: &Path,
    edited: &Path,
    (revision, published): &(u64, ClusterYaml),
) -> std::io::Result<()> {
    let inode = |file: &Path| file.metadata().ok().map(|about| about.ino());
    for (_, name) in list_numbered_files(folder, "cluster-").unwrap_or_default() {
        if inode(&folder.join(&name)) == inode(edited) {
            std::fs::remove_file(folder.join(name))?;
        }
    }
    write_file(&revision_file(folder, *revision), published).map_err(std::io::Error::other)
}

/// Lists the files named `<prefix><number>.yaml`, sorted by number.
fn list_numbered_files(
    folder: &Path,
    prefix: &str,
) -> Result<Vec<(u64, String)>, ClusterYamlWriteError> {
    let failed = |error| ClusterYamlWriteError::Folder(folder.to_owned(), error);
    let mut found = Vec::new();
    for entry in std::fs::read_dir(folder).map_err(failed)? {
        let name = entry.map_err(failed)?.file_name().to_string_lossy().into_owned();
        let number = name.strip_prefix(prefix).and_then(|rest| rest.strip_suffix(".yaml"));
        if let Some(number) = number.and_then(|number| number.parse::<u64>().ok()) {
            found.push((number, name));
        }
    }
    found.sort();
    Ok(found)
}

/// Keeps the newest file with this prefix, and the earlier ones that fit [`FILES_MAX`] and `room`.
fn prune_numbered_files(
    folder: &Path,
    prefix: &str,
    room: u64,
) -> Result<(), ClusterYamlWriteError> {
    let (found, mut bytes) = (list_numbered_files(folder, prefix)?, 0);
    for (place, (_, name)) in found.iter().rev().enumerate().skip(1) {
        bytes += folder.join(name).metadata().map_or(0, |about| about.len());
        if place < FILES_MAX && bytes <= room {
            continue;
        }
        let removed = std::fs::remove_file(folder.join(name));
        removed.map_err(|error| ClusterYamlWriteError::Folder(folder.to_owned(), error))?;
    }
    Ok(())
}

/// Returns the path `edited-<number>.yaml` for a manual edit that was detected at the Unix time
/// `seconds`. The number is that time, raised above all existing numbers if necessary. Otherwise
/// the newest edit would be pruned first after the clock is set back, and two edits in one second
/// would collide.
fn manual_edit_backup_path(folder: &Path, seconds: u64) -> PathBuf {
    let last = list_numbered_files(folder, "edited-").unwrap_or_default().pop();
    let number = last.map_or(seconds, |(last, _)| seconds.max(last.saturating_add(1)));
    folder.join(format!("edited-{number}.yaml"))
}

/// Publishes each new revision of the configuration, until the node stops.
pub async fn run_cluster_yaml_publisher(engine: Arc<Engine>) {
    let folder = engine.data.join(FOLDER);
    // First apply everything that was committed before this process started.
    while !engine.cluster.is_caught_up() {
        tokio::select! {
            () = tokio::time::sleep(PUBLISH_INTERVAL_MIN) => {}
            () = engine.stop.cancelled() => return,
        }
    }
    let mut due = engine.applied.watch_due_work();
    let mut publisher =
        Publisher { engine: engine.clone(), folder, last: None, cache: Fragments::default() };
    let mut compare = tokio::time::interval(COMPARE_EVERY);
    loop {
        let known = publisher.last.as_ref().map(|(revision, _)| *revision);
        if known != Some(engine.applied.state().revision) {
            // Changes come in bursts. A file with only the first one would lack the others for a
            // whole pause.
            let lead = publisher.size_pause().min(SIZE_PAUSE_MAX) / 20;
            tokio::time::sleep(lead).await;
            let Some((back, pause)) = publisher.in_thread(Publisher::publish).await else { return };
            publisher = back;
            pause_unless_awaited(&engine, pause.max(publisher.size_pause()).saturating_sub(lead))
                .await;
        }
        tokio::select! {
            _ = due.changed() => continue,
            _ = compare.tick() => {}
            () = engine.stop.cancelled() => return,
        }
        let Some((back, ())) = publisher.in_thread(Publisher::restore_if_edited).await else {
            return;
        };
        publisher = back;
    }
}

fn pause_max(state: &State) -> Duration {
    SIZE_PAUSE_MAX.mul_f64((state.config.size_bytes() as f64 / SMALL_CONFIG_BYTES as f64).max(1.0))
}

/// Every node sees a running `config_wait` in its State, so the job needs no message to hurry them.
async fn pause_unless_awaited(engine: &Engine, pause: Duration) {
    tokio::time::sleep(PUBLISH_INTERVAL_MIN).await;
    let is_awaited = |_: &u64| {
        let state = engine.applied.state();
        let unpublished = engine.published.revision() + 1..=state.revision;
        state.running.iter().map(|job| &state.jobs[job].record).any(|record| {
            let revision = || record.parameters.get("revision")?.as_u64();
            &*record.name == "config_wait" && revision().is_some_and(|it| unpublished.contains(&it))
        })
    };
    let mut jobs = engine.applied.watch_due_work_while_jobs_run();
    let rest = pause.saturating_sub(PUBLISH_INTERVAL_MIN);
    let awaited = tokio::time::timeout(rest, jobs.wait_for(is_awaited));
    engine.stop.run_until_cancelled(async { drop(awaited.await) }).await;
}

struct Publisher {
    engine: Arc<Engine>,
    folder: PathBuf,
    /// What the file should have, with its revision.
    last: Option<(u64, ClusterYaml)>,
    cache: Fragments,
}

impl Publisher {
    /// Returns `None` if the work has panicked.
    async fn in_thread<T: Send + 'static>(
        mut self,
        work: fn(&mut Publisher) -> T,
    ) -> Option<(Publisher, T)> {
        let run = move || {
            let result = work(&mut self);
            (self, result)
        };
        tokio::task::spawn_blocking(run).await.ok()
    }

    fn size_pause(&self) -> Duration {
        let bytes = self.last.as_ref().map_or(0, |(_, text)| text.bytes() as u64);
        Duration::from_micros(bytes).min(pause_max(&self.engine.applied.state()))
    }

    /// Returns the pause that is due before the next write.
    fn publish(&mut self) -> Duration {
        let Publisher { engine, folder, last, cache } = self;
        let (work, state, file) =
            (pacing::Work::begin(), engine.applied.state(), folder.join(FILE));
        let next = (state.revision, ClusterYaml::with_cache(&state, cache));
        if !last.as_ref().is_some_and(|(_, text)| text.is_in(&file))
            && File::open(&file).is_ok_and(is_manually_edited)
        {
            back_up_manual_edit(engine, folder, last.as_ref().unwrap_or(&next));
        }
        match write_revision_files(folder, &next) {
            Ok(()) => {
                engine.published.set(state.revision);
                *last = Some(next);
            }
            Err(error) => {
                engine.published.record_failure();
                tracing::error!(error = %report::chain(&error), "config not published");
            }
        }
        work.pause(pause_max(&state))
    }

    fn restore_if_edited(&mut self) {
        let file = self.folder.join(FILE);
        let Some(last) = self.last.as_ref().filter(|(_, text)| !text.is_in(&file)) else { return };
        back_up_manual_edit(&self.engine, &self.folder, last);
        if let Err(error) = write_file(&file, &last.1) {
            tracing::error!(error = %report::chain(&error), "config not put back");
        }
    }
}

fn back_up_manual_edit(engine: &Arc<Engine>, folder: &Path, published: &(u64, ClusterYaml)) {
    let revision = published.0;
    let seconds = u64::try_from(crate::local::wall_clock::wall_now().0 / 1_000_000).unwrap_or(0);
    let backup = manual_edit_backup_path(folder, seconds);
    engine.metrics.hand_edits.inc();
    let renamed = std::fs::rename(folder.join(FILE), &backup);
    if let Err(error) = repair_revision_file(folder, &backup, published) {
        tracing::warn!(%error, revision, "the numbered file may have the edit");
    }
    let name = backup.file_name().filter(|_| renamed.is_ok());
    let name = name.map(|name| name.to_string_lossy().into_owned());
    let paths =
        super::cluster_yaml_edit_diff::edited_config_paths(folder, &backup).unwrap_or_default();
    crate::background::node_anomaly_notices::report_manual_edit(engine, revision, name, paths);
    match renamed {
        Ok(()) => tracing::warn!(
            kept = %backup.display(), revision,
            "the published configuration was edited by hand; the edit is kept aside"
        ),
        Err(error) => tracing::warn!(%error, revision, "the published configuration is gone"),
    }
    if let Err(error) = prune_numbered_files(folder, "edited-", u64::MAX) {
        tracing::warn!(error = %report::chain(&error), "cannot thin out edited files");
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use tiebeamd_store::durable_file::scratch::ScratchFolder;

    #[test]
    fn an_edit_is_kept_whatever_the_clock_said_before() {
        let folder = ScratchFolder::new();
        let keep = |seconds: u64| {
            let kept = manual_edit_backup_path(folder.path(), seconds);
            assert!(!kept.exists(), "{}", kept.display());
            std::fs::write(&kept, "a: 1").unwrap();
            prune_numbered_files(folder.path(), "edited-", u64::MAX).unwrap();
            kept
        };
        // Edits within the same second get distinct names, too.
        (0..FILES_MAX).for_each(|_| drop(keep(4_000_000_000)));
        assert!(keep(1_800_000_000).exists());
        assert_eq!(list_numbered_files(folder.path(), "edited-").unwrap().len(), FILES_MAX);
    }

    #[test]
    fn old_revisions_are_kept_while_they_fit() {
        let folder = ScratchFolder::new();
        (1..=5).for_each(|it| std::fs::write(revision_file(folder.path(), it), [0; 10]).unwrap());
        for (room, kept) in [(29, vec![3, 4, 5]), (9, vec![5])] {
            prune_numbered_files(folder.path(), "cluster-", room).unwrap();
            let found = list_numbered_files(folder.path(), "cluster-").unwrap();
            assert_eq!(Vec::from_iter(found.into_iter().map(|it| it.0)), kept);
        }
    }
}
