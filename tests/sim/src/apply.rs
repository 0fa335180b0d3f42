//! Applies one entry to State, for nodes and the observer alike. An entry is a proposal, a conf
//! change with its context, or empty.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::rc::Rc;
use tiebeam_core::State;
use tiebeam_core::apply_effects::{ApplyResult, RaftApplyEffect};
use tiebeam_core::membership::MemberRole;
use tiebeam_core::raft_proposal::Proposal;
use tiebeam_replica::membership::{RaftMemberChange, decode_member_change};
use tiebeam_replica::{RaftLogEntry, RaftLogEntryKind};

/// The decoded content of an entry and the result of applying it.
pub(super) struct AppliedOutcome {
    pub(super) proposal: Option<Rc<Proposal>>,
    pub(super) answer: ApplyResult,
    pub(super) effects: Vec<RaftApplyEffect>,
    /// The conf change, and whether State accepted it.
    pub(super) change: Option<(RaftMemberChange, bool)>,
}

/// Capacity of the proposal cache. It exceeds the number of entries replayed after a restart.
const CACHE_MAX: usize = 4_096;

/// Entries by index, with what they propose.
type Proposals = BTreeMap<u64, (RaftLogEntry, Rc<Proposal>)>;

thread_local! {
    /// Cache of decoded proposals. All nodes decode the same entries, and again after each restart.
    static READ: RefCell<Proposals> = const { RefCell::new(BTreeMap::new()) };
}

fn decode_cached(entry: &RaftLogEntry) -> Result<Rc<Proposal>, String> {
    READ.with_borrow_mut(|known| {
        if let Some((_, proposal)) = known.get(&entry.index).filter(|(of, _)| of == entry) {
            return Ok(proposal.clone());
        }
        let proposal = Proposal::decode(&entry.payload).map_err(|error| error.to_string())?;
        let proposal = Rc::new(proposal);
        known.insert(entry.index, (entry.clone(), proposal.clone()));
        if known.len() > CACHE_MAX {
            known.pop_first();
        }
        Ok(proposal)
    })
}

/// Applies an entry.
pub(super) fn apply_entry(
    state: &mut State,
    entry: &RaftLogEntry,
) -> Result<AppliedOutcome, String> {
    match entry.kind {
        RaftLogEntryKind::Conf => {
            let read = decode_member_change(&entry.payload).map_err(|error| error.to_string())?;
            let (change, context) = read;
            let proposal = Proposal::decode(&context).ok().map(Rc::new);
            let role = match change {
                RaftMemberChange::AddVoter(id) => (id, MemberRole::Voter),
                RaftMemberChange::AddLearner(id) => (id, MemberRole::Learner),
                RaftMemberChange::Remove(id) => (id, MemberRole::Removed),
            };
            let (answer, effects, accepted) =
                state.apply_conf_change(entry.index, entry.term, role, proposal.as_deref());
            Ok(AppliedOutcome { proposal, answer, effects, change: Some((change, accepted)) })
        }
        RaftLogEntryKind::Normal => {
            let read = decode_cached(entry)?;
            let (answer, effects) = state.apply(entry.index, entry.term, Some(&read));
            Ok(AppliedOutcome { proposal: Some(read), answer, effects, change: None })
        }
        RaftLogEntryKind::Empty => {
            let (answer, effects) = state.apply(entry.index, entry.term, None);
            Ok(AppliedOutcome { proposal: None, answer, effects, change: None })
        }
    }
}
