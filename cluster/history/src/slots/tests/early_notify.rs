//! Tests of early notification of the follower.

use bytes::Bytes;

use super::cluster::{TestCluster, expect_committed_position, test_slot_settings};
use crate::slots::*;

/// A follower emits to a room that it subscribes to, and gets both the response and the event.
#[test]
fn emit_at_the_follower_takes_four_messages() {
    let mut cluster = TestCluster::new(3, &test_slot_settings());
    let owner = cluster.slot_owner(0).expect("slot 0 has an owner");
    let follower = cluster.nodes[&owner].replica_snapshot(0).replica_set[1];
    cluster.join_room(follower, 0, "trades:1");
    cluster.unhandled_actions.clear();
    let before = cluster.message_count;
    let response = cluster.emit_event(follower, "trades:1", 1, Bytes::from_static(b"!"));
    assert!(
        matches!(
            response,
            SlotResponse::Committed {
                replica_count: 2,
                ..
            }
        ),
        "{response:?}"
    );
    let actions = cluster
        .unhandled_actions
        .remove(&follower)
        .unwrap_or_default();
    let delivered =
        |it: &Action| matches!(it, Action::DeliverEntries { entries, .. } if entries.len() == 1);
    assert_eq!(
        actions.iter().filter(|it| delivered(it)).count(),
        1,
        "{actions:?}"
    );
    // Request, entry, early notification, acknowledgement.
    assert_eq!(cluster.message_count - before, 4);
}

/// The follower's acknowledgement is lost, so it knows of the commit before the owner does.
#[test]
fn read_waits_for_position_known_only_to_follower() {
    let mut cluster = TestCluster::new(3, &test_slot_settings());
    let owner = cluster.slot_owner(0).expect("slot 0 has an owner");
    let follower = cluster.nodes[&owner].replica_snapshot(0).replica_set[1];
    cluster.should_hold_message = |message| matches!(message, SlotMessage::ReplicateAck { .. });
    let response = cluster.emit_event(follower, "trades:1", 1, Bytes::from_static(b"!"));
    cluster.should_hold_message = |_| false;
    let after_position = Some(expect_committed_position(response));
    let (room, limit) = (Bytes::from_static(b"trades:1"), 1);
    let read = cluster.request_and_wait(
        owner,
        0,
        SlotRequest::ReadRoomHistory {
            room,
            after_position,
            limit,
        },
    );
    assert!(
        matches!(&read, SlotResponse::Entries { entries, .. } if entries.is_empty()),
        "{read:?}"
    );
}

/// The follower delivers an event and closes its feed, and its acknowledgement is lost.
#[test]
fn rejoin_starts_after_event_delivered_by_early_notify() {
    let mut cluster = TestCluster::new(3, &test_slot_settings());
    let owner = cluster.slot_owner(0).expect("slot 0 has an owner");
    let follower = cluster.nodes[&owner].replica_snapshot(0).replica_set[1];
    cluster.join_room(follower, 0, "trades:1");
    cluster.should_hold_message = |message| matches!(message, SlotMessage::ReplicateAck { .. });
    let response = cluster.emit_event(follower, "trades:1", 1, Bytes::from_static(b"!"));
    let (room, now) = (Bytes::from_static(b"trades:1"), cluster.now());
    cluster.node(follower).leave_room(0, &room, now);
    assert_eq!(
        cluster.join_room(follower, 0, "trades:1"),
        expect_committed_position(response)
    );
}
