//! Plain data types for a process's identity, outputs, ticket results and exit reasons.

use super::history::DecodeCache;
use super::injected_bugs::InjectedBug;
use super::invariants::Violation;
use tiebeam_core::apply_effects::ApplyResult;
use tiebeam_replica::raft_node::RaftHaltReason as Stopped;
use tiebeam_replica::{OutgoingRaftMessage, RaftLeadershipState};

/// The reason why a process stops.
#[derive(Debug)]
pub(super) enum Halt {
    /// It was stopped at a crash point.
    Died,
    /// It ends itself, as the daemon does.
    Exits(String),
    /// An invariant does not hold.
    Broken(Violation),
}

impl From<Violation> for Halt {
    fn from(violation: Violation) -> Halt {
        Halt::Broken(violation)
    }
}

/// The result of a proposal or read.
#[derive(Debug)]
pub(super) enum TicketResult {
    /// The entry was applied at this index, with this result.
    Applied(u64, ApplyResult),
    /// Nothing was proposed, or what was proposed never takes effect.
    Refused,
    /// The proposal may or may not have taken effect.
    Unknown,
    /// The read may proceed once this index is applied.
    Readable(u64),
}

/// The replica's outputs from one round.
#[derive(Default)]
pub(super) struct RoundOutput {
    pub(super) told: Vec<(u64, TicketResult)>,
    pub(super) sent: Vec<OutgoingRaftMessage>,
    /// Groups that an injected bug reports as durable before they are written.
    pub(super) believed: Vec<u64>,
    pub(super) halted: Option<Stopped>,
    pub(super) role: Option<RaftLeadershipState>,
    /// A member needs a snapshot and there is none that would do.
    pub(super) wants_snapshot: bool,
    /// A member has not been sent the current commit index.
    pub(super) untold: bool,
}

/// The output of applying one batch.
#[derive(Default)]
pub(super) struct BatchOutput {
    pub(super) told: Vec<(u64, TicketResult)>,
    pub(super) due: bool,
}

/// A process's ids and construction parameters.
#[derive(Clone)]
pub(super) struct Identity {
    /// Its node id.
    pub(super) node: u32,
    /// Its raft id.
    pub(super) raft: u64,
    pub(super) plant: Option<InjectedBug>,
    pub(super) library: DecodeCache,
}
