//! The unix socket: the same API without TLS, for processes of this machine.
//!
//! The kernel reports the peer's user id, which the login maps to access rights. This module
//! creates the socket file with its mode, accepts connections, and removes the file.

use super::tcp::ACCEPT_PAUSE;
use crate::ApiServerSharedState;
use crate::http_connection::{
    AcceptedHttpConnection, HttpClientTransportIdentity, HttpConnectionEndpointScope, HttpVersion,
    serve_connection,
};
use nix::unistd::{Group, chown};
use std::fs::Permissions;
use std::io;
use std::os::unix::fs::{FileTypeExt, PermissionsExt};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use tokio::net::{UnixListener, UnixStream};
use tokio_util::sync::CancellationToken;

/// The group whose members may connect, if the machine has it.
const GROUP: &str = "tiebeam";
/// Owner and group may connect.
const MODE: u32 = 0o660;

#[derive(Debug, thiserror::Error)]
pub enum BindError {
    /// The path exists and is not a socket.
    #[error("{0} exists and is no socket")]
    NotASocket(PathBuf),
    /// Another process is listening on the socket.
    #[error("another process serves {0}")]
    InUse(PathBuf),
    /// The socket of an earlier run cannot be removed.
    #[error("the old socket {0} cannot be removed")]
    Remove(PathBuf, #[source] io::Error),
    /// The socket cannot be bound.
    #[error("the socket {0} cannot be made")]
    Bind(PathBuf, #[source] io::Error),
    /// The socket's file mode cannot be set.
    #[error("the mode of the socket {0} cannot be set")]
    Mode(PathBuf, #[source] io::Error),
}

/// Binds the socket at `path`, replacing a stale socket file from an earlier run.
///
/// # Errors
///
/// [`BindError`] with the path.
pub fn bind(path: &Path) -> Result<UnixListener, BindError> {
    remove_stale_socket(path)?;
    let listener = UnixListener::bind(path).map_err(|e| BindError::Bind(path.into(), e))?;
    std::fs::set_permissions(path, Permissions::from_mode(MODE))
        .map_err(|e| BindError::Mode(path.into(), e))?;
    if let Ok(Some(group)) = Group::from_name(GROUP)
        && let Err(error) = chown(path, None, Some(group.gid))
    {
        // `chown` fails if the daemon is neither root nor a member of the group `tiebeam`. The
        // socket still works, but that group gets no access to it.
        tracing::info!(%error, "the socket's group stays as it is");
    }
    Ok(listener)
}

fn remove_stale_socket(path: &Path) -> Result<(), BindError> {
    let Ok(found) = std::fs::symlink_metadata(path) else {
        return Ok(());
    };
    if !found.file_type().is_socket() {
        return Err(BindError::NotASocket(path.into()));
    }
    if std::os::unix::net::UnixStream::connect(path).is_ok() {
        return Err(BindError::InUse(path.into()));
    }
    std::fs::remove_file(path).map_err(|e| BindError::Remove(path.into(), e))
}

/// Accepts connections until `close` is cancelled, then removes the socket file.
pub(crate) async fn accept_loop(
    listener: UnixListener,
    path: PathBuf,
    shared: Arc<ApiServerSharedState>,
    close: CancellationToken,
) {
    loop {
        let accepted = tokio::select! {
            biased;
            () = close.cancelled() => break,
            accepted = listener.accept() => accepted,
        };
        match accepted {
            Ok((stream, _unnamed)) => admit_unix_connection(stream, &shared),
            Err(error) => {
                tracing::warn!(%error, "accepting on the unix socket fails");
                tokio::time::sleep(ACCEPT_PAUSE).await;
            }
        }
    }
    if let Err(error) = std::fs::remove_file(&path) {
        tracing::debug!(%error, "the socket file is already gone");
    }
}

fn admit_unix_connection(stream: UnixStream, shared: &Arc<ApiServerSharedState>) {
    let Some(permit) = shared.admission.try_acquire_connection() else {
        tracing::warn!("too many connections: closed");
        return;
    };
    let peer = match stream.peer_cred() {
        Ok(credentials) => HttpClientTransportIdentity::Unix {
            uid: credentials.uid(),
            pid: credentials.pid().unwrap_or_default(),
        },
        Err(error) => {
            tracing::warn!(%error, "the peer of the unix socket is unknown: closed");
            return;
        }
    };
    let connection = AcceptedHttpConnection {
        shared: Arc::clone(shared),
        peer,
        role: HttpConnectionEndpointScope::Rpc,
        permit,
        issuer_change: CancellationToken::new(),
    };
    shared.drain.spawn_connection(serve_connection(
        stream,
        HttpVersion::Http1,
        Arc::new(connection),
    ));
}
