//! Describes the TLS certificates in use, validates a new certificate, and switches to it.
//!
//! The replicated state determines which certificate clients see. This module starts to serve a new
//! certificate as soon as the change is applied locally, without dropping connections.

use crate::engine::Engine;
use crate::local::ca;
use crate::local::cert_parsing::{self, CertError, CertSummary, TrustAnchorPolicy};
use crate::local::keys::{KeyManagementError, NodeKeys, ca_files};
use crate::local::secret_wrapper::Secret;
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use serde_json::{Value, json};
use std::path::Path;
use std::sync::Arc;
use tiebeam_core::State;
use tiebeam_core::config::path::path;
use tiebeam_core::config::{self, general_settings};
use tiebeam_jobs::JobError;
use tiebeam_jobs::framework::environment::{CertificateCheck, ValidChain};
use tiebeam_proto::report;
use tiebeamd_front::listener::tls_config::{ClientCertMode, TlsConfig};

/// Days before an expiry at which warnings begin.
const WARN_DAYS: i64 = 30;
const OPEN_ROTATION_DAYS: i64 = 30;
const RETRY_DELAY: std::time::Duration = std::time::Duration::from_secs(5);

#[derive(Debug, thiserror::Error)]
pub enum ClientListenerTlsLoadError {
    /// A file could not be read.
    #[error("the node's certificates cannot be read")]
    Read(#[source] ca::CaError),
    /// The certificate's private key, which is stored encrypted, cannot be decrypted with the
    /// cluster keys that this node has.
    #[error("the private key of the certificate in ssl cannot be opened")]
    Open(#[source] crate::local::keys::KeyManagementError),
    /// The TLS library rejects the certificates.
    #[error("the certificates cannot be served")]
    Serve(#[source] tiebeamd_front::listener::tls_config::TlsConfigError),
    /// A stored certificate or key cannot be parsed.
    #[error("a certificate or key is malformed")]
    Malformed(#[source] CertError),
}

/// The TLS certificate that is presented to clients, loaded from the replicated state and the data
/// directory.
pub struct ClientListenerTlsMaterial {
    /// The chain, PEM.
    pub chain: String,
    /// The private key, PEM.
    pub key: Secret<String>,
    /// The CA certificates that are trusted for client certificates, PEM.
    pub client_authorities: String,
    /// Whether a client certificate is requested or required.
    pub mode: ClientCertMode,
}

/// Selects the certificate to present to clients: the one that the operator installed in the
/// configuration, or otherwise the node's own certificate.
///
/// # Errors
/// A file or the stored key cannot be read.
pub fn select_certificate(
    data: &Path,
    keys: &NodeKeys,
    state: &State,
) -> Result<ClientListenerTlsMaterial, ClientListenerTlsLoadError> {
    let text = |name: &str| {
        state
            .config
            .redacted_value(&path(&["ssl", name]))
            .and_then(|v| v.as_str().map(str::to_owned))
    };
    let own =
        |name: &str| ca::read_certificate(data, name).map_err(ClientListenerTlsLoadError::Read);
    let authority = own(ca::CA_CERTIFICATE)?;
    let sealed = state.config.get(&path(&["ssl", "key"])).map(|node| node.to_sealed_value());
    let key = match sealed
        .as_ref()
        .and_then(config::tree::sealed_ciphertext)
        .map(|text| decrypt_private_key(keys, text))
    {
        // This node lacks the cluster key that encrypts the certificate's private key, because it
        // was offline during a key rotation. Serve the node's own certificate instead of failing.
        // The node must be able to start, or it could never fetch the missing key.
        Some(Err(ClientListenerTlsLoadError::Open(KeyManagementError::UnknownKey(number)))) => {
            let shown = "the node's own certificate is shown";
            tracing::warn!(number, "the cluster key of the certificate in ssl is missing: {shown}");
            None
        }
        opened => opened.transpose()?,
    };
    // An undo can bring back a certificate of a deleted CA, which every client would refuse.
    let is_retired = |chain: &str| {
        parse_first_certificate(chain).is_some_and(|it| state.ca.retired.contains(&it.issuer))
    };
    let (chain, key) = match (text("certificate"), key) {
        (Some(chain), Some(key)) if !is_retired(&chain) => (chain, key),
        _ => {
            let chain = with_issuer(own(ca::NODE_CERTIFICATE)?, &authority);
            (chain, Secret::new(keys.node_key.expose().clone()))
        }
    };
    let client_authorities = match text("authority") {
        Some(more) => format!("{authority}{more}"),
        None => authority,
    };
    let mode = match general_settings::string_setting(&state.config, "ssl", "cert_verify").as_str()
    {
        "required" => ClientCertMode::Required,
        "optional" => ClientCertMode::Optional,
        _ => ClientCertMode::None,
    };
    Ok(ClientListenerTlsMaterial { chain, key, client_authorities, mode })
}

/// During a rotation `ca.crt` has two CAs, and some clients refuse a chain with a stray one.
fn with_issuer(leaf: String, authorities: &str) -> String {
    let issuer = parse_first_certificate(&leaf).map(|it| it.issuer);
    let all = cert_parsing::chain_from_pem(authorities, "ca").unwrap_or_default();
    let found = all.iter().find(|it| CertSummary::from_der(it).ok().map(|it| it.subject) == issuer);
    leaf + &found.map(|it| ca::encode_pem("CERTIFICATE", it)).unwrap_or_default()
}

fn decrypt_private_key(
    keys: &NodeKeys,
    sealed: &str,
) -> Result<Secret<String>, ClientListenerTlsLoadError> {
    let opened = keys.cluster.open(sealed).map_err(ClientListenerTlsLoadError::Open)?;
    // The private key was encrypted as a JSON string, so parse the decrypted bytes to remove the
    // quotes and escapes.
    let text: String = serde_json::from_slice(opened.expose()).unwrap_or_default();
    Ok(Secret::new(text))
}

type TlsMaterial =
    (Vec<CertificateDer<'static>>, PrivateKeyDer<'static>, Vec<CertificateDer<'static>>);

fn parse_tls_material(
    serving: &ClientListenerTlsMaterial,
) -> Result<TlsMaterial, ClientListenerTlsLoadError> {
    let chain = cert_parsing::chain_from_pem(&serving.chain, "cert");
    let authorities = cert_parsing::chain_from_pem(&serving.client_authorities, "ca");
    let key = cert_parsing::parse_private_key(&serving.key)
        .map_err(ClientListenerTlsLoadError::Malformed)?;
    Ok((
        chain.map_err(ClientListenerTlsLoadError::Malformed)?,
        key,
        authorities.map_err(ClientListenerTlsLoadError::Malformed)?,
    ))
}

/// Builds the TLS configuration for `state`.
///
/// # Errors
/// See [`ClientListenerTlsLoadError`].
pub fn build_tls_config(
    data: &Path,
    keys: &NodeKeys,
    state: &State,
) -> Result<Arc<TlsConfig>, ClientListenerTlsLoadError> {
    let serving = select_certificate(data, keys, state)?;
    let (chain, key, authorities) = parse_tls_material(&serving)?;
    let tls = TlsConfig::new(chain, key, &authorities, serving.mode);
    let tls = tls.map_err(ClientListenerTlsLoadError::Serve)?;
    set_cert_for_joining_nodes(data, keys, &tls)?;
    Ok(Arc::new(tls))
}

/// Serves the node's own certificate, with its CA certificate, to joining nodes.
fn set_cert_for_joining_nodes(
    data: &Path,
    keys: &NodeKeys,
    tls: &TlsConfig,
) -> Result<(), ClientListenerTlsLoadError> {
    let own =
        |name: &str| ca::read_certificate(data, name).map_err(ClientListenerTlsLoadError::Read);
    let authority = own(ca::CA_CERTIFICATE)?;
    let own = ClientListenerTlsMaterial {
        chain: with_issuer(own(ca::NODE_CERTIFICATE)?, &authority),
        key: Secret::new(keys.node_key.expose().clone()),
        client_authorities: authority,
        mode: ClientCertMode::None,
    };
    let (chain, key, _) = parse_tls_material(&own)?;
    tls.set_join_certificate_chain(chain, key).map_err(ClientListenerTlsLoadError::Serve)
}

fn switch_served_certificate(engine: &Engine) -> Result<(), ClientListenerTlsLoadError> {
    let mut served_steps = engine.ca_files.lock();
    let state = engine.applied.state();
    // A full disk must not keep the node from starting.
    let has_followed = ca_files::follow(&engine.data, &state.ca).unwrap_or_else(|error| {
        tracing::error!(error = %report::chain(&error), "the CA's files are not written");
        false
    });
    let issuer = Certificates::read(engine).node.map(|it| it.issuer);
    let serving = select_certificate(&engine.data, &engine.keys, &state)?;
    let (chain, key, authorities) = parse_tls_material(&serving)?;
    let replaced = engine.tls.replace_config(chain, key, &authorities, serving.mode);
    replaced.map_err(ClientListenerTlsLoadError::Serve)?;
    set_cert_for_joining_nodes(&engine.data, &engine.keys, &engine.tls)?;
    let is_renewed = state.ca.signer().is_none_or(|ca| issuer.as_ref() == Some(&ca.subject));
    *served_steps = (has_followed && is_renewed).then_some(state.ca.steps);
    Ok(())
}

/// Reloads the served certificates from the latest State and the files. Call it after a certificate
/// or a key has changed.
pub fn reload_certificates(engine: &Engine) {
    if let Err(error) = switch_served_certificate(engine) {
        tracing::error!(error = %report::chain(&error), "certificates not switched");
    }
}

/// The config revision at which the `ssl` section last changed.
fn ssl_section_revision(state: &State) -> Option<u64> {
    state.config.revision_at(&path(&["ssl"]))
}

/// Starts serving the certificates of the latest replicated state, and returns the config revision
/// of its `ssl` section. Called at startup, because the initial TLS configuration came from the
/// snapshot, which may be older than the log.
///
/// # Errors
/// See [`ClientListenerTlsLoadError`].
pub fn serve_latest_certificates(
    engine: &Engine,
) -> Result<Option<u64>, ClientListenerTlsLoadError> {
    let state = engine.applied.state();
    switch_served_certificate(engine)?;
    Ok(ssl_section_revision(&state))
}

/// Switches the certificates whenever State's `ssl` section or its CAs change, until the node
/// stops. `served` is the revision that is being served initially.
pub async fn reload_on_ssl_changes(engine: Arc<Engine>, mut served: Option<u64>) {
    let mut changes = engine.applied.watch_cluster_changes();
    let is_behind = || *engine.ca_files.lock() != Some(engine.applied.state().ca.steps);
    loop {
        let state = engine.applied.state();
        let newest = ssl_section_revision(&state);
        if newest != served {
            served = newest;
            match switch_served_certificate(&engine) {
                Ok(()) => tracing::info!(revision = state.revision, "serving other certificates"),
                Err(error) => {
                    let error = report::chain(&error);
                    tracing::error!(%error, "certificates not switched");
                }
            }
        } else if is_behind() {
            reload_certificates(&engine);
        }
        tokio::select! {
            () = tokio::time::sleep(RETRY_DELAY), if is_behind() => {}
            _ = changes.changed() => {}
            () = engine.stop.cancelled() => return,
        }
    }
}

/// The warning for a certificate that the cluster's own CA did not issue.
const FOREIGN_CA_WARNING: &str = "\
    clients that trust only the cluster's ca.crt refuse this certificate: give them its CA \
    certificate";

/// Validates a certificate that a user has submitted for serving.
///
/// # Errors
/// The certificate is invalid. The message names the offending parameter.
pub fn validate_certificate(
    engine: &Engine,
    offer: &CertificateCheck,
) -> Result<ValidChain, JobError> {
    let key = Secret::new(offer.key.clone());
    let now = crate::local::wall_clock::wall_now();
    let names = &offer.names;
    let force = offer.force;
    let refused = |error: CertError| {
        let text = format!("`{}`: {}", error.faulty_parameter(), report::chain(&error));
        JobError::Failed(match error {
            CertError::Issuer { .. } => format!(
                "{text}; put the whole chain into `cert` (fullchain.pem), or its CA certificate \
                    into `ca`; `verify_cert: false` accepts it as it is"
            ),
            _ => text,
        })
    };
    let chain =
        cert_parsing::build_served_chain(&offer.cert, offer.ca.as_deref()).map_err(refused)?;
    let check =
        |anchor| cert_parsing::check_server_certificate(&key, &chain, anchor, names, force, now);
    let anchor = match (offer.verify, &offer.ca) {
        (false, _) => TrustAnchorPolicy::Unchecked,
        (_, Some(ca)) => TrustAnchorPolicy::Authority(ca),
        (_, None) => TrustAnchorPolicy::Last,
    };
    let own_ca = ca::read_certificate(&engine.data, ca::CA_CERTIFICATE).ok();
    let of_own = own_ca.as_deref().map(|ca| check(TrustAnchorPolicy::Authority(ca)));
    let is_own = matches!(of_own, Some(Ok(_)));
    let summary = match check(anchor) {
        Err(CertError::Issuer { .. }) if is_own => check(TrustAnchorPolicy::Unchecked),
        checked => checked,
    };
    let summary = summary.map_err(refused)?;
    let mut warnings = Vec::new();
    if !is_own {
        warnings.push(FOREIGN_CA_WARNING.to_owned());
    }
    warnings.extend(missing_issuer_warning(engine, &chain, offer.ca.as_deref()));
    Ok(ValidChain { facts: certificate_to_json(&summary), warnings, chain })
}

/// The warning for a certificate that comes without its issuer's certificate. A certificate issued
/// by the cluster's CA gets no warning, because clients already have that CA's certificate.
fn missing_issuer_warning(engine: &Engine, chain: &str, authority: Option<&str>) -> Option<String> {
    let certificates = cert_parsing::summaries_from_pem(chain).ok()?;
    let [leaf] = &certificates[..] else { return None };
    let own_ca = ca::read_certificate(&engine.data, ca::CA_CERTIFICATE).ok();
    let is_own = own_ca
        .as_deref()
        .and_then(|pem| cert_parsing::summaries_from_pem(pem).ok())
        .is_some_and(|all| all.iter().any(|ca| ca.subject == leaf.issuer));
    if authority.is_some() || leaf.is_self_signed() || is_own {
        return None;
    }
    Some(format!(
        "the certificate `clients` was issued by {}, whose certificate is not in the chain: only \
         clients that trust this issuer directly accept it; run cert_update with the whole chain \
         in `cert`, or with the issuer in `ca`",
        leaf.issuer
    ))
}

fn certificate_to_json(summary: &CertSummary) -> Value {
    json!({
        "subject": summary.subject,
        "issuer": summary.issuer,
        "names": summary.sans,
        "not_before": summary.not_before,
        "not_after": summary.not_after,
        "fingerprint": summary.fingerprint,
    })
}

fn parse_first_certificate(pem: &str) -> Option<CertSummary> {
    cert_parsing::summaries_from_pem(pem).ok()?.into_iter().next()
}

/// The certificates in use. One that cannot be read is `None`.
pub struct Certificates {
    pub clients: Option<CertSummary>,
    pub node: Option<CertSummary>,
    pub authority: Option<CertSummary>,
}

impl Certificates {
    pub fn read(engine: &Engine) -> Certificates {
        let read = |name| parse_first_certificate(&ca::read_certificate(&engine.data, name).ok()?);
        let site = engine.applied.state().config.redacted_value(&path(&["ssl", "certificate"]));
        let site = site.and_then(|pem| parse_first_certificate(pem.as_str()?));
        let node = read(ca::NODE_CERTIFICATE);
        Certificates {
            clients: site.or_else(|| node.clone()),
            node,
            authority: ca_files::signer(&engine.data, &engine.applied.state().ca)
                .ok()
                .and_then(|ca| parse_first_certificate(&ca.pem)),
        }
    }

    fn by_name(&self) -> [(&'static str, Option<&CertSummary>); 3] {
        [
            ("clients", self.clients.as_ref()),
            ("node", self.node.as_ref()),
            ("authority", self.authority.as_ref()),
        ]
    }
}

/// The certificates as `cert_info` and the health report show them.
pub fn describe_certificates(engine: &Engine) -> Value {
    let state = engine.applied.state();
    let verify = general_settings::string_setting(&state.config, "ssl", "cert_verify");
    let mut described = json!({"cert_verify": verify});
    for (name, certificate) in Certificates::read(engine).by_name() {
        described[name] = certificate.map(certificate_to_json).unwrap_or_default();
    }
    described
}

/// Warnings about certificates that expire soon, are not valid yet, lack their issuer, or do not
/// cover all members.
pub fn certificate_warnings(engine: &Engine) -> Vec<(&'static str, String)> {
    let all = Certificates::read(engine);
    let now = crate::local::wall_clock::wall_now();
    let state = engine.applied.state();
    let stored =
        |name| state.config.get_by_segments(&["ssl"]).and_then(|ssl| ssl.string_field(name));
    let has_site_certificate = stored("certificate").is_some();
    // Warn only about the first certificate that is not valid yet, and check the CA's first. While
    // the CA certificate is not valid yet, renewing a node certificate fails, so a warning about
    // the node certificate would hide the cause.
    let early = all.by_name().into_iter().rev().find_map(|(name, certificate)| {
        let begins = certificate?.not_before;
        (begins > now).then(|| not_yet_valid_warning(name, begins, has_site_certificate))
    });
    let soon = now.0 + WARN_DAYS * 86_400 * 1_000_000;
    let ends = all.by_name().into_iter().filter_map(|(name, certificate)| {
        let until = certificate?.not_after;
        (until.0 < soon).then(|| (name, format!("the certificate `{name}` ends at {until}")))
    });
    let issuer = stored("certificate")
        .and_then(|chain| missing_issuer_warning(engine, chain, stored("authority")));
    let since = state.ca.since.filter(|it| now.0 - it.0 > OPEN_ROTATION_DAYS * 86_400 * 1_000_000);
    let open = since.map(|since| {
        format!(
            "a rotation of the CA has been open since {since}, so the old CA is still trusted: \
             continue it with `tiebeam cert rotate`, or revert it with the step `back`"
        )
    });
    let hosts = uncovered_hosts_warning(engine, &state);
    let others = [("early", early), ("issuer", issuer), ("rotation", open), ("hosts", hosts)];
    ends.chain(others.into_iter().filter_map(|(kind, text)| Some((kind, text?)))).collect()
}

fn not_yet_valid_warning(
    name: &str,
    begins: tiebeam_proto::time::Time,
    has_site_certificate: bool,
) -> String {
    if name == "authority" && has_site_certificate {
        return format!(
            "the certificate `authority` is not valid until {begins}. Clients see the site's \
             certificate and are not affected, but no node certificate is renewed before then"
        );
    }
    let remedy = match name {
        "node" => "the node renews it; if its clock is suspect, run clock_accept first",
        _ => "give a valid one by cert_update; the unix socket works meanwhile",
    };
    format!(
        "the certificate `{name}` is not valid yet, so clients refuse it until {begins}. If this \
         node's clock is behind, set it right. If the clock was ahead when it was made, {remedy}"
    )
}

fn uncovered_hosts_warning(engine: &Engine, state: &State) -> Option<String> {
    let missing = Vec::from_iter(engine.cluster.cert_coverage.uncovered(state).values().cloned());
    (!missing.is_empty()).then(|| {
        format!(
            "the certificate `clients` does not cover {}: clients refuse these nodes; run \
                cert_update with one that covers all",
            missing.join(", ")
        )
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::local::keys::ClusterKeyRingHandle;
    use tiebeam_core::fixture;
    use tiebeamd_store::durable_file::scratch::ScratchFolder;

    #[test]
    fn a_node_without_the_key_of_the_certificate_shows_its_own() {
        let folder = ScratchFolder::new();
        let data = folder.path();
        let keys = NodeKeys::create(folder.path()).unwrap();
        for name in [ca::CA_CERTIFICATE, ca::NODE_CERTIFICATE] {
            ca::write_certificate(data, name, name).unwrap();
        }
        let newer = ClusterKeyRingHandle::generate().unwrap().generate_next(1).unwrap();
        let mut state = fixture::single_node_state();
        let set = |state: &mut State, name: &str, value: Value| {
            state.config = state.config.set(&path(&["ssl", name]), &value, 2).unwrap();
        };
        set(&mut state, "certificate", json!("theirs"));
        let key = |keys: &ClusterKeyRingHandle| {
            config::tree::encode_sealed_secret(&keys.seal(b"\"secret\"").unwrap(), "digest")
        };
        set(&mut state, "key", key(&newer));
        let shown = select_certificate(data, &keys, &state).unwrap();
        assert!(shown.chain.starts_with(ca::NODE_CERTIFICATE), "{}", shown.chain);
        set(&mut state, "key", key(&keys.cluster));
        assert_eq!(select_certificate(data, &keys, &state).unwrap().chain, "theirs");
    }
}
