//! Validates peers' messages, and drops those on which raft would panic.
//!
//! The functions are pure, and [`super::RaftNode`] calls them for every message. The caller has
//! already authenticated the sender.

use crate::membership::decode_member_change;
use raft::eraftpb::{EntryType, Message, MessageType};
use raft::{RaftLog, Storage};

/// Whether a message requests a vote or a pre-vote.
pub(super) fn is_vote_request(message: &Message) -> bool {
    let kind = message.get_msg_type();
    matches!(kind, MessageType::MsgRequestVote | MessageType::MsgRequestPreVote)
}

/// Validates a message from member `from` to member `to`, and returns the reason if it must be
/// dropped.
///
/// `from_learner` reflects only the membership that this node has applied. A lagging node may still
/// see the current leader or a candidate as a learner, and can catch up only through that leader. A
/// learner may therefore send appends, heartbeats and vote requests.
pub(super) fn validate_message(
    message: &Message,
    from: u64,
    to: u64,
    from_learner: bool,
) -> Result<(), &'static str> {
    if message.from != from {
        return Err("it names another sender");
    }
    if message.to != to {
        return Err("it is for another member, or for a former life of this one");
    }
    match message.get_msg_type() {
        MessageType::MsgHup
        | MessageType::MsgBeat
        | MessageType::MsgUnreachable
        | MessageType::MsgSnapStatus
        | MessageType::MsgCheckQuorum => return Err("it is not for the network"),
        MessageType::MsgPropose | MessageType::MsgTransferLeader => {
            return Err("members do not forward calls");
        }
        MessageType::MsgTimeoutNow if from_learner => return Err("a learner hands nothing over"),
        MessageType::MsgReadIndex | MessageType::MsgReadIndexResp
            if message.get_entries().len() != 1 =>
        {
            return Err("a read index carries one entry");
        }
        MessageType::MsgReadIndex => return Ok(()),
        MessageType::MsgReadIndexResp if message.term != 0 => return Ok(()),
        MessageType::MsgSnapshot if message.get_snapshot().is_empty() => {
            return Err("the snapshot is empty");
        }
        _ if message.term == 0 => return Err("it has no term"),
        _ => {}
    }
    let mut next = message.index;
    for entry in message.get_entries() {
        next = next.saturating_add(1);
        let readable = entry.get_entry_type() != EntryType::EntryConfChange
            && entry.context.is_empty()
            && entry.index == next
            && entry.term != 0
            && entry.term <= message.term;
        let conf = entry.get_entry_type() == EntryType::EntryConfChangeV2;
        if !readable || (conf && decode_member_change(&entry.data).is_err()) {
            return Err("its entries are not such as a leader sends");
        }
    }
    Ok(())
}

/// Returns the first index at which a leader's append conflicts with an entry that this node has
/// committed. Raft does not report such a conflict itself. It would keep the local entry and
/// silently reject all later appends.
pub(super) fn find_conflict_with_committed(
    append: &Message,
    log: &RaftLog<impl Storage>,
) -> Option<u64> {
    let entries = append.get_entries().iter().map(|entry| (entry.index, entry.term));
    let claims = [(append.index, append.log_term)].into_iter().chain(entries);
    // Ignore a term of 0 on either side. Raft returns 0 for an entry that was compacted away, so
    // the real term is unknown and cannot be compared.
    let differs = |(index, term): &(u64, u64)| {
        *term != 0 && log.term(*index).is_ok_and(|own| own != 0 && own != *term)
    };
    claims.take_while(|(index, _)| *index <= log.committed).find(differs).map(|(index, _)| index)
}

#[cfg(test)]
mod tests {
    use super::*;
    use raft::eraftpb::Entry;

    fn message(kind: MessageType) -> Message {
        let mut message = Message::default();
        message.set_msg_type(kind);
        (message.from, message.to, message.term) = (2, 1, 5);
        message
    }

    #[test]
    fn only_messages_that_a_member_may_send_are_accepted() {
        let append = message(MessageType::MsgAppend);
        assert_eq!(validate_message(&append, 2, 1, false), Ok(()));
        assert!(validate_message(&append, 3, 1, false).is_err(), "false sender");
        assert!(validate_message(&append, 2, 9, false).is_err(), "former life");
        for kind in [
            MessageType::MsgAppend,
            MessageType::MsgHeartbeat,
            MessageType::MsgRequestVote,
            MessageType::MsgRequestPreVote,
        ] {
            assert_eq!(
                validate_message(&message(kind), 2, 1, true),
                Ok(()),
                "it may be a voter by now"
            );
        }
        assert!(
            validate_message(&message(MessageType::MsgTimeoutNow), 2, 1, true).is_err(),
            "learner"
        );
        let answer = message(MessageType::MsgAppendResponse);
        assert_eq!(validate_message(&answer, 2, 1, true), Ok(()));
        let mut answer = message(MessageType::MsgReadIndexResp);
        answer.set_entries(vec![Entry::default()].into());
        assert_eq!(validate_message(&answer, 2, 1, false), Ok(()));
        answer.term = 0;
        assert!(
            validate_message(&answer, 2, 1, false).is_err(),
            "raft would commit what is not there"
        );
        for kind in [
            MessageType::MsgHup,
            MessageType::MsgPropose,
            MessageType::MsgTransferLeader,
            MessageType::MsgSnapshot,
            MessageType::MsgReadIndex,
        ] {
            assert!(validate_message(&message(kind), 2, 1, false).is_err(), "{kind:?}");
        }
    }

    #[test]
    fn entries_that_would_make_raft_panic_are_dropped() {
        let entry = |index, term| {
            let mut entry = Entry::default();
            (entry.index, entry.term) = (index, term);
            entry
        };
        let validate = |entries: Vec<Entry>| {
            let mut append = message(MessageType::MsgAppend);
            append.index = 7;
            append.set_entries(entries.into());
            validate_message(&append, 2, 1, false)
        };
        assert_eq!(validate(vec![entry(8, 5), entry(9, 5)]), Ok(()));
        assert!(validate(vec![entry(8, 5), entry(10, 5)]).is_err());
        assert!(validate(vec![entry(8, 6)]).is_err());
        let mut first_form = entry(8, 5);
        first_form.set_entry_type(EntryType::EntryConfChange);
        assert!(validate(vec![first_form]).is_err());
    }
}
