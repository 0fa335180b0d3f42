//! Three replicas with State and the master's timers. They serve calls as the daemon does.

use std::collections::BTreeMap;
use tiebeam_core::access::credential_expiry::Now;
use tiebeam_core::apply::cluster_recovery::{ClusterRecoveryKind, ClusterRecoveryParams};
use tiebeam_core::leases::{LeaseProposal, LeaseResult, Step, Terms};
use tiebeam_core::raft_proposal::RaftProposalHeader;
use tiebeam_core::{ApplyResult, Body, Proposal, State, fixture};
use tiebeam_executor::lease_timers::LeaseTimers;
use tiebeam_proto::time::Time;
use tiebeam_replica::io_traits::memory_disk::SeededRng;
use tiebeam_replica::membership::RaftMembership;
use tiebeam_replica::recovery::RaftNodeStartState;
use tiebeam_replica::snapshot::SnapshotMeta;
use tiebeam_replica::{
    HardState, RaftLogEntry, RaftLogEntryKind, RaftLogPosition, RaftNode, RaftNodeInput,
    RaftNodeOutput, RaftNodeSettings, RaftRole,
};

pub const TICK_MS: u64 = 100;
const NODES: u64 = 3;

#[derive(Clone, Copy, Debug, PartialEq)]
pub enum Plant {
    /// The master's clock runs a quarter too fast.
    EarlyExpiry,
    RenewWithoutMajority,
    NoPauseAfterRestore,
}

#[derive(Clone)]
pub enum Call {
    Acquire(String, u32),
    Renew(String),
    Release(String),
}

pub enum Reply {
    Granted(u64),
    Renewed,
    Refused,
}

enum Message {
    Raft(RaftNodeInput),
    Call(u64, Call),
}

struct Node {
    raft: RaftNode,
    state: State,
    timers: LeaseTimers,
    /// The term in which it leads.
    lead: Option<u64>,
    paused_until_ms: u64,
    cut_until_ms: u64,
    wall_offset_ms: u64,
    calls: BTreeMap<u64, Call>,
    proposed: BTreeMap<(u64, u64), u64>,
    /// Calls that wait for this index to be applied.
    reads: Vec<(u64, u64)>,
}

pub struct Cluster {
    pub now_ms: u64,
    rng: SeededRng,
    plant: Option<Plant>,
    nodes: Vec<Node>,
    /// By the time of their arrival, and the recipient.
    messages: Vec<(u64, usize, Message)>,
    replies: Vec<(u64, u64, Reply)>,
    backup: State,
}

impl Node {
    fn is_master(&self) -> bool {
        self.lead == Some(self.state.term)
    }
}

fn proposal(call: &Call) -> LeaseProposal {
    let terms = Terms { ttl_ms: super::TTL_MS, ..Terms::default() };
    let step = match call.clone() {
        Call::Acquire(id, slots) => Step::Acquire { id, terms, key: "locks/a".to_owned(), slots },
        Call::Renew(id) | Call::Release(id) => Step::Release { id },
    };
    LeaseProposal { user: "admin".to_owned(), address: String::new(), step }
}

fn grant(call: &Call, result: &LeaseResult) -> Reply {
    let holders = result.iter().flatten().flat_map(|it| &it.key.holders);
    let mut own = holders.filter(|it| matches!(call, Call::Acquire(id, _) if **id == *it.session));
    own.next().map_or(Reply::Refused, |it| Reply::Granted(it.fence))
}

impl Cluster {
    pub fn new(seed: u64, plant: Option<Plant>) -> Cluster {
        let (rng, backup) = (SeededRng::new(!seed), fixture::single_node_state());
        let (nodes, messages, replies) = Default::default();
        let mut cluster = Cluster { now_ms: 0, rng, plant, nodes, messages, replies, backup };
        cluster.start(&cluster.backup.clone());
        cluster
    }

    fn start(&mut self, state: &State) {
        let position = RaftLogPosition { index: state.applied, term: state.term };
        let node = |id| {
            let start = RaftNodeStartState {
                snapshot: SnapshotMeta {
                    position,
                    membership: RaftMembership::from_voters(1..=NODES),
                },
                floor: position,
                entries: Vec::new(),
                hard_state: HardState { term: state.term, commit: state.applied, vote: 0 },
            };
            let settings = RaftNodeSettings::new(id, self.rng.random_below(1 << 30));
            Node {
                raft: RaftNode::new(settings, start).expect("a replica"),
                state: state.clone(),
                timers: LeaseTimers::default(),
                lead: None,
                paused_until_ms: 0,
                cut_until_ms: 0,
                wall_offset_ms: 0,
                calls: BTreeMap::new(),
                proposed: BTreeMap::new(),
                reads: Vec::new(),
            }
        };
        self.nodes = (1..=NODES).map(node).collect();
        self.messages.retain(|(_, _, message)| matches!(message, Message::Call(..)));
    }

    pub fn applied(&self) -> u64 {
        self.nodes.iter().map(|it| it.state.applied).max().unwrap_or(0)
    }

    /// Most take no time, and a few take seconds.
    fn delay_ms(&mut self) -> u64 {
        let longest = if self.rng.one_in(50) { 5_000 } else { 50 };
        self.rng.random_below(longest)
    }

    pub fn master(&self) -> Option<usize> {
        self.nodes.iter().position(Node::is_master)
    }

    /// A client finds a node that takes itself for the master, unless it reaches only one.
    pub fn send(&mut self, number: u64, call: Call, only: Option<usize>) {
        let first = self.rng.random_below(NODES) as usize;
        let mut nodes = (first..first + self.nodes.len()).map(|at| at % self.nodes.len());
        let at = only.or(nodes.find(|at| self.nodes[*at].lead.is_some())).unwrap_or(first);
        let arrival = self.now_ms + self.delay_ms();
        self.messages.push((arrival, at, Message::Call(number, call)));
    }

    pub fn inject_fault(&mut self) -> &'static str {
        let any = self.rng.random_below(NODES) as usize;
        let master = self.master().filter(|_| !self.rng.one_in(4));
        let (at, until_ms) = (master.unwrap_or(any), self.now_ms + self.rng.random_below(25_000));
        match self.rng.random_below(40) {
            0 => {
                self.restore();
                "restore"
            }
            1..5 => {
                self.backup = self.nodes[at].state.clone();
                "backup"
            }
            5..10 => {
                self.nodes[at].wall_offset_ms = self.rng.random_below(1 << 35);
                "clock step"
            }
            10..25 => {
                self.nodes[at].paused_until_ms = until_ms;
                "pause"
            }
            _ => {
                self.nodes[at].cut_until_ms = until_ms;
                "partition"
            }
        }
    }

    pub fn heal(&mut self) {
        self.nodes.iter_mut().for_each(|it| (it.paused_until_ms, it.cut_until_ms) = (0, 0));
    }

    fn restore(&mut self) {
        let mut state = self.backup.clone();
        let (name, address, key_hash, by, reason, facts, floor, drop_secrets) = Default::default();
        let (cause, term, node) = (ClusterRecoveryKind::Restored, state.term + 1, 11);
        let wall = Time(1000 * (1 + self.now_ms as i64));
        let restore = ClusterRecoveryParams {
            cause,
            term,
            node,
            name,
            address,
            key_hash,
            by,
            wall,
            reason,
            facts,
            floor,
            drop_secrets,
        };
        state.reset_to_single_node_cluster(&restore).expect("a restore");
        state.leases.pause.take_if(|_| self.plant == Some(Plant::NoPauseAfterRestore));
        self.start(&state);
    }

    fn clock_us(&self) -> u64 {
        self.now_ms * if self.plant == Some(Plant::EarlyExpiry) { 1250 } else { 1000 }
    }

    fn reply(&mut self, at: usize, number: u64, reply: Reply) {
        self.nodes[at].calls.remove(&number);
        let arrival = self.now_ms + self.delay_ms();
        self.replies.push((arrival, number, reply));
    }

    fn propose(&mut self, at: usize, ticket: u64, lease: LeaseProposal) {
        let node = &mut self.nodes[at];
        let wall = Time(1000 * (self.now_ms + node.wall_offset_ms) as i64);
        let header = RaftProposalHeader { wall, elapsed_us: 0, proposer: 11 };
        let payload = Proposal { header, body: Body::Lease(lease.into()) }.encode().into();
        node.raft.receive_input(RaftNodeInput::Propose { ticket, payload });
    }

    fn serve(&mut self, at: usize, number: u64, call: Call) {
        let node = &mut self.nodes[at];
        if !node.is_master() {
            return self.reply(at, number, Reply::Refused);
        }
        node.calls.insert(number, call.clone());
        let (draft, _) = node.state.draft_lease(&proposal(&call), Now::from_cluster_time(0));
        match call {
            Call::Renew(_) if self.plant == Some(Plant::RenewWithoutMajority) => {
                self.confirmed(at, number);
            }
            Call::Acquire(..) | Call::Release(_) if draft.leases != node.state.leases => {
                self.propose(at, number, proposal(&call));
            }
            _ => node.raft.receive_input(RaftNodeInput::Read { ticket: number }),
        }
    }

    /// A renewal, or a repeated call that finds its grant.
    fn confirmed(&mut self, at: usize, number: u64) {
        let (now_us, node) = (self.clock_us(), &mut self.nodes[at]);
        let Some(call @ (Call::Acquire(id, _) | Call::Renew(id))) = node.calls.get(&number) else {
            return;
        };
        let reply = match call {
            _ if !(node.is_master() && node.timers.renew(&node.state, id, now_us)) => {
                Reply::Refused
            }
            Call::Renew(_) => Reply::Renewed,
            _ => grant(call, &node.state.draft_lease(&proposal(call), Now::from_cluster_time(0)).1),
        };
        self.reply(at, number, reply);
    }

    fn apply(&mut self, at: usize, entry: &RaftLogEntry) {
        let node = &mut self.nodes[at];
        let is_empty = entry.kind == RaftLogEntryKind::Empty;
        let proposal = (!is_empty).then(|| Proposal::decode(&entry.payload).expect("a proposal"));
        let (result, _) = node.state.apply(entry.index, entry.term, proposal.as_ref());
        node.raft.receive_input(RaftNodeInput::Applied { index: entry.index });
        let number = node.proposed.remove(&(entry.index, entry.term)).unwrap_or(0);
        if let (Some(call), ApplyResult::Lease(result)) = (node.calls.get(&number), result) {
            let reply = grant(call, &result);
            self.reply(at, number, reply);
        }
    }

    fn handle(&mut self, at: usize, output: RaftNodeOutput) {
        let node = &mut self.nodes[at];
        match output {
            RaftNodeOutput::Persist(it) => {
                node.raft.receive_input(RaftNodeInput::Persisted { group: it.number });
            }
            RaftNodeOutput::Committed(entries) => entries.iter().for_each(|it| self.apply(at, it)),
            RaftNodeOutput::Proposed { ticket, position } => {
                node.proposed.insert((position.index, position.term), ticket);
            }
            RaftNodeOutput::ReadReady { ticket, index } => node.reads.push((index, ticket)),
            RaftNodeOutput::Role(it) => {
                node.lead = (it.role == RaftRole::Leader).then_some(it.term)
            }
            RaftNodeOutput::Send(messages) => {
                for message in messages {
                    let (from, to) = (at as u64 + 1, message.recipient_id() as usize - 1);
                    if [at, to].iter().all(|it| self.nodes[*it].cut_until_ms <= self.now_ms) {
                        let input = RaftNodeInput::Message { from, bytes: message.encode().into() };
                        self.messages.push((self.now_ms, to, Message::Raft(input)));
                    }
                }
            }
            _ => {}
        }
    }

    fn settle(&mut self, at: usize) {
        while let outputs = self.nodes[at].raft.ready()
            && !outputs.is_empty()
        {
            outputs.into_iter().for_each(|output| self.handle(at, output));
        }
        let applied = self.nodes[at].state.applied;
        let ready = Vec::from_iter(self.nodes[at].reads.extract_if(.., |it| it.0 <= applied));
        ready.into_iter().for_each(|(_, number)| self.confirmed(at, number));
    }

    /// Lets a tick pass, and returns the replies that arrive in it.
    pub fn tick(&mut self) -> Vec<(u64, Reply)> {
        self.now_ms += TICK_MS;
        let (now_ms, now_us) = (self.now_ms, self.clock_us());
        let is_awake = Vec::from_iter(self.nodes.iter().map(|it| it.paused_until_ms <= now_ms));
        for at in (0..self.nodes.len()).filter(|at| is_awake[*at]) {
            // A node that wakes may serve a call before it learns that it is deposed.
            let is_due = |it: &mut (u64, usize, Message)| it.0 <= now_ms && it.1 == at;
            let mut due = Vec::from_iter(self.messages.extract_if(.., is_due));
            due.sort_by_key(|it| matches!(it.2, Message::Raft(_)));
            for (_, _, message) in due {
                match message {
                    Message::Raft(input) => self.nodes[at].raft.receive_input(input),
                    Message::Call(number, call) => self.serve(at, number, call),
                }
            }
            let node = &mut self.nodes[at];
            node.raft.receive_input(RaftNodeInput::Tick);
            if node.is_master()
                && let Some(expiry) = node.timers.due(&node.state, now_us)
            {
                let (user, address) = Default::default();
                self.propose(at, 0, LeaseProposal { user, address, step: Step::Expire(expiry) });
            }
            self.settle(at);
        }
        let due = self.replies.extract_if(.., |it| it.0 <= now_ms);
        due.map(|(_, number, reply)| (number, reply)).collect()
    }
}
