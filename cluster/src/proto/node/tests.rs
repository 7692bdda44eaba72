use proptest::prelude::{ProptestConfig, any, proptest};
use proptest::{collection, prop_assert, prop_assert_eq};

use super::*;
use crate::proto::fixtures::{live_member, test_address, test_hello, test_settings};
use crate::proto::interest::rounds::ROUND_TIMEOUT_MS;
use crate::proto::{ControlFrame, GossipMember, LinkId, LinkRejection, RoomInterestChange};

/// Returns node `a` with a ready peer `b`, and no links.
fn node_with_peer_b() -> Node {
    let mut node = Node::new(test_settings("a", 1, true), 0);
    node.on_gossip(vec![live_member("b", 10, 2, NodeLifecycle::Ready)], 0, 0);
    node
}

/// Returns node `a` linked both ways with `b`, which has room 7.
fn node_linked_with_b() -> Node {
    let mut node = node_with_peer_b();
    node.on_outbound_link_up(LinkId(1), test_address(2), test_hello("b", 10, 2), 0);
    node.on_inbound_hello(LinkId(2), test_hello("b", 10, 2), 0)
        .unwrap();
    node.on_control_frame(LinkId(2), snapshot_frame(1, &[7]), 0)
        .unwrap();
    node.on_control_frame(LinkId(2), ack_frame(0), 0).unwrap();
    drain_link_frames(&mut node, LinkId(1));
    _ = node.take_actions();
    node
}

fn snapshot_frame(last_change_seq: u64, rooms: &[u64]) -> ControlFrame {
    ControlFrame::RoomSnapshot {
        last_change_seq,
        total_room_count: rooms.len() as u32,
        is_first_part: true,
        is_last_part: true,
        rooms: rooms.iter().copied().map(RoomKey).collect(),
    }
}

fn ack_frame(seq: u64) -> ControlFrame {
    ControlFrame::RoomChangeAck {
        receiver_generation: 10,
        seq,
    }
}

fn drain_link_frames(node: &mut Node, link: LinkId) -> Vec<ControlFrame> {
    std::iter::from_fn(|| node.next_control_frame(link, 0)).collect()
}

fn has_dial_action(node: &mut Node) -> bool {
    let actions = node.take_actions();
    actions.iter().any(|it| matches!(it, Action::Dial { .. }))
}

fn tick_until(node: &mut Node, from_ms: u64, until_ms: u64) {
    let mut now_ms = from_ms;
    while now_ms <= until_ms {
        now_ms = node.tick(now_ms, 0);
    }
}

#[test]
fn joins_during_a_round_leave_together_after_its_ack_or_timeout() {
    let delta = |base_seq, rooms: &[u64]| ControlFrame::RoomDelta {
        base_seq,
        changes: rooms
            .iter()
            .map(|it| RoomInterestChange::Join(RoomKey(*it)))
            .collect(),
    };
    for is_acked in [true, false] {
        let mut node = node_linked_with_b();
        node.join_room(RoomKey(1), 0);
        assert_eq!(drain_link_frames(&mut node, LinkId(1)), [delta(0, &[1])]);
        _ = node.take_actions();
        for room in [2, 3] {
            node.join_room(RoomKey(room), 0);
            assert!(!node.has_actions() && drain_link_frames(&mut node, LinkId(1)).is_empty());
        }
        match is_acked {
            true => node.on_control_frame(LinkId(2), ack_frame(1), 1).unwrap(),
            false => tick_until(&mut node, 30, ROUND_TIMEOUT_MS),
        }
        assert!(
            node.take_actions()
                .contains(&Action::WakeLinkWriter(LinkId(1)))
        );
        assert_eq!(drain_link_frames(&mut node, LinkId(1)), [delta(1, &[2, 3])]);
    }
}

#[test]
fn busy_node_holds_a_join_until_the_tick_that_it_requests() {
    let mut node = node_linked_with_b();
    for seq in 1..=4 {
        node.join_room(RoomKey(seq), 0);
        assert_eq!(drain_link_frames(&mut node, LinkId(1)).len(), 1);
        node.on_control_frame(LinkId(2), ack_frame(seq), 0).unwrap();
    }
    _ = node.take_actions();
    node.join_room(RoomKey(5), 0);
    node.join_room(RoomKey(6), 0);
    assert_eq!(node.take_actions(), [Action::TickAt(1)]);
    assert_eq!(node.tick(0, 0), 1);
    assert_eq!(drain_link_frames(&mut node, LinkId(1)), []);
    node.tick(1, 0);
    let changes = [5, 6]
        .map(|it| RoomInterestChange::Join(RoomKey(it)))
        .to_vec();
    let delta = ControlFrame::RoomDelta {
        base_seq: 4,
        changes,
    };
    assert_eq!(drain_link_frames(&mut node, LinkId(1)), [delta]);
    assert_eq!(node.acked_join_seq(), 4);
}

#[test]
fn node_without_seeds_is_ready_immediately() {
    let mut node = Node::new(test_settings("a", 1, false), 0);
    assert_eq!(node.lifecycle(), NodeLifecycle::Joining);
    node.tick(0, 0);
    assert_eq!(node.lifecycle(), NodeLifecycle::Ready);
}

#[test]
fn first_node_becomes_ready_after_seed_timeout() {
    let mut node = Node::new(test_settings("a", 1, true), 0);
    node.request_dial(test_address(1), 0);
    node.request_dial(test_address(2), 0);
    node.on_dial_rejected(test_address(1), LinkRejection::SelfDial, 1, 0);
    node.on_dial_failed(test_address(2), 1, 0);
    tick_until(&mut node, 1, 2900);
    assert_eq!(node.lifecycle(), NodeLifecycle::Joining);
    tick_until(&mut node, 2901, 3100);
    assert_eq!(node.lifecycle(), NodeLifecycle::Ready);
}

#[test]
fn paused_node_listens_before_it_declares_a_peer_dead() {
    let excuse = |node: &Node, has_left, now_ms| {
        let mut members = [
            unconfirmed_member("b", 10, 2),
            unconfirmed_member("c", 10, 3),
        ];
        node.excuse_silence_after_pause(&mut members, |_| has_left, now_ms);
        members.map(|it| it.is_alive)
    };
    let mut node = node_linked_with_b();
    node.tick(0, 0);
    assert_eq!(excuse(&node, false, 500), [false, false]);
    assert_eq!(excuse(&node, false, 5000), [true, false], "before any tick");
    assert_eq!(excuse(&node, true, 5000), [false, false]);
    tick_until(&mut node, 5000, 6999);
    assert_eq!(excuse(&node, false, 6999), [true, false]);
    assert_eq!(excuse(&node, false, 7000), [false, false]);
    // Listening time adds up across further pauses.
    for now_ms in [7000, 10_000, 10_500, 11_000, 13_000, 13_500] {
        node.tick(now_ms, 0);
    }
    assert_eq!(excuse(&node, false, 13_999), [true, false]);
    assert_eq!(excuse(&node, false, 14_000), [false, false]);
}

#[test]
fn peer_rooms_are_not_trusted_after_a_pause_or_an_outage() {
    let (mut node, rooms) = (node_linked_with_b(), [RoomKey(8)]);
    node.tick(0, 0);
    assert_eq!(node.uninterested_peer_mask(&rooms, 0), 1);
    assert_eq!(node.uninterested_peer_mask(&rooms, 5000), 0);
    for member in [
        unconfirmed_member("b", 10, 2),
        live_member("b", 10, 2, NodeLifecycle::Ready),
    ] {
        node.on_gossip(vec![member], 0, 0);
        assert_eq!(node.uninterested_peer_mask(&rooms, 0), 0);
    }
}

#[test]
fn expected_peer_is_dialed_without_growing_backoff() {
    let mut node = node_with_peer_b();
    for now_ms in (0..2000).step_by(200) {
        node.request_prompt_dial(test_address(2), now_ms);
        assert!(has_dial_action(&mut node), "at {now_ms}");
        node.on_dial_failed(test_address(2), now_ms, now_ms);
    }
}

#[test]
fn process_pause_restarts_seed_timeout() {
    let mut node = Node::new(test_settings("a", 1, true), 0);
    node.tick(1, 0);
    node.tick(10_000, 0);
    assert_eq!(node.lifecycle(), NodeLifecycle::Joining);
    tick_until(&mut node, 10_001, 13_100);
    assert_eq!(node.lifecycle(), NodeLifecycle::Ready);
}

#[test]
fn node_is_ready_after_exchanging_rooms_with_peer() {
    let mut node = node_with_peer_b();
    node.tick(600, 0);
    node.on_outbound_link_up(LinkId(1), test_address(2), test_hello("b", 10, 2), 600);
    node.on_inbound_hello(LinkId(2), test_hello("b", 10, 2), 600)
        .unwrap();
    node.on_control_frame(LinkId(2), snapshot_frame(0, &[]), 600)
        .unwrap();
    node.tick(1500, 0);
    assert_eq!(
        node.lifecycle(),
        NodeLifecycle::Joining,
        "b has not acknowledged yet"
    );
    node.on_control_frame(LinkId(2), ack_frame(0), 1500)
        .unwrap();
    assert_eq!(node.lifecycle(), NodeLifecycle::Ready);
    node.start_draining(1600);
    node.start_draining(1600);
    node.tick(1700, 0);
    assert_eq!(node.lifecycle(), NodeLifecycle::Draining);
    let mut actions = node.take_actions();
    actions.retain(|action| matches!(action, Action::PublishLifecycle(_)));
    assert_eq!(
        actions,
        [NodeLifecycle::Ready, NodeLifecycle::Draining].map(Action::PublishLifecycle)
    );
}

#[test]
fn unreachable_joining_peer_times_out() {
    let mut node = node_linked_with_b();
    let all = vec![
        live_member("b", 10, 2, NodeLifecycle::Ready),
        live_member("c", 10, 3, NodeLifecycle::Joining),
    ];
    node.on_gossip(all, 0, 0);
    tick_until(&mut node, 1, 4900);
    assert_eq!(node.lifecycle(), NodeLifecycle::Joining);
    tick_until(&mut node, 4901, 5100);
    assert_eq!(node.lifecycle(), NodeLifecycle::Ready);
}

/// Returns a ready node that the failure detector does not consider alive.
fn unconfirmed_member(name: &str, generation: u64, port: u16) -> GossipMember {
    GossipMember {
        is_alive: false,
        ..live_member(name, generation, port, NodeLifecycle::Ready)
    }
}

#[test]
fn joining_node_waits_for_discovered_node_to_be_confirmed() {
    let b = live_member("b", 10, 2, NodeLifecycle::Ready);
    let mut gossiped = node_linked_with_b();
    gossiped.on_gossip(vec![b.clone(), unconfirmed_member("c", 10, 3)], 0, 0);
    let mut linked = node_linked_with_b();
    linked.request_dial(test_address(3), 0);
    linked.on_outbound_link_up(LinkId(3), test_address(3), test_hello("c", 10, 3), 0);
    for mut node in [gossiped, linked] {
        tick_until(&mut node, 1, 1200);
        assert_eq!(node.lifecycle(), NodeLifecycle::Joining);
        let c = live_member("c", 10, 3, NodeLifecycle::Ready);
        node.on_gossip(vec![b.clone(), c], 1200, 0);
        tick_until(&mut node, 1201, 10_000);
        assert_eq!(
            node.lifecycle(),
            NodeLifecycle::Joining,
            "c has not sent its rooms"
        );
    }
}

#[test]
fn crashing_node_delays_readiness_by_two_seconds() {
    let mut node = node_linked_with_b();
    let b = live_member("b", 10, 2, NodeLifecycle::Ready);
    node.on_gossip(vec![b, unconfirmed_member("c", 10, 3)], 0, 0);
    tick_until(&mut node, 1, 1000);
    node.on_outbound_link_up(LinkId(3), test_address(3), test_hello("c", 11, 3), 1000);
    node.on_outbound_link_down(LinkId(3), 1000, 0);
    tick_until(&mut node, 1001, 1900);
    assert_eq!(node.lifecycle(), NodeLifecycle::Joining);
    tick_until(&mut node, 1901, 2100);
    assert_eq!(node.lifecycle(), NodeLifecycle::Ready);
}

#[test]
fn earlier_generations_do_not_delay_readiness() {
    let mut node = node_linked_with_b();
    let known = vec![
        unconfirmed_member("a", 0, 1),
        unconfirmed_member("b", 9, 2),
        live_member("b", 10, 2, NodeLifecycle::Ready),
    ];
    node.on_gossip(known, 0, 0);
    tick_until(&mut node, 1, 600);
    assert_eq!(node.lifecycle(), NodeLifecycle::Ready);
}

#[test]
fn invalid_hellos_are_rejected() {
    let mut node = node_linked_with_b();
    let holder_address = test_address(1);
    let other = |change: fn(&mut Hello)| {
        let mut it = test_hello("c", 10, 3);
        change(&mut it);
        it
    };
    let refused = [
        (
            other(|it| it.cluster_name = "other".into()),
            LinkRejection::WrongCluster,
        ),
        (
            other(|it| it.protocol_version = 9),
            LinkRejection::VersionMismatch {
                rejecting_node_version: 1,
                rejected_node_version: 9,
            },
        ),
        (test_hello("a", 10, 1), LinkRejection::SelfDial),
        (
            test_hello("a", 11, 1),
            LinkRejection::NameTaken { holder_address },
        ),
        (
            test_hello("a", 10, 9),
            LinkRejection::NameTaken { holder_address },
        ),
        (
            test_hello("b", 99, 9),
            LinkRejection::NameTaken {
                holder_address: test_address(2),
            },
        ),
        (
            test_hello("b", 9, 2),
            LinkRejection::StaleGeneration {
                latest_known_generation: 10,
            },
        ),
    ];
    for (hello, expected) in refused {
        assert_eq!(
            node.on_inbound_hello(LinkId(9), hello.clone(), 0),
            Err(expected),
            "{hello:?}"
        );
        // Dialed nodes are validated the same way.
        node.on_outbound_link_up(LinkId(9), test_address(9), hello, 0);
        assert_eq!(node.next_control_frame(LinkId(9), 0), None);
        assert!(node.take_actions().contains(&Action::CloseLink(LinkId(9))));
    }
    assert_eq!(
        node.on_inbound_hello(LinkId(9), test_hello("c", 10, 3), 0),
        Ok(())
    );
}

#[test]
fn name_is_released_when_its_holder_is_gone() {
    let mut node = node_linked_with_b();
    let moved = test_hello("b", 11, 9);
    let taken = Err(LinkRejection::NameTaken {
        holder_address: test_address(2),
    });
    assert_eq!(node.on_inbound_hello(LinkId(9), moved.clone(), 0), taken);
    node.on_gossip(Vec::new(), 0, 0);
    let earlier = test_hello("b", 9, 9);
    assert_eq!(node.on_inbound_hello(LinkId(9), earlier, 0), taken);
    assert_eq!(node.on_inbound_hello(LinkId(9), moved, 0), Ok(()));
    assert!(node.take_actions().contains(&Action::CloseLink(LinkId(2))));
}

#[test]
fn accepted_link_clears_name_conflict() {
    let mut node = node_with_peer_b();
    node.on_dial_rejected(
        test_address(2),
        LinkRejection::NameTaken {
            holder_address: test_address(5),
        },
        0,
        0,
    );
    node.on_outbound_link_up(LinkId(1), test_address(2), test_hello("b", 10, 2), 0);
    node.on_inbound_hello(LinkId(2), test_hello("b", 10, 2), 0)
        .unwrap();
    node.on_control_frame(LinkId(2), snapshot_frame(0, &[]), 0)
        .unwrap();
    node.on_control_frame(LinkId(2), ack_frame(0), 0).unwrap();
    tick_until(&mut node, 1, 700);
    assert_eq!(node.lifecycle(), NodeLifecycle::Ready);
}

#[test]
fn new_node_without_peers_stays_in_joining_state() {
    let mut settings = test_settings("a", 1, true);
    settings.may_start_alone = false;
    let mut node = Node::new(settings, 0);
    node.request_dial(test_address(2), 0);
    node.on_dial_failed(test_address(2), 1, 0);
    tick_until(&mut node, 1, 600_000);
    assert_eq!(node.lifecycle(), NodeLifecycle::Joining);
    node.allow_starting_alone(600_000);
    assert_eq!(node.lifecycle(), NodeLifecycle::Ready);
}

#[test]
fn node_without_a_roster_is_not_ready() {
    let mut settings = test_settings("a", 1, false);
    settings.awaits_roster = true;
    let mut node = Node::new(settings, 0);
    tick_until(&mut node, 1, 600_000);
    assert_eq!(node.lifecycle(), NodeLifecycle::Joining);
    node.confirm_roster(600_000);
    assert_eq!(node.lifecycle(), NodeLifecycle::Ready);
}

#[test]
fn restarted_member_waits_for_a_quorum() {
    let start = || {
        let mut node = Node::new(test_settings("a", 1, true), 0);
        node.set_awaits_quorum(true, 0);
        tick_until(&mut node, 1, 44_000);
        assert_eq!(node.lifecycle(), NodeLifecycle::Joining);
        node
    };
    let mut node = start();
    node.set_awaits_quorum(false, 44_000);
    node.set_awaits_quorum(true, 44_000);
    assert_eq!(node.lifecycle(), NodeLifecycle::Ready);

    let mut node = start();
    tick_until(&mut node, 44_000, 45_200);
    assert_eq!(node.lifecycle(), NodeLifecycle::Ready);

    let mut node = start();
    node.set_key_rejected(true, 44_000);
    tick_until(&mut node, 44_000, 600_000);
    assert_eq!(node.lifecycle(), NodeLifecycle::Joining);
    node.set_key_rejected(false, 600_000);
    assert_eq!(node.lifecycle(), NodeLifecycle::Ready);
}

#[test]
fn rejected_key_does_not_hold_back_a_node_that_a_peer_accepts() {
    let mut node = node_linked_with_b();
    node.set_awaits_quorum(true, 0);
    node.set_key_rejected(true, 0);
    assert!(node.is_waiting_for_quorum(44_999) && !node.is_waiting_for_quorum(45_000));
}

#[test]
fn restart_replaces_peer_immediately() {
    let mut node = node_linked_with_b();
    node.on_inbound_hello(LinkId(3), test_hello("b", 11, 2), 0)
        .unwrap();
    let name: Arc<str> = "b".into();
    let actions = node.take_actions();
    let peer_slot = 0;
    assert!(actions.contains(&Action::PeerDown { peer_slot, name }));
    let closed = [LinkId(1), LinkId(2)].map(Action::CloseLink);
    assert!(closed.iter().all(|it| actions.contains(it)), "{actions:?}");
    assert_eq!(node.peer_mask(), 0);
    node.on_gossip(vec![live_member("b", 11, 2, NodeLifecycle::Joining)], 0, 0);
    assert_eq!(
        (node.peer_mask(), node.interested_peer_mask(&[RoomKey(1)])),
        (1, 1)
    );
}

#[test]
fn name_conflict_is_reported_once_and_blocks_readiness() {
    let mut node = Node::new(test_settings("a", 1, true), 0);
    let rejection = LinkRejection::NameTaken {
        holder_address: test_address(5),
    };
    for now_ms in [0, 2000, 4000] {
        node.on_dial_rejected(test_address(2), rejection, now_ms, 0);
        tick_until(&mut node, now_ms, now_ms + 1900);
    }
    let mut actions = node.take_actions();
    actions.retain(|action| {
        matches!(
            action,
            Action::ReportConfigConflict { .. } | Action::PublishLifecycle(_)
        )
    });
    let address = test_address(2);
    assert_eq!(
        actions,
        [Action::ReportConfigConflict { address, rejection }]
    );
    tick_until(&mut node, 5901, 14_100);
    assert_eq!(
        node.lifecycle(),
        NodeLifecycle::Ready,
        "the conflict has expired"
    );
}

#[test]
fn dead_peer_is_disconnected_and_not_dialed() {
    let mut node = node_linked_with_b();
    assert_eq!(
        (node.peer_mask(), node.interested_peer_mask(&[RoomKey(7)])),
        (1, 1)
    );
    let mut dead = live_member("b", 10, 2, NodeLifecycle::Ready);
    dead.is_alive = false;
    node.on_gossip(vec![dead], 0, 0);
    let name: Arc<str> = "b".into();
    let peer_slot = 0;
    let expected = [
        Action::PeerUnlinked { peer_slot },
        Action::CloseLink(LinkId(1)),
        Action::PeerDown { peer_slot, name },
        Action::AckedJoinSeqChanged(u64::MAX),
    ];
    assert_eq!(node.take_actions(), expected);
    assert_eq!(
        (node.peer_mask(), node.interested_peer_mask(&[RoomKey(7)])),
        (0, 0)
    );
    tick_until(&mut node, 1, 5000);
    assert!(!has_dial_action(&mut node));
    node.on_gossip(vec![live_member("b", 10, 2, NodeLifecycle::Ready)], 5000, 0);
    assert!(has_dial_action(&mut node));
    // The inbound link is still up, but its view is used only after a new snapshot.
    assert_eq!(node.interested_peer_mask(&[RoomKey(8)]), 1);
    node.on_control_frame(LinkId(2), snapshot_frame(1, &[7]), 5000)
        .unwrap();
    assert_eq!(
        (
            node.interested_peer_mask(&[RoomKey(7)]),
            node.interested_peer_mask(&[RoomKey(8)])
        ),
        (1, 0)
    );
}

#[test]
fn room_join_awaits_acks_from_peers_that_may_forward() {
    let mut node = Node::new(test_settings("a", 1, true), 0);
    assert_eq!(
        (node.join_room(RoomKey(1), 0), node.acked_join_seq()),
        (1, u64::MAX)
    );
    node.on_gossip(vec![live_member("b", 10, 2, NodeLifecycle::Joining)], 0, 0);
    assert_eq!(node.acked_join_seq(), u64::MAX, "no link has reached b");
    node.on_outbound_link_up(LinkId(1), test_address(2), test_hello("b", 10, 2), 0);
    assert_eq!(node.acked_join_seq(), 1, "covered joins stay covered");
    assert_eq!(
        (node.join_room(RoomKey(2), 0), node.acked_join_seq()),
        (2, 1)
    );
    node.on_inbound_hello(LinkId(2), test_hello("b", 10, 2), 0)
        .unwrap();
    node.on_control_frame(LinkId(2), ack_frame(2), 0).unwrap();
    assert_eq!(node.acked_join_seq(), 2);
    node.join_room(RoomKey(3), 0);
    node.on_outbound_link_down(LinkId(1), 0, 0);
    assert_eq!(node.acked_join_seq(), 2, "b may still use its old view");
    node.on_gossip(Vec::new(), 0, 0);
    assert_eq!(node.acked_join_seq(), u64::MAX);
    node.on_gossip(vec![live_member("b", 10, 2, NodeLifecycle::Ready)], 0, 0);
    assert_eq!(node.acked_join_seq(), 3);
    let mut actions = node.take_actions();
    actions.retain(|action| matches!(action, Action::AckedJoinSeqChanged(_)));
    assert_eq!(
        actions,
        [1, 2, u64::MAX, 3].map(Action::AckedJoinSeqChanged)
    );
}

#[test]
fn peer_gets_events_of_all_rooms_until_its_snapshot_arrives() {
    let mut node = node_with_peer_b();
    let routes = |node: &Node| {
        (
            node.interested_peer_mask(&[RoomKey(7)]),
            node.interested_peer_mask(&[RoomKey(8)]),
        )
    };
    assert_eq!(routes(&node), (1, 1));
    node.on_inbound_hello(LinkId(2), test_hello("b", 10, 2), 0)
        .unwrap();
    assert_eq!(routes(&node), (1, 1));
    node.on_control_frame(LinkId(2), snapshot_frame(1, &[7]), 0)
        .unwrap();
    assert_eq!(routes(&node), (1, 0));
    assert_eq!(node.interested_peer_mask(&[RoomKey(8), RoomKey(7)]), 1);
    node.on_inbound_link_down(LinkId(2), 0);
    assert_eq!(routes(&node), (1, 1));
}

#[test]
fn writer_is_woken_once() {
    let mut node = node_linked_with_b();
    node.join_room(RoomKey(1), 0);
    node.join_room(RoomKey(2), 0);
    assert_eq!(node.take_actions(), [Action::WakeLinkWriter(LinkId(1))]);
    assert_eq!(drain_link_frames(&mut node, LinkId(1)).len(), 1);
    node.on_control_frame(LinkId(2), ack_frame(2), 0).unwrap();
    _ = node.take_actions();
    node.join_room(RoomKey(3), 0);
    assert_eq!(node.take_actions(), [Action::WakeLinkWriter(LinkId(1))]);
}

#[test]
fn acks_are_sent_before_snapshots() {
    let mut node = node_with_peer_b();
    node.join_room(RoomKey(1), 0);
    node.on_outbound_link_up(LinkId(1), test_address(2), test_hello("b", 10, 2), 0);
    node.on_inbound_hello(LinkId(2), test_hello("b", 10, 2), 0)
        .unwrap();
    node.on_control_frame(LinkId(2), snapshot_frame(4, &[7]), 0)
        .unwrap();
    let frames = drain_link_frames(&mut node, LinkId(1));
    assert_eq!(frames, [ack_frame(4), snapshot_frame(1, &[1])]);
    // A new inbound link must be acknowledged again, or the peer would wait forever.
    node.on_inbound_hello(LinkId(3), test_hello("b", 10, 2), 0)
        .unwrap();
    node.on_control_frame(LinkId(3), snapshot_frame(4, &[7]), 0)
        .unwrap();
    assert_eq!(drain_link_frames(&mut node, LinkId(1)), [ack_frame(4)]);
}

/// Links `node` both ways with `b`, which gossip has not reported, and returns whether `node`
/// acknowledges its rooms.
fn acknowledges_unconfirmed_node(node: &mut Node) -> bool {
    node.on_outbound_link_up(LinkId(1), test_address(2), test_hello("b", 10, 2), 0);
    node.on_inbound_hello(LinkId(2), test_hello("b", 10, 2), 0)
        .unwrap();
    node.on_control_frame(LinkId(2), snapshot_frame(4, &[7]), 0)
        .unwrap();
    drain_link_frames(node, LinkId(1)).contains(&ack_frame(4))
}

#[test]
fn ready_node_acknowledges_rooms_only_once_it_forwards_their_events() {
    let mut node = Node::new(test_settings("a", 1, false), 0);
    node.tick(0, 0);
    assert!(!acknowledges_unconfirmed_node(&mut node));
    assert_eq!(node.interested_peer_mask(&[RoomKey(7)]), 0);
    _ = node.take_actions();
    node.on_gossip(vec![live_member("b", 10, 2, NodeLifecycle::Joining)], 0, 0);
    let wakeup = Action::WakeLinkWriter(LinkId(1));
    assert!(node.take_actions().contains(&wakeup));
    assert_eq!(drain_link_frames(&mut node, LinkId(1)), [ack_frame(4)]);
    assert_eq!(node.interested_peer_mask(&[RoomKey(7)]), 1);
}

#[test]
fn joining_node_acknowledges_rooms_immediately() {
    let mut node = Node::new(test_settings("a", 1, true), 0);
    assert!(acknowledges_unconfirmed_node(&mut node));
}

#[test]
fn second_address_of_linked_node_is_not_redialed() {
    let mut node = node_linked_with_b();
    node.request_dial(test_address(22), 0);
    node.on_outbound_link_up(LinkId(5), test_address(22), test_hello("b", 10, 2), 0);
    assert!(node.take_actions().contains(&Action::CloseLink(LinkId(5))));
    node.request_dial(test_address(22), 3000);
    tick_until(&mut node, 1, 9000);
    assert!(!has_dial_action(&mut node));
}

#[test]
fn unknown_link_and_invalid_ack_are_rejected() {
    let mut node = node_linked_with_b();
    assert_eq!(
        node.on_control_frame(LinkId(9), ControlFrame::ResyncRequest, 0),
        Err(ProtocolError::UnknownLink)
    );
    let (acked_seq, last_local_seq) = (5, 0);
    assert_eq!(
        node.on_control_frame(LinkId(2), ack_frame(5), 0),
        Err(ProtocolError::InvalidAck {
            acked_seq,
            last_local_seq
        })
    );
    let other = ControlFrame::RoomChangeAck {
        receiver_generation: 9,
        seq: acked_seq,
    };
    assert_eq!(
        node.on_control_frame(LinkId(2), other, 0),
        Ok(()),
        "meant for an earlier generation"
    );
    node.on_control_frame(LinkId(2), ControlFrame::ResyncRequest, 0)
        .unwrap();
    assert_eq!(
        drain_link_frames(&mut node, LinkId(1)),
        [snapshot_frame(0, &[])]
    );
    // Reporting the loss of an unknown link is harmless.
    node.on_outbound_link_down(LinkId(8), 0, 0);
    node.on_inbound_link_down(LinkId(8), 0);
    assert_eq!(node.next_control_frame(LinkId(8), 0), None);
}

#[test]
fn room_leave_is_announced_after_retention() {
    let mut node = node_linked_with_b();
    node.join_room(RoomKey(1), 0);
    drain_link_frames(&mut node, LinkId(1));
    node.leave_room(RoomKey(1), 0);
    assert_eq!(drain_link_frames(&mut node, LinkId(1)), []);
    tick_until(&mut node, 1, 100);
    let frames = drain_link_frames(&mut node, LinkId(1));
    let changes = vec![RoomInterestChange::Leave(RoomKey(1))];
    assert_eq!(
        frames,
        [ControlFrame::RoomDelta {
            base_seq: 1,
            changes
        }]
    );
}

#[test]
fn status_lists_dead_nodes() {
    let mut node = node_linked_with_b();
    let mut dead = live_member("c", 3, 3, NodeLifecycle::Ready);
    dead.is_alive = false;
    node.on_gossip(
        vec![live_member("b", 10, 2, NodeLifecycle::Ready), dead],
        0,
        0,
    );
    let peers = node.peer_snapshots();
    let names: Vec<_> = peers
        .iter()
        .map(|it| (&*it.name, it.is_alive, it.peer_mask_bit_index))
        .collect();
    assert_eq!(names, [("b", true, Some(0)), ("c", false, None)]);
    let b = &peers[0];
    assert!(b.has_outbound_link && b.has_inbound_link && b.are_rooms_synced);
    assert_eq!(
        (
            b.room_count,
            b.applied_room_change_seq,
            b.acked_room_change_seq
        ),
        (1, 1, 0)
    );
}

#[test]
fn status_lists_restarted_node_once() {
    let mut node = node_linked_with_b();
    let dead = |generation| {
        let mut dead = live_member("c", generation, 3, NodeLifecycle::Ready);
        dead.is_alive = false;
        dead
    };
    let b = live_member("b", 10, 2, NodeLifecycle::Ready);
    let listed = |node: &Node| -> Vec<_> {
        let peers = node.peer_snapshots().into_iter();
        peers
            .map(|it| (it.name.to_string(), it.generation, it.is_alive))
            .collect()
    };
    let of_b = ("b".to_owned(), 10, true);
    node.on_gossip(vec![b.clone(), dead(5), dead(3), dead(4)], 0, 0);
    assert_eq!(listed(&node), [of_b.clone(), ("c".to_owned(), 5, false)]);
    let alive = live_member("c", 6, 3, NodeLifecycle::Ready);
    node.on_gossip(vec![b.clone(), dead(5), alive.clone(), dead(3)], 0, 0);
    assert_eq!(listed(&node), [of_b.clone(), ("c".to_owned(), 6, true)]);
    // A node at another address claims the name of a live peer.
    let other = live_member("c", 7, 4, NodeLifecycle::Joining);
    node.on_gossip(vec![b, dead(5), alive, other], 0, 0);
    assert_eq!(listed(&node), [of_b, ("c".to_owned(), 6, true)]);
}

/// Applies an arbitrary, possibly nonsensical, input from the I/O layer.
fn apply_arbitrary_input(node: &mut Node, kind: u8, [a, b, c]: [u8; 3], now_ms: u64) {
    let (link, port) = (LinkId(u64::from(a % 6)), u16::from(b % 4));
    let name = ["a", "b", "c", "d"][usize::from(c % 4)];
    let (generation, last_change_seq) = (u64::from(a % 3), u64::from(c % 8));
    let room = RoomKey(u64::from(b % 8));
    let (key, expiring_amounts) = (vec![a % 3].into(), vec![(u32::from(b), u32::from(c))]);
    let lifecycle = [
        NodeLifecycle::Joining,
        NodeLifecycle::Ready,
        NodeLifecycle::Draining,
    ];
    match kind % 20 {
        0 => _ = node.join_room(room, now_ms),
        1 => node.leave_room(room, now_ms),
        2 => node.request_dial(test_address(port), now_ms),
        3 => _ = node.on_dial_failed(test_address(port), now_ms, last_change_seq),
        4 => {
            let holder_address = test_address(u16::from(c));
            let refused = [
                LinkRejection::SelfDial,
                LinkRejection::WrongCluster,
                LinkRejection::NameTaken { holder_address },
            ];
            node.on_dial_rejected(test_address(port), refused[usize::from(a % 3)], now_ms, 0);
        }
        5 => node.on_outbound_link_up(
            link,
            test_address(port),
            test_hello(name, generation, port),
            now_ms,
        ),
        6 => node.on_outbound_link_down(link, now_ms, 0),
        7 => _ = node.on_inbound_hello(link, test_hello(name, generation, port), now_ms),
        8 => node.on_inbound_link_down(link, now_ms),
        9 => {
            let mut one = live_member(name, generation, port, lifecycle[usize::from(b % 3)]);
            one.is_alive = c % 3 > 0;
            one.room_interest_summary = Some(crate::proto::RoomInterestSummary {
                last_change_seq,
                room_set_digest: 0,
            });
            node.on_gossip(
                vec![one, live_member("b", 1, 2, NodeLifecycle::Ready)],
                now_ms,
                0,
            );
        }
        10 | 11 => {
            _ = node.on_control_frame(link, snapshot_frame(last_change_seq, &[1, 2]), now_ms)
        }
        12 => {
            let changes = vec![
                RoomInterestChange::Join(room),
                RoomInterestChange::Leave(room),
            ];
            _ = node.on_control_frame(
                link,
                ControlFrame::RoomDelta {
                    base_seq: last_change_seq,
                    changes,
                },
                now_ms,
            );
        }
        13 => _ = node.on_control_frame(link, ack_frame(last_change_seq), now_ms),
        14 => _ = node.on_control_frame(link, ControlFrame::ResyncRequest, now_ms),
        15 => {
            let needs_remote_counts = c % 2 > 0;
            let entries = vec![crate::proto::wire::CounterReportEntry {
                key,
                needs_remote_counts,
                expiring_amounts,
            }];
            _ = node.on_control_frame(link, ControlFrame::CounterReport { entries }, now_ms);
        }
        16 => node.set_local_counter_share(key, &expiring_amounts, now_ms),
        17 | 18 => _ = node.next_control_frame(link, now_ms),
        _ => _ = node.tick(now_ms, last_change_seq),
    }
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(300))]

    /// For any sequence of inputs, nothing panics, the reported slots and links are consistent, and
    /// the watermark never decreases.
    #[test]
    fn arbitrary_inputs_preserve_invariants(
        inputs in collection::vec((any::<u8>(), any::<[u8; 3]>(), 0..400_u64), 1..150),
    ) {
        let mut node = Node::for_test_with_rules(test_settings("a", 1, true), 0, EnabledRules::default());
        let (mut now_ms, mut slots, mut covered) = (0, 0_u64, 0);
        for (kind, args, later_ms) in inputs {
            now_ms += later_ms;
            apply_arbitrary_input(&mut node, kind, args, now_ms);
            for action in node.take_actions() {
                match action {
                    Action::PeerUp { peer_slot, .. } => slots |= 1 << peer_slot,
                    Action::PeerDown { peer_slot, .. } => slots &= !(1 << peer_slot),
                    Action::PeerLinked { peer_slot, .. } => prop_assert!(slots & (1 << peer_slot) != 0),
                    _ => {}
                }
            }
            prop_assert_eq!(slots, node.peer_mask());
            prop_assert_eq!(node.interested_peer_mask(&[RoomKey(1)]) & !slots, 0);
            let watermark = node.acked_join_seq().min(node.last_room_change_seq());
            prop_assert!(watermark >= covered);
            covered = watermark;
        }
        let next_ms = node.tick(now_ms, 0);
        prop_assert!((now_ms + 1..=now_ms + MAX_TICK_INTERVAL_MS).contains(&next_ms));
    }
}
