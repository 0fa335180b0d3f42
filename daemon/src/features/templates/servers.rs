//! Collects the watchers' reports from all nodes, for `template_servers`, problems and metrics.

use super::turns;
use crate::engine::Engine;
use crate::engine::gauges::Gauges;
use crate::engine::peer_request::{PeerRequest, Refusal, Route};
use crate::engine::value_digests::Form;
use futures_util::future::join_all;
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, Instant};
use tiebeam_core::templates::{last_release, last_retry};
use tiebeam_core::{ConfigPath, State, feature_level};
use tiebeam_history::timeline::Problem;
use tiebeam_jobs::framework::servers::{self, Present, Server, ServerState, Survey, Watcher};
use tiebeam_jobs::framework::turns::{culprits, mark_held_up};
use tiebeam_proto::limits::VALUES_BYTES_MAX;
use tiebeam_proto::rollout::values_version;

const INTERVAL: Duration = Duration::from_secs(5);
const TIMEOUT: Duration = Duration::from_secs(2);
/// A watcher notices a frozen node within 30 s, and pauses for up to 10 s before it calls another.
const COMEBACK_S: u64 = 45;
/// By then, a watcher whose node has died or restarted has called again.
const RECONNECT_S: u64 = 12;
/// Any user can report any number of templates.
const PROBLEMS_MAX: usize = 20;

/// The master's last survey.
static LAST: Mutex<Option<Arc<Survey>>> = Mutex::new(None);
static OFFLINE_SINCE: Mutex<BTreeMap<u32, Instant>> = Mutex::new(BTreeMap::new());

#[derive(Serialize, Deserialize)]
pub struct ReportsRequest;

#[derive(Serialize, Deserialize)]
pub struct Reports {
    uptime_s: u64,
    reports: Vec<(Arc<Watcher>, u64)>,
}

impl PeerRequest for ReportsRequest {
    const ROUTE: Route = Route::get("server-reports");
    type Response = Reports;

    async fn serve(self, engine: &Arc<Engine>) -> Result<Reports, Refusal> {
        let own = &engine.server_reports;
        Ok(Reports { uptime_s: own.since.elapsed().as_secs(), reports: own.list() })
    }
}

fn present_values(engine: &Engine, state: &State, paths: &[String]) -> Present {
    let (mut digests, mut revisions, mut written) = (Vec::new(), BTreeMap::new(), 0);
    for path in paths.iter().map(|path| ConfigPath::from_unchecked(path)) {
        // No server can read so much, so none has its present version.
        let node = state.config.get(&path).filter(|it| it.size_bytes() <= VALUES_BYTES_MAX);
        digests.push(
            match node.and_then(|_| engine.value_digests.shared(state, &path, Form::Exact)) {
                Some(shared) => shared.digest.clone(),
                None => Form::Exact.encode(node.map(|it| it.to_redacted_value()).as_ref()).digest,
            },
        );
        revisions.insert(path.to_string(), state.config.revision_at_or_above(&path));
        written = written.max(state.config.revision_at(&path).unwrap_or(0));
    }
    let retried = last_retry(state, paths.iter().map(String::as_str)).unwrap_or(0);
    let version = values_version(digests.iter(), last_release(state));
    let revision = revisions.values().copied().max().unwrap_or(0);
    Present { version, revision, revisions, written, retried }
}

/// Compares the reports with the present values.
pub(super) fn judge(
    engine: &Engine,
    state: &State,
    reports: &[(Arc<Watcher>, u64)],
) -> Vec<Server> {
    let mut known = BTreeMap::new();
    let all = reports.iter().map(|(watcher, age_ms)| {
        let read = || Arc::new(present_values(engine, state, &watcher.paths));
        let present = known.entry(&watcher.paths).or_insert_with(read);
        Server::new(watcher.clone(), *age_ms, Arc::clone(present))
    });
    let mut servers = servers::without_replaced(all.collect());
    mark_held_up(&mut servers);
    servers
}

pub(crate) async fn survey(engine: &Arc<Engine>) -> Arc<Survey> {
    let nodes = Vec::from_iter(engine.applied.state().members.keys().copied());
    let asked = nodes.iter().map(|node| engine.request_if_online(*node, ReportsRequest, TIMEOUT));
    let asked_at = Instant::now();
    let answers = join_all(asked).await;
    let mut survey = Survey::default();
    let mut reports = Vec::new();
    OFFLINE_SINCE.lock().retain(|node, _| !engine.is_online(*node));
    for (node, answer) in nodes.into_iter().zip(answers) {
        let settled_s = match &answer {
            Some(answer) => answer.uptime_s,
            // The watchers of a node that is online have no reason to leave it.
            None if engine.is_online(node) => 0,
            None => {
                OFFLINE_SINCE.lock().entry(node).or_insert_with(Instant::now).elapsed().as_secs()
            }
        };
        survey.unknown_for_s = survey.unknown_for_s.max(COMEBACK_S.saturating_sub(settled_s));
        // The first master of a cluster has had no watchers that could come back.
        let has_had_watchers = answer.is_none() || engine.role.borrow().term > 1;
        survey.may_reconnect |= settled_s < RECONNECT_S && has_had_watchers;
        survey.silent_nodes.extend(answer.is_none().then_some(node));
        let own = answer.map(|answer| answer.reports).unwrap_or_default();
        turns::hear(node, &own, asked_at);
        reports.extend(own);
    }
    let state = engine.applied.state();
    survey.servers = judge(engine, &state, &reports);
    survey.failures = turns::note_failures(engine, &state, &survey.servers);
    LAST.lock().insert(Arc::new(survey)).clone()
}

pub(super) async fn run_surveys(engine: Arc<Engine>) {
    while engine.wait_for_next_poll(INTERVAL).await {
        if engine.is_master()
            && engine.applied.state().feature_level >= feature_level::SERVER_REPORTS
        {
            engine.stop.run_until_cancelled(survey(&engine)).await;
        } else {
            *LAST.lock() = None;
            OFFLINE_SINCE.lock().clear();
        }
    }
}

fn by_template(survey: &Survey) -> impl Iterator<Item = &[Server]> {
    survey
        .servers
        .chunk_by(|one, other| one.watcher.report.template == other.watcher.report.template)
}

fn count_servers(count: usize) -> String {
    format!("{count} server{}", if count == 1 { "" } else { "s" })
}

fn held_up_problem(servers: &[Server]) -> Option<Problem> {
    let count = servers.iter().filter(|it| it.held_up_by.is_some()).count();
    // A server that was killed or is gone has no failure whose age could be told.
    let is_lasting = |it: &&Server| it.keeps_failing() || it.state != ServerState::Failing;
    let culprit = &culprits(servers).into_iter().find(is_lasting).filter(|_| count > 0)?.watcher;
    let text = |template: &str, host: &str| {
        format!(
            "a change of {template} is held up on {}, because {host} has failed with it: see \
             `tiebeam template servers`. Undo or correct the change. If it is right, run `tiebeam \
             template release --retry`",
            count_servers(count)
        )
    };
    let named = text(&format!("the template {}", culprit.report.template), &culprit.report.host);
    Some(Problem::new("servers_held_up", text("a template", "one")).for_administrators(named))
}

pub(super) fn problems() -> Vec<Problem> {
    let survey = LAST.lock().clone().unwrap_or_default();
    let failing = by_template(&survey).filter_map(|servers| {
        if let Some(problem) = held_up_problem(servers) {
            return Some(problem);
        }
        let count = servers.iter().filter(|it| it.keeps_failing()).count();
        let text = |template: &str| {
            let servers = count_servers(count);
            format!(
                "{template} fails on {servers}: see `tiebeam template servers`. If the values are \
                 right, remove the cause and run `tiebeam template release --retry`"
            )
        };
        let named = format!("the template {}", servers[0].watcher.report.template);
        (count > 0)
            .then(|| Problem::new("servers", text("a template")).for_administrators(text(&named)))
    });
    let mut problems = Vec::from_iter(failing.take(PROBLEMS_MAX));
    if let count @ 1.. = survey.servers.iter().filter(|it| it.is_held()).count() {
        let text = format!(
            "the files of {} are held after a restore. Set the values that have changed since the \
             backup, and then run `tiebeam template release`",
            count_servers(count)
        );
        problems.push(Problem::new("servers_held", text));
    }
    problems
}

/// The labels have no template's name, because the group `monitor` may not list templates.
pub(super) fn metrics(gauges: &mut Gauges) {
    let survey = LAST.lock().clone().unwrap_or_default();
    let count = |servers: &[Server], state| servers.iter().filter(|it| it.state == state).count();
    for state in ServerState::ALL {
        let help = "Servers that run tiebeam render, as the master knows them";
        let labels = [("state", state.name())];
        gauges.set("template_servers", help, &labels, count(&survey.servers, state) as u64);
    }
    let deserted = by_template(&survey).filter(|all| 2 * count(all, ServerState::Gone) > all.len());
    let help = "Templates of which over half of the servers are gone";
    gauges.count("templates_mostly_gone", help, deserted.count());
}
