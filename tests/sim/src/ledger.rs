//! A global observer's record of a run: every entry as first applied, every response to a caller,
//! and every register operation.
//!
//! The ledger is outside the nodes and survives their crashes. The simulation writes it and the
//! invariants read it. It checks nothing itself.

use super::export::ExportedCall;
use super::linearizability::RegisterHistory;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use tiebeam_core::State;
use tiebeam_core::config::tree::Hash;
use tiebeam_proto::chain::Head;
use tiebeam_proto::record::Archived;
use tiebeam_proto::{Outcome, Stage};
use tiebeam_replica::RaftLogEntry;
use tiebeam_replica::compaction::DurableJobHistoryRange;

/// A fingerprint of the State after an entry. Every replay must produce the same one.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct StateFingerprint {
    config: Hash,
    chain: Hash,
    revision: u64,
    last_job: u64,
    clock_us: u64,
}

impl StateFingerprint {
    pub(super) fn new(state: &State) -> StateFingerprint {
        StateFingerprint {
            config: state.config.hash(),
            chain: state.chain.head,
            revision: state.revision,
            last_job: state.last_job,
            clock_us: state.clock_us,
        }
    }
}

/// A job's result, as reported to its caller.
#[derive(Clone, Debug)]
pub(super) struct Acknowledged {
    pub(super) job: String,
    pub(super) outcome: Outcome,
    pub(super) revision: Option<u64>,
    /// Hash of the configuration at that revision.
    pub(super) hash: Option<Hash>,
}

/// Everything observed during a run.
pub(super) struct Ledger {
    /// The first State; its index is 1.
    pub(super) genesis: State,
    /// All entries in order, from index 2 on, as they were first applied.
    pub(super) entries: Vec<RaftLogEntry>,
    /// The State after each of them.
    pub(super) prints: Vec<StateFingerprint>,
    pub(super) revisions: BTreeMap<u64, Hash>,
    pub(super) stages: BTreeMap<String, Stage>,
    pub(super) jobs: BTreeSet<String>,
    /// Jobs by the user and the request id of their call.
    pub(super) requests: BTreeMap<(Arc<str>, String), String>,
    /// The chain as apply made it.
    pub(super) records: Vec<Archived>,
    pub(super) acknowledged: Vec<Acknowledged>,
    /// The highest log index acknowledged to a client.
    pub(super) acknowledged_index: u64,
    /// The highest revision acknowledged to a client.
    pub(super) acknowledged_revision: u64,
    /// Each register's operations that have not been checked yet.
    pub(super) registers: BTreeMap<&'static str, RegisterHistory>,
    /// Whether clients write to the registers, and not a script.
    pub(super) watched: bool,
    /// Strings that must not appear on any disk.
    pub(super) secrets: BTreeSet<String>,
    /// The last observed durable history range of each member, by raft id.
    pub(super) held: BTreeMap<u64, DurableJobHistoryRange>,
    /// The leader of each term.
    pub(super) leaders: BTreeMap<u64, u32>,
    /// Commands that the log holds, by job, key and node, with the term of their intent.
    pub(super) intents: BTreeMap<CommandKey, u64>,
    pub(super) started: BTreeSet<CommandKey>,
    /// Command results, as recorded by their shims.
    pub(super) ended: BTreeMap<CommandKey, &'static str>,
    pub(super) fenced: BTreeSet<CommandKey>,
    /// Results of cancel requests, by job.
    pub(super) cancels: BTreeMap<u64, &'static str>,
    /// Index at which each job that ran was asked to stop.
    pub(super) stopped: BTreeMap<u64, u64>,
    /// Promotions to voter since the last check: raft id and log index.
    pub(super) seated: Vec<(u64, u64)>,
    /// Attempts of calls that were answered by a node.
    pub(super) answered: BTreeSet<u64>,
    /// The position up to which the chain was verified.
    pub(super) verified: Head,
    /// Final State digest of the first node checked.
    pub(super) digest: Option<Hash>,
    /// Every call of every client, for the export.
    pub(super) calls: Vec<ExportedCall>,
}

/// A command: job, key, node.
pub(super) type CommandKey = (u64, String, u32);

impl Ledger {
    pub(super) fn new(genesis: State) -> Ledger {
        Ledger {
            revisions: BTreeMap::from([(genesis.revision, genesis.config.hash())]),
            genesis,
            entries: Vec::new(),
            prints: Vec::new(),
            stages: BTreeMap::new(),
            jobs: BTreeSet::new(),
            requests: BTreeMap::new(),
            records: Vec::new(),
            acknowledged: Vec::new(),
            acknowledged_index: 0,
            acknowledged_revision: 0,
            registers: BTreeMap::new(),
            watched: true,
            secrets: BTreeSet::new(),
            held: BTreeMap::new(),
            leaders: BTreeMap::new(),
            intents: BTreeMap::new(),
            started: BTreeSet::new(),
            ended: BTreeMap::new(),
            fenced: BTreeSet::new(),
            cancels: BTreeMap::new(),
            stopped: BTreeMap::new(),
            seated: Vec::new(),
            answered: BTreeSet::new(),
            verified: Head::EMPTY,
            digest: None,
            calls: Vec::new(),
        }
    }

    /// Records a member's durable history range. A restarted member reports only up to its snapshot
    /// until it has replayed its log. The earlier end still counts, because the log has those
    /// records.
    pub(super) fn record_durable_range(&mut self, raft_id: u64, held: DurableJobHistoryRange) {
        let known = self.held.entry(raft_id).or_default();
        if held.to >= known.to || held.from > known.from {
            *known = held;
        } else if held.to + 1 >= known.from {
            // The member has fetched older records in the meantime.
            known.from = held.from;
        }
    }

    /// Returns a new ledger with only this one's entries, fingerprints and records.
    pub(super) fn copy_of_entries(&self) -> Ledger {
        Ledger {
            entries: self.entries.clone(),
            prints: self.prints.clone(),
            records: self.records.clone(),
            ..Ledger::new(self.genesis.clone())
        }
    }

    /// Converts a log index to a position in `entries` and `prints`.
    pub(super) fn position(index: u64) -> usize {
        index as usize - 2
    }

    /// The State after the entry at `index`, if one was ever applied there.
    pub(super) fn fingerprint(&self, index: u64) -> Option<StateFingerprint> {
        if index == self.genesis.applied {
            return Some(StateFingerprint::new(&self.genesis));
        }
        self.prints.get(Ledger::position(index)).copied()
    }
}
