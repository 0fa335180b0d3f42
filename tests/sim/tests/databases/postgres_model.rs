//! A model of PostgreSQL in which the WAL is a list. It has the habits that the agent's rules guard
//! against, which `tests/system/databases` shows on the real program.

use std::collections::BTreeMap;
use tiebeam_core::database_failover::WalPosition;
use tiebeam_databases::agent_rules::observations_and_actions::{
    ConnectedStandby, PostgresPollResult, PostgresReplicationSettings, ReplicationUpstream,
    SynchronousStandbyNames,
};

/// A commit, or the record that begins a timeline. `id` is unique in a run.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct WalRecord {
    pub timeline: u32,
    pub id: u64,
}

pub type Wal = Vec<WalRecord>;

/// Whether `wal` continues `prefix`. A record's id identifies everything before it, too.
pub fn extends(wal: &Wal, prefix: &Wal) -> bool {
    prefix.last().is_none_or(|last| wal.get(prefix.len() - 1) == Some(last))
}

/// The primary's end of a replication connection.
#[derive(Clone, Copy, Debug)]
pub struct WalSender {
    pub standby: ConnectedStandby,
    pub heard_ms: u64,
}

/// A running server. It loses all of this when it stops.
#[derive(Clone, Debug, Default)]
pub struct ModelServer {
    pub is_primary: bool,
    /// The base of the data when the server was promoted.
    pub base: u64,
    pub accepts_connections: bool,
    pub has_raised_limits: bool,
    pub loaded: PostgresReplicationSettings,
    /// Whether commits wait. It follows `loaded` only when the checkpointer runs.
    pub commits_wait: bool,
    pub replayed: usize,
    /// Whether a query that never ends holds up replay.
    pub is_replay_blocked: bool,
    /// The WAL receiver, and when it last heard its upstream. It outlives a change of settings.
    pub receiver: Option<(ReplicationUpstream, u64)>,
    pub is_streaming: bool,
    pub senders: BTreeMap<u32, WalSender>,
    /// The positions of the commits that wait for a standby.
    pub waiting: Vec<usize>,
}

impl ModelServer {
    pub fn started_with(settings: &PostgresReplicationSettings) -> ModelServer {
        ModelServer { loaded: settings.clone(), commits_wait: true, ..ModelServer::default() }
    }

    pub fn run_checkpointer(&mut self) {
        self.commits_wait = self.loaded.synchronous != SynchronousStandbyNames::Off;
    }

    pub fn is_synchronous(&self, standby: &ConnectedStandby) -> bool {
        match &self.loaded.synchronous {
            SynchronousStandbyNames::AnyOf { epoch, nodes } => {
                standby.epoch == Some(*epoch) && nodes.contains(&standby.node)
            }
            _ => false,
        }
    }

    /// Removes and returns the positions of the commits that need not wait any more.
    pub fn release_commits(&mut self) -> Vec<usize> {
        let standbys = self.senders.values().map(|sender| sender.standby);
        let flushed = standbys.filter(|one| self.is_synchronous(one)).map(|one| one.flushed_lsn);
        let flushed = if self.commits_wait { flushed.max().unwrap_or(0) } else { u64::MAX };
        let count = self.waiting.iter().take_while(|at| (**at as u64) < flushed).count();
        self.waiting.drain(..count).collect()
    }

    pub fn poll(&self, wal: &Wal, written: &PostgresReplicationSettings) -> PostgresPollResult {
        let end = if self.is_primary { wal.len() } else { self.replayed };
        let standby = |sender: &WalSender| ConnectedStandby {
            is_synchronous: self.is_synchronous(&sender.standby),
            ..sender.standby
        };
        PostgresPollResult {
            in_recovery: !self.is_primary,
            position: WalPosition { timeline: wal[end - 1].timeline, lsn: end as u64 },
            received_lsn: wal.len() as u64,
            has_loaded_settings: self.loaded == *written,
            is_replay_idle: end == wal.len() && self.receiver.is_none() && !self.is_replay_blocked,
            is_replay_blocked: self.is_replay_blocked,
            has_epoch_name: self.receiver.is_some_and(|(to, _)| to.uses_epoch_name),
            has_wal_receiver: self.receiver.is_some(),
            is_streaming: self.receiver.is_some() && self.is_streaming,
            standbys: self.senders.values().map(standby).collect(),
            ..PostgresPollResult::default()
        }
    }
}
