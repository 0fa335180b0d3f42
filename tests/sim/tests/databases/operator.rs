//! The operator's random jobs. They make fewer checks than the real ones, so that the rules meet
//! requests which a fault has overtaken.

use super::world::DatabaseWorld;
use tiebeam_core::database_failover::{DatabaseFailoverStep, FailoverElectionQuorum};
use tiebeam_databases::config::DatabaseConfig;
use tiebeam_databases::health::{Health, RunState};

impl DatabaseWorld {
    pub fn health(&self) -> Health {
        let database = self.database().clone();
        Health { database, instances: self.observed_instances(), spares: [].into() }
    }

    pub fn act_as_operator(&mut self) -> &'static str {
        let config = self.database().config.clone();
        let is_held = self.failover().held;
        match self.dice.random_below(20) {
            0..8 if !is_held && self.health().run_state() == RunState::Setup => self.reset(),
            _ if is_held || !config.running => self.start_or_elect(false),
            0 => self.start_or_elect(true),
            1 => self.recover_cluster(),
            2 | 3 => {
                self.set_config(&DatabaseConfig { running: false, ..config });
                "db_stop"
            }
            4..10 => self.restart_instance(),
            10..15 => self.suspend_or_resume(),
            _ => self.start_or_elect(false),
        }
    }

    /// Does what `db_start` or `db_failover` does.
    pub fn start_or_elect(&mut self, force: bool) -> &'static str {
        let mut config = self.database().config.clone();
        let state = self.failover().clone();
        if !std::mem::replace(&mut config.running, true) {
            self.set_config(&config);
            return "db_start";
        }
        let instances = self.observed_instances();
        let statuses = || instances.values().filter_map(|instance| instance.status.as_ref());
        let needs = match (force, state.held) {
            (true, _) => FailoverElectionQuorum::Any,
            (false, true) if statuses().count() < instances.len() => return "declined",
            (false, true) => FailoverElectionQuorum::All,
            (false, false) => FailoverElectionQuorum::Usual,
        };
        let above = statuses().map(|status| status.data_epoch).max().unwrap_or(0);
        let step = DatabaseFailoverStep::Elect { prefer: None, needs, above, why: String::new() };
        self.proposals.push((state.epoch, step, self.now_ms));
        "db_failover"
    }

    /// Replaces State by an older one, as `recover` and `restore` can. All nodes join again.
    fn recover_cluster(&mut self) -> &'static str {
        let back = self.dice.random_below(8) as usize;
        let older = &self.log[self.log.len().saturating_sub(1 + back).max(1)];
        let mut state = older.failover.clone().expect("a seeded database");
        let config = older.config.clone();
        state.held = true;
        self.state.databases.insert("id".into(), state);
        self.set_config(&config);
        self.proposals.clear();
        self.master = None;
        for node in &mut self.nodes {
            node.raft_id += 1;
            node.daemon_down_until = self.now_ms + 1000 + self.dice.random_below(5000);
            node.applied = None;
        }
        "recover"
    }

    /// Does what `db_switchover` or one step of `db_restart` does.
    fn restart_instance(&mut self) -> &'static str {
        let [node, other] = [(); 2].map(|()| self.dice.random_below(3) as u32);
        let state = self.failover();
        let name = if state.primary == Some(node) { "db_switchover" } else { "db_restart" };
        let number = state.restart_count(node) + 1;
        let step =
            DatabaseFailoverStep::Restart { node, number, prefer: Some(other), why: String::new() };
        self.proposals.push((state.epoch, step, self.now_ms));
        name
    }

    fn suspend_or_resume(&mut self) -> &'static str {
        let node = self.dice.random_below(3) as u32;
        let mut config = self.database().config.clone();
        let is_resuming = !config.suspended.is_empty();
        match is_resuming {
            true => config.resume_nodes(&config.suspended.clone()),
            false => config.suspend_nodes(&[node], |_| true),
        }
        if config.validate_strict_replication(2).is_err() {
            return "declined";
        }
        self.set_config(&config);
        if is_resuming { "db_resume_nodes" } else { "db_suspend_nodes" }
    }

    fn reset(&mut self) -> &'static str {
        let node = self.database().config.active[0];
        let job = self.now_ms.to_string();
        self.nodes[node as usize].seeds.insert(job.clone());
        let step = DatabaseFailoverStep::Seeded { node, timeline: 1, job };
        self.apply(self.failover().epoch, step);
        "db_reset"
    }
}
