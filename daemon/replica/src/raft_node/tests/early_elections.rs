//! Tests of the election that follows when the leader's port refuses. A timeout takes at least ten
//! ticks, so it explains no leader here.

use super::*;

fn led_by_node_1(voters: &[u64]) -> RaftTestNetwork {
    let mut bus = RaftTestNetwork::new(voters);
    assert_eq!(bus.tick_until_elected(), 1);
    bus.outputs.clear();
    bus
}

/// The port of node 1 refuses these nodes, which are in the order of their ranks.
fn refuse(bus: &mut RaftTestNetwork, nodes: &[u64]) {
    for (rank, id) in (0..).zip(nodes) {
        bus.send_input(*id, RaftNodeInput::Refused { peer: 1, rank });
    }
}

fn has_campaigned(outputs: &[RaftNodeOutput]) -> bool {
    outputs
        .iter()
        .any(|one| matches!(one, RaftNodeOutput::Role(role) if role.role == RaftRole::Candidate))
}

fn campaigns_soon(node: &mut RaftNode) -> bool {
    (0..5).any(|_| has_campaigned(&node.step(RaftNodeInput::Tick)))
}

/// Node 3, after this message from its leader and then a refusal.
fn refused_after(members: RaftMembership, mut message: eraftpb::Message) -> RaftNode {
    let mut node = RaftNode::new(test_node_settings(3), initial_state(members)).unwrap();
    (message.from, message.to, message.term) = (1, 3, 2);
    let bytes = OutgoingRaftMessage { message }.encode().into();
    node.step(RaftNodeInput::Message { from: 1, bytes });
    assert_eq!(node.status().role.leader, Some(1));
    node.step(RaftNodeInput::Refused { peer: 1, rank: 0 });
    node
}

#[test]
fn the_best_ranked_voter_leads_after_one_tick() {
    for voters in [&[1, 3, 2][..], &[1, 4, 5, 2, 3][..]] {
        let mut bus = led_by_node_1(voters);
        bus.cut.insert(1);
        refuse(&mut bus, &voters[1..]);
        bus.tick_all_nodes(1);
        assert_eq!(bus.leader(), Some(voters[1]));
        bus.tick_all_nodes(40);
        assert!(!voters[2..].iter().any(|id| has_campaigned(bus.outputs_of(*id))));
    }
}

#[test]
fn the_next_rank_leads_if_the_best_has_the_shorter_log() {
    let mut bus = led_by_node_1(&[1, 2, 3]);
    bus.send_input(2, RaftNodeInput::Priority(5));
    bus.cut.insert(2);
    bus.send_input(1, propose(1, "without node 2"));
    bus.cut = [1].into();
    refuse(&mut bus, &[2, 3]);
    bus.tick_all_nodes(2);
    assert_eq!(bus.leader(), Some(3));
    bus.tick_all_nodes(4);
    assert_eq!(bus.applied[&2], bus.applied[&1]);
}

#[test]
fn a_pre_vote_is_repeated_for_a_voter_that_notices_late() {
    let mut bus = led_by_node_1(&[1, 2, 3]);
    bus.send_input(2, RaftNodeInput::Priority(5));
    bus.cut.insert(1);
    refuse(&mut bus, &[2]);
    bus.tick_all_nodes(1);
    assert_eq!(bus.leader(), None);
    bus.send_input(3, RaftNodeInput::Refused { peer: 1, rank: 1 });
    bus.tick_all_nodes(4);
    assert_eq!(bus.leader(), Some(2));
}

#[test]
fn a_false_refusal_of_a_minority_deposes_nobody() {
    for (voters, minority) in [(&[1, 2, 3][..], &[2][..]), (&[1, 2, 3, 4, 5][..], &[2, 3][..])] {
        let mut bus = led_by_node_1(voters);
        let term = bus.nodes[&1].status().role.term;
        refuse(&mut bus, minority);
        // The leader gets no tick, because its heartbeat would prevent the campaign.
        for id in minority {
            (0..3).for_each(|_| bus.send_input(*id, RaftNodeInput::Tick));
            assert!(has_campaigned(bus.outputs_of(*id)));
        }
        bus.tick_all_nodes(40);
        for node in bus.nodes.values() {
            let role = node.status().role;
            assert_eq!((role.leader, role.term), (Some(1), term));
        }
    }
}

#[test]
fn a_message_of_the_leader_calls_the_campaign_off() {
    let mut bus = led_by_node_1(&[1, 2, 3]);
    refuse(&mut bus, &[2, 3]);
    bus.send_input(1, propose(1, "still here"));
    bus.tick_all_nodes(40);
    assert!(!bus.outputs.values().any(|outputs| has_campaigned(outputs)));
}

#[test]
fn a_refusal_by_a_follower_does_nothing() {
    let mut bus = led_by_node_1(&[1, 2, 3]);
    for id in [1, 2] {
        let node = bus.nodes.get_mut(&id).unwrap();
        assert!(node.step(RaftNodeInput::Refused { peer: 3, rank: 0 }).is_empty());
        assert!(!campaigns_soon(node));
        assert_eq!(node.status().role.leader, Some(1));
    }
}

#[test]
fn only_an_electable_voter_campaigns_early() {
    for (change, electable, expected) in [
        (None, true, true),
        (None, false, false),
        (Some(RaftMemberChange::AddLearner(3)), true, false),
    ] {
        let members = match change {
            Some(change) => RaftMembership::from_voters([1, 2]).with_change(change).unwrap(),
            None => RaftMembership::from_voters([1, 2, 3]),
        };
        let mut heartbeat = eraftpb::Message::default();
        heartbeat.set_msg_type(MessageType::MsgHeartbeat);
        let mut node = refused_after(members, heartbeat);
        node.step(RaftNodeInput::Electable(electable));
        assert_eq!(campaigns_soon(&mut node), expected, "{change:?}, {electable}");
    }
}

#[test]
fn an_early_campaign_waits_for_the_end_of_a_snapshot_install() {
    let members = RaftMembership::from_voters([1, 2, 3]);
    let mut offer = eraftpb::Message::default();
    offer.set_msg_type(MessageType::MsgSnapshot);
    let meta = offer.mut_snapshot().mut_metadata();
    (meta.index, meta.term) = (100, 1);
    meta.set_conf_state(members.to_conf_state());
    offer.mut_snapshot().data = Bytes::from_static(b"chunks");
    let mut node = refused_after(members, offer);
    assert!(!campaigns_soon(&mut node), "it is not written");
    node.step(RaftNodeInput::Persisted { group: 1 });
    assert!(!campaigns_soon(&mut node), "it is not applied");
    node.step(RaftNodeInput::Applied { index: 100 });
    assert!(campaigns_soon(&mut node));
}
