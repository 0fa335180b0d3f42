//! `tiebeamd init`: creates a one-node cluster in an empty data directory.

use crate::auth::password::{PasswordError, PasswordService};
use crate::local::ca::{self, CaError};
use crate::local::disk_space::DiskSpaceMonitor;
use crate::local::keys::ca_files;
use crate::local::keys::cluster_key::random_bytes;
use crate::local::keys::{KeyManagementError, NodeKeys};
use crate::local::new_data_dir::{self, Creation};
use crate::local::node_identity::{self, NodeIdentity, NodeIdentityFileError};
use crate::local::raft_disk::{FilesystemRaftDisk, SystemRng};
use crate::local::secret_wrapper::Secret;
use crate::local::settings::{self, NodeSettings};
use crate::local::wall_clock::wall_now;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use tiebeam_core::State;
use tiebeam_core::access::api_tokens::is_token;
use tiebeam_core::initial_state::{GENESIS, InitialClusterParams};
use tiebeam_proto::canonical::hex;
use tiebeam_replica::raft_log::RaftLogSettings;
use tiebeam_replica::recovery::{self, RaftRecoveryError};
use tiebeamd_store::durable_file::{self, DurableFileWriteError};

#[derive(Clone, Debug)]
pub struct ClusterInitOptions {
    /// The data folder.
    pub data: PathBuf,
    /// The node's id.
    pub node_id: u32,
    /// The node's name.
    pub name: String,
    pub listen: std::net::SocketAddr,
    /// The address that others connect to, if it differs from `listen`.
    pub advertise: Option<String>,
    /// The cluster's name.
    pub cluster: String,
    /// A file with the password of `admin`. If absent, a password is generated.
    pub admin_password_file: Option<PathBuf>,
}

#[derive(Debug, thiserror::Error)]
pub enum ClusterInitError {
    /// The data directory is not empty.
    #[error(
        "{}: init makes a new cluster and destroys nothing",
        crate::local::new_data_dir::describe_content(.0)
    )]
    NotEmpty(PathBuf),
    /// The data directory cannot be read or created.
    #[error("cannot use the directory {}", .0.display())]
    Folder(PathBuf, #[source] std::io::Error),
    /// An argument is invalid.
    #[error("{0}")]
    Argument(String),
    /// The password file cannot be read.
    #[error("cannot read the password file {}", .0.display())]
    PasswordFile(PathBuf, #[source] std::io::Error),
    /// The password is not acceptable, or cannot be hashed.
    #[error("the password of admin cannot be used")]
    Password(#[source] PasswordError),
    /// Keys cannot be made.
    #[error("the keys cannot be made")]
    Keys(#[source] KeyManagementError),
    /// Certificates cannot be made.
    #[error("the certificates cannot be made")]
    Certificates(#[source] CaError),
    /// The identity cannot be written.
    #[error("the identity cannot be written")]
    Identity(#[source] NodeIdentityFileError),
    /// A file cannot be written.
    #[error("the settings cannot be written")]
    Write(#[source] DurableFileWriteError),
    /// The initial State exceeds its own limits.
    #[error("the first configuration cannot be made")]
    Genesis(#[source] tiebeam_core::config::tree::TreeError),
    /// The first snapshot or log cannot be written.
    #[error("the first snapshot and log cannot be written")]
    Replica(#[source] RaftRecoveryError),
}

pub struct ClusterInitResult {
    /// The generated password, if any. It is shown only once.
    pub password: Option<Secret<String>>,
    /// The CA's certificate file.
    pub ca_file: PathBuf,
}

/// The maximum length of a unix socket path on Linux, in bytes.
const SOCKET_BYTES_MAX: usize = 107;

/// Creates a one-node cluster in the data directory.
///
/// # Errors
/// See [`ClusterInitError`]. A second `init` starts over.
pub async fn init_cluster(
    options: &ClusterInitOptions,
) -> Result<ClusterInitResult, ClusterInitError> {
    validate_options(options)?;
    let (password, generated) = read_or_generate_password(options)?;
    let passwords = PasswordService::new().map_err(ClusterInitError::Password)?;
    let hash = passwords.hash(Arc::new(password)).await.map_err(ClusterInitError::Password)?;
    require_empty_dir(&options.data)?;
    let creation = Creation::begin(&options.data)
        .map_err(|error| ClusterInitError::Folder(options.data.clone(), error))?;
    let settings = NodeSettings {
        listen: options.listen,
        advertise: options.advertise.clone(),
        ..NodeSettings::default()
    };
    let keys = NodeKeys::create(&options.data).map_err(ClusterInitError::Keys)?;
    let cluster_id = hex(&random_bytes::<8>().map_err(ClusterInitError::Keys)?);
    let identity = NodeIdentity {
        format: node_identity::FORMAT,
        cluster_id: cluster_id.clone(),
        node_id: options.node_id,
        incarnation: 1,
        name: options.name.clone(),
    };
    create_certificates(options, &keys, &identity, &settings)?;
    let state = State::from_genesis(&InitialClusterParams {
        cluster_id,
        cluster_name: options.cluster.clone(),
        node: (options.node_id, options.name.clone(), settings.advertised_address()),
        raft_id: identity.raft_id(),
        key_hash: ca::public_key_hash(&keys.node_key).map_err(ClusterInitError::Certificates)?,
        admin_hash: hash,
        wall: wall_now(),
    })
    .map_err(ClusterInitError::Genesis)?;
    write_initial_snapshot(&options.data, &identity, &state)?;
    let text = settings::template::render_settings_file(&settings);
    durable_file::create_new_file(&options.data.join(settings::FILE), text.as_bytes(), 0o600)
        .map_err(ClusterInitError::Write)?;
    // Low disk space is not an error here. The node reports it when it runs.
    DiskSpaceMonitor::new(&options.data).measure_and_adjust_reserve(&settings.disk);
    // Write the node's identity file last, because its presence marks the data directory as fully
    // initialized.
    identity.write_once(&options.data).map_err(ClusterInitError::Identity)?;
    creation.finish();
    let ca_file = options.data.join(crate::local::keys::FOLDER).join(ca::CA_CERTIFICATE);
    Ok(ClusterInitResult { password: generated, ca_file })
}

/// Validates the id, names, addresses and data path of a new node.
pub(crate) fn validate_options(options: &ClusterInitOptions) -> Result<(), ClusterInitError> {
    let name = |text: &str| Err(ClusterInitError::Argument(text.to_owned()));
    if options.node_id == 0 || options.node_id > 0xffff {
        return name("--node-id must be from 1 to 65535");
    }
    if !node_identity::is_node_name(&options.name) {
        return name("--name must have 1 to 63 letters, digits, dots or dashes");
    }
    let cluster = &options.cluster;
    if cluster.is_empty() || cluster.len() > 64 || cluster.chars().any(char::is_control) {
        return name("--cluster must be a name of 1 to 64 bytes");
    }
    if options.listen.ip().is_unspecified() && options.advertise.is_none() {
        return name("--advertise HOST:PORT is needed when --listen is every address");
    }
    // Validate the advertised address here. It is written to the replicated state and the node's
    // certificate long before the daemon validates its settings file.
    if options.advertise.as_deref().is_some_and(|text| settings::split_host_port(text).is_none()) {
        return name("--advertise must be HOST:PORT");
    }
    check_socket_path(&options.data).or_else(name)?;
    if options.listen.port() == 0 {
        return name("--listen must have a port");
    }
    Ok(())
}

/// Checks that the daemon will be able to bind its socket in this data directory.
pub(super) fn check_socket_path(data: &Path) -> Result<(), &'static str> {
    let directory = std::path::absolute(data).unwrap_or_else(|_| data.to_owned());
    if directory.join(crate::program::run::SOCKET).as_os_str().len() > SOCKET_BYTES_MAX {
        return Err("--data must be a shorter path: a socket in it has 107 bytes at most");
    }
    Ok(())
}

/// Checks that a directory has no node and no foreign files.
pub(crate) fn require_empty_dir(data: &Path) -> Result<(), ClusterInitError> {
    match new_data_dir::is_unused(data) {
        Ok(true) => Ok(()),
        Ok(false) => Err(ClusterInitError::NotEmpty(data.to_owned())),
        Err(error) => Err(ClusterInitError::Folder(data.to_owned(), error)),
    }
}

/// Reads the password of `admin` from its file, or generates one. A generated password is also
/// returned as the second value, so that it can be shown to the operator.
fn read_or_generate_password(
    options: &ClusterInitOptions,
) -> Result<(Secret<String>, Option<Secret<String>>), ClusterInitError> {
    if let Some(file) = &options.admin_password_file {
        let text = Secret::read(file)
            .map_err(|error| ClusterInitError::PasswordFile(file.clone(), error))?;
        let line = text.expose().lines().next().unwrap_or_default().to_owned();
        if is_token(&line) {
            return Err(ClusterInitError::Argument(format!(
                "--admin-password-file: {} has a token. Write a password of your choice into it",
                file.display()
            )));
        }
        return Ok((Secret::new(line), None));
    }
    let made = hex(&random_bytes::<12>().map_err(ClusterInitError::Keys)?);
    Ok((Secret::new(made.clone()), Some(Secret::new(made))))
}

fn create_certificates(
    options: &ClusterInitOptions,
    keys: &NodeKeys,
    identity: &NodeIdentity,
    settings: &NodeSettings,
) -> Result<(), ClusterInitError> {
    let data = &options.data;
    ca_files::create(data, &identity.cluster_id, wall_now())
        .map_err(ClusterInitError::Certificates)?;
    ca_files::issue_own(
        data,
        &Default::default(),
        (identity, &keys.node_key),
        &settings.certificate_hosts(),
    )
    .map_err(ClusterInitError::Certificates)
}

fn write_initial_snapshot(
    data: &Path,
    identity: &NodeIdentity,
    state: &State,
) -> Result<(), ClusterInitError> {
    let meta = recovery::initial_snapshot_meta(identity.raft_id());
    assert_eq!(
        (meta.position.index, meta.position.term),
        GENESIS,
        "State begins where the log does"
    );
    let body = tiebeam_core::state_snapshot::encode(state);
    let disk = FilesystemRaftDisk::new(data);
    let rng = Box::new(SystemRng);
    recovery::bootstrap(disk, RaftLogSettings::default(), rng, meta, &body)
        .map_err(ClusterInitError::Replica)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn invalid_addresses_are_rejected() {
        let options = |listen: &str, advertise: Option<&str>| ClusterInitOptions {
            data: PathBuf::new(),
            node_id: 11,
            name: "n11".to_owned(),
            listen: listen.parse().expect("an address"),
            advertise: advertise.map(str::to_owned),
            cluster: "prod".to_owned(),
            admin_password_file: None,
        };
        let fits = |listen, advertise| validate_options(&options(listen, advertise)).is_ok();
        assert!(fits("127.0.0.1:20003", None));
        assert!(fits("0.0.0.0:20003", Some("db1:20003")));
        assert!(!fits("0.0.0.0:20003", None));
        assert!(!fits("127.0.0.1:20003", Some("db1")));
        assert!(!fits("127.0.0.1:0", None));
    }
}
