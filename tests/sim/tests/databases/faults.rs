//! The random faults, and the calm period at the end of a run.

use super::postgres_model::WalRecord;
use super::world::{DatabaseWorld, NODES};
use tiebeam_databases::agent_rules::PostgresAgentDurableState;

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
        let kind = self.dice.random_below(122);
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
                node.metadata = PostgresAgentDurableState::default();
                "empty the disk"
            }
            110..118 => {
                let standby = self.nodes[other].server.as_mut().filter(|own| !own.is_primary);
                standby.into_iter().for_each(|server| server.is_replay_blocked = true);
                "block replay"
            }
            118.. => self.promote_by_hand(other),
            _ => self.act_as_operator(),
        };
        self.count(name);
        self.note(format!("{name}: node {id}, other {other}, until {until}"));
    }

    /// Promotes a standby that its agent has seen. It takes the next timeline, as PostgreSQL does.
    fn promote_by_hand(&mut self, id: usize) -> &'static str {
        let node = &mut self.nodes[id];
        let standby = node.server.as_mut().filter(|_| node.metadata.is_standby);
        let (Some(server), Some(wal)) = (standby, &mut node.wal) else { return "nothing" };
        server.is_primary = true;
        server.is_replay_blocked = false;
        server.receiver = None;
        node.was_primary = true;
        wal.push(WalRecord { timeline: wal[wal.len() - 1].timeline + 1, id: self.next_id });
        self.next_id += 1;
        "promote by hand"
    }

    /// Ends all faults, and waits until the database could fail over again. The operator forces an
    /// election only if a disk was emptied, or a standby was promoted by hand.
    pub fn heal_and_recover(&mut self) -> Result<(), String> {
        self.note("all faults end".to_owned());
        let may_force = ["empty the disk", "promote by hand"]
            .iter()
            .any(|fault| self.counts.contains_key(fault));
        let mut config = self.database().config.clone();
        config.resume_nodes(&NODES);
        self.set_config(&config);
        for tick in 1..=4000 {
            let needs_operator = self.failover().held || !self.database().config.running;
            if tick % 200 == 0 && needs_operator {
                self.start_or_elect(false);
            } else if tick % 1500 == 0 && may_force {
                self.start_or_elect(true);
            }
            self.tick()?;
            let health = self.health();
            let is_in_place =
                |node: &u32| *node == self.failover().last || health.has_caught_up(*node);
            if health.is_failover_ready() && config.active.iter().all(is_in_place) {
                return Ok(());
            }
        }
        Err(format!("no recovery: {:?}\n{:#?}", self.failover(), self.observed_instances()))
    }
}
