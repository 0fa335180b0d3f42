//! The files of the cluster's CAs, which follow State.
//!
//! A key is chosen by its certificate, and never by its file's name. So a crash between two writes
//! is harmless. A running node holds `Engine::ca_files` while it changes these files.

use super::{CA_KEY, FOLDER, KeyManagementError, generate_private_key, read_private_key_pem};
use crate::local::ca::{self, CA_CERTIFICATE, CaError, CertificateAuthority};
use crate::local::cert_parsing::{CertSummary, chain_from_pem};
use crate::local::node_identity::NodeIdentity;
use crate::local::secret_wrapper::Secret;
use std::io::{self, ErrorKind};
use std::path::Path;
use tiebeam_core::ca_rotation::{Ca, Rotation};
use tiebeam_proto::time::Time;
use tiebeamd_store::crash_point::crash_point;
use tiebeamd_store::durable_file::sync_folder_io;

const NEXT_KEY: &str = "ca.key.next";
const NEXT_CERTIFICATE: &str = "ca.crt.next";
/// The number of steps that the files have seen. A replayed log must not take them back.
const STEPS: &str = "ca.steps";

fn parse(pem: &str) -> Result<Ca, CaError> {
    let chain = chain_from_pem(pem, "ca").unwrap_or_default();
    let first = chain.first().ok_or(CaError::NoCertificate)?;
    let CertSummary { subject, fingerprint, .. } =
        CertSummary::from_der(first).map_err(|_| CaError::NoCertificate)?;
    Ok(Ca { pem: ca::encode_pem("CERTIFICATE", first), subject, fingerprint })
}

/// Returns whether the file has changed.
fn write(data: &Path, name: &str, text: &str) -> Result<bool, CaError> {
    if ca::read_certificate(data, name).is_ok_and(|found| found == text) {
        return Ok(false);
    }
    ca::write_certificate(data, name, text).map(|()| true)
}

fn unlink(data: &Path, name: &str, how: impl Fn(&Path) -> io::Result<()>) -> Result<bool, CaError> {
    let folder = data.join(FOLDER);
    match how(&folder.join(name)).and_then(|()| sync_folder_io(&folder)) {
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(false),
        ended => ended.map(|()| true).map_err(|error| CaError::Remove(folder.join(name), error)),
    }
}

fn remove(data: &Path, name: &str) -> Result<bool, CaError> {
    unlink(data, name, |path| std::fs::remove_file(path))
}

/// Each CA key of this node, with its file. In this order, a rename meanwhile hides no key.
pub fn keys(data: &Path) -> Result<Vec<(&'static str, Secret<String>)>, KeyManagementError> {
    let read = |name| match read_private_key_pem(&data.join(FOLDER).join(name), name) {
        Err(KeyManagementError::Read { source, .. }) if source.kind() == ErrorKind::NotFound => {
            None
        }
        key => Some(key.map(|key| (name, key))),
    };
    [NEXT_KEY, CA_KEY].into_iter().filter_map(read).collect()
}

pub fn key_of(data: &Path, ca: &Ca) -> Result<Secret<String>, CaError> {
    let mut keys = keys(data)?.into_iter().map(|(_, key)| key);
    keys.find(|key| ca::key_matches_cert(key, &ca.pem)).ok_or(CaError::NoKey)
}

pub fn signer(data: &Path, rotation: &Rotation) -> Result<Ca, CaError> {
    rotation
        .signer()
        .cloned()
        .map_or_else(|| parse(&ca::read_certificate(data, CA_CERTIFICATE)?), Ok)
}

/// The CAs whose keys a voter needs, with the old one first.
pub fn all(data: &Path, rotation: &Rotation) -> Result<Vec<Ca>, CaError> {
    let current = rotation.current.clone().map_or_else(|| signer(data, rotation), Ok)?;
    Ok([current].into_iter().chain(rotation.next.clone()).collect())
}

/// The CA that signs, ready to do so.
pub fn issuer(data: &Path, rotation: &Rotation) -> Result<(Ca, CertificateAuthority), CaError> {
    let ca = signer(data, rotation)?;
    CertificateAuthority::new(&ca.pem, &key_of(data, &ca)?).map(|issuer| (ca, issuer))
}

/// Writes this node's own certificate, for the commands that run without a cluster.
pub fn issue_own(
    data: &Path,
    rotation: &Rotation,
    (identity, key): (&NodeIdentity, &Secret<String>),
    hosts: &[String],
) -> Result<(), CaError> {
    let (_, issuer) = issuer(data, rotation)?;
    let now = crate::local::wall_clock::wall_now();
    let pem = issuer.issue_node_certificate(&ca::derive_public_key(key)?, identity, hosts, now)?;
    ca::write_certificate(data, ca::NODE_CERTIFICATE, &pem)
}

/// Makes a CA in memory. Its subject is unique, because clients choose a CA by that.
pub fn generate(cluster_id: &str, now: Time) -> Result<(Ca, Secret<String>), CaError> {
    let key = generate_private_key()?;
    let suffix = tiebeam_proto::canonical::hex(&super::cluster_key::random_bytes::<6>()?);
    Ok((parse(&ca::create_ca_certificate(&format!("{cluster_id} {suffix}"), &key, now)?)?, key))
}

/// Replaces all CAs by a new one. State must then have no rotation.
pub fn create(data: &Path, cluster_id: &str, now: Time) -> Result<(), CaError> {
    let key = generate_private_key()?;
    write(data, CA_KEY, key.expose())?;
    write(data, CA_CERTIFICATE, &ca::create_ca_certificate(cluster_id, &key, now)?)?;
    [NEXT_KEY, NEXT_CERTIFICATE, STEPS].iter().try_for_each(|name| remove(data, name).map(drop))
}

/// Makes the certificates follow State. Returns false if that State is older than the files.
pub fn follow(data: &Path, rotation: &Rotation) -> Result<bool, CaError> {
    let seen = ca::read_certificate(data, STEPS).ok().and_then(|text| text.trim().parse().ok());
    if seen > Some(rotation.steps) {
        return Ok(false);
    }
    let Some((current, bundle)) = rotation.current.as_ref().zip(rotation.bundle()) else {
        return Ok(true);
    };
    if write(data, STEPS, &format!("{}\n", rotation.steps))? {
        crash_point("ca.steps");
    }
    if keys(data)?
        .iter()
        .any(|(name, key)| *name == NEXT_KEY && ca::key_matches_cert(key, &current.pem))
    {
        unlink(data, NEXT_KEY, |path| std::fs::rename(path, path.with_file_name(CA_KEY)))?;
        crash_point("ca.key.renamed");
    }
    if write(data, CA_CERTIFICATE, &bundle)? {
        crash_point("ca.bundle");
    }
    let has_changed = match rotation.trusted_next() {
        Some(next) => write(data, NEXT_CERTIFICATE, &next.pem)?,
        None => remove(data, NEXT_CERTIFICATE)?,
    };
    if has_changed {
        crash_point("ca.next");
    }
    Ok(true)
}

/// Returns false, and stores nothing, unless the key is that of one of State's CAs.
pub fn store_key(data: &Path, rotation: &Rotation, key: &Secret<String>) -> Result<bool, CaError> {
    // The last rotation's key may still be in the file of the next one.
    if !follow(data, rotation)? {
        return Ok(false);
    }
    let mut files = all(data, rotation)?.into_iter().zip([CA_KEY, NEXT_KEY]);
    let Some((_, name)) = files.find(|(ca, _)| ca::key_matches_cert(key, &ca.pem)) else {
        return Ok(false);
    };
    write(data, name, key.expose())?;
    crash_point("ca.key.stored");
    Ok(true)
}

/// The files with a key of none of these CAs.
pub fn spare_keys(data: &Path, kept: &[Ca]) -> Result<Vec<&'static str>, CaError> {
    let is_spare = |key: &Secret<String>| !kept.iter().any(|ca| ca::key_matches_cert(key, &ca.pem));
    Ok(keys(data)?.iter().filter(|(_, key)| is_spare(key)).map(|(name, _)| *name).collect())
}

pub fn delete_spare_keys(data: &Path, kept: &[Ca]) -> Result<(), CaError> {
    for name in spare_keys(data, kept)? {
        remove(data, name)?;
        tracing::info!(name, "a CA key is deleted");
        crash_point("ca.key.deleted");
    }
    Ok(())
}
