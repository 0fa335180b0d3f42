//! Downloads the snapshot that the leader offered, verifies it, and installs it by a rename.
//!
//! A newer offer replaces an older one. A failed download is resumed from any member that responds,
//! for as long as the offer is current. Raft is notified only when the snapshot is complete, and
//! continues with its log until then. If no member has the snapshot, the download is abandoned and
//! the leader offers another one.
//!
//! The file is verified once, when it is complete. Verifying each chunk on arrival would be no
//! safer, and would only save downloading the intact chunks of a corrupt file again.

use crate::cluster::ClusterHandle;
use crate::cluster::peer_download::{PeerDownloadError, PeerDownloadRequest};
use crate::cluster::peer_rpc::PeerRpcError;
use crate::local::raft_disk::FilesystemRaftDisk;
use crate::state::exit_fatally;
use crate::state::raft_thread::RaftThreadMessage;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::mpsc::Sender;
use std::time::{Duration, Instant};
use tiebeam_proto::report;
use tiebeam_replica::RaftLogPosition;
use tiebeam_replica::recovery::SNAPSHOT_FOLDER;
use tiebeam_replica::snapshot::{self, CHUNK_BYTES};
use tiebeamd_store::incoming_file::HashingTempFile;
use tokio_util::sync::CancellationToken;

/// Pause after a fetch that failed.
const RETRY_DELAY: Duration = Duration::from_millis(300);
/// Delay after a local failure, such as a disk error, that another member cannot fix.
const DISK_ERROR_DELAY: Duration = Duration::from_secs(5);
/// Election timeouts without progress after which a download is abandoned.
const GIVE_UP_TIMEOUTS: u32 = 20;
/// The pause between two chunks of a download. It limits the rate to about 100 MiB/s, so that the
/// sending node can still serve its clients.
const BETWEEN_PIECES: Duration = Duration::from_millis(5);
/// The prefix of a snapshot file that is being fetched.
const PARTIAL_PREFIX: &str = "fetched-";

/// The snapshot that no member has been able to supply, and the time of the first failure.
#[derive(Default)]
struct UnavailableSnapshotTimer(Option<(RaftLogPosition, Instant)>);

impl UnavailableSnapshotTimer {
    /// Records that no member could supply the next chunk of the snapshot. Returns whether the
    /// download should be abandoned.
    fn record_failure(
        &mut self,
        position: RaftLogPosition,
        now: Instant,
        timeout: Duration,
    ) -> bool {
        let same = self.0.filter(|(other, _)| *other == position);
        let (_, since) = *self.0.insert(same.unwrap_or((position, now)));
        now.saturating_duration_since(since) > timeout * GIVE_UP_TIMEOUTS
    }
}

#[derive(Debug, thiserror::Error)]
enum SnapshotInstallError {
    #[error("no node has it")]
    Remote(#[source] PeerRpcError),
    #[error("cannot write {}", .0.display())]
    Write(PathBuf, #[source] std::io::Error),
    #[error("what was fetched is not a complete snapshot")]
    Damaged(#[source] snapshot::SnapshotError),
    #[error("what was fetched is no State")]
    State(#[source] tiebeam_core::state_snapshot::StateSnapshotDecodeError),
    #[error("another snapshot was offered meanwhile")]
    Superseded,
}

impl SnapshotInstallError {
    /// Whether the snapshot has the format of a newer daemon version, so that downloading it again
    /// is useless.
    fn needs_newer_version(&self) -> bool {
        match self {
            SnapshotInstallError::Damaged(error) => {
                matches!(error, snapshot::SnapshotError::Format { .. })
            }
            SnapshotInstallError::State(error) => error.needs_newer_version(),
            _ => false,
        }
    }
}

/// Downloads each offered snapshot, until the node stops.
pub async fn run_snapshot_downloader(
    cluster: Arc<ClusterHandle>,
    data: PathBuf,
    raft: Sender<RaftThreadMessage>,
    stop: CancellationToken,
) {
    let mut stall = UnavailableSnapshotTimer::default();
    let mut partial = None;
    loop {
        let Some(position) = cluster.snapshot_offers.current() else {
            stall = UnavailableSnapshotTimer::default();
            partial = None;
            tokio::select! {
                () = cluster.snapshot_offers.changed.notified() => continue,
                () = stop.cancelled() => return,
            }
        };
        let pause = match download_snapshot(&cluster, &data, position, &mut stall, &mut partial)
            .await
        {
            Ok(state) => {
                tracing::info!(index = position.index, "a snapshot is here");
                cluster.snapshot_offers.clear(position);
                // The send fails only if the node is stopping.
                let _ = raft.send(RaftThreadMessage::Fetched { position, state: Box::new(state) });
                continue;
            }
            Err(SnapshotInstallError::Superseded) => continue,
            Err(error) if error.needs_newer_version() => {
                exit_fatally("this version is too old for its cluster", &error)
            }
            Err(error) => {
                let why = report::chain(&error);
                tracing::warn!(index = position.index, why, "the snapshot is not here yet");
                let timeout = cluster.election_timeout();
                match error {
                    // Writing to the local disk failed, so retry the same snapshot after a delay.
                    // Asking the leader for another snapshot would not help, because writing that
                    // one would fail too.
                    SnapshotInstallError::Write(..) => DISK_ERROR_DELAY,
                    SnapshotInstallError::Remote(_)
                        if !stall.record_failure(position, Instant::now(), timeout) =>
                    {
                        RETRY_DELAY
                    }
                    _ => {
                        stall = UnavailableSnapshotTimer::default();
                        cluster.snapshot_offers.clear(position);
                        let _ = raft.send(RaftThreadMessage::SnapshotMissing(position));
                        continue;
                    }
                }
            }
        };
        tokio::select! {
            () = tokio::time::sleep(pause) => {}
            () = stop.cancelled() => return,
        }
    }
}

/// Removes the partial downloads that an interrupted run has left behind.
fn remove_stale_downloads(folder: &Path) {
    for entry in std::fs::read_dir(folder).into_iter().flatten().flatten() {
        if entry.file_name().to_string_lossy().starts_with(PARTIAL_PREFIX) {
            // A leftover only wastes space, and the next fetch tries to delete it again.
            let _ = std::fs::remove_file(entry.path());
        }
    }
}

/// Downloads, verifies and installs the snapshot at `position`. After a failed request, `partial`
/// holds the incomplete file, from which the next call resumes.
async fn download_snapshot(
    cluster: &Arc<ClusterHandle>,
    data: &Path,
    position: RaftLogPosition,
    stall: &mut UnavailableSnapshotTimer,
    partial: &mut Option<HashingTempFile>,
) -> Result<tiebeam_core::State, SnapshotInstallError> {
    let name = format!("{SNAPSHOT_FOLDER}/{PARTIAL_PREFIX}{:020}", position.index);
    let path = data.join(&name);
    let write_failed = |error| SnapshotInstallError::Write(path.clone(), error);
    let file = match partial.take().filter(|file| file.path() == path) {
        Some(file) => file,
        None => {
            remove_stale_downloads(&data.join(SNAPSHOT_FOLDER));
            HashingTempFile::create(path.clone()).map_err(write_failed)?
        }
    };
    let wanted = PeerDownloadRequest {
        member: None,
        path: format!("/snapshot/{}", position.index),
        chunk_bytes: CHUNK_BYTES,
        bytes_max: u64::MAX,
        sha256: None,
        pause: BETWEEN_PIECES,
    };
    let resumed_at = file.bytes();
    let is_offered = || cluster.snapshot_offers.current() == Some(position);
    let file = match cluster.download(&wanted, file, is_offered).await {
        Ok(file) => file,
        Err(PeerDownloadError::Remote { source, partial: file }) => {
            if file.bytes() > resumed_at {
                *stall = UnavailableSnapshotTimer::default();
            }
            *partial = Some(*file);
            return Err(SnapshotInstallError::Remote(source));
        }
        Err(PeerDownloadError::Write(error)) => return Err(write_failed(error)),
        Err(PeerDownloadError::Stopped | PeerDownloadError::Damaged) => {
            return Err(SnapshotInstallError::Superseded);
        }
    };
    let data = data.to_owned();
    let install = move || {
        file.sync().map_err(|error| SnapshotInstallError::Write(path, error))?;
        verify_and_install(&data, &name, position)
    };
    tokio::task::spawn_blocking(install).await.unwrap_or(Err(SnapshotInstallError::Superseded))
}

/// Verifies the downloaded file and renames it to its final name.
fn verify_and_install(
    data: &Path,
    name: &str,
    position: RaftLogPosition,
) -> Result<tiebeam_core::State, SnapshotInstallError> {
    let mut disk = FilesystemRaftDisk::new(data);
    let read = snapshot::read_and_verify(&mut disk, name);
    let verified = read.and_then(|read| match read.meta.position == position {
        true => Ok(read),
        false => Err(snapshot::SnapshotError::Damaged {
            path: name.to_owned(),
            reason: "it is of another index",
        }),
    });
    let state = verified.map_err(SnapshotInstallError::Damaged).and_then(|whole| {
        tiebeam_core::state_snapshot::decode(&whole.body).map_err(SnapshotInstallError::State)
    })?;
    let path = snapshot::snapshot_path(SNAPSHOT_FOLDER, position.index);
    let moved = std::fs::rename(data.join(name), data.join(&path))
        .and_then(|()| std::fs::File::open(data.join(SNAPSHOT_FOLDER))?.sync_all());
    moved.map_err(|error| SnapshotInstallError::Write(data.join(path), error))?;
    Ok(state)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_snapshot_that_no_member_has_is_abandoned() {
        let begin = Instant::now();
        let timeout = Duration::from_secs(1);
        let at = |seconds| begin + Duration::from_secs(seconds);
        let position = RaftLogPosition { index: 7, term: 1 };
        let mut stall = UnavailableSnapshotTimer::default();
        assert!(
            !stall.record_failure(position, at(5), timeout)
                && !stall.record_failure(position, at(25), timeout)
        );
        assert!(stall.record_failure(position, at(26), timeout));
        // A new leader offers another one.
        let next = RaftLogPosition { index: 9, term: 2 };
        assert!(
            !stall.record_failure(next, at(27), timeout)
                && !stall.record_failure(next, at(47), timeout)
        );
        assert!(stall.record_failure(next, at(48), timeout));
    }

    #[test]
    fn partial_downloads_of_an_earlier_run_are_removed() {
        let folder = tiebeamd_store::durable_file::scratch::ScratchFolder::new();
        let path = |name: &str| folder.path().join(name);
        let names = ["fetched-1", "fetched-2", "snap-1"];
        names.iter().for_each(|name| std::fs::write(path(name), b"x").expect("written"));
        remove_stale_downloads(folder.path());
        assert_eq!(names.map(|name| path(name).exists()), [false, false, true]);
        remove_stale_downloads(&path("none"));
    }

    #[test]
    fn a_snapshot_of_a_later_version_is_not_fetched_again_and_again() {
        use tiebeam_core::state_snapshot::{StateSnapshotDecodeError, decode};
        assert!(
            SnapshotInstallError::State(StateSnapshotDecodeError::Level(99)).needs_newer_version()
        );
        let path = String::new();
        let found = 99;
        assert!(
            SnapshotInstallError::Damaged(snapshot::SnapshotError::Format { path, found })
                .needs_newer_version()
        );
        let damaged = decode(b"nonsense").expect_err("no State");
        assert!(
            !SnapshotInstallError::State(damaged).needs_newer_version()
                && !SnapshotInstallError::Superseded.needs_newer_version()
        );
    }
}
