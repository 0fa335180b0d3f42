//! What the cluster knows of the servers that run `tiebeam render --watch`.

use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::sync::Arc;
use tiebeam_core::ConfigPath;
use tiebeam_proto::rollout::attempt;

/// The member `report` of a call of `values`. It is its user's own claim.
/// Unknown members are ignored, so that a newer watcher still gets its values.
#[derive(Clone, Default, PartialEq, Serialize, Deserialize)]
pub struct Report {
    pub host: String,
    pub template: String,
    /// This tells namesakes apart. Watchers before 0.1.6 have none.
    pub id: Option<String>,
    /// The version of the values of its last step, by `rollout::values_version`.
    pub tried: Option<String>,
    /// The version of the values of a step that has begun, and has not ended.
    pub installing: Option<String>,
    /// The last request for another try that its last step knew of, or 0.
    pub retried: Option<u64>,
    pub error: Option<String>,
    pub failing_s: Option<u32>,
    pub held: Option<bool>,
    pub silent_s: Option<u32>,
    pub uptime_ms: Option<u64>,
    /// Whether this is the last report of a watcher that was told to stop.
    pub stopped: Option<bool>,
    /// Present if its template takes turns.
    pub batch: Option<String>,
    /// The version of the values for which it asks for a turn.
    pub wants: Option<String>,
    pub has_turn: Option<bool>,
    /// The `rollout::attempt` in which a command has failed, after the server had been current.
    pub broke: Option<String>,
    /// The `rollout::attempt` in whose turn the watcher was killed.
    pub died: Option<String>,
    /// The cluster's revision in that attempt.
    pub harm_revision: Option<u64>,
    /// The cluster's revision when its files last had the present values.
    pub good_revision: Option<u64>,
}

/// A report, with the facts of the call that brought it.
#[derive(Clone, Default, Serialize, Deserialize)]
pub struct Watcher {
    pub user: String,
    pub paths: Vec<String>,
    pub report: Report,
    /// How long the call had been open when its connection was cut, as by a kill.
    pub cut_after_ms: Option<u64>,
    /// This rises with each call on one node. Nodes before 0.2.0 give 0.
    #[serde(default)]
    pub call_number: u64,
}

/// In the order in which servers are listed.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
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

#[derive(Clone)]
pub struct Server {
    pub watcher: Arc<Watcher>,
    pub age_ms: u64,
    pub state: ServerState,
    pub present: Arc<Present>,
    /// The host whose failure keeps this server from getting a turn.
    pub held_up_by: Option<String>,
}

/// What the paths of a watcher have now.
#[derive(Default)]
pub struct Present {
    /// By `rollout::values_version`.
    pub version: String,
    /// The last change of the paths, or above a missing one. Servers that also read paths of their
    /// own differ in their versions, but have this in common after a change for all.
    pub revision: u64,
    /// That revision for each path.
    pub revisions: BTreeMap<String, u64>,
    /// The last change of those paths that exist.
    pub written: u64,
    /// The last request for another try, or 0.
    pub retried: u64,
}

/// A server's failure that reverts a waiting change.
#[derive(Clone)]
pub struct Failure {
    pub job: Arc<str>,
    pub server: Server,
    /// How many other servers were still waiting for the change.
    pub spared: usize,
}

/// A watcher's template, host, user and id.
pub type Key = ([String; 3], Option<String>);

#[derive(Default)]
pub struct Survey {
    /// Sorted by template, host and user.
    pub servers: Vec<Server>,
    pub silent_nodes: Vec<u32>,
    /// For this long, the watchers of a lost node may still be on their way to another.
    pub unknown_for_s: u64,
    /// Whether that time has only just begun, so that perhaps no watcher has called yet.
    pub may_reconnect: bool,
    /// The latest ones that this master has seen.
    pub failures: Vec<Failure>,
}

const DEFAULT_SILENT_S: u32 = 90;
/// The last report of a revoked token must not count for long.
const SILENT_S_MAX: u32 = 3600;
/// A living watcher whose call was cut calls again within this time.
const RECALL_MS: u64 = 10_000;
const PROBLEM_AFTER_S: u64 = 60;

impl Watcher {
    fn name(&self) -> [&str; 3] {
        [&self.report.template, &self.report.host, &self.user]
    }

    pub fn key(&self) -> Key {
        (self.name().map(str::to_owned), self.report.id.clone())
    }

    fn is_silent_after(&self, age_ms: u64) -> bool {
        let silent_s = self.report.silent_s.unwrap_or(DEFAULT_SILENT_S).min(SILENT_S_MAX);
        age_ms > 1000 * u64::from(silent_s)
    }
}

impl Server {
    /// The one rule for a server's state.
    pub fn new(watcher: Arc<Watcher>, age_ms: u64, values: Arc<Present>) -> Server {
        let (present, retried) = (values.version.as_str(), values.retried);
        let report = &watcher.report;
        let has_failed = report.error.is_some() || report.held == Some(true);
        let will_retry = report.retried.is_some_and(|known| known != retried);
        // In a shutdown, the service may stop before its watcher, and then fails `verify`.
        let is_stopped = report.stopped == Some(true);
        let state = if watcher.is_silent_after(age_ms) {
            let is_installing = report.installing.as_deref() == Some(present);
            let has_died = is_installing && !is_stopped && !will_retry;
            if has_died { ServerState::Failing } else { ServerState::Gone }
        } else if report.tried.as_deref() != Some(present)
            || (has_failed && (will_retry || is_stopped))
        {
            ServerState::Behind
        } else if has_failed {
            ServerState::Failing
        } else {
            ServerState::Current
        };
        Server { watcher, age_ms, state, present: values, held_up_by: None }
    }

    pub(super) fn is_running(&self) -> bool {
        !self.watcher.is_silent_after(self.age_ms) && self.watcher.report.stopped != Some(true)
    }

    /// The same values, set again, are another attempt.
    pub(super) fn is_present_attempt(&self, claim: Option<&String>) -> bool {
        claim.is_some_and(|it| *it == attempt(&self.present.version, self.present.retried))
            && self.watcher.report.harm_revision.is_none_or(|it| it >= self.present.written)
    }

    /// Whether no request for another try has come since that attempt.
    pub(super) fn is_since_last_retry(&self, claim: Option<&String>) -> bool {
        claim.is_some_and(|it| it.ends_with(&attempt("", self.present.retried)))
    }

    /// Whether the present values may have taken the server down.
    pub(super) fn has_died(&self) -> bool {
        self.state == ServerState::Failing && self.watcher.is_silent_after(self.age_ms)
    }

    fn is_cut_off(&self) -> bool {
        self.watcher.cut_after_ms.is_some_and(|open_ms| self.age_ms > open_ms + RECALL_MS)
    }

    /// The reason why the server is failing.
    pub fn error(&self) -> Option<&str> {
        if self.has_died() {
            return Some(
                "it went silent while it installed the values. If they are not the cause, run \
                 `tiebeam template release --retry`",
            );
        }
        self.watcher.report.error.as_deref().filter(|_| self.state == ServerState::Failing)
    }

    pub fn is_held(&self) -> bool {
        !self.watcher.is_silent_after(self.age_ms) && self.watcher.report.held == Some(true)
    }

    /// Whether its failures in a row have begun more than this time ago.
    pub fn has_failed_for(&self, time_ms: u64) -> bool {
        let failing_s = self.watcher.report.failing_s;
        failing_s.is_some_and(|it| 1000 * u64::from(it) + self.age_ms > time_ms)
    }

    /// A server that is behind counts too, or values that change often would hide its failures.
    pub fn keeps_failing(&self) -> bool {
        let report = &self.watcher.report;
        let failing_s = u64::from(report.failing_s.unwrap_or(0)) + self.age_ms / 1000;
        let has_error = self.state != ServerState::Gone && report.error.is_some();
        (self.has_died() || has_error) && failing_s > PROBLEM_AFTER_S && !self.is_held()
    }

    pub fn reads(&self, path: &ConfigPath) -> bool {
        self.watcher.paths.iter().any(|own| tiebeam_proto::path::overlap(own, path.as_str()))
    }

    /// The time since the watcher has started.
    fn run_time_ms(&self) -> u64 {
        self.age_ms.saturating_add(self.watcher.report.uptime_ms.unwrap_or(0))
    }
}

/// Keeps each watcher's newest report, and drops those of watchers that a namesake has replaced, as
/// after the restart of a container. The result has the order of [`Survey::servers`].
pub fn without_replaced(mut servers: Vec<Server>) -> Vec<Server> {
    fn key(server: &Server) -> ([&str; 3], Option<&str>) {
        (server.watcher.name(), server.watcher.report.id.as_deref())
    }
    servers.sort_unstable_by(|one, other| (key(one), one.age_ms).cmp(&(key(other), other.age_ms)));
    servers.dedup_by(|one, other| key(one) == key(other));
    let mut kept = Vec::with_capacity(servers.len());
    for namesakes in servers.chunk_by(|one, other| one.watcher.name() == other.watcher.name()) {
        let last_call_ms = namesakes.iter().map(|it| it.age_ms).min().unwrap_or(0);
        let last_start_ms = namesakes.iter().map(Server::run_time_ms).min().unwrap_or(0);
        let is_replaced = |server: &Server| {
            let has_successor = last_start_ms < server.age_ms;
            // A namesake that was already running must not hide that a value has killed this one.
            if server.has_died() || (server.is_cut_off() && has_successor) {
                return has_successor;
            }
            let report = &server.watcher.report;
            let has_ended = server.state == ServerState::Gone || report.stopped == Some(true);
            (has_ended || report.id.is_none()) && last_call_ms < server.age_ms
        };
        kept.extend(namesakes.iter().filter(|it| !is_replaced(it)).cloned());
    }
    kept
}

#[cfg(test)]
mod tests {
    use super::ServerState::{Behind, Current, Failing, Gone};
    use super::*;
    use serde_json::{Value, json};

    /// The present version is `v2`, and the last request for another try is 7.
    fn server(age_s: u64, mut report: Value) -> Server {
        (report["host"], report["template"]) = (json!("web1"), json!("shop"));
        let report = serde_json::from_value(report).unwrap();
        let watcher = Watcher { user: "shop".to_owned(), report, ..Watcher::default() };
        let present = Present {
            version: "v2".to_owned(),
            revision: 2,
            written: 2,
            retried: 7,
            ..Present::default()
        };
        Server::new(Arc::new(watcher), 1000 * age_s, Arc::new(present))
    }

    #[test]
    fn a_silent_server_fails_only_if_it_was_installing_the_present_values() {
        for (age_s, report, state, is_problem) in [
            (1, json!({"tried": "v2"}), Current, false),
            (1, json!({"tried": "v2", "retried": 0}), Current, false),
            (1, json!({"installing": "v2"}), Behind, false),
            (1, json!({"tried": "v2", "error": "x", "retried": 7}), Failing, false),
            (1, json!({"tried": "v2", "error": "x", "retried": 0}), Behind, false),
            (1, json!({"tried": "v2", "error": "x", "failing_s": 99}), Failing, true),
            (1, json!({"tried": "v2", "error": "x", "stopped": true}), Behind, false),
            (91, json!({"installing": "v2", "retried": 7}), Failing, true),
            (91, json!({"installing": "v2", "retried": 0}), Gone, false),
            (91, json!({"installing": "v2", "stopped": true}), Gone, false),
            (91, json!({"installing": "v1"}), Gone, false),
            (91, json!({"tried": "v2", "error": "x"}), Gone, false),
        ] {
            let server = server(age_s, report.clone());
            assert_eq!((server.state, server.keeps_failing()), (state, is_problem), "{report}");
            assert_eq!(server.error().is_some(), state == Failing, "{report}");
        }
    }

    #[test]
    fn a_namesake_replaces_only_a_watcher_that_has_ended() {
        let dead = json!({"id": "a", "installing": "v2"});
        for (age_s, old, uptime_s, count) in [
            (20, json!({"id": "a"}), 5, 2),
            (20, json!({"id": "b"}), 5, 1),
            (20, json!({}), 5, 1),
            (20, json!({"id": "a", "stopped": true}), 5, 1),
            (100, json!({"id": "a"}), 500, 1),
            (100, dead.clone(), 50, 1),
            (100, dead, 500, 2),
        ] {
            let new = server(1, json!({"id": "b", "tried": "v2", "uptime_ms": 1000 * uptime_s}));
            let kept = without_replaced(vec![server(age_s, old.clone()), new]);
            assert_eq!(kept.len(), count, "{old} after {age_s} s");
            assert!(kept.iter().any(|it| it.state == Current), "{old}");
        }
    }

    #[test]
    fn a_new_namesake_replaces_a_watcher_that_stays_cut_off() {
        for (cut_after_s, uptime_s, count) in
            [(Some(5), 12, 1), (Some(15), 3, 2), (Some(5), 500, 2), (None, 12, 2)]
        {
            let mut old = server(20, json!({"id": "a", "tried": "v1"}));
            Arc::make_mut(&mut old.watcher).cut_after_ms = cut_after_s.map(|it| 1000 * it);
            let new = server(1, json!({"id": "b", "tried": "v2", "uptime_ms": 1000 * uptime_s}));
            assert_eq!(without_replaced(vec![old, new]).len(), count, "{cut_after_s:?} {uptime_s}");
        }
    }
}
