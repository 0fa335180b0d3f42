//! Gives turns to the servers that render. Each node passes its watchers' news on to the master,
//! which keeps the turns in memory, and tells the node whose watcher may go.
//!
//! A lost message costs only time, because the master's survey of all reports follows.

use super::servers::{judge, survey};
use crate::engine::Engine;
use crate::engine::config_read_permission::first_denial;
use crate::engine::peer_request::{PeerRequest, Refusal, Route};
use futures_util::future::join_all;
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;
use std::time::{Duration, Instant};
use tiebeam_core::config::sections::DEFINITIONS;
use tiebeam_core::membership::RaftId;
use tiebeam_core::unconfirmed_changes::{UNCONFIRMED_MAX, UnconfirmedChange};
use tiebeam_core::{ConfigPath, State, feature_level};
use tiebeam_jobs::framework::servers::{Failure, Key, Server, Watcher};
use tiebeam_jobs::framework::turns::{Turns, count_spared, harmed_servers};
use tokio::sync::Notify;

const TIMEOUT: Duration = Duration::from_secs(2);
const TICK: Duration = Duration::from_secs(1);
/// Within this time, a watcher that has a turn of the last master has left a lost or frozen node.
const GRACE: Duration = Duration::from_secs(12);
/// The report of a lost node is kept until its watcher would count as silent anyway.
const KEPT_FOR: Duration = Duration::from_secs(100);
/// The news of many servers share a message and a decision.
const PAUSE: Duration = Duration::from_millis(10);

/// The newest report of each watcher that takes turns, or may revert a change.
static HEARD: Mutex<BTreeMap<Key, Heard>> = Mutex::new(BTreeMap::new());
static HAS_HEARD: Notify = Notify::const_new();
static FAILURES: Mutex<VecDeque<Failure>> = Mutex::new(VecDeque::new());

struct Heard {
    watcher: Arc<Watcher>,
    node: u32,
    called: Instant,
    /// When a node has last told of it.
    listed: Instant,
    /// Whether this call has been given a turn, or has ended without one.
    is_answered: bool,
}

impl Heard {
    /// A node's news and its answer to a survey can pass each other, so their times give no order.
    fn is_newer_than(&self, node: u32, watcher: &Watcher, called: Instant) -> bool {
        if self.node == node && self.watcher.call_number != watcher.call_number {
            return self.watcher.call_number > watcher.call_number;
        }
        self.called > called
    }
}

#[derive(Serialize, Deserialize)]
pub struct News {
    node: u32,
    reports: Vec<(Arc<Watcher>, u64)>,
}

impl PeerRequest for News {
    const ROUTE: Route = Route::post("server-news");
    type Response = ();

    async fn serve(self, _: &Arc<Engine>) -> Result<(), Refusal> {
        hear(self.node, &self.reports, Instant::now());
        Ok(())
    }
}

/// Each watcher with the version that it may install. The response lists those that did not wait.
#[derive(Serialize, Deserialize)]
pub struct Grants(Vec<(Key, String)>);

impl PeerRequest for Grants {
    const ROUTE: Route = Route::post("server-turns").master_only();
    type Response = Vec<Key>;

    async fn serve(self, engine: &Arc<Engine>) -> Result<Vec<Key>, Refusal> {
        let missed =
            self.0.into_iter().filter(|turn| !engine.server_reports.turn_calls.grant(turn));
        Ok(missed.map(|(key, _)| key).collect())
    }
}

/// Takes in a node's reports, whose ages count back from `at`.
pub(super) fn hear(node: u32, reports: &[(Arc<Watcher>, u64)], at: Instant) {
    let mut heard = HEARD.lock();
    for (watcher, age_ms) in reports {
        let called = at.checked_sub(Duration::from_millis(*age_ms)).unwrap_or(at);
        let key = watcher.key();
        let is_concerned = watcher.report.batch.is_some() || watcher.report.broke.is_some();
        match heard.get_mut(&key) {
            // The same call again, which may have been cut since.
            Some(old) if old.node == node && old.watcher.report == watcher.report => {
                (old.watcher, old.listed) = (watcher.clone(), at);
                old.is_answered &= called < old.called + TIMEOUT;
                old.called = old.called.max(called);
            }
            Some(old) if old.is_newer_than(node, watcher, called) => {}
            _ if is_concerned => {
                let watcher = watcher.clone();
                heard.insert(key, Heard { watcher, node, called, listed: at, is_answered: false });
            }
            _ => drop(heard.remove(&key)),
        }
    }
    HAS_HEARD.notify_one();
}

pub(super) async fn run_news(engine: Arc<Engine>) {
    let reports = &engine.server_reports;
    while engine.stop.run_until_cancelled(reports.has_news.notified()).await.is_some() {
        let reports = reports.take_news().into_iter().map(|watcher| (watcher, 0)).collect();
        let master = engine.role.borrow().leader.map(|leader| RaftId(leader).node());
        let is_known = engine.applied.state().feature_level >= feature_level::SERVER_TURNS;
        if let Some(master) = master.filter(|_| is_known) {
            let news = News { node: engine.identity.node_id, reports };
            let _ = engine.request(master, news, TIMEOUT).await;
        }
        tokio::time::sleep(PAUSE).await;
    }
}

/// A report is only a claim. So it reverts no change of which its user may not know, and brings
/// back no secret, which may have been replaced because it had leaked.
fn is_reverted_by(engine: &Engine, state: &State, change: &UnconfirmedChange, by: &Server) -> bool {
    let paths = change.paths.iter().map(|it| ConfigPath::from_unchecked(&it.path));
    let paths = Vec::from_iter(paths.filter(|at| at.section() != DEFINITIONS));
    let has_worked = || {
        let record = engine.job_record(&change.job).ok().flatten();
        record.is_some_and(|(it, _)| it.result.result_revision <= by.watcher.report.good_revision)
    };
    paths.iter().any(|path| by.reads(path))
        && !change.old_values_contain_secrets()
        && first_denial(engine, state, &by.watcher.user, &paths, false).is_none()
        && !has_worked()
}

/// Notes the waiting changes with which a server has failed, and returns the latest such failures.
pub(super) fn note_failures(engine: &Engine, state: &State, servers: &[Server]) -> Vec<Failure> {
    let culprits = if state.unconfirmed.is_empty() { Vec::new() } else { harmed_servers(servers) };
    for change in state.unconfirmed.values().filter(|it| failure_of(&it.job).is_none()) {
        if let Some(server) = culprits.iter().find(|it| is_reverted_by(engine, state, change, it)) {
            let (job, spared) = (change.job.clone(), count_spared(servers, server));
            let mut failures = FAILURES.lock();
            failures.push_front(Failure { job, server: (*server).clone(), spared });
            failures.truncate(UNCONFIRMED_MAX);
        }
    }
    FAILURES.lock().iter().cloned().collect()
}

pub(crate) fn failure_of(job: &str) -> Option<Failure> {
    FAILURES.lock().iter().find(|it| *it.job == *job).cloned()
}

/// Returns the turns to send, by node.
fn decide(engine: &Engine, turns: &mut Turns) -> BTreeMap<u32, Grants> {
    let state = engine.applied.state();
    let mut heard = HEARD.lock();
    heard.retain(|_, it| it.listed.elapsed() < KEPT_FOR);
    let age_ms = |it: &Heard| it.called.elapsed().as_millis() as u64;
    let reports = Vec::from_iter(heard.values().map(|it| (it.watcher.clone(), age_ms(it))));
    let servers = judge(engine, &state, &reports);
    let may_ask = |server: &Server| {
        heard
            .get(&server.watcher.key())
            .is_some_and(|it| !it.is_answered && engine.is_online(it.node))
    };
    let mut grants = BTreeMap::new();
    for server in turns.grant(&servers, may_ask) {
        let key = server.watcher.key();
        if let Some(call) = heard.get_mut(&key) {
            call.is_answered = true;
            let Grants(own) = grants.entry(call.node).or_insert(Grants(Vec::new()));
            own.push((key, server.present.version.clone()));
        }
    }
    drop(heard);
    note_failures(engine, &state, &servers);
    grants
}

/// Waits until all turns of an earlier master are known.
async fn hear_of_older_turns(engine: &Arc<Engine>, term: u64) {
    if term > 1 {
        tokio::time::sleep(GRACE).await;
    }
    while survey(engine).await.silent_nodes.iter().any(|node| engine.is_online(*node)) {
        tokio::time::sleep(TICK).await;
    }
}

fn send_again(keys: &[Key]) {
    let mut heard = HEARD.lock();
    for key in keys {
        heard.get_mut(key).into_iter().for_each(|call| call.is_answered = false);
    }
}

async fn give_turns(engine: &Arc<Engine>, term: u64) {
    hear_of_older_turns(engine, term).await;
    let mut turns = Turns::default();
    loop {
        HAS_HEARD.notified().await;
        let began = Instant::now();
        let grants = decide(engine, &mut turns);
        // The decisions of a large fleet take a fifth of one core at most.
        let pause = tokio::time::sleep(PAUSE.max(4 * began.elapsed()));
        let sent = grants.into_iter().map(|(node, grants)| async move {
            let keys = Vec::from_iter(grants.0.iter().map(|(key, _)| key.clone()));
            engine.request(node, grants, TIMEOUT).await.map_err(|_| keys)
        });
        for answer in join_all(sent).await {
            match &answer {
                Ok(missed) => missed.iter().for_each(|key| turns.withdraw(key)),
                // Such a turn may have arrived, so it stays, and is sent again.
                Err(unsure) => send_again(unsure),
            }
            if !answer.is_ok_and(|missed| missed.is_empty()) {
                HAS_HEARD.notify_one();
            }
        }
        pause.await;
    }
}

pub(super) async fn run_turns(engine: Arc<Engine>) {
    let mut role = engine.role.clone();
    while engine.wait_for_next_poll(TICK / 4).await {
        let term = role.borrow().term;
        if engine.is_master() && engine.applied.state().feature_level >= feature_level::SERVER_TURNS
        {
            tokio::select! {
                biased;
                () = engine.stop.cancelled() => {}
                _ = role.wait_for(|role| !role.leads || role.term != term) => {}
                () = give_turns(&engine, term) => {}
            }
        }
        HEARD.lock().clear();
    }
}
