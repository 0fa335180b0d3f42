//! `tiebeamd join`: adds this machine to an existing cluster.
//!
//! The node's key is created and stored first. A retry after a failure uses the same key, by which
//! the master recognizes the node. A marker file exists while the join is in progress. The identity
//! is written last, because it marks the directory as a complete node.

use super::pinned_https::{self, PinnedHttpsError, PinnedHttpsRequest};
use crate::local::ca::{self, CaError};
use crate::local::cert_parsing::{CertSubjectIdentity, CertSummary, chain_from_pem};
use crate::local::hardening::{self, DataDirLock, StartupHardeningError};
use crate::local::keys::{self, KeyManagementError, NodeKeys};
use crate::local::node_identity::{self, NodeIdentity, NodeIdentityFileError};
use crate::local::raft_disk::{FilesystemRaftDisk, SystemRng};
use crate::local::secret_wrapper::Secret;
use crate::local::settings::{self, NodeSettings};
use crate::service::joining::token::ParsedJoinToken;
use crate::service::joining::{JoinRequest, JoinResponse};
use base64::{Engine as _, engine::general_purpose::STANDARD};
use serde_json::Value;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::time::Duration;
use tiebeam_core::State;
use tiebeam_core::feature_level;
use tiebeam_replica::RaftLogPosition;
use tiebeam_replica::membership::RaftMembership;
use tiebeam_replica::raft_log::RaftLogSettings;
use tiebeam_replica::recovery::{self, LOG_FOLDER, RaftRecoveryError, SNAPSHOT_FOLDER};
use tiebeam_replica::snapshot::SnapshotMeta;
use tiebeamd_store::durable_file::{self, DurableFileWriteError};
use tokio::time::Instant;

/// The marker file of a join in progress.
const MARKER: &str = "joining";
/// The maximum number of redirects to follow. Several may be needed if the master changes during
/// the join.
const REDIRECTS_MAX: u32 = 5;
/// The join is retried for this long while there is no master.
const RETRY_TIMEOUT: Duration = Duration::from_secs(30);
/// Pause between two tries.
const PAUSE: Duration = Duration::from_millis(500);

pub struct JoinOptions {
    /// The data folder.
    pub data: PathBuf,
    /// The node's id.
    pub node_id: u32,
    /// The node's name.
    pub name: String,
    pub listen: SocketAddr,
    /// The address that others connect to, if it differs from `listen`.
    pub advertise: Option<String>,
    /// `host:port` of any node, which redirects to the master.
    pub master: String,
    /// The join token.
    pub token: Secret<String>,
}

#[derive(Debug)]
pub struct JoinReport {
    /// The cluster's name.
    pub cluster: String,
    /// The node's id.
    pub node_id: u32,
}

#[derive(Debug, thiserror::Error)]
pub enum ClusterJoinError {
    /// An argument is invalid.
    #[error("{0}")]
    Argument(String),
    /// The data directory contains other files.
    #[error(
        "{}: join makes a new node and destroys nothing",
        crate::local::new_data_dir::describe_content(.0)
    )]
    NotEmpty(PathBuf),
    /// The folder cannot be used.
    #[error("cannot use the directory {}", .0.display())]
    Folder(PathBuf, #[source] std::io::Error),
    /// Another process uses the directory, or its owner or permissions are wrong.
    #[error("the directory cannot be used now")]
    Lock(#[source] StartupHardeningError),
    /// A key cannot be generated or stored.
    #[error("the keys cannot be created or stored")]
    Keys(#[source] KeyManagementError),
    /// A certificate cannot be requested or stored.
    #[error("the certificates cannot be requested or stored")]
    Certificates(#[source] CaError),
    /// The cluster was not reached.
    #[error("the cluster cannot be asked")]
    Dial(#[source] PinnedHttpsError),
    /// The master refused the join.
    #[error("the cluster refuses: {0}")]
    Refused(String),
    /// No node knew a master.
    #[error("the cluster has no master that answers: {0}")]
    NoMaster(String),
    /// An earlier join added the node with a different id, name or address.
    #[error(
        "an earlier join from this directory added the node as {node}, named {name}, at \
            {address}: join with the same arguments, or node_remove it and begin with an \
            empty directory"
    )]
    AlreadyAdded {
        /// The node id with which the earlier join added this node.
        node: u32,
        /// The node name with which the earlier join added this node.
        name: String,
        address: String,
    },
    /// The master's response is malformed or inconsistent.
    #[error("the master's answer cannot be used: {0}")]
    Response(&'static str),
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

/// Joins the cluster and initializes the data directory.
///
/// # Errors
/// See [`ClusterJoinError`]. A failed join can be retried. The same token works until it expires.
pub async fn join_cluster(options: &JoinOptions) -> Result<JoinReport, ClusterJoinError> {
    validate_options(options)?;
    let token = ParsedJoinToken::parse(options.token.expose()).ok_or_else(|| {
        ClusterJoinError::Argument(
            "the token is malformed: give the string that node_token returned".to_owned(),
        )
    })?;
    let settings = NodeSettings {
        listen: options.listen,
        advertise: options.advertise.clone(),
        ..NodeSettings::default()
    };
    let _lock = prepare_data_dir(&options.data)?;
    let key = NodeKeys::ensure_node_key(&options.data).map_err(ClusterJoinError::Keys)?;
    let request = JoinRequest {
        token: options.token.expose().trim().to_owned(),
        node_id: Some(options.node_id),
        name: options.name.clone(),
        address: settings.advertised_address(),
        hosts: settings.certificate_hosts(),
        request: ca::create_csr(&key).map_err(ClusterJoinError::Certificates)?,
        version: env!("CARGO_PKG_VERSION").to_owned(),
        feature_level: feature_level::supported(),
    };
    let answer = send_join_request(&options.master, &token, &request).await?;
    let details = verify_response(options, &token, &key, &answer)?;
    check_matches_earlier_join(options, &request.address, answer.node_id, &details.entry)?;
    write_node_files(options, &settings, &answer, details)?;
    Ok(JoinReport { cluster: answer.cluster_name, node_id: answer.node_id })
}

fn validate_options(options: &JoinOptions) -> Result<(), ClusterJoinError> {
    let given = |text: &str| Err(ClusterJoinError::Argument(text.to_owned()));
    if options.node_id == 0 || options.node_id > 0xffff {
        return given("--node-id must be from 1 to 65535");
    }
    if !node_identity::is_node_name(&options.name) {
        return given("--name must have 1 to 63 letters, digits, dots or dashes");
    }
    crate::program::init::check_socket_path(&options.data).or_else(given)?;
    if options.listen.port() == 0 {
        return given("--listen must have a port");
    }
    if options.listen.ip().is_unspecified() && options.advertise.is_none() {
        return given("--advertise HOST:PORT is needed when --listen is every address");
    }
    let advertised = options.advertise.as_deref();
    if advertised.is_some_and(|text| settings::split_host_port(text).is_none()) {
        return given("--advertise must be HOST:PORT");
    }
    Ok(())
}

/// Creates and locks the data directory, and removes the leftovers of a failed join except its key.
/// The lock keeps a concurrent join from overwriting the new node's log.
fn prepare_data_dir(data: &Path) -> Result<DataDirLock, ClusterJoinError> {
    let failed = |error| ClusterJoinError::Folder(data.to_owned(), error);
    let marker = data.join(MARKER);
    durable_file::ensure_dir(data, 0o700).map_err(ClusterJoinError::Write)?;
    if !marker.exists() {
        if !hardening::is_empty_dir(data).map_err(failed)? {
            return Err(ClusterJoinError::NotEmpty(data.to_owned()));
        }
        let text = "A join began here and has not ended: run tiebeamd join again.\n";
        durable_file::create_new_file(&marker, text.as_bytes(), 0o600)
            .map_err(ClusterJoinError::Write)?;
    }
    crate::local::new_data_dir::prepare(data).map_err(failed)?;
    let lock = hardening::lock_data_dir(data).map_err(ClusterJoinError::Lock)?;
    if data.join(node_identity::FILE).exists() {
        return Err(ClusterJoinError::NotEmpty(data.to_owned()));
    }
    for folder in [LOG_FOLDER, SNAPSHOT_FOLDER] {
        match std::fs::remove_dir_all(data.join(folder)) {
            Err(error) if error.kind() != std::io::ErrorKind::NotFound => {
                return Err(failed(error));
            }
            _ => {}
        }
    }
    Ok(lock)
}

/// Sends the join request, following redirects and retrying until the master responds.
async fn send_join_request(
    master: &str,
    token: &ParsedJoinToken,
    request: &JoinRequest,
) -> Result<JoinResponse, ClusterJoinError> {
    let body = serde_json::to_vec(request).map_err(|_| ClusterJoinError::Response("no request"))?;
    let body = bytes::Bytes::from(body);
    let until = Instant::now() + RETRY_TIMEOUT;
    let mut address = master.to_owned();
    let mut redirects = 0;
    loop {
        let pin = &token.pin;
        let body = body.clone();
        let post = PinnedHttpsRequest {
            method: http::Method::POST,
            address: &address,
            pin,
            path: "/join",
            authorization: None,
            body,
        };
        let (why, last) = match pinned_https::post(post).await {
            Ok(reply) if reply.status == 200 => {
                let answer = serde_json::from_slice(&reply.body);
                return answer
                    .map_err(|_| ClusterJoinError::Response("it is not of the form it must have"));
            }
            Ok(reply) if reply.status == 302 && redirects < REDIRECTS_MAX => {
                redirects += 1;
                let there = reply.location.as_deref().and_then(redirect_address);
                address =
                    there.ok_or(ClusterJoinError::Response("its redirect names no address"))?;
                continue;
            }
            Ok(reply) if [302, 503].contains(&reply.status) => {
                (parse_error_body(&reply.body), None)
            }
            Ok(reply) => return Err(ClusterJoinError::Refused(parse_error_body(&reply.body))),
            Err(
                error @ (PinnedHttpsError::Address(_)
                | PinnedHttpsError::Tls(..)
                | PinnedHttpsError::Setup(_)),
            ) => {
                return Err(ClusterJoinError::Dial(error));
            }
            Err(error) => (error.to_string(), Some(error)),
        };
        if Instant::now() >= until {
            return Err(last.map_or(ClusterJoinError::NoMaster(why), ClusterJoinError::Dial));
        }
        // Retry at the node that the operator named, which redirects to the current master.
        (address, redirects) = (master.to_owned(), 0);
        tokio::time::sleep(PAUSE).await;
    }
}

/// Extracts `host:port` from a redirect's `https://host:port/…` URL.
fn redirect_address(location: &str) -> Option<String> {
    let rest = location.strip_prefix("https://")?;
    rest.split('/').next().map(str::to_owned)
}

/// Extracts the message of an error response: the JSON `error` field, or else the start of the
/// body.
fn parse_error_body(body: &[u8]) -> String {
    let value: Value = serde_json::from_slice(body).unwrap_or_default();
    match value["error"].as_str() {
        Some(text) => text.to_owned(),
        None => String::from_utf8_lossy(body).trim().chars().take(200).collect(),
    }
}

struct ValidatedJoinResponse {
    identity: NodeIdentity,
    /// This node's entry in the cluster configuration.
    entry: Value,
    snapshot: Vec<u8>,
    meta: SnapshotMeta,
}

/// Checks that the response is consistent and refers to this node.
fn verify_response(
    options: &JoinOptions,
    token: &ParsedJoinToken,
    key: &Secret<String>,
    answer: &JoinResponse,
) -> Result<ValidatedJoinResponse, ClusterJoinError> {
    let wrong = |what: &'static str| ClusterJoinError::Response(what);
    let identity = NodeIdentity {
        format: node_identity::FORMAT,
        cluster_id: answer.cluster_id.clone(),
        node_id: answer.node_id,
        incarnation: answer.incarnation,
        name: options.name.clone(),
    };
    let authority = chain_from_pem(&answer.ca, "ca").map_err(|_| wrong("no authority"))?;
    if !authority.first().is_some_and(|one| token.pin.matches_certificate(one.as_ref())) {
        return Err(wrong("its CA certificate does not match the token"));
    }
    let chain = chain_from_pem(&answer.certificate, "cert");
    let chain = chain.map_err(|_| wrong("no certificate"))?;
    let own = chain.first().and_then(|one| CertSummary::from_der(one).ok());
    let own = own.ok_or_else(|| wrong("no certificate"))?;
    let node_id = identity.node_id;
    let incarnation = identity.incarnation;
    let is_own_key =
        ca::public_key_hash(key).map_err(ClusterJoinError::Certificates)? == own.key_hash;
    if !is_own_key
        || own.holder(&identity.cluster_id) != (CertSubjectIdentity::Node { node_id, incarnation })
    {
        return Err(wrong("its certificate is not for this node"));
    }
    let snapshot = STANDARD.decode(&answer.snapshot).map_err(|_| wrong("no snapshot"))?;
    let state =
        tiebeam_core::state_snapshot::decode(&snapshot).map_err(|_| wrong("no snapshot"))?;
    let role = state.members.get(&node_id).map(|member| member.raft_id);
    let fits = state.cluster.id == identity.cluster_id && role == Some(identity.raft_id());
    if !fits || (state.applied, state.term) != (answer.index, answer.term) {
        return Err(wrong("its snapshot does not hold this node"));
    }
    let position = RaftLogPosition { index: answer.index, term: answer.term };
    let meta = SnapshotMeta { position, membership: raft_membership(&state) };
    let entry = state.config.redacted_value(&State::node_path(node_id)).unwrap_or_default();
    Ok(ValidatedJoinResponse { identity, entry, snapshot, meta })
}

/// Fails if an earlier join, whose response was lost, added this node with a different id, name or
/// address. The other nodes keep using the address from that join.
fn check_matches_earlier_join(
    options: &JoinOptions,
    address: &str,
    node: u32,
    entry: &Value,
) -> Result<(), ClusterJoinError> {
    let text = |name: &str| entry[name].as_str().unwrap_or_default().to_owned();
    let name = text("name");
    let known = text("address");
    match node == options.node_id && name == options.name && known == address {
        true => Ok(()),
        false => Err(ClusterJoinError::AlreadyAdded { node, name, address: known }),
    }
}

fn raft_membership(state: &State) -> RaftMembership {
    let (voters, learners): (Vec<_>, Vec<_>) =
        state.members.values().partition(|member| member.voter);
    let ids = |members: Vec<&tiebeam_core::replicated_state::Member>| {
        members.into_iter().map(|member| member.raft_id).collect()
    };
    RaftMembership { voters: ids(voters), learners: ids(learners) }
}

/// Writes the node's files, with the identity last.
fn write_node_files(
    options: &JoinOptions,
    settings: &NodeSettings,
    answer: &JoinResponse,
    details: ValidatedJoinResponse,
) -> Result<(), ClusterJoinError> {
    let data = &options.data;
    let cluster_key = Secret::new(answer.cluster_key.clone());
    NodeKeys::store_cluster_keys(data, &cluster_key).map_err(ClusterJoinError::Keys)?;
    let store = |name: &str, pem: &str| {
        ca::write_certificate(data, name, pem).map_err(ClusterJoinError::Certificates)
    };
    store(ca::CA_CERTIFICATE, &answer.ca)?;
    store(ca::NODE_CERTIFICATE, &answer.certificate)?;
    let text = settings::template::render_settings_file(settings);
    durable_file::replace_atomically(&data.join(settings::FILE), text.as_bytes(), 0o600)
        .map_err(ClusterJoinError::Write)?;
    let disk = FilesystemRaftDisk::new(data);
    let rng = Box::new(SystemRng);
    recovery::bootstrap(disk, RaftLogSettings::default(), rng, details.meta, &details.snapshot)
        .map_err(ClusterJoinError::Replica)?;
    details.identity.write_once(data).map_err(ClusterJoinError::Identity)?;
    let marker = data.join(MARKER);
    std::fs::remove_file(&marker).map_err(|error| ClusterJoinError::Folder(marker, error))?;
    durable_file::sync_folder(&data.join(keys::FOLDER)).map_err(ClusterJoinError::Write)?;
    durable_file::sync_folder(data).map_err(ClusterJoinError::Write)
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;
    use tiebeamd_store::durable_file::scratch::ScratchFolder;

    fn options(listen: &str) -> JoinOptions {
        JoinOptions {
            data: PathBuf::new(),
            node_id: 12,
            name: "n12".to_owned(),
            listen: listen.parse().expect("an address"),
            advertise: Some("n12:20003".to_owned()),
            master: String::new(),
            token: Secret::new(String::new()),
        }
    }

    #[test]
    fn concurrent_joins_of_one_folder_are_refused() {
        let folder = ScratchFolder::new();
        let lock = prepare_data_dir(folder.path()).expect("begun");
        assert!(matches!(prepare_data_dir(folder.path()), Err(ClusterJoinError::Lock(_))));
        drop(lock);
        prepare_data_dir(folder.path()).expect("begun again");
    }

    #[test]
    fn port_zero_is_rejected() {
        assert!(validate_options(&options("0.0.0.0:20003")).is_ok());
        assert!(validate_options(&options("0.0.0.0:0")).is_err());
    }

    #[test]
    fn mismatch_with_an_earlier_join_is_reported() {
        let entry = json!({"id": 12, "name": "n12", "address": "n12:20003"});
        let asked = options("0.0.0.0:20003");
        assert!(check_matches_earlier_join(&asked, "n12:20003", 12, &entry).is_ok());
        let error = check_matches_earlier_join(&asked, "n21:20003", 12, &entry)
            .expect_err("another address");
        assert!(error.to_string().contains("n12:20003"), "{error}");
        assert!(check_matches_earlier_join(&asked, "n12:20003", 13, &entry).is_err());
    }
}
