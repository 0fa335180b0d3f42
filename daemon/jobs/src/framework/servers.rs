//! What the cluster knows of the servers that run `tiebeam render --watch`.

use serde::{Deserialize, Serialize};
use std::sync::Arc;
use tiebeam_core::ConfigPath;

/// The member `report` of a call of `values`. It is its user's own claim, and starts nothing.
/// Unknown members are ignored, so that a newer watcher still gets its values.
#[derive(Default, PartialEq, Serialize, Deserialize)]
pub struct Report {
    pub host: String,
    pub template: String,
    /// The version of the values of its last step, by `rollout::values_version`.
    pub tried: Option<String>,
    pub error: Option<String>,
    pub failing_s: Option<u32>,
    pub held: Option<bool>,
    pub silent_s: Option<u32>,
}

/// A report, with the facts of the call that brought it.
#[derive(Serialize, Deserialize)]
pub struct Watcher {
    pub user: String,
    pub paths: Vec<String>,
    pub report: Report,
}

/// In the order in which servers are listed.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum ServerState {
    Failing,
    Gone,
    Behind,
    Current,
}

impl ServerState {
    pub const ALL: [ServerState; 4] = [Self::Failing, Self::Gone, Self::Behind, Self::Current];

    pub fn name(self) -> &'static str {
        ["failing", "gone", "behind", "current"][self as usize]
    }
}

pub struct Server {
    pub watcher: Arc<Watcher>,
    pub age_ms: u64,
    pub state: ServerState,
}

#[derive(Default)]
pub struct Survey {
    /// Sorted by template, host and user.
    pub servers: Vec<Server>,
    pub silent_nodes: Vec<u32>,
    /// For this long, the watchers of a lost node may still be on their way to another.
    pub unknown_for_s: u64,
}

const DEFAULT_SILENT_S: u32 = 90;
/// The last report of a revoked token must not count for long.
const SILENT_S_MAX: u32 = 3600;

impl Server {
    /// `present` is the version that the watcher's values have now.
    pub fn new(watcher: Arc<Watcher>, age_ms: u64, present: &str) -> Server {
        let report = &watcher.report;
        let state = if age_ms
            > 1000 * u64::from(report.silent_s.unwrap_or(DEFAULT_SILENT_S).min(SILENT_S_MAX))
        {
            ServerState::Gone
        } else if report.tried.as_deref() != Some(present) {
            ServerState::Behind
        } else if report.error.is_some() || report.held == Some(true) {
            ServerState::Failing
        } else {
            ServerState::Current
        };
        Server { watcher, age_ms, state }
    }

    pub fn reads(&self, path: &ConfigPath) -> bool {
        let covers = tiebeam_proto::path::covers;
        self.watcher
            .paths
            .iter()
            .any(|own| covers(own, path.as_str()) || covers(path.as_str(), own))
    }
}
