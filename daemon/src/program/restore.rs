//! `tiebeamd restore`: creates a new one-node cluster from a backup.
//!
//! The node is new and has its own keys and certificate. State and history come from the backup.
//! The cluster's incarnation (generation) is incremented, so that no job id or config revision
//! issued after the backup is reused. Other nodes join afterwards as usual.
//!
//! The backup is verified before anything is written, and the history again after it is unpacked.
//! As in `init`, the identity is written last, because it marks the directory as a complete node.

use crate::local::ca::{self, CaError};
use crate::local::disk_space::DiskSpaceMonitor;
use crate::local::keys::ca_files;
use crate::local::keys::{ClusterKeyRingHandle, KeyManagementError, NodeKeys};
use crate::local::new_data_dir::Creation;
use crate::local::node_identity::{self, NodeIdentity, NodeIdentityFileError};
use crate::local::raft_disk::{FilesystemRaftDisk, SystemRng};
use crate::local::settings::{self, NodeSettings};
use crate::local::wall_clock::wall_now;
use crate::program::backup::archive_format::{self, BackupFileError, VerifiedBackup};
use crate::program::backup::key_encryption::{self, BackupKeyEncryptionError, DecryptedBackupKeys};
use crate::program::init::{
    ClusterInitError, ClusterInitOptions, require_empty_dir, validate_options,
};
use crate::program::recover::confirm::os_user;
use crate::program::recover::issue_certificates;
use serde_json::{Map, json};
use std::fs::{File, OpenOptions};
use std::io::{self, Read};
use std::net::SocketAddr;
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};
use tiebeam_core::State;
use tiebeam_core::apply::cluster_recovery::{ClusterRecoveryKind, ClusterRecoveryParams};
use tiebeam_core::config::tree::TreeError;
use tiebeam_core::membership::RaftId;
use tiebeam_core::state_snapshot::StateSnapshotDecodeError as StateError;
use tiebeam_proto::chain::{self, Head};
use tiebeam_proto::record::Archived;
use tiebeam_replica::RaftLogPosition;
use tiebeam_replica::membership::RaftMembership;
use tiebeam_replica::raft_log::RaftLogSettings;
use tiebeam_replica::recovery::{self, RaftRecoveryError};
use tiebeam_replica::snapshot::SnapshotMeta;
use tiebeamd_store::durable_file::{self, DurableFileWriteError};
use tiebeamd_store::history::{
    HistoryError, HistoryStoreOpenOptions, RunningHistoryStore, verify_segments,
};

const UNPACKED_FOLDERS: [&str; 3] =
    [archive_format::HISTORY, archive_format::BLOBS, archive_format::FILES];

#[derive(Clone, Debug)]
pub struct ClusterRestoreOptions {
    /// The path of the backup file.
    pub from: PathBuf,
    /// The data folder; must be empty or not exist.
    pub data: PathBuf,
    /// The new node's id.
    pub node_id: u32,
    /// The new node's name.
    pub name: String,
    pub listen: SocketAddr,
    /// The address that others connect to, if it differs from `listen`.
    pub advertise: Option<String>,
    /// A file with the backup's passphrase.
    pub passphrase_file: Option<PathBuf>,
    /// Whether to restore without the cluster's keys, which discards the encrypted secrets.
    pub without_secrets: bool,
}

#[derive(Debug, thiserror::Error)]
pub enum ClusterBackupRestoreError {
    /// The data directory is not empty.
    #[error(
        "{}: restore makes a new node and destroys nothing",
        crate::local::new_data_dir::describe_content(.0)
    )]
    NotEmpty(PathBuf),
    /// An argument is invalid, or the data directory cannot be used.
    #[error("the node cannot be made")]
    Node(#[source] ClusterInitError),
    /// The backup cannot be read.
    #[error("the backup cannot be used")]
    File(#[source] BackupFileError),
    /// The backup has no keys.
    #[error(
        "there are no keys in this backup: it was made without a passphrase. The secrets in its \
            configuration cannot be opened; --without-secrets removes them, and creates a \
            new CA"
    )]
    NoKeys,
    /// There is no passphrase.
    #[error(
        "the keys in this backup need their passphrase: give --passphrase-file, or \
         --without-secrets to go on without the secrets and with a new CA"
    )]
    NoPassphrase,
    /// The keys cannot be decrypted.
    #[error("the keys cannot be opened")]
    Open(#[source] BackupKeyEncryptionError),
    /// The keys cannot be written.
    #[error("the keys cannot be written")]
    Keys(#[source] KeyManagementError),
    /// Certificates cannot be made.
    #[error("the certificates cannot be made")]
    Certificates(#[source] CaError),
    /// The backup lacks a required entry.
    #[error("the backup has no part {0}")]
    MissingEntry(&'static str),
    /// State cannot be read.
    #[error("the State in the backup cannot be read")]
    State(#[source] StateError),
    /// The files in the backup archive were taken at different raft log indexes.
    #[error("the parts of the backup do not fit each other: {0}")]
    Inconsistent(&'static str),
    /// The node id cannot be used again. The cluster counts in 16 bits how often each node id has
    /// joined, and the count for this id has reached its maximum.
    #[error("node id {0} has joined 65535 times: take another one")]
    UsedUp(u32),
    /// The restored node cannot be written to the configuration.
    #[error("the configuration cannot be changed")]
    Config(#[source] TreeError),
    /// A file cannot be unpacked.
    #[error("cannot write {}", .0.display())]
    Unpack(PathBuf, #[source] io::Error),
    /// The history cannot be written.
    #[error("the history cannot be written")]
    History(#[source] HistoryError),
    /// The unpacked history fails verification.
    #[error("the history does not verify after it was unpacked: {0}")]
    Broken(String),
    /// A file cannot be written.
    #[error("a file cannot be written")]
    Write(#[source] DurableFileWriteError),
    /// The first snapshot or log cannot be written.
    #[error("the first snapshot and log cannot be written")]
    Replica(#[source] RaftRecoveryError),
    /// The identity cannot be written.
    #[error("the identity cannot be written")]
    Identity(#[source] NodeIdentityFileError),
}

impl From<BackupFileError> for ClusterBackupRestoreError {
    fn from(error: BackupFileError) -> ClusterBackupRestoreError {
        ClusterBackupRestoreError::File(error)
    }
}

#[derive(Debug)]
pub struct ClusterRestoreReport {
    pub manifest: archive_format::BackupManifest,
    /// The backup's digest.
    pub digest: String,
    /// The backup's State.
    pub before: State,
    /// The initial replicated state of the cluster's new incarnation (generation).
    pub state: State,
    /// Whether there is a new CA, whose certificate clients need.
    pub new_ca: bool,
    /// The CA's certificate file.
    pub ca_file: PathBuf,
}

/// Makes a new node from a backup.
///
/// # Errors
/// See [`ClusterBackupRestoreError`]. A second run starts over.
pub fn restore_from_backup(
    options: &ClusterRestoreOptions,
) -> Result<ClusterRestoreReport, ClusterBackupRestoreError> {
    let backup = VerifiedBackup::open(&options.from)?;
    validate_restore_options(options, &backup)?;
    let opened = decrypt_backup_keys(options, &backup)?;
    let body = backup
        .read_entry(archive_format::STATE)?
        .ok_or(ClusterBackupRestoreError::MissingEntry(archive_format::STATE))?;
    let mut state =
        tiebeam_core::state_snapshot::decode(&body).map_err(ClusterBackupRestoreError::State)?;
    drop(body);
    let records = verify_tail_records(&backup, &state)?;
    let raft_id = state.next_raft_id(options.node_id);
    if RaftId(raft_id).incarnation() == u16::MAX {
        return Err(ClusterBackupRestoreError::UsedUp(options.node_id));
    }
    let data = &options.data;
    let creation =
        Creation::begin(data).map_err(|it| ClusterBackupRestoreError::Unpack(data.clone(), it))?;
    let identity = NodeIdentity {
        format: node_identity::FORMAT,
        cluster_id: state.cluster.id.clone(),
        node_id: options.node_id,
        incarnation: u32::from(RaftId(raft_id).incarnation()),
        name: options.name.clone(),
    };
    let settings = NodeSettings {
        listen: options.listen,
        advertise: options.advertise.clone(),
        ..NodeSettings::default()
    };
    let (keys, new_ca) =
        write_keys_and_certificates(data, &backup, opened, &mut state, (&identity, &settings))?;
    extract_history_and_files(data, &backup)?;
    let new = build_restore_params(options, &backup, &state, (&keys, &settings))?;
    let from = parse_chain_head(&backup.manifest.segments_head, backup.manifest.segments_to)?;
    let before = state.clone();
    let new_records =
        state.reset_to_single_node_cluster(&new).map_err(ClusterBackupRestoreError::Config)?;
    append_and_verify_history(data, from, records.into_iter().chain(new_records), &state)?;
    let position = RaftLogPosition { index: state.applied, term: state.term };
    let meta =
        SnapshotMeta { position, membership: RaftMembership::from_voters([identity.raft_id()]) };
    let body = tiebeam_core::state_snapshot::encode(&state);
    let disk = FilesystemRaftDisk::new(data);
    let rng = Box::new(SystemRng);
    recovery::bootstrap(disk, RaftLogSettings::default(), rng, meta, &body)
        .map_err(ClusterBackupRestoreError::Replica)?;
    let text = settings::template::render_settings_file(&settings);
    durable_file::create_new_file(&data.join(settings::FILE), text.as_bytes(), 0o600)
        .map_err(ClusterBackupRestoreError::Write)?;
    // As in `init`, low disk space is not an error here. The node reports it when it runs.
    DiskSpaceMonitor::new(data).measure_and_adjust_reserve(&settings.disk);
    identity.write_once(data).map_err(ClusterBackupRestoreError::Identity)?;
    creation.finish();
    let ca_file = data.join(crate::local::keys::FOLDER).join(ca::CA_CERTIFICATE);
    let VerifiedBackup { manifest, digest, .. } = backup;
    Ok(ClusterRestoreReport { manifest, digest, before, state, new_ca, ca_file })
}

fn validate_restore_options(
    options: &ClusterRestoreOptions,
    backup: &VerifiedBackup,
) -> Result<(), ClusterBackupRestoreError> {
    let as_init = ClusterInitOptions {
        data: options.data.clone(),
        node_id: options.node_id,
        name: options.name.clone(),
        listen: options.listen,
        advertise: options.advertise.clone(),
        cluster: backup.manifest.cluster.clone(),
        admin_password_file: None,
    };
    let checked = validate_options(&as_init).and_then(|()| require_empty_dir(&options.data));
    checked.map_err(|error| match error {
        ClusterInitError::NotEmpty(folder) => ClusterBackupRestoreError::NotEmpty(folder),
        other => ClusterBackupRestoreError::Node(other),
    })
}

/// Decrypts the cluster's keys. Returns `None` with `--without-secrets`.
fn decrypt_backup_keys(
    options: &ClusterRestoreOptions,
    backup: &VerifiedBackup,
) -> Result<Option<DecryptedBackupKeys>, ClusterBackupRestoreError> {
    if options.without_secrets {
        return Ok(None);
    }
    let sealed =
        backup.read_entry(archive_format::KEYS)?.ok_or(ClusterBackupRestoreError::NoKeys)?;
    let file = options.passphrase_file.as_ref().ok_or(ClusterBackupRestoreError::NoPassphrase)?;
    let passphrase =
        key_encryption::read_passphrase(file).map_err(ClusterBackupRestoreError::Open)?;
    key_encryption::decrypt_keys(&sealed, &passphrase)
        .map(Some)
        .map_err(ClusterBackupRestoreError::Open)
}

/// Checks the backup's state against its manifest, and returns the history records that are newer
/// than the backed-up segment files. Hashing those records must lead to the chain head that the
/// state records. A mismatch means that the backup's parts were taken at different log indexes.
fn verify_tail_records(
    backup: &VerifiedBackup,
    state: &State,
) -> Result<Vec<Archived>, ClusterBackupRestoreError> {
    let manifest = &backup.manifest;
    let expected = (manifest.index, manifest.revision, manifest.chain_index);
    if expected != (state.applied, state.revision, state.chain.index) {
        return Err(ClusterBackupRestoreError::Inconsistent(
            "State is of another index than the manifest",
        ));
    }
    let mut at = parse_chain_head(&manifest.segments_head, manifest.segments_to)?;
    let lines = backup
        .read_entry(archive_format::RECORDS)?
        .ok_or(ClusterBackupRestoreError::MissingEntry(archive_format::RECORDS))?;
    let records: Vec<Archived> = lines
        .split(|byte| *byte == b'\n')
        .filter(|line| !line.is_empty())
        .map(|line| Archived { link: at.extend(line), canonical: line.into() })
        .collect();
    if at != (Head { index: state.chain.index, hash: state.chain.head }) {
        return Err(ClusterBackupRestoreError::Inconsistent(
            "the history does not lead to State's newest record",
        ));
    }
    Ok(records)
}

fn parse_chain_head(hash: &str, index: u64) -> Result<Head, ClusterBackupRestoreError> {
    let hash =
        chain::from_text(hash).ok_or(ClusterBackupRestoreError::Inconsistent("a hash is none"))?;
    Ok(Head { index, hash })
}

/// Writes the keys and certificates. Returns the keys and whether the CA is new.
fn write_keys_and_certificates(
    data: &Path,
    backup: &VerifiedBackup,
    opened: Option<DecryptedBackupKeys>,
    state: &mut State,
    node: (&NodeIdentity, &NodeSettings),
) -> Result<(NodeKeys, bool), ClusterBackupRestoreError> {
    let (cluster, ca_keys) = match opened {
        Some(opened) => (opened.cluster, opened.ca_keys),
        None => {
            (ClusterKeyRingHandle::generate().map_err(ClusterBackupRestoreError::Keys)?, Vec::new())
        }
    };
    let certificate = backup
        .read_entry(archive_format::CA)?
        .ok_or(ClusterBackupRestoreError::MissingEntry(archive_format::CA))?;
    let certificate = String::from_utf8_lossy(&certificate).into_owned();
    let keys = NodeKeys::create_with_cluster_keys(data, cluster)
        .map_err(ClusterBackupRestoreError::Keys)?;
    let failed = ClusterBackupRestoreError::Certificates;
    ca::write_certificate(data, ca::CA_CERTIFICATE, &certificate).map_err(failed)?;
    for key in &ca_keys {
        ca_files::store_key(data, &state.ca, key).map_err(failed)?;
    }
    let new_ca = ca_files::issuer(data, &state.ca).is_err();
    issue_certificates(data, &keys, state, node, new_ca).map_err(failed)?;
    Ok((keys, new_ca))
}

/// Extracts the history, the command outputs and the buckets' files into the data directory.
fn extract_history_and_files(
    data: &Path,
    backup: &VerifiedBackup,
) -> Result<(), ClusterBackupRestoreError> {
    for folder in UNPACKED_FOLDERS {
        durable_file::ensure_dir(&data.join(folder), 0o700)
            .map_err(ClusterBackupRestoreError::Write)?;
    }
    backup.for_each_entry(&mut |name, reader| {
        if !UNPACKED_FOLDERS.iter().any(|folder| name.starts_with(folder)) {
            return Ok(());
        }
        // Opening the backup has verified that no entry name escapes its directory.
        let path = data.join(name);
        write_file(&path, reader).map_err(|error| ClusterBackupRestoreError::Unpack(path, error))
    })?;
    for folder in UNPACKED_FOLDERS {
        durable_file::sync_folder(&data.join(folder)).map_err(ClusterBackupRestoreError::Write)?;
    }
    Ok(())
}

fn write_file(path: &Path, reader: &mut dyn Read) -> io::Result<()> {
    let mut options = OpenOptions::new();
    let mut file: File = options.write(true).create_new(true).mode(0o600).open(path)?;
    io::copy(reader, &mut file)?;
    file.sync_all()
}

fn build_restore_params(
    options: &ClusterRestoreOptions,
    backup: &VerifiedBackup,
    state: &State,
    (keys, settings): (&NodeKeys, &NodeSettings),
) -> Result<ClusterRecoveryParams, ClusterBackupRestoreError> {
    let manifest = &backup.manifest;
    let made = manifest.made.to_rfc3339();
    let mut facts = Map::new();
    facts.insert("backup".into(), json!(backup.digest));
    facts.insert("backup_index".into(), json!(manifest.index));
    facts.insert("backup_made".into(), json!(made));
    facts.insert("backup_node".into(), json!(manifest.node));
    facts.insert("without_secrets".into(), json!(options.without_secrets));
    Ok(ClusterRecoveryParams {
        cause: ClusterRecoveryKind::Restored,
        term: state.term + 1,
        node: options.node_id,
        name: options.name.clone(),
        address: settings.advertised_address(),
        key_hash: ca::public_key_hash(&keys.node_key)
            .map_err(ClusterBackupRestoreError::Certificates)?,
        by: os_user(),
        wall: wall_now(),
        reason: format!("restored from the backup of {made}"),
        facts,
        floor: None,
        drop_secrets: options.without_secrets,
    })
}

/// Appends two sets of records to the unpacked history: the backup's records that are newer than
/// its segment files, and the records that document this restore. Then verifies the entire history.
fn append_and_verify_history(
    data: &Path,
    from: Head,
    records: impl Iterator<Item = Archived>,
    state: &State,
) -> Result<(), ClusterBackupRestoreError> {
    let failed = ClusterBackupRestoreError::History;
    let thread =
        RunningHistoryStore::spawn(&HistoryStoreOpenOptions::in_data_dir(data, Some(from)))
            .map_err(failed)?;
    let missing = thread.opened.missing;
    let written = (|| {
        for record in records {
            thread.handle.archive(record)?;
        }
        thread.handle.wait_until_durable(state.chain.index)
    })();
    let stopped = thread.stop();
    written.map_err(failed)?;
    stopped.map_err(failed)?;
    if let Some((from, to)) = missing {
        return Err(ClusterBackupRestoreError::Broken(format!(
            "records {from} to {to} are missing"
        )));
    }
    let mut report = verify_segments(&data.join("history"), None).map_err(failed)?;
    report.add_gaps_at_range_ends(state.chain.floor_index, state.chain.index);
    if let Some(problem) = report.problems.first() {
        let what = format!("{}: {}", problem.path.display(), problem.what);
        return Err(ClusterBackupRestoreError::Broken(what));
    }
    if let Some((from, to)) = report.gaps.first() {
        return Err(ClusterBackupRestoreError::Broken(format!(
            "records {from} to {to} are missing"
        )));
    }
    if report.head != chain::to_text(&state.chain.head) {
        return Err(ClusterBackupRestoreError::Broken(
            "it ends in another record than State's".to_owned(),
        ));
    }
    Ok(())
}
