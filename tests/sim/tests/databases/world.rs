//! The simulated nodes, master and clients, and the invariants that are checked after each tick.

use super::postgres_model::{ModelServer, Wal, WalRecord, WalSender, extends};
use super::weakened_rules::WeakenedRule;
use serde_json::json;
use std::collections::{BTreeMap, BTreeSet};
use tiebeam_core::config::path::path;
use tiebeam_core::database_failover::{
    DatabaseFailoverState, DatabaseFailoverStep, DatabaseFailoverStepProposal,
    FailoverElectionQuorum,
};
use tiebeam_core::{ApplyResult, Body, State, feature_level, fixture};
use tiebeam_databases::agent_protocol::{
    ObservedPostgresInstance, ObservedPostgresInstances, PostgresInstanceSpec,
    PostgresInstanceStatus,
};
use tiebeam_databases::agent_rules::observations_and_actions::{
    ConnectedStandby, PostgresReplicationSettings, PrimaryReadinessCheckResult,
    RequestedPostgresCheckpoint,
};
use tiebeam_databases::agent_rules::{PostgresAgentDurableState, PostgresAgentStateMachine};
use tiebeam_databases::config::{self, DatabaseConfig, ResolvedDatabase};
use tiebeam_databases::failover_controller::DatabaseFailoverController;
use tiebeam_replica::io_traits::memory_disk::SeededRng;

pub const NODES: [u32; 3] = [0, 1, 2];
pub const LOST: &str = "the primary lacks an acknowledged commit";
const TICK_MS: u64 = 100;

/// An agent's process.
#[derive(Default)]
pub struct ModelAgent {
    pub rules: PostgresAgentStateMachine,
    pub spec: PostgresInstanceSpec,
    pub spec_received_ms: u64,
    pub checkpoint: Option<RequestedPostgresCheckpoint>,
    pub ready_primary: Option<PrimaryReadinessCheckResult>,
    /// A rewind or rebuild under way: the copy, its spec, and when it is complete.
    pub copy: Option<(Wal, PostgresInstanceSpec, u64)>,
    pub status: Option<PostgresInstanceStatus>,
}

#[derive(Default)]
pub struct ModelNode {
    pub raft_id: u64,
    /// The times until which the daemon is down, the whole node is paused, and replay is slow.
    pub daemon_down_until: u64,
    pub paused_until: u64,
    pub slow_until: u64,
    /// The number of log entries that the node has applied. `None` until it has caught up.
    pub applied: Option<usize>,
    pub agent: Option<ModelAgent>,
    pub metadata: PostgresAgentDurableState,
    pub wal: Option<Wal>,
    /// The jobs whose empty data directories wait to be moved into place.
    pub seeds: BTreeSet<String>,
    pub was_primary: bool,
    pub written: PostgresReplicationSettings,
    pub server: Option<ModelServer>,
}

pub struct DatabaseWorld {
    pub dice: SeededRng,
    pub weakened: Option<WeakenedRule>,
    pub now_ms: u64,
    pub state: State,
    /// The database after each log entry.
    pub log: Vec<ResolvedDatabase>,
    /// Steps on their way into the log, each with its epoch and the time of its arrival.
    pub proposals: Vec<(u32, DatabaseFailoverStep, u64)>,
    pub nodes: [ModelNode; 3],
    /// The time until which packets from one node to another are dropped.
    pub cut_until: [[u64; 3]; 3],
    pub master: Option<u32>,
    pub controller: DatabaseFailoverController,
    /// The master's last status of each node, and when it arrived.
    pub collected: BTreeMap<u32, (Option<PostgresInstanceStatus>, u64)>,
    /// The position and record of each acknowledged commit.
    acknowledged: Vec<(usize, WalRecord)>,
    /// The base whose commits count. `force` gives up those of the base before it.
    live_base: u64,
    pub next_id: u64,
    pub counts: BTreeMap<&'static str, u64>,
    pub trace: Vec<String>,
}

impl DatabaseWorld {
    pub fn new(seed: u64, weakened: Option<WeakenedRule>) -> DatabaseWorld {
        let mut state = fixture::single_node_state();
        state.feature_level = feature_level::DATABASE_CHANGES;
        let mut world = DatabaseWorld {
            dice: SeededRng::new(seed),
            weakened,
            now_ms: 0,
            state,
            log: Vec::new(),
            proposals: Vec::new(),
            nodes: NODES.map(|_| ModelNode { raft_id: 1, ..ModelNode::default() }),
            cut_until: Default::default(),
            master: None,
            controller: DatabaseFailoverController::default(),
            collected: BTreeMap::new(),
            acknowledged: Vec::new(),
            live_base: 0,
            next_id: 1,
            counts: BTreeMap::new(),
            trace: Vec::new(),
        };
        let volume = json!({"id": 0, "disk": "d", "size": "1 GiB", "nodes": NODES,
            "redundancy": 2, "owner": [0, 0]});
        let tree = world.state.config.set(&path(&["volumes", "v"]), &volume, 1);
        world.state.config = tree.expect("a volume");
        let strict = world.dice.one_in(4);
        let (active, reserve) = NODES.split_at(if world.dice.one_in(4) { 2 } else { 3 });
        let config = DatabaseConfig {
            running: true,
            strict,
            active: active.to_vec(),
            reserve: reserve.to_vec(),
            ..DatabaseConfig::default()
        };
        world.set_config(&DatabaseConfig { id: "id".into(), volume: "v".into(), ..config });
        world.nodes[0].seeds.insert("1.1".into());
        world.apply(0, DatabaseFailoverStep::Seeded { node: 0, timeline: 1, job: "1.1".into() });
        if strict {
            world.count("strict");
        }
        world
    }

    pub fn count(&mut self, name: &'static str) {
        *self.counts.entry(name).or_default() += 1;
    }

    pub fn note(&mut self, text: String) {
        self.trace.push(format!("{:6} {text}", self.now_ms));
    }

    pub fn database(&self) -> &ResolvedDatabase {
        self.log.last().expect("the log has an entry")
    }

    pub fn failover(&self) -> &DatabaseFailoverState {
        &self.state.databases["id"]
    }

    pub fn append_to_log(&mut self) {
        self.log.extend(config::databases(&self.state).into_values());
    }

    pub fn set_config(&mut self, config: &DatabaseConfig) {
        self.state.revision += 1;
        let at = path(&["databases", "db"]);
        let tree = self.state.config.set(&at, &json!(config), self.state.revision);
        self.state.config = tree.expect("a database");
        self.append_to_log();
    }

    pub fn apply(&mut self, epoch: u32, step: DatabaseFailoverStep) {
        let before = self.state.databases.get("id").cloned().unwrap_or_default();
        let proposal = DatabaseFailoverStepProposal {
            name: "db".into(),
            id: "id".into(),
            epoch,
            step: step.clone(),
        };
        let (result, _) = fixture::apply_next_entry(&mut self.state, Body::Database(proposal));
        if result != ApplyResult::Done {
            return;
        }
        if let Some(rule) = self.weakened {
            rule.change_state(&step, &before, &mut self.state.databases["id"]);
        }
        self.note(format!("epoch {epoch}: {step:?}"));
        self.append_to_log();
        if matches!(step, DatabaseFailoverStep::Seeded { .. }) {
            self.acknowledged.clear();
            self.live_base = self.failover().base;
        }
        if !matches!(step, DatabaseFailoverStep::Elected { .. }) {
            return;
        }
        let (name, keepers) = match before.needs {
            FailoverElectionQuorum::Usual => return self.count("elected"),
            FailoverElectionQuorum::All => ("elected by all", NODES.to_vec()),
            FailoverElectionQuorum::Any => ("forced", vec![self.failover().last]),
        };
        // `force` keeps what the winner has, and a full election what any instance has.
        let mut acknowledged = std::mem::take(&mut self.acknowledged);
        let keeps = |node: u32, commit: &(usize, WalRecord)| {
            let is_used =
                node == self.failover().last || !self.nodes[node as usize].metadata.is_diverged;
            is_used && self.has(node, commit)
        };
        acknowledged.retain(|commit| keepers.iter().any(|node| keeps(*node, commit)));
        self.acknowledged = acknowledged;
        self.live_base = self.failover().base;
        self.count(name);
    }

    fn has(&self, node: u32, (at, record): &(usize, WalRecord)) -> bool {
        let node = &self.nodes[node as usize];
        let wal = node.wal.as_ref().filter(|_| !node.metadata.is_incomplete);
        wal.is_some_and(|wal| wal.get(*at) == Some(record))
    }

    fn is_awake(&self, node: u32) -> bool {
        self.nodes[node as usize].paused_until <= self.now_ms
    }

    pub fn are_connected(&self, one: u32, other: u32) -> bool {
        let is_open =
            |from: u32, to: u32| self.cut_until[from as usize][to as usize] <= self.now_ms;
        is_open(one, other) && is_open(other, one) && self.is_awake(one) && self.is_awake(other)
    }

    fn can_talk(&self, one: u32, other: u32) -> bool {
        let is_up = |node: u32| self.nodes[node as usize].daemon_down_until <= self.now_ms;
        is_up(one) && is_up(other) && self.are_connected(one, other)
    }

    pub fn tick(&mut self) -> Result<(), String> {
        self.now_ms += TICK_MS;
        let entries = self.log.len();
        self.run_master();
        for node in NODES {
            if self.is_awake(node) {
                self.run_daemon(node);
                self.run_server(node)?;
                self.run_agent(node);
            }
        }
        // The newest commit is checked at each tick, and all of them after each log entry.
        let from = if self.log.len() > entries { 0 } else { self.acknowledged.len().max(1) - 1 };
        self.acknowledged[from..].iter().try_for_each(|commit| self.check_invariants(commit))
    }

    fn check_invariants(&self, commit: &(usize, WalRecord)) -> Result<(), String> {
        let state = self.failover();
        if state.held || state.needs != FailoverElectionQuorum::Usual {
            return Ok(());
        }
        // An instance without current data is no witness, because it never reports.
        let lacks = |id: &u32| {
            let node = &self.nodes[*id as usize];
            let is_witness = node.wal.is_some() && !node.metadata.is_incomplete;
            is_witness && !self.has(*id, commit)
        };
        let server = self.nodes[state.last as usize].server.as_ref();
        if lacks(&state.last) && state.writable && server.is_some_and(|own| own.is_primary) {
            return Err(format!("{LOST}: {commit:?}"));
        }
        if self.weakened.is_none() && lacks(&state.last) {
            return Err(format!("invariant A: last lacks {commit:?}"));
        }
        if self.weakened.is_none() && !state.quorum.is_empty() && state.quorum.iter().all(lacks) {
            return Err(format!("invariant B: no member of quorum has {commit:?}"));
        }
        Ok(())
    }

    pub fn observed_instances(&self) -> ObservedPostgresInstances {
        let observe = |node| {
            let (mut status, at) = self.collected.get(&node).cloned().unwrap_or_default();
            if let (Some(rule), Some(status)) = (self.weakened, &mut status) {
                rule.falsify_status(self.failover(), status);
            }
            let is_offline = self.now_ms - at > 1000;
            (node, ObservedPostgresInstance { is_offline, status: status.filter(|_| !is_offline) })
        };
        self.database().instance_nodes().into_iter().map(observe).collect()
    }

    fn run_master(&mut self) {
        let has_majority = |id: &u32| NODES.iter().filter(|n| self.can_talk(*id, **n)).count() > 1;
        if !self.master.as_ref().is_some_and(has_majority) {
            let first = (self.now_ms / TICK_MS % 3) as usize;
            self.master = NODES.iter().cycle().skip(first).take(3).copied().find(has_majority);
            self.controller = DatabaseFailoverController::default();
            self.collected = NODES.map(|node| (node, (None, self.now_ms))).into();
        }
        let Some(master) = self.master else { return };
        // A proposal of an earlier master may arrive long after it was decided.
        let now_ms = self.now_ms;
        let arrived = Vec::from_iter(self.proposals.extract_if(.., |(.., at)| *at <= now_ms));
        arrived.into_iter().for_each(|(epoch, step, _)| self.apply(epoch, step));
        for id in NODES {
            if self.can_talk(master, id) && !self.dice.one_in(3) {
                let agent = self.nodes[id as usize].agent.as_ref();
                let is_own = self.nodes[id as usize].applied.is_some();
                let status = agent.and_then(|agent| agent.status.clone()).filter(|_| is_own);
                self.collected.insert(id, (status, now_ms));
            }
        }
        let instances = self.observed_instances();
        let database = self.log.last().expect("the log has an entry");
        if let Some(step) =
            self.controller.next_step(database, &instances, now_ms, &|n| n.to_string())
        {
            let delay_ms = if self.dice.one_in(10) { self.dice.random_below(8000) } else { 0 };
            self.proposals.push((self.failover().epoch, step, now_ms + delay_ms));
        }
    }

    fn run_daemon(&mut self, id: u32) {
        let has_master = self.master.is_some_and(|master| self.can_talk(master, id));
        let node = &mut self.nodes[id as usize];
        if node.daemon_down_until > self.now_ms {
            node.applied = None;
            return;
        }
        let is_new_daemon = node.applied.is_none();
        if has_master && !self.dice.one_in(3) {
            node.applied =
                Some(node.applied.map_or(self.log.len(), |at| self.log.len().min(at + 1)));
        }
        let Some(applied) = node.applied else { return };
        let database = &self.log[applied - 1];
        let Some(spec) = PostgresInstanceSpec::for_node(database, id, node.raft_id, has_master)
        else {
            return;
        };
        if is_new_daemon || node.agent.is_none() {
            let rules = PostgresAgentStateMachine::new(node.metadata.clone());
            node.agent = Some(ModelAgent { rules, ..ModelAgent::default() });
        }
        let agent = node.agent.as_mut().expect("an agent");
        agent.spec = spec;
        agent.spec_received_ms = self.now_ms;
    }

    fn run_server(&mut self, id: u32) -> Result<(), String> {
        let node = &mut self.nodes[id as usize];
        let (Some(server), Some(wal)) = (&mut node.server, &mut node.wal) else { return Ok(()) };
        let is_slow = node.slow_until > self.now_ms;
        server.accepts_connections |= self.dice.one_in(2);
        if !self.dice.one_in(3) {
            server.loaded = node.written.clone();
        }
        if self.dice.one_in(30) {
            server.run_checkpointer();
        }
        server.senders.retain(|_, sender| self.now_ms - sender.heard_ms < 5000);
        if !server.is_primary {
            let speed = if is_slow { u64::from(self.dice.one_in(8)) } else { 20 };
            let speed = if server.is_replay_blocked { 0 } else { speed };
            server.replayed = wal.len().min(server.replayed + speed as usize);
            return self.run_receiver(id, is_slow);
        }
        // Clients write even to a read-only server, as any session may.
        if self.dice.one_in(2) {
            let timeline = wal[wal.len() - 1].timeline;
            server.waiting.push(wal.len());
            wal.push(WalRecord { timeline, id: self.next_id });
            self.next_id += 1;
        }
        for at in server.release_commits().into_iter().filter(|_| server.base == self.live_base) {
            self.acknowledged.push((at, wal[at]));
            *self.counts.entry("commit").or_default() += 1;
        }
        Ok(())
    }

    fn run_receiver(&mut self, id: u32, is_slow: bool) -> Result<(), String> {
        let now_ms = self.now_ms;
        let server = self.nodes[id as usize].server.as_mut().expect("a server");
        let is_outdated = server.receiver.map(|(to, _)| to) != server.loaded.upstream;
        let has_timed_out = server.receiver.is_some_and(|(_, heard)| now_ms - heard > 3000);
        if has_timed_out || is_outdated && (server.receiver.is_none() || self.dice.one_in(2)) {
            server.receiver = server.loaded.upstream.map(|to| (to, now_ms));
            server.is_streaming = false;
        }
        let Some((upstream, _)) = server.receiver else { return Ok(()) };
        if !self.are_connected(id, upstream.node) || self.dice.one_in(4) {
            return Ok(());
        }
        let indexes = [id as usize, upstream.node as usize];
        let [own, source] = self.nodes.get_disjoint_mut(indexes).expect("two nodes");
        let (Some(server), Some(wal)) = (&mut own.server, &mut own.wal) else { return Ok(()) };
        let (Some(sender), Some(source_wal)) = (&mut source.server, &source.wal) else {
            server.is_streaming = false;
            return Ok(());
        };
        server.receiver = Some((upstream, now_ms));
        server.is_streaming = extends(source_wal, wal);
        if server.is_streaming {
            let count = if is_slow { usize::from(self.dice.one_in(3)) } else { 20 };
            wal.extend(source_wal[wal.len()..].iter().take(count));
        }
        // A diverged standby reports its own position, too.
        let standby = ConnectedStandby {
            node: id,
            epoch: upstream.uses_epoch_name.then_some(upstream.epoch),
            is_streaming: server.is_streaming,
            is_synchronous: false,
            flushed_lsn: wal.len() as u64,
        };
        sender.senders.insert(id, WalSender { standby, heard_ms: now_ms });
        let has_left = own.metadata.reported.0 > upstream.epoch && own.metadata.base == sender.base;
        if self.weakened.is_none() && has_left && sender.is_synchronous(&standby) {
            return Err(format!("invariant C: {id} confirms to the primary of {}", upstream.epoch));
        }
        Ok(())
    }

    /// The nodes whose data directories are complete.
    pub fn nodes_with_data(&self) -> BTreeSet<u32> {
        let has_data = |id: &u32| {
            let node = &self.nodes[*id as usize];
            node.wal.is_some() && !node.metadata.is_incomplete
        };
        NODES.into_iter().filter(has_data).collect()
    }
}
