use proptest::prelude::{ProptestConfig, any, proptest};
use proptest::{collection, prop_assert, prop_assert_eq};

use super::*;
use crate::proto::ControlFrame;
use crate::proto::interest::feed::RoomInterestFeed;
use crate::proto::interest::local::{LocalRoomInterest, RoomAnnouncementLimits};

fn new_peer_room_interest() -> PeerRoomInterest {
    PeerRoomInterest::new(0, EnabledRules::default())
}

fn room_keys(rooms: &[u64]) -> Vec<RoomKey> {
    rooms.iter().copied().map(RoomKey).collect()
}

fn summary_after_joins(rooms: &[u64]) -> RoomInterestSummary {
    let joins = rooms
        .iter()
        .map(|room| RoomInterestChange::Join(RoomKey(*room)));
    joins.fold(
        RoomInterestSummary::default(),
        RoomInterestSummary::with_change,
    )
}

fn apply_frame(view: &mut PeerRoomInterest, frame: ControlFrame, now_ms: u64) {
    match frame {
        ControlFrame::RoomSnapshot {
            last_change_seq,
            total_room_count,
            is_first_part,
            is_last_part,
            rooms,
        } => {
            view.on_snapshot_part(
                last_change_seq,
                total_room_count,
                is_first_part,
                is_last_part,
                &rooms,
                now_ms,
            );
        }
        ControlFrame::RoomDelta { base_seq, changes } => view.on_delta(base_seq, &changes, now_ms),
        other => panic!("{other:?}"),
    }
}

/// Delivers a snapshot in a single part.
fn deliver_full_snapshot(view: &mut PeerRoomInterest, seq: u64, rooms: &[u64]) {
    view.on_snapshot_part(seq, rooms.len() as u32, true, true, &room_keys(rooms), 0);
}

/// Delivers the first part of a snapshot of `total` rooms.
fn deliver_first_snapshot_part(view: &mut PeerRoomInterest, seq: u64, total: u32, rooms: &[u64]) {
    view.on_snapshot_part(seq, total, true, false, &room_keys(rooms), 0);
}

/// Delivers the last part of a snapshot.
fn deliver_last_snapshot_part(view: &mut PeerRoomInterest, seq: u64, total: u32, rooms: &[u64]) {
    view.on_snapshot_part(seq, total, false, true, &room_keys(rooms), 0);
}

#[test]
fn snapshot_applies_with_its_last_part() {
    let mut view = new_peer_room_interest();
    deliver_first_snapshot_part(&mut view, 5, 3, &[1, 2]);
    assert_eq!((view.is_synced(), view.seq_to_acknowledge()), (false, None));
    deliver_last_snapshot_part(&mut view, 5, 3, &[3]);
    assert_eq!(
        (view.is_synced(), view.seq_to_acknowledge()),
        (true, Some(5))
    );
    assert!(view.has_any_room(&room_keys(&[9, 3])) && !view.has_any_room(&room_keys(&[9])));
    // A second snapshot replaces the first only once it is complete.
    deliver_first_snapshot_part(&mut view, 8, 2, &[4]);
    assert_eq!(view.seq_to_acknowledge(), Some(5));
    deliver_last_snapshot_part(&mut view, 8, 2, &[5]);
    assert_eq!(view.seq_to_acknowledge(), Some(8));
    assert!(view.has_any_room(&room_keys(&[4])) && !view.has_any_room(&room_keys(&[1])));
}

#[test]
fn inconsistent_snapshot_parts_are_rejected() {
    let parts: [(u64, u32, &[u64]); 4] = [
        (6, 3, &[3]),    // wrong sequence number
        (5, 4, &[3]),    // wrong total
        (5, 3, &[2]),    // duplicate room
        (5, 3, &[3, 4]), // too many rooms
    ];
    for (seq, total, rooms) in parts {
        let mut view = new_peer_room_interest();
        deliver_first_snapshot_part(&mut view, 5, 3, &[1, 2]);
        deliver_last_snapshot_part(&mut view, seq, total, rooms);
        assert!(!view.is_synced() && view.is_resync_due(0), "{rooms:?}");
        deliver_last_snapshot_part(&mut view, 7, 0, &[]);
        assert!(!view.is_synced(), "a last part alone is not a snapshot");
    }
}

#[test]
fn inconsistent_delta_invalidates_view() {
    let joins: [(u64, u64); 3] = [
        (2, 9), // missing change
        (0, 9), // repeated change
        (1, 1), // duplicate join
    ];
    for (from, room) in joins {
        let mut view = new_peer_room_interest();
        deliver_full_snapshot(&mut view, 1, &[1]);
        view.on_delta(from, &[RoomInterestChange::Join(RoomKey(room))], 0);
        assert!(!view.is_synced() && view.is_resync_due(0), "{from} {room}");
    }
    let mut view = new_peer_room_interest();
    deliver_full_snapshot(&mut view, 1, &[1]);
    view.on_delta(1, &[RoomInterestChange::Leave(RoomKey(2))], 0);
    assert!(
        !view.is_synced(),
        "a leave of an unknown room invalidates the view"
    );
}

#[test]
fn resync_is_requested_at_most_once_a_second() {
    let mut view = new_peer_room_interest();
    view.mark_unsynced();
    assert!(view.is_resync_due(0));
    view.on_resync_requested(0);
    view.mark_unsynced();
    assert!(!view.is_resync_due(999) && view.is_resync_due(1000));
    view.on_resync_requested(1000);
    // No snapshot arrives.
    view.tick(3999);
    assert!(!view.is_resync_due(3999));
    view.tick(4000);
    assert!(view.is_resync_due(4000));
}

#[test]
fn missing_first_snapshot_triggers_resync() {
    let mut view = new_peer_room_interest();
    view.tick(2999);
    assert!(!view.is_resync_due(2999));
    view.on_snapshot_part(1, 2, true, false, &room_keys(&[1]), 2999);
    view.tick(5000);
    assert!(!view.is_resync_due(5000), "the snapshot is making progress");
    view.tick(5999);
    assert!(view.is_resync_due(5999));
}

#[test]
fn digest_mismatch_invalidates_view() {
    let wrong = RoomInterestSummary {
        last_change_seq: 2,
        room_set_digest: 7,
    };
    let mut view = new_peer_room_interest();
    deliver_full_snapshot(&mut view, 1, &[1]);
    view.on_gossiped_summary(wrong, 0);
    assert!(view.is_synced(), "gossip is ahead of the stream");
    view.on_delta(1, &[RoomInterestChange::Join(RoomKey(2))], 0);
    assert!(
        !view.is_synced(),
        "the stream caught up and the digest differs"
    );
    deliver_full_snapshot(&mut view, 2, &[1, 2]);
    assert!(!view.is_synced(), "a snapshot is compared as well");
}

#[test]
fn late_gossip_is_checked_against_digest_history() {
    let mut view = new_peer_room_interest();
    deliver_full_snapshot(&mut view, 1, &[1]);
    view.on_delta(
        1,
        &[2, 3, 4].map(|room| RoomInterestChange::Join(RoomKey(room))),
        0,
    );
    for seq in 1..=4_u64 {
        let rooms: Vec<u64> = (1..=seq).collect();
        view.on_gossiped_summary(summary_after_joins(&rooms), 0);
        assert!(view.is_synced());
    }
    view.on_gossiped_summary(
        RoomInterestSummary {
            last_change_seq: 0,
            room_set_digest: 9,
        },
        0,
    );
    assert!(view.is_synced(), "digests before the snapshot are unknown");
    view.on_gossiped_summary(summary_after_joins(&[1, 5]), 0);
    assert!(!view.is_synced());
}

#[test]
fn stalled_stream_invalidates_view() {
    let mut view = new_peer_room_interest();
    deliver_full_snapshot(&mut view, 1, &[1]);
    view.on_gossiped_summary(summary_after_joins(&[1, 2, 3]), 1000);
    view.tick(3999);
    assert!(view.is_synced());
    view.on_delta(1, &[RoomInterestChange::Join(RoomKey(2))], 3999);
    view.tick(6998);
    assert!(view.is_synced(), "the stream made progress");
    view.tick(6999);
    assert!(!view.is_synced() && view.is_resync_due(6999));
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(200))]

    /// For any interleaving of joins, leaves and reads, a view that has read all frames is exact.
    #[test]
    fn view_converges_to_its_feed(steps in collection::vec((0..4_u8, 0..8_u64), 1..200)) {
        let mut own = LocalRoomInterest::new(3, RoomAnnouncementLimits::SMALL_FOR_TESTS, EnabledRules::default());
        let (mut feed, mut view) = (RoomInterestFeed::new(), new_peer_room_interest());
        for (now_ms, (step, room)) in steps.into_iter().enumerate() {
            let now_ms = now_ms as u64;
            match step {
                0 => _ = own.join_room(RoomKey(room)),
                1 => own.leave_room(RoomKey(room), now_ms),
                2 => own.expire_empty_rooms(now_ms),
                _ => {
                    if let Some(frame) = feed.next_frame(&mut own) {
                        apply_frame(&mut view, frame, now_ms);
                    }
                    own.trim_change_log(feed.last_sent_change_seq(&own));
                }
            }
        }
        while let Some(frame) = feed.next_frame(&mut own) {
            apply_frame(&mut view, frame, 0);
        }
        prop_assert!(view.is_synced());
        prop_assert_eq!(view.rooms(), own.rooms());
        prop_assert_eq!(view.summary, own.summary());
    }

    /// No decodable frame makes a view panic, or claim to be synced without a complete snapshot.
    #[test]
    fn arbitrary_frames_never_panic(
        frames in collection::vec((any::<bool>(), any::<[bool; 2]>(), 0..6_u64, 0..6_u32), 0..40),
    ) {
        let mut view = new_peer_room_interest();
        for (is_snapshot, [first, last], seq, total) in frames {
            let rooms: Vec<RoomKey> = (0..u64::from(total)).map(RoomKey).collect();
            if is_snapshot {
                view.on_snapshot_part(seq, total, first, last, &rooms, 0);
            } else {
                let changes: Vec<RoomInterestChange> = rooms.into_iter().map(RoomInterestChange::Join).collect();
                view.on_delta(seq, &changes, 0);
            }
            prop_assert!(view.is_synced() || view.seq_to_acknowledge().is_none());
            prop_assert!(view.is_synced() || view.rooms.is_empty());
        }
    }
}
