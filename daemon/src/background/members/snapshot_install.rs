//! Downloads the snapshot that the leader offered, verifies it, and installs it by a rename.
//!
//! The newest offer wins. A fetch that fails is tried again, with any member that answers, for as
//! long as the offer stands; pieces that are here are not fetched again. Raft hears of it when it
//! is here, and goes on with its log until then. A snapshot that no member has is given up, and the
//! leader offers another.
//!
//! One checksum covers the file. A digest for each piece would only save that good pieces are
//! fetched again.

use crate::cluster::Cluster;
use crate::cluster::rpc::{self, RemoteError};
use crate::local::disk::DataDisk;
use crate::state::raft::ToRaft;
use crate::state::stop_the_node;
use bytes::Bytes;
use std::io::{Seek, SeekFrom, Write};
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::mpsc::Sender;
use std::time::{Duration, Instant};
use tiebeam_proto::report;
use tiebeam_replica::LogPosition;
use tiebeam_replica::recovery::SNAPSHOT_FOLDER;
use tiebeam_replica::snapshot::{self, CHUNK_BYTES};
use tokio_util::sync::CancellationToken;

/// Pause after a fetch that failed.
const AGAIN: Duration = Duration::from_millis(300);
/// Pause after a failure that no member can make up for: of this node's disk, for one.
const AFTER_ERROR: Duration = Duration::from_secs(5);
/// Election timeouts without a piece after which nobody is expected to have the snapshot any more.
const IN_VAIN_AFTER: u32 = 20;
/// Pause between two pieces: at most some 100 MiB/s, so that the sender's clients are not starved.
const BETWEEN_PIECES: Duration = Duration::from_millis(5);
/// The prefix of a snapshot file that is being fetched.
const PART: &str = "fetched-";

/// Since when nobody has had which snapshot.
#[derive(Default)]
struct Vain(Option<(LogPosition, Instant)>);

impl Vain {
    /// Notes that no member gave a piece; whether it has been so for too long.
    fn note(&mut self, mark: LogPosition, now: Instant, timeout: Duration) -> bool {
        let same = self.0.filter(|(other, _)| *other == mark);
        let (_, since) = *self.0.insert(same.unwrap_or((mark, now)));
        now.saturating_duration_since(since) > timeout * IN_VAIN_AFTER
    }
}

#[derive(Debug, thiserror::Error)]
enum InstallError {
    #[error("no member has it")]
    Remote(#[source] RemoteError),
    #[error("cannot write {}", .0.display())]
    Write(PathBuf, #[source] std::io::Error),
    #[error("what was fetched is no whole snapshot")]
    Damaged(#[source] snapshot::SnapshotError),
    #[error("what was fetched is no State")]
    State(#[source] tiebeam_core::snapshot::SnapshotError),
    #[error("another snapshot was offered meanwhile")]
    Overtaken,
}

impl InstallError {
    /// Whether a newer version could read it: to fetch it again is of no use.
    fn is_newer(&self) -> bool {
        match self {
            InstallError::Damaged(error) => matches!(error, snapshot::SnapshotError::Format { .. }),
            InstallError::State(error) => error.is_newer(),
            _ => false,
        }
    }
}

/// Fetches what is ordered until the node stops.
pub async fn fetch_snapshots(
    cluster: Arc<Cluster>,
    data: PathBuf,
    raft: Sender<ToRaft>,
    stop: CancellationToken,
) {
    let mut vain = Vain::default();
    loop {
        let Some(mark) = cluster.orders.current() else {
            vain = Vain::default();
            tokio::select! {
                () = cluster.orders.told.notified() => continue,
                () = stop.cancelled() => return,
            }
        };
        let pause = match fetch(&cluster, &data, mark, &mut vain).await {
            Ok(state) => {
                tracing::info!(index = mark.index, "a snapshot is here");
                cluster.orders.done(mark);
                // The raft thread has gone only if the node stops.
                let _ = raft.send(ToRaft::Fetched { mark, state: Box::new(state) });
                continue;
            }
            Err(InstallError::Overtaken) => continue,
            Err(error) if error.is_newer() => {
                stop_the_node("this version is too old for its cluster", &error)
            }
            Err(error) => {
                let why = report::chain(&error);
                tracing::warn!(index = mark.index, why, "the snapshot is not here yet");
                let timeout = cluster.election_timeout();
                match error {
                    // This node's disk would take no other one either.
                    InstallError::Write(..) => AFTER_ERROR,
                    InstallError::Remote(_) if !vain.note(mark, Instant::now(), timeout) => AGAIN,
                    _ => {
                        vain = Vain::default();
                        cluster.orders.done(mark);
                        let _ = raft.send(ToRaft::Missing(mark));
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

/// Removes what was fetched of other snapshots: a run that was stopped leaves it.
fn clear(folder: &Path, wanted: &Path) {
    for entry in std::fs::read_dir(folder).into_iter().flatten().flatten() {
        let is_part = entry.file_name().to_string_lossy().starts_with(PART);
        if is_part && entry.path() != wanted {
            // A leftover only wastes space, and the next fetch tries to delete it again.
            let _ = std::fs::remove_file(entry.path());
        }
    }
}

async fn fetch(
    cluster: &Arc<Cluster>,
    data: &Path,
    mark: LogPosition,
    vain: &mut Vain,
) -> Result<tiebeam_core::State, InstallError> {
    let name = format!("{SNAPSHOT_FOLDER}/{PART}{:020}", mark.index);
    let part = data.join(&name);
    clear(&data.join(SNAPSHOT_FOLDER), &part);
    let written = |error| {
        // Delete the partial file, because the disk may be full.
        let _ = std::fs::remove_file(&part);
        InstallError::Write(part.clone(), error)
    };
    let mut file = std::fs::OpenOptions::new()
        .create(true)
        .append(true)
        .mode(0o600)
        .open(&part)
        .map_err(written)?;
    let mut at = file.seek(SeekFrom::End(0)).map_err(written)?;
    loop {
        if cluster.orders.current() != Some(mark) {
            // A newer offer makes this one useless.
            let _ = std::fs::remove_file(&part);
            return Err(InstallError::Overtaken);
        }
        let piece = snapshot_piece(cluster, mark, at).await;
        let piece = piece.map_err(InstallError::Remote)?;
        *vain = Vain::default();
        file.write_all(&piece).map_err(written)?;
        at += piece.len() as u64;
        if piece.len() < CHUNK_BYTES {
            break;
        }
        tokio::time::sleep(BETWEEN_PIECES).await;
    }
    file.sync_all().map_err(written)?;
    drop(file);
    let data = data.to_owned();
    let put = tokio::task::spawn_blocking(move || put_in_place(&data, &name, mark)).await;
    put.unwrap_or(Err(InstallError::Overtaken))
}

/// Verifies what was fetched and gives it its name; what does not pass is fetched again.
fn put_in_place(
    data: &Path,
    name: &str,
    mark: LogPosition,
) -> Result<tiebeam_core::State, InstallError> {
    let mut disk = DataDisk::new(data);
    let read = snapshot::read(&mut disk, name);
    let whole = read.and_then(|read| match read.meta.mark == mark {
        true => Ok(read),
        false => Err(snapshot::SnapshotError::Damaged {
            path: name.to_owned(),
            what: "it is of another index",
        }),
    });
    let state = whole
        .map_err(InstallError::Damaged)
        .and_then(|whole| tiebeam_core::snapshot::decode(&whole.body).map_err(InstallError::State));
    let state = state.inspect_err(|_| {
        // Delete the invalid file, so that the next attempt starts anew.
        let _ = std::fs::remove_file(data.join(name));
    })?;
    let path = snapshot::snapshot_path(SNAPSHOT_FOLDER, mark.index);
    let moved = std::fs::rename(data.join(name), data.join(&path))
        .and_then(|()| std::fs::File::open(data.join(SNAPSHOT_FOLDER))?.sync_all());
    moved.map_err(|error| InstallError::Write(data.join(path), error))?;
    Ok(state)
}

/// A piece of the snapshot file at `mark`, from byte `at` on; shorter than a chunk at the end.
async fn snapshot_piece(
    cluster: &Cluster,
    mark: LogPosition,
    at: u64,
) -> Result<Bytes, RemoteError> {
    cluster.request_any_peer(format!("/snapshot/{}/{at}", mark.index), rpc::ANSWER_WAIT).await
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_snapshot_that_nobody_has_is_not_waited_for_for_ever() {
        let (begin, timeout) = (Instant::now(), Duration::from_secs(1));
        let at = |seconds| begin + Duration::from_secs(seconds);
        let (mark, mut vain) = (LogPosition { index: 7, term: 1 }, Vain::default());
        assert!(!vain.note(mark, at(5), timeout) && !vain.note(mark, at(25), timeout));
        assert!(vain.note(mark, at(26), timeout));
        // A new leader offers another one.
        let next = LogPosition { index: 9, term: 2 };
        assert!(!vain.note(next, at(27), timeout) && !vain.note(next, at(47), timeout));
        assert!(vain.note(next, at(48), timeout));
    }

    #[test]
    fn what_a_stopped_run_fetched_of_another_snapshot_goes() {
        let folder = tiebeamd_store::durable::scratch::Folder::new();
        let path = |name: &str| folder.path().join(name);
        let names = ["fetched-1", "fetched-2", "snap-1"];
        names.iter().for_each(|name| std::fs::write(path(name), b"x").expect("written"));
        clear(folder.path(), &path("fetched-2"));
        assert_eq!(names.map(|name| path(name).exists()), [false, true, true]);
        clear(&path("none"), &path("fetched-2"));
    }

    #[test]
    fn a_snapshot_of_a_later_version_is_not_fetched_again_and_again() {
        use tiebeam_core::snapshot::{SnapshotError, decode};
        assert!(InstallError::State(SnapshotError::Level(99)).is_newer());
        let (path, found) = (String::new(), 99);
        assert!(InstallError::Damaged(snapshot::SnapshotError::Format { path, found }).is_newer());
        let damaged = decode(b"nonsense").expect_err("no State");
        assert!(!InstallError::State(damaged).is_newer() && !InstallError::Overtaken.is_newer());
    }
}
