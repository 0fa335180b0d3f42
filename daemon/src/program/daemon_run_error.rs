//! The errors that keep a node from running.

use crate::background::certificates::served_certificate::ClientListenerTlsLoadError;
use crate::local::hardening::{self, StartupHardeningError};
use crate::local::keys::KeyManagementError;
use crate::local::node_identity::NodeIdentityFileError;
use crate::local::settings::SettingsError;
use crate::state::replica_threads::RaftReplicaStartError;
use nix::unistd::{Uid, User};
use std::error::Error;
use std::io;
use std::path::{Path, PathBuf};
use tiebeam_replica::recovery::RaftRecoveryError;
use tiebeamd_front::ApiServerStartError;
use tiebeamd_host::CommandRunnerError;
use tiebeamd_store::history::HistoryError;

#[derive(Debug, thiserror::Error)]
pub enum DaemonRunError {
    /// Hardening the process or checking the data directory failed.
    #[error("this node cannot start")]
    Hygiene(#[source] StartupHardeningError),
    /// The data directory has no readable node identity.
    #[error(
        "{} is no node's data folder. Is its disk mounted? A member that lost its data: \
         node_remove it on another one, then tiebeamd join. If that has no master, see \"The \
         quorum is lost for good\" in troubleshooting.md, and tiebeamd recover. Only for a new \
         cluster: tiebeamd init",
        .0.display()
    )]
    Identity(PathBuf, #[source] NodeIdentityFileError),
    /// A file in the data directory belongs to another user.
    #[error(
        "{} belongs to {owner}, and the daemon runs as {own}. As root, run: chown -R {own} {}",
        .file.display(),
        .data.display()
    )]
    Owner {
        /// The data folder.
        data: PathBuf,
        /// The first file found that belongs to another user.
        file: PathBuf,
        /// The file's owner.
        owner: String,
        /// The daemon's user.
        own: String,
    },
    /// The settings are wrong.
    #[error("the settings are wrong")]
    Settings(#[source] SettingsError),
    /// The keys cannot be used.
    #[error(
        "the keys cannot be used. Put keys/ back from a copy, or remove this node on another one \
            and join again"
    )]
    Keys(#[source] KeyManagementError),
    /// The certificates cannot be used.
    #[error("the certificates cannot be used")]
    Certificates(#[from] ClientListenerTlsLoadError),
    /// Snapshot or log cannot be used.
    #[error("the replicated state cannot be recovered")]
    Replica(#[source] RaftReplicaStartError),
    /// The history cannot be used.
    #[error("the history cannot be opened")]
    History(#[source] HistoryError),
    /// The command journal cannot be used.
    #[error("the command journal cannot be opened")]
    Host(#[source] CommandRunnerError),
    /// The node certificate cannot be used for peer connections.
    #[error("the node certificate cannot be used towards other nodes")]
    Peers(#[source] crate::cluster::peer::PeerTlsError),
    /// The address cannot be listened on.
    #[error("cannot listen on {0}")]
    Listen(std::net::SocketAddr, #[source] std::io::Error),
    /// The API server cannot start.
    #[error("cannot serve")]
    Front(#[source] ApiServerStartError),
    /// The runtime or a signal handler cannot be made.
    #[error("the runtime cannot start")]
    Runtime(#[source] std::io::Error),
    /// The log is truncated. The history has records whose entries are missing from the log.
    #[error(
        "the log in {} has lost its end: the history has records up to {history}, snapshot and \
         log only up to {chain}; going on would give the lost ids and revisions away again",
        .data.display()
    )]
    LogLost {
        /// The data folder.
        data: PathBuf,
        /// The index of the newest record in the history files.
        history: u64,
        /// The index of the newest history record according to the replicated state.
        chain: u64,
    },
    /// The history is truncated. The snapshot covers records that the history lacks, so replaying
    /// the log cannot restore them.
    #[error(
        "the history in {} has lost its end: it has records up to {history}, the snapshot up to \
         {snapshot}, and there is no other voter to ask",
        .data.display()
    )]
    HistoryLost {
        /// The data folder.
        data: PathBuf,
        /// The index of the newest record in the history files.
        history: u64,
        /// The index of the newest history record that the snapshot covers.
        snapshot: u64,
    },
    /// No leader was elected, although this node is the only voter.
    #[error("this node did not become the master of its own cluster")]
    NoLeader,
    /// The thread that writes the YAML copies of job records cannot be started.
    #[error("the job files cannot be written")]
    JobFiles(#[source] std::io::Error),
}

fn user_name(uid: Uid) -> String {
    User::from_uid(uid).ok().flatten().map_or_else(|| uid.to_string(), |user| user.name)
}

impl DaemonRunError {
    /// Replaces a permission error with an ownership error if another user owns a file in `data`.
    #[must_use]
    pub fn refine_with_ownership_error(self, data: &Path) -> DaemonRunError {
        let mut causes =
            std::iter::successors(Some(&self as &dyn Error), |error| (*error).source());
        let is_denied = causes.any(|cause| {
            cause.downcast_ref::<io::Error>().map(io::Error::kind)
                == Some(io::ErrorKind::PermissionDenied)
        });
        let Some((file, owner)) =
            is_denied.then(|| hardening::find_inaccessible_file(data)).flatten()
        else {
            return self;
        };
        let owner = user_name(Uid::from_raw(owner));
        DaemonRunError::Owner {
            data: data.to_owned(),
            file,
            owner,
            own: user_name(Uid::effective()),
        }
    }

    /// Whether the stored data is corrupt. A retry cannot help then, so the node must report the
    /// damage.
    pub fn is_data_corruption(&self) -> bool {
        match self {
            DaemonRunError::LogLost { .. } | DaemonRunError::HistoryLost { .. } => true,
            DaemonRunError::History(error) => {
                matches!(error, HistoryError::Damaged { .. } | HistoryError::Forked { .. })
            }
            DaemonRunError::Replica(RaftReplicaStartError::Recover(error)) => matches!(
                error,
                RaftRecoveryError::Damaged { .. }
                    | RaftRecoveryError::LogLost { .. }
                    | RaftRecoveryError::SnapshotLost { .. }
            ),
            DaemonRunError::Replica(RaftReplicaStartError::State(error)) => {
                !error.needs_newer_version()
            }
            _ => false,
        }
    }
}
