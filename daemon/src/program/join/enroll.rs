//! `tiebeamd join`: makes this machine a member of a cluster that is there.
//!
//! The node's key is made first and kept: a join that failed is run again with the same one, and
//! the master knows the node by it. While it is under way a file in the folder says so; the
//! identity comes last, and a folder without one is no node.

use super::dial::{self, DialError, Post};
use crate::local::ca::{self, CaError};
use crate::local::certificate::{Holder, Summary, chain_from_pem};
use crate::local::disk::{DataDisk, SystemRng};
use crate::local::hardening::{self, DataLock, HygieneError};
use crate::local::identity::{self, Identity, IdentityError};
use crate::local::keys::{self, KeyError, Keys};
use crate::local::secret::Secret;
use crate::local::settings::{self, Settings};
use crate::service::joining::token::Token;
use crate::service::joining::{JoinAnswer, JoinRequest};
use base64::{Engine as _, engine::general_purpose::STANDARD};
use serde_json::Value;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::time::Duration;
use tiebeam_core::State;
use tiebeam_core::state::FEATURE_LEVEL;
use tiebeam_replica::LogPosition;
use tiebeam_replica::log::LogSettings;
use tiebeam_replica::membership::Membership;
use tiebeam_replica::recovery::{self, LOG_FOLDER, RecoveryError, SNAPSHOT_FOLDER};
use tiebeam_replica::snapshot::SnapshotMeta;
use tiebeamd_store::durable::{self, DurableError};
use tokio::time::Instant;

/// The file that says that a join is under way.
const MARKER: &str = "joining";
/// Redirects that are followed: the master may move meanwhile.
const REDIRECTS_MAX: u32 = 5;
/// The join is retried for this long while there is no master.
const AGAIN_FOR: Duration = Duration::from_secs(30);
/// Pause between two tries.
const PAUSE: Duration = Duration::from_millis(500);

pub struct Join {
    /// The data folder.
    pub data: PathBuf,
    /// The node's id.
    pub node_id: u32,
    /// Its name.
    pub name: String,
    pub listen: SocketAddr,
    /// The address for others, if it differs.
    pub advertise: Option<String>,
    /// `host:port` of any member; it says who the master is.
    pub master: String,
    /// The token's text.
    pub token: Secret<String>,
}

#[derive(Debug)]
pub struct Joined {
    /// The cluster's name.
    pub cluster: String,
    /// The node's id.
    pub node_id: u32,
}

#[derive(Debug, thiserror::Error)]
pub enum JoinError {
    /// Something that was given does not fit.
    #[error("{0}")]
    Given(String),
    /// There is something else in the folder.
    #[error("{} is not empty: join makes a new node and destroys nothing", .0.display())]
    NotEmpty(PathBuf),
    /// The folder cannot be used.
    #[error("cannot use the folder {}", .0.display())]
    Folder(PathBuf, #[source] std::io::Error),
    /// Somebody else uses the folder, or it is not the caller's alone.
    #[error("the folder cannot be used now")]
    Lock(#[source] HygieneError),
    /// A key cannot be made or kept.
    #[error("the keys cannot be kept")]
    Keys(#[source] KeyError),
    /// A certificate cannot be asked for or kept.
    #[error("the certificates cannot be kept")]
    Certificates(#[source] CaError),
    /// The cluster was not reached.
    #[error("the cluster cannot be asked")]
    Dial(#[source] DialError),
    /// The master does not let it in.
    #[error("the cluster refuses: {0}")]
    Refused(String),
    /// No node knew a master.
    #[error("the cluster has no master that answers: {0}")]
    NoMaster(String),
    /// The node was added before, with other words.
    #[error(
        "an earlier join from this folder added the node as {node}, named {name}, at {address}: \
         join with the same words, or node_remove it and begin with an empty folder"
    )]
    Added {
        /// Its id.
        node: u32,
        /// Its name.
        name: String,
        address: String,
    },
    /// The answer does not fit together.
    #[error("the master's answer cannot be used: {0}")]
    Answer(&'static str),
    /// A file cannot be written.
    #[error("a file cannot be written")]
    Write(#[source] DurableError),
    /// The first snapshot or log cannot be written.
    #[error("the first snapshot and log cannot be written")]
    Replica(#[source] RecoveryError),
    /// The identity cannot be written.
    #[error("the identity cannot be written")]
    Identity(#[source] IdentityError),
}

/// Joins.
///
/// # Errors
/// See [`JoinError`]; it may be run again, with the same token as long as that is good.
pub async fn join(asked: &Join) -> Result<Joined, JoinError> {
    check(asked)?;
    let token = Token::read(asked.token.expose()).ok_or_else(|| {
        JoinError::Given("the token is none: it is the text that node_token returned".to_owned())
    })?;
    let settings = Settings {
        listen: asked.listen,
        advertise: asked.advertise.clone(),
        ..Settings::default()
    };
    let _lock = begin(&asked.data)?;
    let key = Keys::joining(&asked.data).map_err(JoinError::Keys)?;
    let request = JoinRequest {
        token: asked.token.expose().trim().to_owned(),
        node_id: Some(asked.node_id),
        name: asked.name.clone(),
        address: settings.advertised(),
        hosts: settings.hosts(),
        request: ca::certificate_request(&key).map_err(JoinError::Certificates)?,
        version: env!("CARGO_PKG_VERSION").to_owned(),
        feature_level: FEATURE_LEVEL,
    };
    let answer = ask(&asked.master, &token, &request).await?;
    let found = verify(asked, &token, &key, &answer)?;
    check_added(asked, &request.address, answer.node_id, &found.entry)?;
    write(asked, &settings, &answer, found)?;
    Ok(Joined { cluster: answer.cluster_name, node_id: answer.node_id })
}

fn check(asked: &Join) -> Result<(), JoinError> {
    let given = |text: &str| Err(JoinError::Given(text.to_owned()));
    if asked.node_id == 0 || asked.node_id > 0xffff {
        return given("--node-id must be from 1 to 65535");
    }
    if !identity::is_node_name(&asked.name) {
        return given("--name must have 1 to 63 letters, digits, dots or dashes");
    }
    if asked.listen.port() == 0 {
        return given("--listen must have a port");
    }
    if asked.listen.ip().is_unspecified() && asked.advertise.is_none() {
        return given("--advertise HOST:PORT is needed when --listen is every address");
    }
    let advertised = asked.advertise.as_deref();
    if advertised.is_some_and(|text| settings::host_and_port(text).is_none()) {
        return given("--advertise must be HOST:PORT");
    }
    Ok(())
}

/// Makes the folder, or cleans up what a join that failed left behind. Its key stays. Another join
/// that goes on in it would write over the log of the node that this one makes.
fn begin(data: &Path) -> Result<DataLock, JoinError> {
    let failed = |error| JoinError::Folder(data.to_owned(), error);
    let marker = data.join(MARKER);
    durable::make_folder(data, 0o700).map_err(JoinError::Write)?;
    if !marker.exists() {
        if !hardening::is_unused(data).map_err(failed)? {
            return Err(JoinError::NotEmpty(data.to_owned()));
        }
        let text = "A join began here and has not ended: run tiebeamd join again.\n";
        durable::write_new(&marker, text.as_bytes(), 0o600).map_err(JoinError::Write)?;
    }
    let lock = hardening::take_folder(data).map_err(JoinError::Lock)?;
    if data.join(identity::FILE).exists() {
        return Err(JoinError::NotEmpty(data.to_owned()));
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

/// Asks the master, wherever it is, until it answers.
async fn ask(master: &str, token: &Token, request: &JoinRequest) -> Result<JoinAnswer, JoinError> {
    let body = serde_json::to_vec(request).map_err(|_| JoinError::Answer("no request"))?;
    let body = bytes::Bytes::from(body);
    let until = Instant::now() + AGAIN_FOR;
    let mut address = master.to_owned();
    let mut redirects = 0;
    loop {
        let (pin, body) = (&token.pin, body.clone());
        let post = Post { address: &address, pin, path: "/join", authorization: None, body };
        let (why, last) = match dial::post(post).await {
            Ok(reply) if reply.status == 200 => {
                let answer = serde_json::from_slice(&reply.body);
                return answer.map_err(|_| JoinError::Answer("it is not of the form it must have"));
            }
            Ok(reply) if reply.status == 302 && redirects < REDIRECTS_MAX => {
                redirects += 1;
                let there = reply.location.as_deref().and_then(address_in);
                address = there.ok_or(JoinError::Answer("its redirect names no address"))?;
                continue;
            }
            Ok(reply) if [302, 503].contains(&reply.status) => (text_of(&reply.body), None),
            Ok(reply) => return Err(JoinError::Refused(text_of(&reply.body))),
            Err(error @ (DialError::Address(_) | DialError::Tls(..) | DialError::Setup(_))) => {
                return Err(JoinError::Dial(error));
            }
            Err(error) => (error.to_string(), Some(error)),
        };
        if Instant::now() >= until {
            return Err(last.map_or(JoinError::NoMaster(why), JoinError::Dial));
        }
        // The member that was named knows who the master is now.
        (address, redirects) = (master.to_owned(), 0);
        tokio::time::sleep(PAUSE).await;
    }
}

/// `host:port` of `https://host:port/…`.
fn address_in(location: &str) -> Option<String> {
    let rest = location.strip_prefix("https://")?;
    rest.split('/').next().map(str::to_owned)
}

/// The text of a refusal: the JSON's error, or else the plain line.
fn text_of(body: &[u8]) -> String {
    let value: Value = serde_json::from_slice(body).unwrap_or_default();
    match value["error"].as_str() {
        Some(text) => text.to_owned(),
        None => String::from_utf8_lossy(body).trim().chars().take(200).collect(),
    }
}

struct JoinDetails {
    identity: Identity,
    /// The node, as the cluster's configuration has it.
    entry: Value,
    snapshot: Vec<u8>,
    meta: SnapshotMeta,
}

/// Whether everything in the answer is about this node and fits together.
fn verify(
    asked: &Join,
    token: &Token,
    key: &Secret<String>,
    answer: &JoinAnswer,
) -> Result<JoinDetails, JoinError> {
    let wrong = |what: &'static str| JoinError::Answer(what);
    let identity = Identity {
        format: identity::FORMAT,
        cluster_id: answer.cluster_id.clone(),
        node_id: answer.node_id,
        incarnation: answer.incarnation,
        name: asked.name.clone(),
    };
    let authority = chain_from_pem(&answer.ca, "ca").map_err(|_| wrong("no authority"))?;
    if !authority.first().is_some_and(|one| token.pin.fits(one.as_ref())) {
        return Err(wrong("its authority is not the one of the token"));
    }
    let chain = chain_from_pem(&answer.certificate, "cert");
    let chain = chain.map_err(|_| wrong("no certificate"))?;
    let own = chain.first().and_then(|one| Summary::of(one).ok());
    let own = own.ok_or_else(|| wrong("no certificate"))?;
    let (node_id, incarnation) = (identity.node_id, identity.incarnation);
    let is_own_key = ca::key_hash(key).map_err(JoinError::Certificates)? == own.key_hash;
    if !is_own_key || own.holder(&identity.cluster_id) != (Holder::Node { node_id, incarnation }) {
        return Err(wrong("its certificate is not for this node"));
    }
    let snapshot = STANDARD.decode(&answer.snapshot).map_err(|_| wrong("no snapshot"))?;
    let state = tiebeam_core::snapshot::decode(&snapshot).map_err(|_| wrong("no snapshot"))?;
    let role = state.members.get(&node_id).map(|member| member.raft_id);
    let fits = state.cluster.id == identity.cluster_id && role == Some(identity.raft_id());
    if !fits || (state.applied, state.term) != (answer.index, answer.term) {
        return Err(wrong("its snapshot does not hold this node"));
    }
    let mark = LogPosition { index: answer.index, term: answer.term };
    let meta = SnapshotMeta { mark, membership: membership(&state) };
    let entry = state.config.value(&State::node_path(node_id)).unwrap_or_default();
    Ok(JoinDetails { identity, entry, snapshot, meta })
}

/// A join whose response was lost has already added the node. The others keep using the address
/// from that join.
fn check_added(asked: &Join, address: &str, node: u32, entry: &Value) -> Result<(), JoinError> {
    let text = |name: &str| entry[name].as_str().unwrap_or_default().to_owned();
    let (name, known) = (text("name"), text("address"));
    match node == asked.node_id && name == asked.name && known == address {
        true => Ok(()),
        false => Err(JoinError::Added { node, name, address: known }),
    }
}

fn membership(state: &State) -> Membership {
    let (voters, learners): (Vec<_>, Vec<_>) =
        state.members.values().partition(|member| member.voter);
    let ids = |members: Vec<&tiebeam_core::state::Member>| {
        members.into_iter().map(|member| member.raft_id).collect()
    };
    Membership { voters: ids(voters), learners: ids(learners) }
}

/// Writes everything; the identity comes last.
fn write(
    asked: &Join,
    settings: &Settings,
    answer: &JoinAnswer,
    found: JoinDetails,
) -> Result<(), JoinError> {
    let data = &asked.data;
    let cluster_key = Secret::new(answer.cluster_key.clone());
    Keys::keep_cluster(data, &cluster_key).map_err(JoinError::Keys)?;
    let keep = |name: &str, pem: &str| {
        ca::write_certificate(data, name, pem).map_err(JoinError::Certificates)
    };
    keep(ca::CA_CERTIFICATE, &answer.ca)?;
    keep(ca::NODE_CERTIFICATE, &answer.certificate)?;
    let text = settings::template::file_text(settings);
    durable::replace(&data.join(settings::FILE), text.as_bytes(), 0o600)
        .map_err(JoinError::Write)?;
    let (disk, rng) = (DataDisk::new(data), Box::new(SystemRng));
    recovery::bootstrap(disk, LogSettings::default(), rng, found.meta, &found.snapshot)
        .map_err(JoinError::Replica)?;
    found.identity.write_once(data).map_err(JoinError::Identity)?;
    let marker = data.join(MARKER);
    std::fs::remove_file(&marker).map_err(|error| JoinError::Folder(marker, error))?;
    durable::sync_folder(&data.join(keys::FOLDER)).map_err(JoinError::Write)?;
    durable::sync_folder(data).map_err(JoinError::Write)
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;
    use tiebeamd_store::durable::scratch::Folder;

    fn asked(listen: &str) -> Join {
        Join {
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
    fn a_folder_is_joined_from_by_one_at_a_time() {
        let folder = Folder::new();
        let lock = begin(folder.path()).expect("begun");
        assert!(matches!(begin(folder.path()), Err(JoinError::Lock(_))));
        drop(lock);
        begin(folder.path()).expect("begun again");
    }

    #[test]
    fn a_node_that_could_not_run_does_not_join() {
        assert!(check(&asked("0.0.0.0:20003")).is_ok());
        assert!(check(&asked("0.0.0.0:0")).is_err());
    }

    #[test]
    fn a_node_that_was_added_with_other_words_is_told_them() {
        let entry = json!({"id": 12, "name": "n12", "address": "n12:20003"});
        let asked = asked("0.0.0.0:20003");
        assert!(check_added(&asked, "n12:20003", 12, &entry).is_ok());
        let error = check_added(&asked, "n21:20003", 12, &entry).expect_err("another address");
        assert!(error.to_string().contains("n12:20003"), "{error}");
        assert!(check_added(&asked, "n12:20003", 13, &entry).is_err());
    }
}
