//! `tiebeamd recover`: offline repairs for failures from which a cluster cannot recover by itself.
//!
//! `--only-voter` handles a permanently lost quorum. This node continues alone with its entire log,
//! in a new incarnation of the cluster. `--skip-entry` handles an entry that no node can apply
//! ([`skip_entry`]). Both need exclusive access to the data directory, ask for the cluster's name,
//! and leave a record in the history.
//!
//! **An interrupted recovery is simply run again.** A marker file exists from the first change to
//! the last, and no daemon starts while the marker exists. The commit point is the snapshot with
//! the new State. Before the commit point, a rerun starts over from the old State and truncates the
//! history to match. After the commit point, only the identity remains to be written.

pub mod confirm;
#[cfg(test)]
pub(crate) mod fixture;
pub mod skip_entry;
#[cfg(test)]
mod tests;

use crate::local::ca::{self, CaError};
use crate::local::hardening::{self, StartupHardeningError};
use crate::local::keys::ca_files;
use crate::local::keys::{KeyManagementError, NodeKeys};
use crate::local::new_data_dir::CHECKED_COPIES;
use crate::local::node_identity::{self, NodeIdentity, NodeIdentityFileError};
use crate::local::raft_disk::{FilesystemRaftDisk, SystemRng};
use crate::local::settings::{NodeSettings, SettingsError};
use crate::local::wall_clock::wall_now;
use crate::program::offline_state::{
    OfflineLogReplayResult, OfflineRaftStorage, OfflineStateLoadError,
};
use confirm::{RecoverConfirmationError, confirm_cluster_name, os_user};
use serde_json::{Map, json};
use std::path::{Path, PathBuf};
use tiebeam_core::State;
use tiebeam_core::apply::cluster_recovery::{ClusterRecoveryKind, ClusterRecoveryParams};
use tiebeam_core::config::tree::TreeError;
use tiebeam_core::membership::RaftId;
use tiebeam_proto::chain::{self, Hash, Head};
use tiebeam_replica::RaftLogPosition;
use tiebeam_replica::membership::RaftMembership;
use tiebeam_replica::raft_log::RaftLogSettings;
use tiebeam_replica::recovery::{self, RaftRecoveryError, SNAPSHOT_FOLDER};
use tiebeam_replica::snapshot::{self, SnapshotError, SnapshotMeta};
use tiebeamd_store::durable_file::{self, DurableFileWriteError};
use tiebeamd_store::history::{
    History, HistoryError, HistoryStoreOpenOptions, RunningHistoryStore, verify_segments,
};

/// The options of `recover --only-voter`.
#[derive(Clone, Debug)]
pub struct RecoverOnlyVoterOptions {
    /// The data folder.
    pub data: PathBuf,
    /// The cluster's name. If absent, the operator is prompted for it.
    pub cluster: Option<String>,
    /// Whether to create a new CA, because this node lacks the key of the old one.
    pub new_ca: bool,
}

/// The reason that a recovery failed or did not complete.
#[derive(Debug, thiserror::Error)]
pub enum ClusterRecoveryError {
    /// A daemon is using the data directory, or another user owns it.
    #[error("the directory cannot be used now")]
    Folder(#[source] StartupHardeningError),
    /// The node's identity cannot be read or written.
    #[error("this is no node's data folder")]
    Identity(#[source] NodeIdentityFileError),
    /// State cannot be reconstructed from the snapshot and the log.
    #[error("this node's state cannot be read from its snapshot and log")]
    Replay(#[source] OfflineStateLoadError),
    /// This node's own copy of the replicated state does not list the node as a member.
    #[error(
        "this node's own state does not list it in the cluster: it was removed, or joined \
        again elsewhere"
    )]
    NoMember,
    /// This node is already the only voter, so it has a quorum.
    #[error("this node is the only voter already: nothing is lost, start it with tiebeamd run")]
    OnlyVoter,
    /// The history has records whose entries are missing from the log.
    #[error(
        "the log has lost its end: the history has records up to {history}, snapshot and log only \
            up to {chain}; copy the directory elsewhere and see `tiebeamd check`"
    )]
    LogLost {
        /// The index of the newest record in the history files.
        history: u64,
        /// The index of the newest history record according to the replicated state.
        chain: u64,
    },
    /// The history is corrupt. Both a normal start and the remaining recovery steps would fail on
    /// it.
    #[error("the history cannot be opened, so nothing was begun: take another node, or a backup")]
    Damaged(#[source] HistoryError),
    /// The operator did not confirm the recovery by giving the cluster's name.
    #[error("nothing was changed")]
    Confirm(#[source] RecoverConfirmationError),
    /// The settings cannot be read.
    #[error("the settings are wrong")]
    Settings(#[source] SettingsError),
    /// The keys cannot be used.
    #[error("the keys cannot be used")]
    Keys(#[source] KeyManagementError),
    /// A certificate cannot be issued without the CA's key.
    #[error(
        "this node has no usable key of the cluster's CA: with --new-ca it makes a new one, whose \
         ca.crt every client has to be given"
    )]
    NoAuthority,
    /// A certificate cannot be issued.
    #[error("the node's certificate cannot be issued")]
    Certificates(#[source] CaError),
    /// The configuration rejects the change.
    #[error("the configuration cannot be changed")]
    Config(#[source] TreeError),
    /// The history cannot be written.
    #[error("the history cannot be written")]
    History(#[source] HistoryError),
    /// The snapshot cannot be written.
    #[error("the snapshot cannot be written")]
    Snapshot(#[source] SnapshotError),
    /// The log cannot be reset.
    #[error("the log cannot be begun anew")]
    Log(#[source] RaftRecoveryError),
    /// The marker file cannot be written or synced.
    #[error("what is under way cannot be noted")]
    Marker(#[source] DurableFileWriteError),
    /// A file cannot be removed.
    #[error("{} cannot be removed", .0.display())]
    Remove(PathBuf, #[source] std::io::Error),
    /// A test interrupted the recovery at this step.
    #[cfg(test)]
    #[error("stopped at {0}")]
    Stopped(&'static str),
}

/// The result of a recovery.
#[derive(Debug)]
pub struct ClusterRecoveryResult {
    /// The node's new identity.
    pub identity: NodeIdentity,
    /// The State before the recovery. It equals `state` if an earlier run had already written that.
    pub before: State,
    /// The initial replicated state of the cluster's new incarnation (generation).
    pub state: State,
}

/// A hook that runs between two steps. Tests use it to interrupt the recovery.
type RecoveryStepHook<'a> = &'a mut dyn FnMut(&'static str) -> Result<(), ClusterRecoveryError>;

/// Makes this node the only member of its cluster, and raises the cluster's incarnation
/// (generation) number.
///
/// # Errors
/// See [`ClusterRecoveryError`]. Run the recovery again after fixing the cause.
pub fn become_only_voter(
    options: &RecoverOnlyVoterOptions,
) -> Result<ClusterRecoveryResult, ClusterRecoveryError> {
    run_only_voter_recovery(options, &mut |step| {
        tiebeamd_host::crash_point(step);
        Ok(())
    })
}

fn run_only_voter_recovery(
    options: &RecoverOnlyVoterOptions,
    hook: RecoveryStepHook<'_>,
) -> Result<ClusterRecoveryResult, ClusterRecoveryError> {
    let data = &options.data;
    let identity = NodeIdentity::read_for_recovery(data).map_err(ClusterRecoveryError::Identity)?;
    let _lock = hardening::lock_data_dir(data).map_err(ClusterRecoveryError::Folder)?;
    let resumed = data.join(node_identity::RECOVERY_MARKER).exists();
    let offline = OfflineRaftStorage::read(data).map_err(ClusterRecoveryError::Replay)?;
    // Check this node's membership in the State that results from the committed log entries alone.
    // The entire log is replayed further below.
    let committed =
        offline.replay_committed(identity.raft_id()).map_err(ClusterRecoveryError::Replay)?.state;
    let role = committed.members.get(&identity.node_id).ok_or(ClusterRecoveryError::NoMember)?;
    let next = u32::from(RaftId(role.raft_id).incarnation());
    let alone = committed.voters().all(|(node, _)| node == identity.node_id);
    match (alone && role.voter, resumed) {
        (true, true) if next >= identity.incarnation => {
            return finish_recovery(
                data,
                NodeIdentity { incarnation: next, ..identity },
                committed,
                hook,
            );
        }
        (true, _) => return Err(ClusterRecoveryError::OnlyVoter),
        (false, _) if role.raft_id != identity.raft_id() => {
            return Err(ClusterRecoveryError::NoMember);
        }
        (false, _) => {}
    }
    let replayed = offline.replay_all().map_err(ClusterRecoveryError::Replay)?;
    check_history_against_log(data, &replayed, resumed)?;
    let keys = NodeKeys::load(data).map_err(ClusterRecoveryError::Keys)?;
    check_ca_key(data, &replayed.state, options.new_ca)?;
    confirm_cluster_name(&replayed.state.cluster.name, options.cluster.as_deref(), || {
        confirmation_text(&identity, &offline, &replayed)
    })
    .map_err(ClusterRecoveryError::Confirm)?;
    let text = format!("tiebeamd recover --only-voter, since {}\n", wall_now().to_rfc3339());
    durable_file::replace_atomically(
        &data.join(node_identity::RECOVERY_MARKER),
        text.as_bytes(),
        0o600,
    )
    .map_err(ClusterRecoveryError::Marker)?;
    hook("recover.mark.after")?;
    let term = offline.log().hard_state.term.max(replayed.state.term) + 1;
    let uncertain = offline.last_index().saturating_sub(offline.known_commit_index());
    let mut state = rewrite_history_tail(data, &replayed, |floor| {
        build_recovery_params(&identity, &keys, &replayed.state, (term, uncertain, floor))
    })?;
    hook("recover.history.after")?;
    let raft_id = state.members.get(&identity.node_id).map(|member| member.raft_id);
    let incarnation = u32::from(RaftId(raft_id.unwrap_or_default()).incarnation());
    let identity = NodeIdentity { incarnation, ..identity };
    if replayed.state.shared_key.used {
        // If the replicated state names a newer cluster key than this node has activated, activate
        // that key now. The log entries that were just replayed may contain secrets encrypted with
        // it.
        keys.activate_pending_cluster_key(data, &replayed.state.shared_key)
            .map_err(ClusterRecoveryError::Keys)?;
    }
    rotate_keys_and_certificate(data, keys, (&identity, &mut state), options.new_ca)?;
    hook("recover.keys.after")?;
    write_recovery_snapshot(data, &identity, &state, hook)?;
    let finished = finish_recovery(data, identity, state, hook)?;
    Ok(ClusterRecoveryResult { before: replayed.state, ..finished })
}

/// Completes the recovery once the new snapshot is durable: rewrites the identity and removes the
/// marker file.
fn finish_recovery(
    data: &Path,
    identity: NodeIdentity,
    state: State,
    hook: RecoveryStepHook<'_>,
) -> Result<ClusterRecoveryResult, ClusterRecoveryError> {
    // The data directory may come from an older image of the machine than the buckets' copies.
    durable_file::replace_atomically(&data.join(CHECKED_COPIES), b"", 0o600)
        .map_err(ClusterRecoveryError::Marker)?;
    identity.rewrite(data).map_err(ClusterRecoveryError::Identity)?;
    hook("recover.identity.after")?;
    let marker = data.join(node_identity::RECOVERY_MARKER);
    std::fs::remove_file(&marker).map_err(|error| ClusterRecoveryError::Remove(marker, error))?;
    durable_file::sync_folder(data).map_err(ClusterRecoveryError::Marker)?;
    Ok(ClusterRecoveryResult { identity, before: state.clone(), state })
}

/// Fails if the job history has more records than replaying the raft log produces, which means that
/// the log has lost its newest entries. A resumed recovery skips the check, because the interrupted
/// run may have appended history records that have no log entry.
fn check_history_against_log(
    data: &Path,
    replayed: &OfflineLogReplayResult,
    resumed: bool,
) -> Result<(), ClusterRecoveryError> {
    let folder = data.join("history");
    if resumed || !folder.exists() {
        return Ok(());
    }
    let report = verify_segments(&folder, None).map_err(ClusterRecoveryError::History)?;
    for problem in &report.problems {
        eprintln!("history {}: WRONG: {}", problem.path.display(), problem.what);
    }
    let history = report.to;
    let chain = replayed.state.chain.index;
    if history > chain {
        return Err(ClusterRecoveryError::LogLost { history, chain });
    }
    newest_record_index(data).map(drop).map_err(ClusterRecoveryError::Damaged)
}

/// Opens the history as a normal start does, and returns the index of its newest record.
fn newest_record_index(data: &Path) -> Result<u64, HistoryError> {
    let thread = RunningHistoryStore::spawn(&HistoryStoreOpenOptions::in_data_dir(data, None))?;
    let newest = thread.opened.last;
    thread.stop().map(|()| newest)
}

/// Checks that this node can issue a certificate that verifies against `ca.crt`.
fn check_ca_key(data: &Path, state: &State, new_ca: bool) -> Result<(), ClusterRecoveryError> {
    match ca_files::issuer(data, &state.ca) {
        _ if new_ca => Ok(()),
        Err(CaError::NoKey) => Err(ClusterRecoveryError::NoAuthority),
        found => found.map(drop).map_err(ClusterRecoveryError::Certificates),
    }
}

/// The warning shown to the operator before the confirmation prompt.
fn confirmation_text(
    identity: &NodeIdentity,
    offline: &OfflineRaftStorage,
    replayed: &OfflineLogReplayResult,
) -> String {
    let state = &replayed.state;
    let others: Vec<String> = state
        .members
        .iter()
        .filter(|(node, _)| **node != identity.node_id)
        .map(|(node, member)| {
            format!("{node} ({})", if member.voter { "voter" } else { "learner" })
        })
        .collect();
    let known = offline.known_commit_index();
    format!(
        "node {} ({}) becomes the only member of cluster {:?}.\nkept: entries up to {} (up to \
            {known} known to be committed), revision {}, {} records\ndropped for good: \
            {}\nWhat only the dropped nodes had is lost. None of them may ever run again on \
            its old\ndata directory; empty it and join the node again.\n",
        identity.node_id,
        identity.name,
        state.cluster.name,
        offline.last_index(),
        state.revision,
        state.chain.index,
        others.join(", "),
    )
}

fn build_recovery_params(
    identity: &NodeIdentity,
    keys: &NodeKeys,
    state: &State,
    (term, uncertain, floor): (u64, u64, Option<(u64, Hash)>),
) -> Result<ClusterRecoveryParams, ClusterRecoveryError> {
    let by = os_user();
    let mut facts = Map::new();
    facts.insert("index".into(), json!(state.applied));
    facts.insert("uncertain_entries".into(), json!(uncertain));
    if let Some((index, _)) = floor {
        facts.insert("history_lost_below".into(), json!(index));
    }
    let reason = format!("the quorum was lost for good; node {} goes on alone", identity.node_id);
    Ok(ClusterRecoveryParams {
        cause: ClusterRecoveryKind::Recovered,
        term,
        node: identity.node_id,
        name: identity.name.clone(),
        address: String::new(),
        key_hash: ca::public_key_hash(&keys.node_key)
            .map_err(ClusterRecoveryError::Certificates)?,
        by,
        wall: wall_now(),
        reason,
        facts,
        floor,
        drop_secrets: false,
    })
}

/// Rewrites the end of the job history to match the state that was replayed from the raft log,
/// appends the records that document this recovery, and returns the new state.
///
/// The replay began at a snapshot, and only the history records up to that snapshot are known to be
/// durable. All later records are therefore written again. This also replaces any records that an
/// interrupted recovery has left.
fn rewrite_history_tail(
    data: &Path,
    replayed: &OfflineLogReplayResult,
    build: impl FnOnce(Option<(u64, Hash)>) -> Result<ClusterRecoveryParams, ClusterRecoveryError>,
) -> Result<State, ClusterRecoveryError> {
    let failed = ClusterRecoveryError::History;
    let from = Head { index: replayed.from.index, hash: replayed.from.head };
    let thread =
        RunningHistoryStore::spawn(&HistoryStoreOpenOptions::in_data_dir(data, Some(from)))
            .map_err(failed)?;
    let written = (|| {
        for record in &replayed.records {
            thread.handle.archive(record.clone()).map_err(failed)?;
        }
        let floor = retention_floor_after_gaps(&thread.history, thread.opened.missing, replayed)?;
        let mut state = replayed.state.clone();
        let records = state
            .reset_to_single_node_cluster(&build(floor)?)
            .map_err(ClusterRecoveryError::Config)?;
        for record in records {
            thread.handle.archive(record).map_err(failed)?;
        }
        thread.handle.wait_until_durable(state.chain.index).map_err(failed)?;
        Ok(state)
    })();
    let stopped = thread.stop().map_err(failed);
    written.and_then(|state| stopped.map(|()| state))
}

/// If the history has gaps, returns the point from which the history is kept: the index of the
/// first record after the last gap, and the hash before that record. The earlier records are given
/// up, because no other node is left to fill the gaps.
fn retention_floor_after_gaps(
    history: &History,
    missing: Option<(u64, u64)>,
    replayed: &OfflineLogReplayResult,
) -> Result<Option<(u64, Hash)>, ClusterRecoveryError> {
    let floor = replayed.state.chain.floor_index.max(1);
    let gaps = history.gaps(floor).into_iter().chain(missing);
    let Some(last) = gaps.map(|(_, to)| to).filter(|to| *to >= floor).max() else {
        return Ok(None);
    };
    if last == replayed.from.index {
        return Ok(Some((last + 1, replayed.from.head)));
    }
    // Only the hash that precedes the record is needed, so read the record's link in the hash chain
    // and not its content. The content may have been deleted (pruned) if the record belongs to a
    // read-only job.
    let links =
        history.records_with_links(last + 1, last + 1).map_err(ClusterRecoveryError::History)?;
    let previous = links.first().and_then(|record| chain::from_text(&record.link.previous));
    Ok(previous.map(|previous| (last + 1, previous)))
}

/// Rotates the cluster key and issues a certificate for the node's new incarnation. The removed
/// members know the old key, so new secrets must not be encrypted with that key.
fn rotate_keys_and_certificate(
    data: &Path,
    mut keys: NodeKeys,
    (identity, state): (&NodeIdentity, &mut State),
    new_ca: bool,
) -> Result<(), ClusterRecoveryError> {
    let settings = NodeSettings::load(data, std::env::vars_os(), &[])
        .map_err(ClusterRecoveryError::Settings)?;
    keys.rotate_cluster_key(data).map_err(ClusterRecoveryError::Keys)?;
    issue_certificates(data, &keys, state, (identity, &settings), new_ca)
        .map_err(ClusterRecoveryError::Certificates)
}

/// Issues this node's certificate. With `new_ca`, creates a new CA certificate first.
pub(crate) fn issue_certificates(
    data: &Path,
    keys: &NodeKeys,
    state: &mut State,
    (identity, settings): (&NodeIdentity, &NodeSettings),
    new_ca: bool,
) -> Result<(), CaError> {
    if new_ca {
        ca_files::create(data, &identity.cluster_id, wall_now())?;
        state.ca = Default::default();
    }
    ca_files::follow(data, &state.ca)?;
    ca_files::issue_own(data, &state.ca, (identity, &keys.node_key), &settings.certificate_hosts())
}

/// Writes the snapshot of the new incarnation and resets the log to start after it.
fn write_recovery_snapshot(
    data: &Path,
    identity: &NodeIdentity,
    state: &State,
    hook: RecoveryStepHook<'_>,
) -> Result<(), ClusterRecoveryError> {
    let position = RaftLogPosition { index: state.applied, term: state.term };
    let meta =
        SnapshotMeta { position, membership: RaftMembership::from_voters([identity.raft_id()]) };
    let body = tiebeam_core::state_snapshot::encode(state);
    snapshot::save(FilesystemRaftDisk::new(data), SNAPSHOT_FOLDER, meta, &body)
        .map_err(ClusterRecoveryError::Snapshot)?;
    hook("recover.snapshot.after")?;
    // Run the normal startup recovery. It finds that the new snapshot is ahead of the log, and
    // resets the log.
    recovery::recover_data_folder(
        FilesystemRaftDisk::new(data),
        RaftLogSettings::default(),
        Box::new(SystemRng),
    )
    .map_err(ClusterRecoveryError::Log)?;
    hook("recover.log.after")
}
