//! Unit tests of the core. Those in this file use a single node, which runs the same code and sends
//! nothing.

mod bench;
mod chunking;
mod cluster;
mod early_notify;
mod epochs;
mod failover;
mod multi_room;
mod read_room;

use bytes::Bytes;

use super::*;

/// Returns settings with at most this many entries per message.
pub(super) fn settings_with_chunk_entries(max_chunk_entries: usize) -> SlotSettings {
    SlotSettings {
        max_chunk_entries,
        ..settings()
    }
}

fn settings() -> SlotSettings {
    SlotSettings {
        slot_count: 256,
        ..cluster::settings()
    }
}

fn now(monotonic_ms: u64) -> ClockReading {
    ClockReading {
        monotonic_ms,
        wall_ms: monotonic_ms,
    }
}

/// Executes all disk actions instantly. Returns the other actions, the number of stores and the
/// number of fsyncs.
fn run_actions(slots: &mut Slots, ms: u64) -> (Vec<Action>, usize, usize) {
    let (mut other_actions, mut stores, mut syncs) = (Vec::new(), 0, 0);
    loop {
        let actions = slots.take_actions();
        if actions.is_empty() {
            return (other_actions, stores, syncs);
        }
        for action in actions {
            match action {
                Action::StoreLog { token, .. } => {
                    stores += 1;
                    token
                        .into_iter()
                        .for_each(|token| slots.on_persisted(token, now(ms)));
                }
                Action::SyncPromise { token, .. } => {
                    syncs += 1;
                    slots.on_persisted(token, now(ms));
                }
                other => other_actions.push(other),
            }
        }
    }
}

fn single_node() -> Slots {
    let id = NodeId(7);
    let mut slots = Slots::new(id, 1, settings(), Vec::new(), false, 42, Rules::default());
    slots.update_view(ClusterView::all_ready([id]), now(0));
    slots.tick(now(0));
    slots
}

#[test]
fn single_node_owns_all_slots_without_sending_messages() {
    let mut slots = single_node();
    let (actions, stores, syncs) = run_actions(&mut slots, 0);
    let has_quorum = |action: &&Action| {
        matches!(
            action,
            Action::Opened {
                quorum_committed: true,
                history_reset: false,
                ..
            }
        )
    };
    assert_eq!(actions.iter().filter(has_quorum).count(), 256);
    assert!(
        !actions
            .iter()
            .any(|action| matches!(action, Action::Send { .. }))
    );
    // Per slot, the promise and the assignment are fsynced, and the chain is stored.
    assert_eq!((stores, syncs), (256, 512));
}

#[test]
fn appends_share_one_store_and_are_delivered() {
    let mut slots = single_node();
    run_actions(&mut slots, 0);
    let room = Bytes::from_static(b"trades:u1");
    let slot = slot_of("trades:u1");
    slots.tick(now(100));
    // The feed starts immediately.
    slots.join(1, slot, &room, now(200));
    let (actions, ..) = run_actions(&mut slots, 200);
    let joined = |action: &Action| matches!(action, Action::Joined { request_id: 1, .. });
    assert!(actions.iter().any(joined), "{actions:?}");
    for (request_id, id) in [(2, "a"), (3, "b"), (4, "a")] {
        let (id, payload) = (Bytes::from_static(id.as_bytes()), Bytes::from_static(b"!"));
        let room = room.clone();
        slots.request(
            request_id,
            slot,
            SlotRequest::Emit { room, id, payload },
            now(200),
        );
    }
    let (actions, stores, syncs) = run_actions(&mut slots, 200);
    // Appends of the same turn are stored in one batch.
    assert_eq!((stores, syncs), (1, 0));
    let at = |request_id| {
        let mut responses = actions.iter().filter_map(|action| match action {
            Action::Respond {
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
        Action::Deliver { entries, .. } => Some(entries.len()),
        _ => None,
    });
    assert_eq!(delivered.sum::<usize>(), 2);
}

#[test]
fn join_starts_at_owner_commit_position() {
    let mut slots = single_node();
    run_actions(&mut slots, 0);
    let (room, slot) = (Bytes::from_static(b"trades:u1"), slot_of("trades:u1"));
    slots.tick(now(100));
    slots.join(1, slot, &room, now(200));
    run_actions(&mut slots, 200);
    // The event is for another room, so the feed does not advance.
    let other = Bytes::from_static(b"portfolio:u1");
    let (id, payload) = (Bytes::from_static(b"a"), Bytes::from_static(b"!"));
    let emit = SlotRequest::Emit {
        room: other,
        id,
        payload,
    };
    slots.request(2, slot, emit, now(200));
    run_actions(&mut slots, 200);
    assert_eq!(slots.feed_position(slot, &room).map(|at| at.seq), Some(0));
    slots.join(3, slot, &room, now(300));
    let (actions, ..) = run_actions(&mut slots, 300);
    let joined = actions.iter().find_map(|action| match action {
        Action::Joined {
            request_id: 3,
            start,
            ..
        } => Some(start.seq),
        _ => None,
    });
    assert_eq!(
        (joined, slots.feed_position(slot, &room).map(|at| at.seq)),
        (Some(1), Some(1))
    );
}
