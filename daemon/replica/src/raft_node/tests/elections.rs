//! Tests of votes, priorities and split elections.

use super::*;

#[test]
fn votes_wait_until_they_are_persisted() {
    let membership = RaftMembership::from_voters([1, 2, 3]);
    let mut node = RaftNode::new(test_node_settings(1), initial_state(membership)).unwrap();
    let mut ask = eraftpb::Message::default();
    ask.set_msg_type(MessageType::MsgRequestVote);
    (ask.from, ask.to, ask.term) = (2, 1, 2);
    (ask.index, ask.log_term) = (1, 1);
    let bytes = Bytes::from(ask.write_to_bytes().unwrap());
    let outputs = node.step(RaftNodeInput::Message { from: 2, bytes });
    assert!(!outputs.iter().any(|one| matches!(one, RaftNodeOutput::Send(_))), "{outputs:?}");
    let group = outputs.iter().find_map(|one| match one {
        RaftNodeOutput::Persist(group) => Some(group),
        _ => None,
    });
    let group = group.expect("the vote is to be persisted");
    assert_eq!(group.hard_state, Some(HardState { term: 2, vote: 2, commit: 1 }));
    let outputs = node.step(RaftNodeInput::Persisted { group: group.number });
    assert!(
        matches!(&outputs[..], [RaftNodeOutput::Send(sent)] if sent[0].recipient_id() == 2),
        "{outputs:?}"
    );
}

#[test]
fn an_unelectable_node_does_not_campaign() {
    let mut bus = RaftTestNetwork::new(&[1, 2, 3]);
    bus.send_input(1, RaftNodeInput::Electable(false));
    assert_eq!(bus.tick_until_elected(), 2, "node 1 would have been first");
    bus.send_input(2, RaftNodeInput::Transfer { to: Some(1) });
    bus.tick_all_nodes(40);
    assert_ne!(bus.leader(), Some(1));
}

#[test]
fn the_higher_priority_wins_and_a_transfer_ignores_priorities() {
    let mut bus = RaftTestNetwork::new(&[1, 2, 3]);
    assert_eq!(bus.tick_until_elected(), 1);
    bus.send_input(3, RaftNodeInput::Priority(5));
    bus.cut.insert(1);
    assert_eq!(bus.tick_until_elected(), 3, "node 2 would have been first");
    bus.tick_all_nodes(3);
    bus.send_input(3, RaftNodeInput::Transfer { to: Some(2) });
    bus.tick_all_nodes(1);
    assert_eq!(bus.leader(), Some(2), "the priority of node 3 is ignored");
}

#[test]
fn an_unelectable_high_priority_node_does_not_block_an_election() {
    let mut bus = RaftTestNetwork::new(&[1, 2, 3]);
    assert_eq!(bus.tick_until_elected(), 1);
    bus.send_input(3, RaftNodeInput::Priority(5));
    bus.send_input(3, RaftNodeInput::Electable(false));
    bus.cut.insert(1);
    assert_eq!(bus.tick_until_elected(), 2);
}

#[test]
fn a_low_priority_node_wins_if_only_it_has_all_entries() {
    let mut bus = RaftTestNetwork::new(&[1, 2, 3]);
    let leader = bus.tick_until_elected();
    assert_eq!(leader, 1);
    bus.cut.insert(3);
    bus.send_input(1, propose(1, "without node 3"));
    bus.tick_all_nodes(3);
    bus.send_input(3, RaftNodeInput::Priority(5));
    bus.cut.remove(&3);
    bus.cut.insert(1);
    assert_eq!(
        bus.tick_until_elected(),
        2,
        "the priority of node 3 does not outweigh its shorter log"
    );
}

#[test]
fn a_high_priority_node_with_a_longer_stale_log_blocks_no_election() {
    let mut bus = RaftTestNetwork::new(&[1, 2, 3]);
    assert_eq!(bus.tick_until_elected(), 1);
    bus.send_input(1, RaftNodeInput::Priority(5));
    bus.cut.insert(1);
    bus.send_input(1, propose(1, "never"));
    bus.send_input(1, propose(1, "heard of"));
    let second = bus.tick_until_elected();
    bus.send_input(second, propose(2, "heard of by both"));
    bus.tick_all_nodes(3);
    let third = 5 - second;
    bus.cut.remove(&1);
    bus.cut.insert(second);
    assert_eq!(bus.tick_until_elected(), third, "only it has what the second leader committed");
}

#[test]
fn split_votes_do_not_repeat_forever() {
    for nonce in 0..200 {
        let mut bus = RaftTestNetwork::new(&[1, 2, 3]);
        bus.nodes.retain(|id, _| *id != 1);
        for (id, node) in &mut bus.nodes {
            let alike = RaftNodeSettings {
                election_extra: 4,
                run_nonce: nonce + id,
                ..test_node_settings(*id)
            };
            *node = RaftNode::new(alike, initial_state(RaftMembership::from_voters([1, 2, 3])))
                .unwrap();
        }
        let elected = (0..200).any(|_| {
            bus.process_queue([(2, RaftNodeInput::Tick), (3, RaftNodeInput::Tick)].into());
            bus.leader().is_some()
        });
        assert!(elected, "nonce {nonce}: {:?}", bus.nodes);
    }
}
