//! One entry into State, as every node and the observer do it: a proposal, raft's change of
//! membership with its context, or nothing.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::rc::Rc;
use tiebeam_core::State;
use tiebeam_core::effect::{ApplyResult, Effect};
use tiebeam_core::member::MemberRole;
use tiebeam_core::proposal::Proposal;
use tiebeam_replica::membership::{Change, decode_change};
use tiebeam_replica::{Entry, EntryKind};

/// What an entry was, and did.
pub(super) struct AppliedOutcome {
    pub(super) proposal: Option<Rc<Proposal>>,
    pub(super) answer: ApplyResult,
    pub(super) effects: Vec<Effect>,
    /// Raft's change, and whether State took it.
    pub(super) change: Option<(Change, bool)>,
}

/// Entries whose proposals are remembered: more than are replayed after a start.
const CACHE_MAX: usize = 4_096;

/// Entries by index, with what they propose.
type Proposals = BTreeMap<u64, (Entry, Rc<Proposal>)>;

thread_local! {
    /// What proposals are: all nodes of a run read the same ones, again after each start.
    static READ: RefCell<Proposals> = const { RefCell::new(BTreeMap::new()) };
}

fn decode_cached(entry: &Entry) -> Result<Rc<Proposal>, String> {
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
pub(super) fn apply_entry(state: &mut State, entry: &Entry) -> Result<AppliedOutcome, String> {
    match entry.kind {
        EntryKind::Conf => {
            let read = decode_change(&entry.payload).map_err(|error| error.to_string())?;
            let (change, context) = read;
            let proposal = Proposal::decode(&context).ok().map(Rc::new);
            let role = match change {
                Change::AddVoter(id) => (id, MemberRole::Voter),
                Change::AddLearner(id) => (id, MemberRole::Learner),
                Change::Remove(id) => (id, MemberRole::Removed),
            };
            let (answer, effects, accepted) =
                state.apply_conf_change(entry.index, entry.term, role, proposal.as_deref());
            Ok(AppliedOutcome { proposal, answer, effects, change: Some((change, accepted)) })
        }
        EntryKind::Normal => {
            let read = decode_cached(entry)?;
            let (answer, effects) = state.apply(entry.index, entry.term, Some(&read));
            Ok(AppliedOutcome { proposal: Some(read), answer, effects, change: None })
        }
        EntryKind::Empty => {
            let (answer, effects) = state.apply(entry.index, entry.term, None);
            Ok(AppliedOutcome { proposal: None, answer, effects, change: None })
        }
    }
}
