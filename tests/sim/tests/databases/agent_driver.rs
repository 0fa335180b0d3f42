//! Runs the agent's rules against the model of PostgreSQL, as `tiebeamd postgres` does in reality.

use super::postgres_model::{ModelServer, Wal, WalRecord};
use super::world::{DatabaseWorld, ModelAgent};
use tiebeam_databases::agent_protocol::PostgresInstanceSpec;
use tiebeam_databases::agent_rules::observations_and_actions::{
    PostgresAgentAction, PostgresAgentObservation, PostgresServerState,
    PrimaryReadinessCheckResult, RequestedPostgresCheckpoint,
};

impl DatabaseWorld {
    /// The WAL of the epoch's primary, if a standby can reach it and copy from it.
    fn ready_primary_wal(&self, id: u32, spec: &PostgresInstanceSpec) -> Option<&Wal> {
        let primary = spec.failover.primary.filter(|primary| self.are_connected(id, *primary))?;
        let node = &self.nodes[primary as usize];
        node.server.as_ref().filter(|server| server.is_primary)?;
        node.wal.as_ref().filter(|wal| wal[wal.len() - 1].timeline == spec.failover.epoch)
    }

    pub fn run_agent(&mut self, id: u32) {
        let Some(mut agent) = self.nodes[id as usize].agent.take() else { return };
        let node = &mut self.nodes[id as usize];
        if let Some((wal, spec, _)) = agent.copy.take_if(|(.., until)| *until <= self.now_ms) {
            node.wal = Some(wal);
            node.was_primary = false;
            agent.rules.record_resync_finished(&spec);
            node.metadata = agent.rules.metadata.clone();
        }
        if agent.copy.is_none() && !self.dice.one_in(4) {
            let seen = self.observe(id, &mut agent);
            let action = agent.rules.next_action(&agent.spec, &seen);
            self.nodes[id as usize].metadata = agent.rules.metadata.clone();
            agent.status = Some(agent.rules.status(&agent.spec, &seen));
            if agent.rules.needs_primary_check
                && let Some(wal) = self.ready_primary_wal(id, &agent.spec)
            {
                let epoch = agent.spec.failover.epoch;
                let flushed_lsn = wal.len() as u64;
                let first = |wal: &Wal| wal.iter().position(|record| record.timeline == epoch);
                let own = self.nodes[id as usize].wal.as_ref().and_then(first);
                agent.ready_primary = Some(PrimaryReadinessCheckResult {
                    epoch,
                    flushed_lsn,
                    checked_ms: self.now_ms,
                    has_same_history: own.map(|fork| Some(fork) == first(wal)),
                });
            }
            action.into_iter().for_each(|action| self.perform(id, &mut agent, action));
        }
        self.nodes[id as usize].agent = Some(agent);
    }

    fn observe(&mut self, id: u32, agent: &mut ModelAgent) -> PostgresAgentObservation {
        let node = &mut self.nodes[id as usize];
        match (&mut agent.checkpoint, &mut node.server) {
            (Some(checkpoint), Some(server)) if !checkpoint.is_done && self.dice.one_in(3) => {
                server.run_checkpointer();
                checkpoint.is_done = true;
            }
            (checkpoint, None) => *checkpoint = None,
            _ => {}
        }
        let server = match (&node.server, &node.wal) {
            (Some(server), Some(wal)) if server.accepts_connections => {
                PostgresServerState::Available(server.poll(wal, &node.written))
            }
            (Some(_), _) => PostgresServerState::Unavailable { progress: 0 },
            (None, _) => PostgresServerState::Stopped,
        };
        let mut seen = PostgresAgentObservation {
            now_ms: self.now_ms,
            spec_received_ms: agent.spec_received_ms,
            has_data_directory: node.wal.is_some(),
            has_seed_directory: node.seeds.contains(&agent.spec.failover.seed),
            server,
            has_raised_limits: node.server.as_ref().is_some_and(|own| own.has_raised_limits),
            settings: node.written.clone(),
            checkpoint: agent.checkpoint,
            ready_primary: agent.ready_primary,
            ..PostgresAgentObservation::default()
        };
        self.weakened.into_iter().for_each(|rule| rule.falsify_observation(&agent.spec, &mut seen));
        seen
    }

    fn perform(&mut self, id: u32, agent: &mut ModelAgent, action: PostgresAgentAction) {
        self.note(format!("node {id} in epoch {}: {action:?}", agent.spec.failover.epoch));
        let node = &mut self.nodes[id as usize];
        match action {
            PostgresAgentAction::InstallSeed => {
                node.wal = Some(vec![WalRecord { timeline: 1, id: self.next_id }]);
                node.seeds.remove(&agent.spec.failover.seed);
                node.was_primary = false;
                self.next_id += 1;
            }
            PostgresAgentAction::Start(_) if !agent.rules.admit_data(!node.was_primary, None) => {
                node.metadata = agent.rules.metadata.clone();
            }
            PostgresAgentAction::Start(settings) => {
                // The crash recovery of a former primary adds a checkpoint to its own timeline.
                let wal = node.wal.as_mut().expect("data to start on");
                if std::mem::take(&mut node.was_primary) {
                    wal.push(WalRecord { timeline: wal[wal.len() - 1].timeline, id: self.next_id });
                    self.next_id += 1;
                }
                let unreplayed = self.dice.random_below(30) as usize;
                node.server = Some(ModelServer {
                    replayed: wal.len().saturating_sub(unreplayed).max(1),
                    has_raised_limits: self.dice.one_in(5),
                    ..ModelServer::started_with(&settings)
                });
                node.written = settings;
            }
            PostgresAgentAction::RestartWithLowerLimits => {
                let base = node.server.as_ref().expect("a server to restart").base;
                let started = ModelServer::started_with(&node.written);
                node.server = Some(ModelServer { is_primary: true, base, ..started });
                self.count("lower limits");
            }
            PostgresAgentAction::StopFast
            | PostgresAgentAction::StopImmediately
            | PostgresAgentAction::RemoveTimelinesAbove(_) => node.server = None,
            PostgresAgentAction::Configure(settings) => node.written = settings,
            PostgresAgentAction::StopWalReceiver => {
                node.server.iter_mut().for_each(|server| server.receiver = None);
            }
            PostgresAgentAction::EndClientSessions => {
                node.server.iter_mut().for_each(|server| server.is_replay_blocked = false);
                self.count("end sessions");
            }
            PostgresAgentAction::Promote { epoch, .. } => {
                let server = node.server.as_mut().expect("a server to promote");
                server.is_primary = true;
                node.was_primary = true;
                server.base = node.metadata.base;
                server.receiver = None;
                let record = WalRecord { timeline: epoch, id: self.next_id };
                node.wal.iter_mut().for_each(|wal| wal.push(record));
                self.next_id += 1;
            }
            PostgresAgentAction::SetSuperuserPassword => {
                agent.rules.metadata.has_superuser_password = true;
            }
            PostgresAgentAction::Checkpoint { generation } => {
                agent.checkpoint = Some(RequestedPostgresCheckpoint { generation, is_done: false });
            }
            PostgresAgentAction::Rewind => self.copy_from_primary(id, agent, true),
            PostgresAgentAction::Rebuild(_) => self.copy_from_primary(id, agent, false),
        }
    }

    fn copy_from_primary(&mut self, id: u32, agent: &mut ModelAgent, is_rewind: bool) {
        assert!(self.nodes[id as usize].server.is_none(), "a running server is overwritten");
        let until = self.now_ms + self.dice.random_below(3000);
        match self.ready_primary_wal(id, &agent.spec) {
            Some(wal) => agent.copy = Some((wal.clone(), agent.spec.clone(), until)),
            None if is_rewind => agent.rules.record_early_rewind_failure(),
            None => agent.rules.record_resync_failure(self.now_ms),
        }
        self.count(if is_rewind { "rewind" } else { "rebuild" });
    }
}
