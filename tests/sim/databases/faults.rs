//! The random faults and operator actions, and the calm period at the end of a run.

use super::world::{DatabaseWorld, NODES};
use tiebeam_core::database_failover::{DatabaseFailoverStep, RequiredElectionReports};
use tiebeam_databases::agent_rules::InstanceMetadata;
use tiebeam_databases::database_health::DatabaseHealth;

impl DatabaseWorld {
    pub fn inject_fault(&mut self) {
        // Faults come more often while the database is changing, where the protocol is at risk.
        let state = self.failover();
        let is_changing = !state.writable || state.quorum != state.synchronous;
        let last = state.last;
        if !self.dice.one_in(if is_changing { 25 } else { 40 }) {
            return;
        }
        let id = if self.dice.one_in(2) { last } else { self.dice.random_below(3) as u32 };
        let until = self.now_ms + self.dice.random_below(12_000);
        let kind = self.dice.random_below(100);
        let other = (id as usize + 1 + self.dice.random_below(2) as usize) % 3;
        let is_last_copy = self.nodes_with_data().iter().all(|node| *node == id);
        let node = &mut self.nodes[id as usize];
        let name = match kind {
            0..15 => {
                node.server = None;
                node.agent = None;
                node.daemon_down_until = until;
                "kill the node"
            }
            15..27 => {
                node.server = None;
                "kill PostgreSQL"
            }
            27..35 => {
                node.daemon_down_until = until;
                "kill the daemon"
            }
            35..39 => {
                node.agent = None;
                "kill the agent"
            }
            39..49 => {
                node.paused_until = until;
                "pause the node"
            }
            49..61 => {
                self.nodes[other].slow_until = until + 5000;
                "slow a node down"
            }
            61..76 => {
                self.cut_until[id as usize][other] = until;
                "cut one link"
            }
            76..88 => {
                let others = NODES.into_iter().filter(|other| *other != id);
                others.for_each(|other| self.cut_until[id as usize][other as usize] = until);
                "isolate the node"
            }
            88..90 if !is_last_copy => {
                node.server = None;
                node.agent = None;
                node.wal = None;
                node.metadata = InstanceMetadata::default();
                "empty the disk"
            }
            _ => self.act_as_operator(),
        };
        self.count(name);
        self.note(format!("{name}: node {id}, other {other}, until {until}"));
    }

    fn act_as_operator(&mut self) -> &'static str {
        let config = self.database().config.clone();
        let is_held = self.failover().held;
        match self.dice.random_below(10) {
            _ if is_held || !config.running => self.start_or_elect(false),
            0 => self.start_or_elect(true),
            1 => self.recover_cluster(),
            2 | 3 => {
                self.set_config(&tiebeam_databases::database_config::DatabaseConfig {
                    running: false,
                    ..config
                });
                "db_stop"
            }
            _ => self.start_or_elect(false),
        }
    }

    /// Does what `db_start` or `db_failover` does.
    fn start_or_elect(&mut self, force: bool) -> &'static str {
        let mut config = self.database().config.clone();
        let state = self.failover().clone();
        if !std::mem::replace(&mut config.running, true) {
            self.set_config(&config);
            return "db_start";
        }
        let instances = self.observed_instances();
        let statuses = || instances.values().filter_map(|instance| instance.status.as_ref());
        let needs = match (force, state.held) {
            (true, _) => RequiredElectionReports::Any,
            (false, true) if statuses().count() < instances.len() => return "declined",
            (false, true) => RequiredElectionReports::All,
            (false, false) => RequiredElectionReports::Usual,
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
        state.held = true;
        self.state.databases.insert("id".into(), state);
        self.append_to_log();
        self.proposals.clear();
        self.master = None;
        for node in &mut self.nodes {
            node.raft_id += 1;
            node.daemon_down_until = self.now_ms + 1000 + self.dice.random_below(5000);
            node.applied = None;
        }
        "recover"
    }

    /// Ends all faults, and waits until the database could fail over again. The operator forces an
    /// election only if a disk was emptied.
    pub fn heal_and_recover(&mut self) -> Result<(), String> {
        self.note("all faults end".to_owned());
        let may_force = self.counts.contains_key("empty the disk");
        for tick in 1..=4000 {
            let needs_operator = self.failover().held || !self.database().config.running;
            if tick % 200 == 0 && needs_operator {
                self.start_or_elect(false);
            } else if tick % 1500 == 0 && may_force {
                self.start_or_elect(true);
            }
            self.tick()?;
            let database = self.database().clone();
            let standby_count = database.config.active.len() - 1;
            let health = DatabaseHealth { database, instances: self.observed_instances() };
            if health.is_failover_ready() && self.failover().quorum.len() == standby_count {
                return Ok(());
            }
        }
        Err(format!("no recovery: {:?}\n{:#?}", self.failover(), self.observed_instances()))
    }
}
