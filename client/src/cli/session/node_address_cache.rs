//! Caches the cluster's addresses between runs, so that a call works while the configured node is
//! down.
//!
//! `TIEBEAM_URL` may name a single node, which may be down. The addresses of all nodes are
//! therefore stored in the user's cache directory, keyed by the CA and the first address. The cache
//! holds no credentials. Cached nodes are verified against the same CA as configured ones. A
//! failure to write the cache is ignored.

use crate::connection_target::{ClusterConnectionTarget, home_directory};
use crate::{StartOptions, blocking};
use serde_json::{Value, json};
use std::os::unix::fs::{DirBuilderExt, OpenOptionsExt};
use std::path::PathBuf;
use std::time::Duration;
use tiebeam_proto::canonical;

/// The cache's lifetime. It can be long, because membership changes are manual and rare.
const AGE_MAX: Duration = Duration::from_secs(600);
/// The most addresses read from the cache. A cluster has at most 7 voters and 64 learners.
const MEMBERS_MAX: usize = 71;

/// The file that caches one cluster's node addresses.
#[derive(Clone, Debug)]
pub struct NodeAddressCacheFile(PathBuf);

impl NodeAddressCacheFile {
    /// The cache for a target. Returns `None` for a unix socket, or without a home directory.
    pub fn for_target(target: &ClusterConnectionTarget) -> Option<NodeAddressCacheFile> {
        let first = target.urls.first()?;
        let ca = std::fs::read(target.ca.as_ref()?).ok()?;
        let cache = std::env::var_os("XDG_CACHE_HOME").map(PathBuf::from);
        let cache = cache
            .filter(|path| path.is_absolute())
            .or_else(|| Some(home_directory()?.join(".cache")));
        let ca = String::from_utf8_lossy(&ca).into_owned();
        let name = canonical::hex(&canonical::digest(&json!([ca, first])));
        Some(NodeAddressCacheFile(cache?.join("tiebeam/members").join(name)))
    }

    /// The cached addresses.
    pub fn addresses(&self) -> Vec<String> {
        let text = std::fs::read_to_string(&self.0).unwrap_or_default();
        text.lines().take(MEMBERS_MAX).map(str::to_owned).collect()
    }

    fn is_fresh(&self) -> bool {
        let changed = std::fs::metadata(&self.0).and_then(|found| found.modified());
        changed.is_ok_and(|at| at.elapsed().is_ok_and(|age| age < AGE_MAX))
    }

    /// Fetches the node list from the cluster and caches it, unless the cache is still fresh.
    pub fn refresh_if_stale(&self, client: &blocking::Client) {
        // Do not fetch the node list if the cache is not writable. Every run would otherwise repeat
        // the call without storing the result.
        if self.is_fresh() || !self.ensure_folder_writable() {
            return;
        }
        let listed = client.run("node_list", json!({}), &StartOptions::volatile());
        let addresses =
            node_addresses(&listed.ok().and_then(|one| one.result_output).unwrap_or_default());
        if !addresses.is_empty() {
            let _ = self.write(&addresses.join("\n"));
        }
    }

    fn ensure_folder_writable(&self) -> bool {
        let folder = self.0.parent().unwrap_or(&self.0);
        let made = std::fs::DirBuilder::new().recursive(true).mode(0o700).create(folder);
        made.is_ok() && rustix::fs::access(folder, rustix::fs::Access::WRITE_OK).is_ok()
    }

    fn write(&self, text: &str) -> std::io::Result<()> {
        let temp_path = self.0.with_extension(std::process::id().to_string());
        let mut options = std::fs::File::options();
        let mut file =
            options.write(true).create(true).truncate(true).mode(0o600).open(&temp_path)?;
        std::io::Write::write_all(&mut file, text.as_bytes())?;
        std::fs::rename(&temp_path, &self.0)
    }
}

/// The addresses in the output of `node_list`.
pub fn node_addresses(nodes: &Value) -> Vec<String> {
    let addresses = nodes.as_object().into_iter().flatten().map(|(_, node)| &node["address"]);
    addresses.filter_map(|address| address.as_str().map(str::to_owned)).collect()
}
