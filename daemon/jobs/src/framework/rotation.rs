//! What the jobs that replace keys need of the daemon. They see no key themselves.

use crate::JobError;
use async_trait::async_trait;
use serde::{Deserialize, Serialize};
use tiebeam_core::ConfigPath;
use tiebeam_core::raft_proposal::Body;

/// What one node uses now.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct KeyReport {
    pub cluster_key: u32,
    /// The fingerprints of the CAs whose keys it has.
    pub ca_keys: Vec<String>,
    /// The number of steps of the CA's rotation that it has carried out completely.
    pub ca_steps: Option<u64>,
}

#[async_trait]
pub trait Rotation: Send + Sync {
    /// The number of the cluster key in use, and the paths that an older one encrypts.
    fn old_secrets(&self) -> (u32, Vec<ConfigPath>);
    fn has_old_key(&self, ciphertext: &str) -> bool;
    /// The caller must check in State whether the step was applied.
    async fn propose(&self, step: Body) -> Result<(), JobError>;
    /// Makes a new CA the candidate, and gives its key to this node. Returns its fingerprint.
    async fn make_ca(&self) -> Result<String, JobError>;
    /// The CA certificates that clients must trust.
    fn ca_bundle(&self) -> Option<String>;
    /// Whether the CA with this subject has issued one of these certificates.
    fn has_issued(&self, subject: &str, pem: &str) -> bool;
    async fn report_of(&self, node: u32) -> Option<KeyReport>;
}
