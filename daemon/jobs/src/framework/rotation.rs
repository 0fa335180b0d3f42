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
}

#[async_trait]
pub trait Rotation: Send + Sync {
    /// The number of the cluster key in use, and the paths that an older one encrypts.
    fn old_secrets(&self) -> (u32, Vec<ConfigPath>);
    /// The caller must check in State whether the step was applied.
    async fn propose(&self, step: Body) -> Result<(), JobError>;
    async fn report_of(&self, node: u32) -> Option<KeyReport>;
}
