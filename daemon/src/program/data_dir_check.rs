//! `tiebeamd check`: verifies a stopped node's log, snapshots, history and hash chain, and prints
//! the problems found. The command changes nothing.

use crate::background::health::expected_digest_chain_bounds;
use crate::local::ca;
use crate::local::hardening::{self, StartupHardeningError};
use crate::local::keys::NodeKeys;
use crate::local::node_identity::{NodeIdentity, NodeIdentityFileError};
use crate::local::raft_disk::FilesystemRaftDisk;
use crate::program::offline_state::{
    OfflineLogReplayResult, OfflineRaftStorage, OfflineStateLoadError,
};
use std::path::Path;
use tiebeam_core::State;
use tiebeam_core::replicated_state::HistoryChainEnds;
use tiebeam_proto::chain::Head;
use tiebeam_proto::{canonical::hex, chain};
use tiebeam_replica::io_traits::Disk;
use tiebeam_replica::raft_log::{self, RaftLogError, RaftLogFindingKind};
use tiebeam_replica::recovery::{LOG_FOLDER, SNAPSHOT_FOLDER};
use tiebeam_replica::snapshot::{self, SnapshotError, SnapshotMeta};
use tiebeamd_store::history::{
    HistoryError, HistoryVerifyReport, verify_against_state, verify_segments,
};

#[derive(Debug, thiserror::Error)]
pub enum DataDirCheckError {
    /// A daemon is using the data directory, or another user owns it.
    #[error("the directory cannot be checked now")]
    Folder(#[source] StartupHardeningError),
    /// The directory has no readable node identity.
    #[error("this is no node's data folder")]
    Identity(#[source] NodeIdentityFileError),
    #[error("the snapshots cannot be read")]
    Snapshots(#[source] SnapshotError),
    #[error("the log cannot be read")]
    Log(#[source] RaftLogError),
    #[error("the history cannot be read")]
    History(#[source] HistoryError),
    /// The snapshot and the log are intact, but replaying them fails.
    #[error("snapshot and log do not lead to a State")]
    Replay(#[source] OfflineStateLoadError),
    /// State cannot be reconstructed at the requested index.
    #[error("there is no digest of this node's State")]
    Digest(#[source] OfflineStateLoadError),
}

/// Prints the hashes of the replicated state, the configuration and the history's hash chain. These
/// must be equal on all nodes at the same log index. The index defaults to the newest that this
/// node can prove to be committed.
///
/// # Errors
/// The index is compacted or not known to be committed, or the directory is in use or damaged.
pub fn print_state_hashes(data: &Path, at: Option<u64>) -> Result<(), DataDirCheckError> {
    let identity = NodeIdentity::read(data).map_err(DataDirCheckError::Identity)?;
    let _lock = hardening::lock_data_dir(data).map_err(DataDirCheckError::Folder)?;
    let own = identity.raft_id();
    let replayed = OfflineRaftStorage::read(data).and_then(|offline| match at {
        Some(index) => offline.replay_committed_to(index, own),
        None => offline.replay_committed(own),
    });
    print!("{}", format_state_hashes(&replayed.map_err(DataDirCheckError::Digest)?.state));
    Ok(())
}

/// Formats one line per hash. The node's name is omitted, so that the output of several nodes can
/// be compared.
fn format_state_hashes(state: &State) -> String {
    format!(
        "applied {}\nstate {}\nrevision {} {}\nchain {} {}\n",
        state.applied,
        chain::to_text(&state.state_digest()),
        state.revision,
        chain::to_text(&state.config.hash()),
        state.chain.index,
        chain::to_text(&state.chain.head),
    )
}

/// Runs all checks and prints their results. Returns true if no problem was found.
///
/// # Errors
/// The data directory or one of its files cannot be read at all.
pub fn check_data_dir(data: &Path) -> Result<bool, DataDirCheckError> {
    let identity = NodeIdentity::read(data).map_err(DataDirCheckError::Identity)?;
    let _lock = hardening::lock_data_dir(data).map_err(DataDirCheckError::Folder)?;
    println!("node {} ({}) of cluster {}", identity.node_id, identity.name, identity.cluster_id);
    let (snapshots, newest) = check_snapshots(data)?;
    let log = check_log(data)?;
    let alone = newest.as_ref().is_none_or(|newest| newest.is_only_voter(&identity));
    let chain = newest.as_ref().map(|newest| newest.chain);
    let (history, report) = check_history(data, chain, alone)?;
    let mut sound = check_keys(data) && snapshots && log && history;
    if sound {
        sound = check_for_lost_tail(data, &identity, newest.as_ref(), report.as_ref())?;
    }
    let gaps = report.is_some_and(|report| !report.gaps.is_empty());
    let verdict = match (sound, gaps) {
        (false, _) => "something is wrong: see above",
        (true, true) => "nothing is wrong; the history is not complete: see above",
        (true, false) => "everything is sound",
    };
    println!("{verdict}");
    Ok(sound)
}

/// Returns whether the keys and the certificate that the node needs to start can be loaded.
fn check_keys(data: &Path) -> bool {
    let keys = NodeKeys::load(data).map(drop).map_err(|error| tiebeam_proto::report::chain(&error));
    let certificate = ca::read_certificate(data, ca::NODE_CERTIFICATE);
    let certificate = certificate.map(drop).map_err(|error| tiebeam_proto::report::chain(&error));
    let wrong = [keys, certificate].into_iter().find_map(Result::err);
    if let Some(what) = &wrong {
        println!("keys: WRONG: {what}");
    }
    wrong.is_none()
}

/// The newest intact snapshot.
struct NewestIntactSnapshotInfo {
    meta: SnapshotMeta,
    /// The position of the history's hash chain, as recorded in the snapshot.
    chain: HistoryChainEnds,
}

impl NewestIntactSnapshotInfo {
    /// Whether this node is the only voter.
    fn is_only_voter(&self, identity: &NodeIdentity) -> bool {
        self.meta.membership.is_only_voter(identity.raft_id())
    }
}

/// Returns whether all snapshots are intact, and the newest intact one.
fn check_snapshots(
    data: &Path,
) -> Result<(bool, Option<NewestIntactSnapshotInfo>), DataDirCheckError> {
    let mut disk = FilesystemRaftDisk::new(data);
    let mut sound = true;
    let names = disk.list_files(SNAPSHOT_FOLDER).unwrap_or_default();
    let mut newest: Option<NewestIntactSnapshotInfo> = None;
    // Check only the files named `snap-*`. A snapshot gets that name only once it is completely
    // written or downloaded.
    for name in names.iter().filter(|name| name.starts_with("snap-")) {
        let path = format!("{SNAPSHOT_FOLDER}/{name}");
        match snapshot::read_and_verify(&mut disk, &path) {
            Ok(snapshot) => match tiebeam_core::state_snapshot::decode(&snapshot.body) {
                Ok(state) => {
                    let position = snapshot.meta.position;
                    newest = newest.filter(|other| other.meta.position.index > position.index).or(
                        Some(NewestIntactSnapshotInfo { meta: snapshot.meta, chain: state.chain }),
                    );
                    println!(
                        "snapshot {path}: sound; index {}, revision {}, root sha256:{}, chain {} \
                         {}",
                        state.applied,
                        state.revision,
                        hex(&state.config.hash()),
                        state.chain.index,
                        chain::to_text(&state.chain.head),
                    );
                }
                Err(error) => {
                    sound = false;
                    println!("snapshot {path}: WRONG: {}", tiebeam_proto::report::chain(&error));
                }
            },
            Err(SnapshotError::Damaged { path, reason: what }) => {
                sound = false;
                println!("snapshot {path}: WRONG: {what}");
            }
            Err(error) => return Err(DataDirCheckError::Snapshots(error)),
        }
    }
    if newest.is_none() {
        sound = false;
        println!("snapshots: WRONG: there is no readable one");
    }
    Ok((sound, newest))
}

/// Whether a directory is empty or missing.
fn is_empty_dir(folder: &Path) -> bool {
    std::fs::read_dir(folder).map_or(true, |mut entries| entries.next().is_none())
}

fn check_log(data: &Path) -> Result<bool, DataDirCheckError> {
    let mut disk = FilesystemRaftDisk::new(data);
    let findings = raft_log::verify(&mut disk, LOG_FOLDER).map_err(DataDirCheckError::Log)?;
    // An empty log directory means that the log was lost. `tiebeamd init` creates the first
    // segment, and compaction never deletes the last one.
    let mut sound = !is_empty_dir(&data.join(LOG_FOLDER));
    if !sound {
        println!("log: WRONG: it is gone; what this node acknowledged cannot be known");
    }
    for finding in &findings {
        let harmless = finding.kind < RaftLogFindingKind::SnapshotUnreadable;
        sound &= harmless;
        let word = if harmless { "note" } else { "WRONG" };
        println!(
            "log {} at byte {}: {word}: {}",
            finding.path, finding.offset, finding.description
        );
    }
    if sound {
        println!("log: sound");
    }
    Ok(sound)
}

/// Verifies the history's hash chain against the newest snapshot. The snapshot states which history
/// records must exist, and the hash that precedes the first of them. A snapshot is saved only after
/// those records are durable, so a crash cannot explain a missing one.
///
/// A gap in the history does not count as damage in a cluster of several nodes. The other nodes
/// have the missing records, and the hashes on both sides of the gap authenticate them.
fn check_history(
    data: &Path,
    chain: Option<HistoryChainEnds>,
    alone: bool,
) -> Result<(bool, Option<HistoryVerifyReport>), DataDirCheckError> {
    let folder = data.join("history");
    if !folder.exists() && chain.is_some_and(|chain| chain.index == 0) {
        // A node that has never run has no history directory. The daemon creates it at its first
        // start.
        println!("history: no records yet");
        return Ok((true, None));
    }
    let HistoryChainEnds { floor_index, floor_previous, index, .. } = chain.unwrap_or_default();
    let begin = Head { index: floor_index.max(1) - 1, hash: floor_previous };
    let report = match &chain {
        Some(chain) => verify_against_state(&folder, begin, expected_digest_chain_bounds(chain)),
        None => verify_segments(&folder, None),
    };
    let mut report = report.map_err(DataDirCheckError::History)?;
    if chain.is_some() {
        report.add_gaps_at_range_ends(floor_index, index.max(report.to));
    }
    for problem in &report.problems {
        println!("history {}: WRONG: {}", problem.path.display(), problem.what);
    }
    let sound = report.problem_count == 0 && (report.gaps.is_empty() || !alone);
    for (from, to) in &report.gaps {
        let word = if alone { "WRONG" } else { "gap" };
        println!(
            "history: {word}: {}",
            crate::background::health::describe_history_gap(*from, *to, alone)
        );
    }
    if report.torn_bytes > 0 {
        println!(
            "history: note: {} bytes at its end are not a complete record; the log has it, and \
                the next start writes it again",
            report.torn_bytes
        );
    }
    if report.pruned > 0 {
        println!("history: {} records of reads are pruned: their hashes are here", report.pruned);
    }
    println!(
        "history: {} records in {} segments, {} to {}, head {}{}",
        report.records,
        report.segments,
        report.from,
        report.to,
        report.head,
        match (sound, report.gaps.is_empty()) {
            (false, _) => "",
            (true, true) => ": the chain is unbroken",
            (true, false) => ": the chain is unbroken but for the gaps",
        }
    );
    Ok((sound, Some(report)))
}

/// Checks that neither the raft log nor the history has lost its newest entries. Checksums cannot
/// detect that a whole final segment file is missing, so the log and the history are compared with
/// each other.
fn check_for_lost_tail(
    data: &Path,
    identity: &NodeIdentity,
    newest: Option<&NewestIntactSnapshotInfo>,
    history: Option<&HistoryVerifyReport>,
) -> Result<bool, DataDirCheckError> {
    let (log, _) = raft_log::read_intact_prefix(&mut FilesystemRaftDisk::new(data), LOG_FOLDER)
        .map_err(DataDirCheckError::Log)?;
    let last = log.last_position().index;
    let snapshot_index = newest.map_or(0, |newest| newest.meta.position.index);
    let alone = newest.is_some_and(|newest| newest.is_only_voter(identity));
    if last < snapshot_index && alone {
        println!(
            "log: WRONG: it ends at index {last}, before the snapshot at {snapshot_index}: \
             its end is lost"
        );
        return Ok(false);
    }
    if last < snapshot_index {
        println!(
            "log: note: it begins anew behind the snapshot at {snapshot_index}, \
             which the master sent"
        );
    }
    let replayed = OfflineRaftStorage::read(data).and_then(|offline| offline.replay_all());
    let replayed = replayed.map_err(DataDirCheckError::Replay)?;
    let wrong = history.and_then(|history| describe_history_log_mismatch(&replayed, history));
    if let Some(what) = &wrong {
        println!("{what}");
    }
    Ok(wrong.is_none())
}

/// Returns a message if the history has records that replaying the snapshot and the log does not
/// produce.
fn describe_history_log_mismatch(
    replayed: &OfflineLogReplayResult,
    history: &HistoryVerifyReport,
) -> Option<String> {
    let chain = replayed.chain_head().index;
    if history.to > chain {
        return Some(format!(
            "log: WRONG: it has lost its end: the history has records up to {}, snapshot and log \
             only up to {chain}",
            history.to
        ));
    }
    let made = replayed.records.iter().find(|record| record.link.index == history.to);
    let made = made.map(|record| record.link.this.clone());
    let snapshot_head =
        (history.to == replayed.from.index).then(|| chain::to_text(&replayed.from.head));
    let expected = made.or(snapshot_head)?;
    (expected != history.head).then(|| {
        format!(
            "history: WRONG: record {} is {}, snapshot and log make it {expected}",
            history.to, history.head
        )
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::program::init::{ClusterInitOptions, init_cluster};

    #[tokio::test]
    async fn missing_log_fails_the_check() {
        let data = std::env::temp_dir().join(format!("tiebeam-check-{}", std::process::id()));
        let _ = std::fs::remove_dir_all(&data);
        let options = ClusterInitOptions {
            data: data.clone(),
            node_id: 11,
            name: "n11".to_owned(),
            listen: "127.0.0.1:20003".parse().unwrap(),
            advertise: None,
            cluster: "check".to_owned(),
            admin_password_file: None,
        };
        init_cluster(&options).await.unwrap();
        assert!(check_data_dir(&data).unwrap());
        std::fs::remove_dir_all(data.join(LOG_FOLDER)).unwrap();
        std::fs::create_dir(data.join(LOG_FOLDER)).unwrap();
        assert!(!check_data_dir(&data).unwrap());
        std::fs::remove_dir_all(&data).unwrap();
    }

    #[tokio::test]
    async fn missing_keys_fail_the_check() {
        let folder = crate::program::recover::fixture::init_single_node_dir().await;
        assert!(check_keys(folder.path()));
        std::fs::remove_file(folder.path().join("keys/cluster.key")).unwrap();
        assert!(!check_data_dir(folder.path()).unwrap());
    }

    #[tokio::test]
    async fn partial_snapshot_files_are_ignored() {
        let folder = crate::program::recover::fixture::init_single_node_dir().await;
        for left in ["fetched-00000000000000000009", "writing-00000000000000000009"] {
            std::fs::write(folder.path().join(SNAPSHOT_FOLDER).join(left), "half").unwrap();
        }
        assert!(check_data_dir(folder.path()).unwrap());
    }

    #[test]
    fn a_gap_is_no_damage_where_another_voter_can_fill_it() {
        use tiebeamd_store::history::fixture::{RecordGenerator, ScratchFolder};
        use tiebeamd_store::history::{HistoryStoreOpenOptions, RunningHistoryStore};
        let folder = ScratchFolder::new();
        let mut maker = RecordGenerator::new();
        let records = maker.next_jobs(30);
        let write = |start: &HistoryStoreOpenOptions, of: std::ops::Range<usize>| {
            let thread = RunningHistoryStore::spawn(start).unwrap();
            of.clone().for_each(|at| thread.handle.archive(records[at].clone()).unwrap());
            thread.handle.wait_until_durable(of.end as u64).unwrap();
            thread.stop().unwrap();
        };
        let head = |index: usize| Head {
            index: index as u64,
            hash: chain::from_text(&records[index - 1].link.this).unwrap(),
        };
        write(&HistoryStoreOpenOptions::in_data_dir(folder.path(), None), 0..10);
        write(&HistoryStoreOpenOptions::for_recovery(folder.path(), head(20)), 20..30);
        let chain =
            HistoryChainEnds { index: 30, head: head(30).hash, ..HistoryChainEnds::default() };
        let run_check = |alone: bool| check_history(folder.path(), Some(chain), alone).unwrap();
        let (sound, report) = run_check(false);
        assert_eq!((sound, report.unwrap().gaps), (true, vec![(11, 20)]));
        assert!(!run_check(true).0, "nobody else has them");
        let segment = std::fs::read_dir(folder.path().join("history")).unwrap();
        let mut segments: Vec<_> = segment.map(|entry| entry.unwrap().path()).collect();
        segments.retain(|path| path.extension().is_some_and(|end| end == "seg"));
        segments.sort();
        let mut bytes = std::fs::read(&segments[0]).unwrap();
        let middle = bytes.len() / 2;
        bytes[middle] ^= 1;
        std::fs::write(&segments[0], bytes).unwrap();
        assert!(!run_check(false).0, "a wrong byte is wrong all the same");
    }
}
