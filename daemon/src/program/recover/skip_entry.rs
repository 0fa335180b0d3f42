//! `tiebeamd recover --skip-entry`: replaces a log entry that no node can apply.
//!
//! The replacement is derived from the original entry alone, so all repaired nodes have the same
//! log, and nodes that catch up later replicate the replacement. Applying the replacement adds a
//! history record of the skip. The new log is written next to the old log, and the two are swapped
//! atomically. The old log is kept for investigating the failure.

use super::confirm::{RecoverConfirmationError, confirm_cluster_name};
use super::newest_record_index;
use crate::local::hardening::{self, StartupHardeningError};
use crate::local::node_identity::{NodeIdentity, NodeIdentityFileError};
use crate::local::raft_disk::{FilesystemRaftDisk, SystemRng};
use crate::program::offline_state::{OfflineRaftStorage, OfflineStateLoadError};
use rustix::fs::{CWD, RenameFlags, renameat_with};
use std::path::{Path, PathBuf};
use tiebeam_core::raft_proposal::{Body, Proposal, ProposalDecodeError};
use tiebeam_proto::canonical::hex;
use tiebeam_replica::RaftLogEntryKind;
use tiebeam_replica::raft_log::RaftLogSettings;
use tiebeam_replica::recovery::{self, LOG_FOLDER, RaftRecoveryError};
use tiebeamd_store::durable_file::{self, DurableFileWriteError};

#[derive(Clone, Debug)]
pub struct SkipRaftEntryOptions {
    /// The data folder.
    pub data: PathBuf,
    /// Log index of the entry.
    pub index: u64,
    /// The cluster's name. If absent, the operator is prompted for it.
    pub cluster: Option<String>,
}

#[derive(Debug, thiserror::Error)]
pub enum SkipRaftEntryError {
    /// A daemon is using the data directory, or another user owns it.
    #[error("the directory cannot be used now")]
    Folder(#[source] StartupHardeningError),
    /// The directory has no readable node identity.
    #[error("this is no node's data folder")]
    Identity(#[source] NodeIdentityFileError),
    /// Snapshot or log cannot be read.
    #[error("snapshot and log cannot be read")]
    Read(#[source] OfflineStateLoadError),
    /// A snapshot already covers the entry.
    #[error("entry {index} is applied: the snapshot at index {snapshot} covers it")]
    Applied {
        /// The entry's index.
        index: u64,
        /// The snapshot's index.
        snapshot: u64,
    },
    /// There is no such entry.
    #[error("the log has no entry {index}: it ends at {last}")]
    NoEntry {
        /// The requested index.
        index: u64,
        last: u64,
    },
    /// The history shows that this node has applied the entry.
    #[error(
        "entry {0} was applied on this node, whose history goes on behind it: the last line of the \
         node's log names the entry that cannot be; if it is this one, use the version that did it"
    )]
    InHistory(u64),
    /// The entry is a membership change or is empty.
    #[error("entry {0} changes the cluster's membership or is empty: it cannot be skipped")]
    NotSkippable(u64),
    /// The operator did not confirm the skip by giving the cluster's name.
    #[error("nothing was changed")]
    Confirm(#[source] RecoverConfirmationError),
    /// The new log cannot be written.
    #[error("the log cannot be written again")]
    Write(#[source] RaftRecoveryError),
    /// The leftover of an earlier attempt cannot be removed.
    #[error("{} cannot be removed", .0.display())]
    Remove(PathBuf, #[source] std::io::Error),
    /// The old and the new log directory cannot be swapped.
    #[error("the new log cannot be put in the place of the old one")]
    Exchange(#[source] std::io::Error),
    /// The folder cannot be made durable.
    #[error("the directory cannot be synced")]
    Sync(#[source] DurableFileWriteError),
}

#[derive(Debug, PartialEq, Eq)]
pub enum SkipRaftEntryOutcome {
    /// The entry was replaced by this invocation of the command.
    Replaced {
        /// SHA-256 of the original entry, in hex. It is the same on all nodes.
        digest: String,
        /// The directory of the old log, relative to the data directory.
        old_log: String,
    },
    /// An earlier run replaced the entry.
    AlreadyReplaced {
        /// SHA-256 of the original entry, in hex.
        digest: String,
    },
}

/// Replaces a log entry so that the daemon skips it.
///
/// # Errors
/// See [`SkipRaftEntryError`].
pub fn skip_entry(
    options: &SkipRaftEntryOptions,
) -> Result<SkipRaftEntryOutcome, SkipRaftEntryError> {
    let data = &options.data;
    let index = options.index;
    let identity = NodeIdentity::read(data).map_err(SkipRaftEntryError::Identity)?;
    let _lock = hardening::lock_data_dir(data).map_err(SkipRaftEntryError::Folder)?;
    let offline = OfflineRaftStorage::read(data).map_err(SkipRaftEntryError::Read)?;
    let snapshot = offline.newest_snapshot_index();
    if index <= snapshot {
        return Err(SkipRaftEntryError::Applied { index, snapshot });
    }
    let mut log = offline.log().clone();
    let last = log.last_position().index;
    let entry = log.entries.iter_mut().find(|entry| entry.index == index);
    let entry = entry.ok_or(SkipRaftEntryError::NoEntry { index, last })?;
    if entry.kind != RaftLogEntryKind::Normal {
        return Err(SkipRaftEntryError::NotSkippable(index));
    }
    let decoded = Proposal::decode(&entry.payload);
    if let Ok(Proposal { body: Body::Skipped(skipped), .. }) = &decoded {
        return Ok(SkipRaftEntryOutcome::AlreadyReplaced { digest: skipped.digest.clone() });
    }
    if was_entry_applied(data, &offline, index, identity.raft_id()) {
        return Err(SkipRaftEntryError::InHistory(index));
    }
    let replacement = Proposal::placeholder_for_skipped_entry(&entry.payload);
    let digest = hex(&{
        use sha2::Digest;
        sha2::Sha256::digest(&entry.payload)
    });
    let name = offline.cluster_name().map_err(SkipRaftEntryError::Read)?;
    confirm_cluster_name(&name, options.cluster.as_deref(), || {
        format!(
            "node {} passes over entry {index} of term {}: {}\nsha256:{digest}\nDo the same on \
                all nodes before one of them starts, or their states will differ.\n",
            identity.node_id,
            entry.term,
            describe_log_entry(&decoded),
        )
    })
    .map_err(SkipRaftEntryError::Confirm)?;
    entry.payload = replacement.encode().into();
    let old_log = format!("log-before-skip-{index}");
    replace_log(data, &old_log, &log)?;
    Ok(SkipRaftEntryOutcome::Replaced { digest, old_log })
}

/// Whether this node has already applied the log entry at `index`. The entry counts as applied if
/// the history holds more records than a replay of the entries before `index` produces. An applied
/// entry must not be skipped, because the log would then contradict the history, and the node could
/// never start again.
fn was_entry_applied(data: &Path, offline: &OfflineRaftStorage, index: u64, own: u64) -> bool {
    let before =
        offline.replay_committed_to(index - 1, own).map(|replayed| replayed.chain_head().index);
    before.is_ok_and(|before| newest_record_index(data).is_ok_and(|newest| newest > before))
}

/// Describes the entry in a few words, without its parameters.
fn describe_log_entry(entry: &Result<Proposal, ProposalDecodeError>) -> String {
    match entry {
        Ok(Proposal { body: Body::Submit(submission), .. }) => {
            format!("{} by {}, submitted", submission.name, submission.user)
        }
        Ok(Proposal { body: Body::RunOnce(run), .. }) => {
            format!("{} by {}", run.submission.name, run.submission.user)
        }
        Ok(proposal) => format!("proposal number {}", proposal.body.number()),
        Err(error) => error.to_string(),
    }
}

/// Writes the new log to the directory `sibling`, then atomically swaps that directory with the
/// current log directory.
fn replace_log(
    data: &Path,
    sibling: &str,
    content: &tiebeam_replica::raft_log::RecoveredRaftLog,
) -> Result<(), SkipRaftEntryError> {
    let log = data.join(LOG_FOLDER);
    let new = data.join(sibling);
    match std::fs::remove_dir_all(&new) {
        Err(error) if error.kind() != std::io::ErrorKind::NotFound => {
            return Err(SkipRaftEntryError::Remove(new, error));
        }
        Ok(()) | Err(_) => {}
    }
    let disk = FilesystemRaftDisk::new(data);
    let rng = Box::new(SystemRng);
    let written =
        recovery::write_replacement_log(disk, sibling, RaftLogSettings::default(), rng, content);
    let exchanged = written.map_err(SkipRaftEntryError::Write).and_then(|()| {
        tiebeamd_host::crash_point("skip.exchange.before");
        renameat_with(CWD, &new, CWD, &log, RenameFlags::EXCHANGE)
            .map_err(|error| SkipRaftEntryError::Exchange(error.into()))
    });
    if exchanged.is_err() {
        // Delete the incomplete copy of the log, because the disk may be full.
        let _ = std::fs::remove_dir_all(&new);
    }
    exchanged?;
    durable_file::sync_folder(data).map_err(SkipRaftEntryError::Sync)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::program::recover::fixture::init_single_node_dir;

    #[tokio::test]
    async fn failed_exchange_removes_the_new_log() {
        let folder = init_single_node_dir().await;
        let data = folder.path();
        let content = OfflineRaftStorage::read(data).unwrap().log().clone();
        std::fs::rename(data.join(LOG_FOLDER), data.join("elsewhere")).unwrap();
        let refused = replace_log(data, "log-before-skip-2", &content);
        assert!(matches!(refused, Err(SkipRaftEntryError::Exchange(_))), "{refused:?}");
        assert!(!data.join("log-before-skip-2").exists());
    }
}
