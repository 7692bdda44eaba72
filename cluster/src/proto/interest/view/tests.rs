use proptest::prelude::{ProptestConfig, any, proptest};
use proptest::{collection, prop_assert, prop_assert_eq};

use super::*;
use crate::proto::ControlFrame;
use crate::proto::interest::feed::InterestFeed;
use crate::proto::interest::local::{InterestLimits, LocalInterest};

fn view() -> PeerInterest {
    PeerInterest::new(0, Rules::default())
}

fn keys(rooms: &[u64]) -> Vec<RoomKey> {
    rooms.iter().copied().map(RoomKey).collect()
}

fn summary_after_joins(rooms: &[u64]) -> InterestSummary {
    let joins = rooms
        .iter()
        .map(|room| InterestChange::Join(RoomKey(*room)));
    joins.fold(InterestSummary::default(), InterestSummary::applying)
}

fn apply_frame(view: &mut PeerInterest, frame: ControlFrame, now_ms: u64) {
    match frame {
        ControlFrame::Snapshot {
            seq,
            total,
            first,
            last,
            rooms,
        } => {
            view.on_snapshot(seq, total, first, last, &rooms, now_ms);
        }
        ControlFrame::Delta { from, changes } => view.on_delta(from, &changes, now_ms),
        other => panic!("{other:?}"),
    }
}

/// Delivers a snapshot in a single part.
fn full_snapshot(view: &mut PeerInterest, seq: u64, rooms: &[u64]) {
    view.on_snapshot(seq, rooms.len() as u32, true, true, &keys(rooms), 0);
}

/// Delivers the first part of a snapshot of `total` rooms.
fn first_part(view: &mut PeerInterest, seq: u64, total: u32, rooms: &[u64]) {
    view.on_snapshot(seq, total, true, false, &keys(rooms), 0);
}

/// Delivers the last part of a snapshot.
fn last_part(view: &mut PeerInterest, seq: u64, total: u32, rooms: &[u64]) {
    view.on_snapshot(seq, total, false, true, &keys(rooms), 0);
}

#[test]
fn snapshot_applies_with_its_last_part() {
    let mut view = view();
    first_part(&mut view, 5, 3, &[1, 2]);
    assert_eq!((view.is_synced(), view.ackable_seq()), (false, None));
    last_part(&mut view, 5, 3, &[3]);
    assert_eq!((view.is_synced(), view.ackable_seq()), (true, Some(5)));
    assert!(view.has_any_room(&keys(&[9, 3])) && !view.has_any_room(&keys(&[9])));
    // A second snapshot replaces the first only once it is complete.
    first_part(&mut view, 8, 2, &[4]);
    assert_eq!(view.ackable_seq(), Some(5));
    last_part(&mut view, 8, 2, &[5]);
    assert_eq!(view.ackable_seq(), Some(8));
    assert!(view.has_any_room(&keys(&[4])) && !view.has_any_room(&keys(&[1])));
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
        let mut view = view();
        first_part(&mut view, 5, 3, &[1, 2]);
        last_part(&mut view, seq, total, rooms);
        assert!(!view.is_synced() && view.is_resync_due(0), "{rooms:?}");
        last_part(&mut view, 7, 0, &[]);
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
        let mut view = view();
        full_snapshot(&mut view, 1, &[1]);
        view.on_delta(from, &[InterestChange::Join(RoomKey(room))], 0);
        assert!(!view.is_synced() && view.is_resync_due(0), "{from} {room}");
    }
    let mut view = view();
    full_snapshot(&mut view, 1, &[1]);
    view.on_delta(1, &[InterestChange::Leave(RoomKey(2))], 0);
    assert!(
        !view.is_synced(),
        "a leave of an unknown room invalidates the view"
    );
}

#[test]
fn resync_is_requested_at_most_once_a_second() {
    let mut view = view();
    view.invalidate();
    assert!(view.is_resync_due(0));
    view.on_resync_sent(0);
    view.invalidate();
    assert!(!view.is_resync_due(999) && view.is_resync_due(1000));
    view.on_resync_sent(1000);
    // No snapshot arrives.
    view.tick(3999);
    assert!(!view.is_resync_due(3999));
    view.tick(4000);
    assert!(view.is_resync_due(4000));
}

#[test]
fn missing_first_snapshot_triggers_resync() {
    let mut view = view();
    view.tick(2999);
    assert!(!view.is_resync_due(2999));
    view.on_snapshot(1, 2, true, false, &keys(&[1]), 2999);
    view.tick(5000);
    assert!(!view.is_resync_due(5000), "the snapshot is making progress");
    view.tick(5999);
    assert!(view.is_resync_due(5999));
}

#[test]
fn digest_mismatch_invalidates_view() {
    let wrong = InterestSummary { seq: 2, digest: 7 };
    let mut view = view();
    full_snapshot(&mut view, 1, &[1]);
    view.gossiped(wrong, 0);
    assert!(view.is_synced(), "gossip is ahead of the stream");
    view.on_delta(1, &[InterestChange::Join(RoomKey(2))], 0);
    assert!(
        !view.is_synced(),
        "the stream caught up and the digest differs"
    );
    full_snapshot(&mut view, 2, &[1, 2]);
    assert!(!view.is_synced(), "a snapshot is compared as well");
}

#[test]
fn late_gossip_is_checked_against_digest_history() {
    let mut view = view();
    full_snapshot(&mut view, 1, &[1]);
    view.on_delta(
        1,
        &[2, 3, 4].map(|room| InterestChange::Join(RoomKey(room))),
        0,
    );
    for seq in 1..=4_u64 {
        let rooms: Vec<u64> = (1..=seq).collect();
        view.gossiped(summary_after_joins(&rooms), 0);
        assert!(view.is_synced());
    }
    view.gossiped(InterestSummary { seq: 0, digest: 9 }, 0);
    assert!(view.is_synced(), "digests before the snapshot are unknown");
    view.gossiped(summary_after_joins(&[1, 5]), 0);
    assert!(!view.is_synced());
}

#[test]
fn stalled_stream_invalidates_view() {
    let mut view = view();
    full_snapshot(&mut view, 1, &[1]);
    view.gossiped(summary_after_joins(&[1, 2, 3]), 1000);
    view.tick(3999);
    assert!(view.is_synced());
    view.on_delta(1, &[InterestChange::Join(RoomKey(2))], 3999);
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
        let mut own = LocalInterest::new(3, InterestLimits::SMALL, Rules::default());
        let (mut feed, mut view) = (InterestFeed::new(), view());
        for (now_ms, (step, room)) in steps.into_iter().enumerate() {
            let now_ms = now_ms as u64;
            match step {
                0 => _ = own.join(RoomKey(room)),
                1 => own.leave(RoomKey(room), now_ms),
                2 => _ = own.expire(now_ms),
                _ => {
                    if let Some(frame) = feed.next_frame(&mut own) {
                        apply_frame(&mut view, frame, now_ms);
                    }
                    own.trim(feed.sent_seq(&own));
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
        let mut view = view();
        for (is_snapshot, [first, last], seq, total) in frames {
            let rooms: Vec<RoomKey> = (0..u64::from(total)).map(RoomKey).collect();
            if is_snapshot {
                view.on_snapshot(seq, total, first, last, &rooms, 0);
            } else {
                let changes: Vec<InterestChange> = rooms.into_iter().map(InterestChange::Join).collect();
                view.on_delta(seq, &changes, 0);
            }
            prop_assert!(view.is_synced() || view.ackable_seq().is_none());
            prop_assert!(view.is_synced() || view.rooms.is_empty());
        }
    }
}
