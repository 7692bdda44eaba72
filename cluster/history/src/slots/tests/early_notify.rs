//! Tests of early notification of the follower.

use bytes::Bytes;

use super::cluster::{TestCluster, committed_position, settings};
use crate::slots::*;

/// Counts the messages needed until a follower that emits to a subscribed room has both the
/// response and the event.
fn count_messages(early_notify: bool) -> usize {
    let mut cluster = TestCluster::new(3, &settings());
    if !early_notify {
        cluster.disable_early_notify();
    }
    let owner = cluster.owner(0).expect("slot 0 has an owner");
    let follower = cluster.nodes[&owner].snapshot(0).replica_set[1];
    cluster.join(follower, 0, "trades:1");
    cluster.other_actions.clear();
    let before = cluster.message_count;
    let response = cluster.emit(follower, "trades:1", 1, Bytes::from_static(b"!"));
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
    let actions = cluster.other_actions.remove(&follower).unwrap_or_default();
    let delivered =
        |it: &Action| matches!(it, Action::Deliver { entries, .. } if entries.len() == 1);
    assert_eq!(
        actions.iter().filter(|it| delivered(it)).count(),
        1,
        "{actions:?}"
    );
    cluster.message_count - before
}

#[test]
fn early_notify_saves_one_message() {
    // Request, entry, early notification, acknowledgement.
    assert_eq!(count_messages(true), 4);
    // Request, entry, acknowledgement, feed data, response.
    assert_eq!(count_messages(false), 5);
}

/// The follower's acknowledgement is lost, so it knows of the commit before the owner does.
#[test]
fn read_waits_for_position_known_only_to_follower() {
    let mut cluster = TestCluster::new(3, &settings());
    let owner = cluster.owner(0).expect("slot 0 has an owner");
    let follower = cluster.nodes[&owner].snapshot(0).replica_set[1];
    cluster.hold_filter = |message| matches!(message, SlotMessage::ReplicateAck { .. });
    let response = cluster.emit(follower, "trades:1", 1, Bytes::from_static(b"!"));
    cluster.hold_filter = |_| false;
    let after = Some(committed_position(response));
    let (room, limit) = (Bytes::from_static(b"trades:1"), 1);
    let read = cluster.request(owner, 0, SlotRequest::ReadRoom { room, after, limit });
    assert!(
        matches!(&read, SlotResponse::Entries { entries, .. } if entries.is_empty()),
        "{read:?}"
    );
}
