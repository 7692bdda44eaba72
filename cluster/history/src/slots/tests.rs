//! Unit tests of the core. Those in this file use a single node, which runs the same code and sends
//! nothing.

mod absence;
mod age;
mod bench;
mod chunking;
pub(crate) mod cluster;
mod deletion;
mod early_notify;
mod emit_ids;
mod epochs;
mod failover;
mod growth;
mod limited_read;
mod memory;
mod multi_room;
mod outage;
mod read_room;
mod resend;
mod roster;
mod stale_log;
mod takeover;

use bytes::Bytes;

use super::*;

/// Returns settings with at most this many entries per message.
pub(super) fn settings_with_max_chunk_entries(max_chunk_entries: usize) -> SlotSettings {
    SlotSettings {
        max_chunk_entries,
        ..test_slot_settings()
    }
}

fn test_slot_settings() -> SlotSettings {
    SlotSettings {
        slot_count: 256,
        ..cluster::test_slot_settings()
    }
}

fn clock_at(monotonic_ms: u64) -> ClockReading {
    ClockReading {
        monotonic_ms,
        wall_clock_ms: monotonic_ms,
    }
}

/// Executes all disk actions instantly. Returns the other actions, the number of stores and the
/// number of fsyncs.
fn run_actions(slots: &mut SlotProtocol, ms: u64) -> (Vec<Action>, usize, usize) {
    let (mut other_actions, mut stores, mut syncs) = (Vec::new(), 0, 0);
    loop {
        let actions = slots.take_actions();
        if actions.is_empty() {
            return (other_actions, stores, syncs);
        }
        for action in actions {
            match action {
                Action::StoreLogWrites { write_token, .. } => {
                    stores += 1;
                    write_token
                        .into_iter()
                        .for_each(|token| slots.on_write_persisted(token, clock_at(ms)));
                }
                Action::FsyncEpochPromise { write_token, .. } => {
                    syncs += 1;
                    slots.on_write_persisted(write_token, clock_at(ms));
                }
                other => other_actions.push(other),
            }
        }
    }
}

fn start_single_node() -> SlotProtocol {
    let id = NodeId(7);
    let mut slots = SlotProtocol::new(
        id,
        1,
        test_slot_settings(),
        Vec::new(),
        false,
        42,
        EnabledRules::default(),
    );
    slots.load_membership(Membership::standalone(id));
    slots.update_cluster_view(ClusterView::with_all_nodes_ready([id]), clock_at(0));
    slots.tick(clock_at(0));
    slots
}

#[test]
fn single_node_owns_all_slots_without_sending_messages() {
    let mut slots = start_single_node();
    let (actions, stores, syncs) = run_actions(&mut slots, 0);
    let has_quorum = |action: &&Action| {
        matches!(
            action,
            Action::SlotOpened {
                quorum_committed: true,
                was_history_reset: false,
                ..
            }
        )
    };
    assert_eq!(actions.iter().filter(has_quorum).count(), 256);
    assert!(
        !actions
            .iter()
            .any(|action| matches!(action, Action::SendMessage { .. }))
    );
    // Per slot, the promise and the assignment are fsynced, and the chain is stored.
    assert_eq!((stores, syncs), (256, 512));
}

#[test]
fn appends_share_one_disk_write_and_are_delivered() {
    let mut slots = start_single_node();
    run_actions(&mut slots, 0);
    let room = Bytes::from_static(b"trades:u1");
    let slot = slot_of_room("trades:u1");
    slots.tick(clock_at(100));
    // The feed starts immediately.
    slots.join_room(1, slot, &room, clock_at(200));
    let (actions, ..) = run_actions(&mut slots, 200);
    let joined = |action: &Action| matches!(action, Action::RoomJoined { request_id: 1, .. });
    assert!(actions.iter().any(joined), "{actions:?}");
    for (request_id, id) in [(2, "a"), (3, "b"), (4, "a")] {
        let (emit_id, payload) = (Bytes::from_static(id.as_bytes()), Bytes::from_static(b"!"));
        let room = room.clone();
        slots.submit_request(
            request_id,
            slot,
            SlotRequest::Emit {
                room,
                emit_id,
                payload,
            },
            clock_at(200),
        );
    }
    let (actions, stores, syncs) = run_actions(&mut slots, 200);
    // Appends of the same turn are stored in one batch.
    assert_eq!((stores, syncs), (1, 0));
    let at = |request_id| {
        let mut responses = actions.iter().filter_map(|action| match action {
            Action::CompleteRequest {
                request_id: of,
                response,
            } if *of == request_id => Some(response.clone()),
            _ => None,
        });
        match responses.next() {
            Some(SlotResponse::Committed {
                position,
                replica_count: 1,
                quorum_committed: true,
            }) => position.seq,
            other => panic!("{other:?}"),
        }
    };
    assert_eq!((at(2), at(3), at(4)), (1, 2, 1));
    let delivered = actions.iter().filter_map(|action| match action {
        Action::DeliverEntries { entries, .. } => Some(entries.len()),
        _ => None,
    });
    assert_eq!(delivered.sum::<usize>(), 2);
}

#[test]
fn join_starts_at_owner_commit_position() {
    let mut slots = start_single_node();
    run_actions(&mut slots, 0);
    let (room, slot) = (Bytes::from_static(b"trades:u1"), slot_of_room("trades:u1"));
    slots.tick(clock_at(100));
    slots.join_room(1, slot, &room, clock_at(200));
    run_actions(&mut slots, 200);
    // The event is for another room, so the feed does not advance.
    let other = Bytes::from_static(b"portfolio:u1");
    let (emit_id, payload) = (Bytes::from_static(b"a"), Bytes::from_static(b"!"));
    let emit = SlotRequest::Emit {
        room: other,
        emit_id,
        payload,
    };
    slots.submit_request(2, slot, emit, clock_at(200));
    run_actions(&mut slots, 200);
    assert_eq!(
        slots.room_feed_position(slot, &room).map(|at| at.seq),
        Some(0)
    );
    slots.join_room(3, slot, &room, clock_at(300));
    let (actions, ..) = run_actions(&mut slots, 300);
    let joined = actions.iter().find_map(|action| match action {
        Action::RoomJoined {
            request_id: 3,
            start_position,
            ..
        } => Some(start_position.seq),
        _ => None,
    });
    assert_eq!(
        (
            joined,
            slots.room_feed_position(slot, &room).map(|at| at.seq)
        ),
        (Some(1), Some(1))
    );
}
