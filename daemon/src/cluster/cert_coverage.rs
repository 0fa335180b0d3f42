//! Finds the members whose addresses the site's certificate (`cert_update`) does not cover, because
//! they joined later or have moved. Clients refuse such a member, so they all lose access while it
//! is the master.

use crate::local::cert_parsing::names_missing_from_cert;
use crate::local::settings::split_host_port;
use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::sync::Arc;
use tiebeam_core::State;
use tiebeam_core::config::path::path;

/// The host of each node that the certificate does not cover.
type Uncovered = Arc<BTreeMap<u32, String>>;
/// The revisions of the sections `ssl` and `nodes`.
type Revisions = [Option<u64>; 2];

/// Keeps the last result, because the membership loop asks after every change.
#[derive(Default)]
pub struct CertCoverage(Mutex<(Revisions, Uncovered)>);

impl CertCoverage {
    pub fn uncovered(&self, state: &State) -> Uncovered {
        let revisions = ["ssl", "nodes"].map(|name| state.config.revision_at(&path(&[name])));
        let mut cached = self.0.lock();
        if cached.0 != revisions {
            *cached = (revisions, Arc::new(find_uncovered(state).unwrap_or_default()));
        }
        cached.1.clone()
    }

    pub fn covers(&self, state: &State, node: u32) -> bool {
        !self.uncovered(state).contains_key(&node)
    }
}

fn find_uncovered(state: &State) -> Option<BTreeMap<u32, String>> {
    let certificate = state.config.get_by_segments(&["ssl"])?.string_field("certificate")?;
    let host = |node: &u32| {
        let entry = state.config.get(&State::node_path(*node))?;
        let (host, _) = split_host_port(entry.string_field("address")?)?;
        Some((*node, host.to_owned()))
    };
    let mut hosts: BTreeMap<u32, String> = state.members.keys().filter_map(host).collect();
    let names = Vec::from_iter(hosts.values().cloned());
    let missing = names_missing_from_cert(certificate, &names).ok()?;
    hosts.retain(|_, host| missing.contains(host));
    Some(hosts)
}
