//! `tiebeamd backup`: State and history of a node, running or stopped, in one file.
//!
//! The backup reads only files and does not contact the daemon. It replays the snapshot and the log
//! in memory, up to the last entry that is known to be committed. It copies the history segments up
//! to the snapshot, and regenerates the later records from the replay. All entries therefore
//! reflect the same index, whatever the daemon writes in the meantime. If a segment or a log file
//! disappears during an attempt, the attempt is repeated.
//!
//! The keys are included only with a passphrase. Everything else is unencrypted, as on the node.
//! Only the file's owner can read it, because it exposes the configuration and the history.

pub mod archive_format;
pub mod key_encryption;
#[cfg(test)]
mod tests;

use crate::local::ca::{self, CaError};
use crate::local::hardening::{self, StartupHardeningError};
use crate::local::keys::{KeyManagementError, NodeKeys};
use crate::local::node_identity::{NodeIdentity, NodeIdentityFileError};
use crate::local::secret_wrapper::Secret;
use crate::local::wall_clock::wall_now;
use crate::program::offline_state::{
    OfflineLogReplayResult, OfflineRaftStorage, OfflineStateLoadError,
};
use archive_format::{BackupFileError, BackupManifest, ClusterBackupArchiveWriter};
use key_encryption::BackupKeyEncryptionError;
use std::collections::BTreeSet;
use std::fs::File;
use std::path::{Path, PathBuf};
use std::time::Duration;
use tiebeam_core::State;
use tiebeam_core::bucket_files::{PLUGIN_BUCKET, bucket_of};
use tiebeam_proto::chain;
use tiebeamd_store::blobs::is_digest;
use tiebeamd_store::file_store::ContentAddressedFileStore;
use tiebeamd_store::history::backup_files::{self, HistoryBackupFile};
use tiebeamd_store::history::{HistoryError, verify_segments};

/// The maximum number of attempts to read a running node's data, `POLL_INTERVAL` apart. The backup
/// retries until the log entries that existed at its start are marked as committed, which takes a
/// few raft ticks.
const ATTEMPTS_MAX: u32 = 50;
const POLL_INTERVAL: Duration = Duration::from_millis(100);

/// The options of `tiebeamd backup`.
#[derive(Clone, Debug)]
pub struct ClusterBackupOptions {
    /// The data folder.
    pub data: PathBuf,
    /// The backup file to create.
    pub to: PathBuf,
    /// A file with the passphrase. Without it, the backup contains no keys.
    pub passphrase_file: Option<PathBuf>,
    /// Whether to include the files of all buckets, and not only the plug-ins.
    pub with_files: bool,
}

/// The reason why a backup failed.
#[derive(Debug, thiserror::Error)]
pub enum NodeBackupError {
    /// The data directory failed its ownership, mode or lock check.
    #[error("the directory cannot be used")]
    Folder(#[source] StartupHardeningError),
    /// The directory has no valid node identity.
    #[error("this is no node's data folder")]
    Identity(#[source] NodeIdentityFileError),
    /// State cannot be rebuilt from the snapshot and the log.
    #[error("this node's state cannot be read from its snapshot and log")]
    Replay(#[source] OfflineStateLoadError),
    /// The history could not be read.
    #[error("the history cannot be read")]
    History(#[source] HistoryError),
    /// The history is damaged, has gaps, or does not match State.
    #[error(
        "the history of this node is not intact ({0}): see `tiebeamd check`, and back up \
        another node"
    )]
    IncompleteHistory(String),
    /// The keys cannot be read.
    #[error("the keys cannot be read")]
    Keys(#[source] KeyManagementError),
    /// The keys cannot be sealed.
    #[error("the keys cannot be sealed")]
    Seal(#[source] BackupKeyEncryptionError),
    /// The CA's certificate cannot be read.
    #[error("the CA's certificate cannot be read")]
    Certificate(#[source] CaError),
    /// An output of a command cannot be read.
    #[error("{} cannot be read", .0.display())]
    Blob(PathBuf, #[source] std::io::Error),
    /// The file cannot be written.
    #[error("there is no backup")]
    File(#[source] BackupFileError),
}

/// The result of a successful backup.
#[derive(Debug)]
pub struct BackupReport {
    pub manifest: BackupManifest,
    /// The backup's digest.
    pub digest: String,
    /// Size of the file in bytes.
    pub bytes: u64,
    /// The number of log entries that were omitted because they were not known to be committed.
    pub left_out: u64,
    /// The number of bucket files that are listed in the backup, but whose bytes are not in it.
    pub files_left_out: usize,
    /// The files that were wanted, and of which this node has no intact copy.
    pub missing_files: Vec<String>,
    /// The time of the newest entry that the backup contains.
    pub newest: tiebeam_proto::time::Time,
    /// Why the cluster may have a newer state than this node.
    pub doubt: Option<&'static str>,
}

/// The data that a backup is made from: the replicated state at one raft log index, and the history
/// files that belong to that state.
struct BackupSourceData {
    replayed: OfflineLogReplayResult,
    pieces: Vec<HistoryBackupFile>,
    left_out: u64,
}

/// Creates a backup.
///
/// # Errors
/// See [`NodeBackupError`]. No file is left after an error.
pub fn create_backup(options: &ClusterBackupOptions) -> Result<BackupReport, NodeBackupError> {
    let data = &options.data;
    let identity = NodeIdentity::read(data).map_err(NodeBackupError::Identity)?;
    let passphrase =
        options.passphrase_file.as_deref().map(key_encryption::read_passphrase).transpose();
    let passphrase = passphrase.map_err(NodeBackupError::Seal)?;
    let has_master = super::run::answers_ok(&data.join(super::run::SOCKET), "/master");
    let mut writer = ClusterBackupArchiveWriter::create(&options.to, wall_now())
        .map_err(NodeBackupError::File)?;
    let BackupSourceData { replayed, pieces, left_out } =
        read_backup_content_with_retries(data, identity.raft_id())?;
    let state = &replayed.state;
    let add = |result: Result<(), BackupFileError>| result.map_err(NodeBackupError::File);
    add(writer.add_written(archive_format::STATE, |out| {
        tiebeam_core::state_snapshot::write(state, out)
    }))?;
    for piece in pieces {
        add(writer.add_reader(
            &format!("{}{}", archive_format::HISTORY, piece.name),
            piece.file,
            piece.bytes,
        ))?;
    }
    let mut lines = Vec::new();
    for record in &replayed.records {
        lines.extend_from_slice(&record.canonical);
        lines.push(b'\n');
    }
    add(writer.add_bytes(archive_format::RECORDS, &lines))?;
    add_command_outputs(data, &mut writer)?;
    let (files_left_out, missing_files) = add_bucket_files(options, state, &mut writer)?;
    let ca =
        ca::read_certificate(data, ca::CA_CERTIFICATE).map_err(NodeBackupError::Certificate)?;
    add(writer.add_bytes(archive_format::CA, ca.as_bytes()))?;
    if let Some(passphrase) = &passphrase {
        add(writer
            .add_bytes(archive_format::KEYS, &load_and_encrypt_keys(data, passphrase, state)?))?;
    }
    let doubt = if state.member_by_raft_id(identity.raft_id()).is_none() {
        Some("this node was removed from the cluster")
    } else if has_master || state.members.len() == 1 {
        None
    } else if is_daemon_running(data)? {
        Some("this node knows no master, and may have been removed")
    } else {
        Some("this node is stopped, and may have been removed")
    };
    let manifest = build_manifest(&identity, &replayed, passphrase.is_some());
    let (manifest, digest, bytes) = writer.finish(manifest).map_err(NodeBackupError::File)?;
    Ok(BackupReport {
        manifest,
        digest,
        bytes,
        left_out,
        files_left_out,
        missing_files,
        newest: state.wall,
        doubt,
    })
}

/// Loads the cluster's keys and encrypts them with the passphrase. A key rotation only adds keys,
/// so keys that are loaded after `state` was read can decrypt every secret in `state`. If `state`
/// names a new key that this node has stored but does not use yet, that key is included.
fn load_and_encrypt_keys(
    data: &Path,
    passphrase: &Secret<String>,
    state: &State,
) -> Result<Vec<u8>, NodeBackupError> {
    let keys = NodeKeys::load(data).map_err(NodeBackupError::Keys)?;
    let named = keys.cluster_keys_up_to(state.shared_key.number);
    let cluster = named.as_ref().unwrap_or(&keys.cluster);
    let ca_keys = crate::local::keys::ca_files::keys(data).map_err(NodeBackupError::Keys)?;
    let ca_keys = Vec::from_iter(ca_keys.iter().map(|(_, key)| key));
    key_encryption::encrypt_keys(cluster, &ca_keys, passphrase).map_err(NodeBackupError::Seal)
}

fn build_manifest(
    identity: &NodeIdentity,
    replayed: &OfflineLogReplayResult,
    keys: bool,
) -> BackupManifest {
    let state = &replayed.state;
    BackupManifest {
        format: archive_format::FORMAT,
        made: wall_now(),
        version: env!("CARGO_PKG_VERSION").to_owned(),
        cluster_id: state.cluster.id.clone(),
        cluster: state.cluster.name.clone(),
        incarnation: state.cluster.incarnation,
        node: identity.node_id,
        index: state.applied,
        revision: state.revision,
        root: chain::to_text(&state.config.hash()),
        chain_index: state.chain.index,
        chain_head: chain::to_text(&state.chain.head),
        segments_to: replayed.from.index,
        segments_head: chain::to_text(&replayed.from.head),
        keys,
        parts: Vec::new(),
    }
}

/// Rereads the data directory until the replayed State includes every entry that was in the log at
/// the first read. Accepts an older State once the attempts run out, or if no daemon is running.
fn read_backup_content_with_retries(
    data: &Path,
    own: u64,
) -> Result<BackupSourceData, NodeBackupError> {
    let mut wanted = None;
    for nth in 1.. {
        let attempt = read_backup_content(data, own);
        let is_last_attempt = nth >= ATTEMPTS_MAX || !is_daemon_running(data)?;
        match attempt {
            Ok((gathered, last)) => {
                let wanted = *wanted.get_or_insert(last);
                if is_last_attempt || gathered.replayed.state.applied >= wanted {
                    return Ok(gathered);
                }
            }
            Err(error) if is_last_attempt => return Err(error),
            Err(_) => {}
        }
        std::thread::sleep(POLL_INTERVAL);
    }
    unreachable!("the loop ends with the last look")
}

/// Whether a daemon is running on the data directory. The lock is released at once, because it
/// would otherwise keep a daemon from starting during a long backup.
fn is_daemon_running(data: &Path) -> Result<bool, NodeBackupError> {
    match hardening::lock_data_dir(data) {
        Ok(_) => Ok(false),
        Err(StartupHardeningError::InUse { .. }) => Ok(true),
        Err(error) => Err(NodeBackupError::Folder(error)),
    }
}

fn read_backup_content(data: &Path, own: u64) -> Result<(BackupSourceData, u64), NodeBackupError> {
    let offline = OfflineRaftStorage::read(data).map_err(NodeBackupError::Replay)?;
    let replayed = offline.replay_committed(own).map_err(NodeBackupError::Replay)?;
    let pieces = verified_history_files(data, &replayed)?;
    let last = offline.last_index();
    let left_out = last.saturating_sub(replayed.state.applied);
    Ok((BackupSourceData { replayed, pieces, left_out }, last))
}

/// The history's files up to the snapshot. They are verified first, because a backup of a damaged
/// history is useless.
fn verified_history_files(
    data: &Path,
    replayed: &OfflineLogReplayResult,
) -> Result<Vec<HistoryBackupFile>, NodeBackupError> {
    let folder = data.join("history");
    let from = replayed.from;
    if from.index == 0 {
        return Ok(Vec::new());
    }
    let pieces =
        backup_files::open_backup_files(&folder, from.index).map_err(NodeBackupError::History)?;
    let mut report =
        verify_segments(&folder, Some(from.index)).map_err(NodeBackupError::History)?;
    report.add_gaps_at_range_ends(from.floor_index, from.index);
    if let Some(problem) = report.problems.first() {
        return Err(NodeBackupError::IncompleteHistory(format!(
            "{}: {}",
            problem.path.display(),
            problem.what
        )));
    }
    if let Some((from, to)) = report.gaps.first() {
        return Err(NodeBackupError::IncompleteHistory(format!(
            "records {from} to {to} are missing"
        )));
    }
    if report.head != chain::to_text(&from.head) {
        return Err(NodeBackupError::IncompleteHistory(
            "it is another one than State's".to_owned(),
        ));
    }
    Ok(pieces)
}

/// Adds the large command outputs, which are stored in files of their own and not in the history
/// records.
fn add_command_outputs(
    data: &Path,
    writer: &mut ClusterBackupArchiveWriter,
) -> Result<(), NodeBackupError> {
    let folder = data.join("blobs");
    let failed = |path: &Path| {
        let path = path.to_owned();
        move |error| NodeBackupError::Blob(path, error)
    };
    let entries = match std::fs::read_dir(&folder) {
        Err(error) if error.kind() == std::io::ErrorKind::NotFound => return Ok(()),
        entries => entries.map_err(failed(&folder))?,
    };
    let mut names = Vec::new();
    for entry in entries {
        let name = entry.map_err(failed(&folder))?.file_name();
        names.extend(name.into_string().ok().filter(|name| is_digest(name)));
    }
    names.sort();
    for name in names {
        let path = folder.join(&name);
        let file = match File::open(&path) {
            // The output file was deleted after the directory was listed, because the job that
            // produced it was removed from the history.
            Err(error) if error.kind() == std::io::ErrorKind::NotFound => continue,
            file => file.map_err(failed(&path))?,
        };
        let bytes = file.metadata().map_err(failed(&path))?.len();
        let part = format!("{}{name}", archive_format::BLOBS);
        writer.add_reader(&part, file, bytes).map_err(NodeBackupError::File)?;
    }
    Ok(())
}

/// Adds the bytes of the buckets' files. Returns the number of files that are left out, and the
/// missing ones. Those do not stop the backup, because the rest is better than nothing.
fn add_bucket_files(
    options: &ClusterBackupOptions,
    state: &State,
    writer: &mut ClusterBackupArchiveWriter,
) -> Result<(usize, Vec<String>), NodeBackupError> {
    let store = ContentAddressedFileStore::new(&options.data);
    let (mut added, mut missing) = (BTreeSet::new(), Vec::new());
    let files = state.files.iter().map(|(path, file)| (&**path, file.content()));
    let files = files.filter(|(path, _)| options.with_files || bucket_of(path) == PLUGIN_BUCKET);
    let installed = tiebeam_core::plugins::plugin_archives(&state.config).into_iter();
    for (path, file) in files.chain(installed.map(|archive| ("an installed plug-in", archive))) {
        if added.contains(&file.sha256) {
            continue;
        }
        let digest = file.sha256.to_string();
        let Some(content) = store.open(&digest).ok().filter(|_| store.has_intact_file(&digest))
        else {
            missing.push(path.to_string());
            continue;
        };
        let name = format!("{}{digest}", archive_format::FILES);
        writer.add_reader(&name, content, file.bytes).map_err(NodeBackupError::File)?;
        added.insert(file.sha256);
    }
    Ok((state.files.values().filter(|file| !added.contains(&file.sha256)).count(), missing))
}
