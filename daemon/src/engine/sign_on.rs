//! This node's clients of the LDAP directory and the OIDC provider, and their last faults.

use super::Engine;
use super::config_secrets::decrypt_secret;
use super::peer_request::{PeerRequest, Refusal, Route};
use crate::auth::ldap::{self, Directory, Person};
use crate::auth::oidc::Provider;
use crate::auth::workload_issuer::WorkloadIssuer;
use crate::local::secret_wrapper::Secret;
use futures_util::future::join_all;
use parking_lot::Mutex;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, Instant};
use tiebeam_core::State;
use tiebeam_core::config::tree::TreeNode;
use tiebeam_core::feature_level::LIFECYCLE;
use tiebeam_jobs::shared::sign_on::{Identity, SECTION, Source};

/// Only a login can show that a provider works again, and the next one may be far off.
const PROVIDER_FAULT_LASTS: Duration = Duration::from_secs(300);
const PEER_TIMEOUT: Duration = Duration::from_secs(2);

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Fault {
    Directory,
    /// A check would have disabled all users.
    AllLeft,
    /// A check could not write a user's entry.
    Sync,
    /// The directory does not show a mapped group.
    MissingGroup,
    /// New settings would disable or demote users.
    PendingLoss,
    Provider,
}

impl Fault {
    pub fn source(self) -> Source {
        if self == Fault::Provider { Source::Oidc } else { Source::Ldap }
    }
}

/// A client, with the revision of its settings.
type Cached<T> = Mutex<Option<(u64, Arc<T>)>>;

#[derive(Default)]
pub struct SignOn {
    directory: Cached<Directory>,
    provider: Cached<Provider>,
    issuers: Mutex<BTreeMap<String, Arc<WorkloadIssuer>>>,
    faults: Mutex<BTreeMap<Fault, Occurrence>>,
}

struct Occurrence {
    /// The revision of the settings that met the fault.
    revision: u64,
    at: Instant,
    /// The groups or users concerned.
    names: Vec<String>,
}

/// Tells a node that the directory takes the password of `bind_dn` again.
#[derive(Serialize, Deserialize)]
pub struct EndBindPause {}

impl PeerRequest for EndBindPause {
    const ROUTE: Route = Route::post("end-bind-pause").master_only();
    type Response = bool;

    async fn serve(self, engine: &Arc<Engine>) -> Result<bool, Refusal> {
        Ok(engine.directory().inspect(|directory| directory.pause.end()).is_ok())
    }
}

impl Engine {
    pub fn directory(&self) -> Result<Arc<Directory>, String> {
        self.sign_on_client(&self.sign_on.directory, Fault::Directory, "password", Directory::new)
    }

    pub fn provider(&self) -> Result<Arc<Provider>, String> {
        self.sign_on_client(&self.sign_on.provider, Fault::Provider, "client_secret", Provider::new)
    }

    /// It keeps its keys through a change of `teams`, because the issuer may be down then.
    pub fn workload_issuer(
        &self,
        name: &str,
        entry: &TreeNode,
    ) -> Result<Arc<WorkloadIssuer>, String> {
        let mut issuers = self.sign_on.issuers.lock();
        if let Some(issuer) = issuers.get(name).filter(|it| it.has_source_of(entry)) {
            return Ok(issuer.clone());
        }
        let (issuer, state) = (Arc::new(WorkloadIssuer::new(name, entry)?), self.applied.state());
        issuers.retain(|name, _| state.issuer(name).is_some());
        issuers.insert(name.to_owned(), issuer.clone());
        Ok(issuer)
    }

    fn sign_on_client<S: DeserializeOwned, T>(
        &self,
        cache: &Cached<T>,
        fault: Fault,
        secret: &str,
        new: fn(S, u64, Secret<String>) -> Result<T, String>,
    ) -> Result<Arc<T>, String> {
        let source = fault.source();
        let state = self.applied.state();
        let unset = || format!("run user_{}_set first", source.name());
        let revision = source.revision(&state).ok_or_else(unset)?;
        let mut cache = cache.lock();
        if let Some((_, client)) = cache.as_ref().filter(|(own, _)| *own == revision) {
            return Ok(client.clone());
        }
        let create = || {
            let settings = source.settings(&state).ok_or_else(unset)?;
            let plain = decrypt_secret(self, &state, &[SECTION, source.name(), secret]);
            let plain = plain.ok_or_else(|| format!("`{secret}` cannot be read: {}", unset()))?;
            new(settings, revision, Secret::new(plain))
        };
        let client = create().inspect_err(|_| self.set_sign_on_fault(fault, revision, true))?;
        let client = Arc::new(client);
        *cache = Some((revision, client.clone()));
        Ok(client)
    }

    /// A result counts only if the settings of `revision` still hold, because a slow server may
    /// fail after it has been replaced.
    pub fn set_sign_on_fault(&self, fault: Fault, revision: u64, is_present: bool) {
        self.store_sign_on_fault(fault, revision, is_present.then(Vec::new));
    }

    /// The fault is present if it concerns any group or user.
    pub fn set_sign_on_fault_names(&self, fault: Fault, revision: u64, names: Vec<String>) {
        self.store_sign_on_fault(fault, revision, Some(names).filter(|it| !it.is_empty()));
    }

    pub fn sign_on_fault_names(&self, fault: Fault) -> Vec<String> {
        let revision = fault.source().revision(&self.applied.state());
        let faults = self.sign_on.faults.lock();
        let found = faults.get(&fault).filter(|it| Some(it.revision) == revision);
        found.map(|it| it.names.clone()).unwrap_or_default()
    }

    fn store_sign_on_fault(&self, fault: Fault, revision: u64, names: Option<Vec<String>>) {
        if fault.source().revision(&self.applied.state()) != Some(revision) {
            return;
        }
        let mut faults = self.sign_on.faults.lock();
        match names {
            Some(names) => faults.insert(fault, Occurrence { revision, at: Instant::now(), names }),
            None => faults.remove(&fault),
        };
    }

    /// The faults of the present settings.
    pub fn sign_on_faults(&self) -> Vec<Fault> {
        let state = self.applied.state();
        let mut faults = self.sign_on.faults.lock();
        faults.retain(|fault, Occurrence { revision, at, .. }| {
            let is_over = *fault == Fault::Provider && at.elapsed() > PROVIDER_FAULT_LASTS;
            fault.source().revision(&state) == Some(*revision) && !is_over
        });
        faults.keys().copied().collect()
    }

    /// The rows of `user_ldap_test`, each with the `warnings` for its result.
    pub async fn test_directory(
        self: &Arc<Self>,
        name: Option<&str>,
    ) -> Result<Vec<Value>, String> {
        let directory = self.directory()?;
        let urls = &directory.settings.urls;
        let tests = Vec::from_iter(urls.iter().map(|url| directory.test(url, name)));
        let reports = join_all(tests).await;
        let state = self.applied.state();
        let mut loss = None;
        if reports.iter().any(Result::is_ok) {
            let tell = |node: &u32| self.request_if_online(*node, EndBindPause {}, PEER_TIMEOUT);
            join_all(Vec::from_iter(state.members.keys().map(tell))).await;
            loss = super::ldap_lookup::describe_losses(&state, &directory).await;
        }
        let mut rows = Vec::new();
        for (url, report) in urls.iter().zip(reports) {
            let mut row = json!({"url": url, "error": report.as_ref().err()});
            row["missing_groups"] = json!(report.as_ref().ok().map(|it| &it.missing_groups));
            let mut warnings = Vec::from_iter(loss.clone());
            match report.ok().and_then(|mut report| report.people.pop()) {
                Some(Err(nobody @ ldap::Refusal::Unknown)) if name.is_none() => {
                    warnings.push(format!("{url}: {nobody}, so nobody can log in"));
                }
                _ if name.is_none() => {}
                Some(Ok(person)) => {
                    let name = name.unwrap_or_default();
                    let identity = ldap_identity(&state, &directory, name, &person);
                    row["dn"] = json!(person.dn);
                    row["groups"] = json!(identity.groups);
                    row["refusal"] = json!(identity.refusal(&state));
                }
                Some(Err(refusal)) => row["refusal"] = json!(refusal.to_string()),
                None => {}
            }
            row["warnings"] = json!(warnings);
            rows.push(row);
        }
        Ok(rows)
    }
}

pub fn ldap_identity(
    state: &State,
    directory: &Directory,
    name: &str,
    person: &Person,
) -> Identity {
    let missing = if state.feature_level >= LIFECYCLE { &person.missing_groups[..] } else { &[] };
    Identity {
        source: Source::Ldap,
        subject: person.subject.clone(),
        username: name.to_owned(),
        groups: directory.settings.groups.groups_for(state, &person.groups),
        revision: directory.revision,
        missing: directory.settings.groups.groups_for(state, missing),
        groups_claim: None,
    }
}
