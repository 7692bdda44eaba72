//! Tests of how long a loss marker makes reads incomplete.

use super::{Position, RoomLimits, TestLog, bytes_from_str, epoch_id};

const LOST_AT_MS: u64 = 1_800_000_000_000;
const RETENTION_MS: u64 = 5000;

#[test]
fn loss_expires_only_for_new_readers_of_new_rooms() {
    let mut fixture = TestLog::new(RoomLimits {
        retention_ms: RETENTION_MS,
        ..RoomLimits::UNLIMITED
    });
    fixture.open_epoch(1);
    fixture.append("trimmed", LOST_AT_MS, "x");
    fixture.append("old", LOST_AT_MS, "x");
    let marker = epoch_id(1).loss_marker(LOST_AT_MS).unwrap();
    fixture.log.epoch_chain.push_epoch(marker, 3);
    // A salvage skips sequence numbers for the lost entries.
    fixture.log.end_seq += 1;
    fixture.open_epoch(2);
    fixture.append("new", LOST_AT_MS, "x");
    let mut log = fixture.log;
    log.trim_room(&bytes_from_str("trimmed"), 1, &mut Vec::new());

    for (name, counter, seq, expires) in [
        ("new", 2, 0, true),
        ("new", 2, 2, true),
        ("empty", 2, 0, true),
        ("new", 1, 0, false),
        ("old", 2, 0, false),
        ("trimmed", 2, 1, false),
    ] {
        let (room, epoch) = (bytes_from_str(name), epoch_id(counter));
        let after = Position { epoch, seq };
        let is_complete = |wall_ms| {
            log.check_readable_from(&room, after, 4, wall_ms).is_ok()
                && !log.has_gap(&room, after, 4, wall_ms)
        };
        let times = [0, LOST_AT_MS + RETENTION_MS, LOST_AT_MS + RETENTION_MS + 1];
        assert_eq!(
            times.map(is_complete),
            [false, false, expires],
            "{name} {after:?}"
        );
    }
}

#[test]
fn loss_marker_differs_from_other_epochs_at_any_time() {
    let epoch = epoch_id(1);
    for at_ms in [0, 1000, LOST_AT_MS, u64::MAX] {
        let marker = epoch.loss_marker(at_ms).unwrap();
        assert!(epoch.loss_time_ms(marker).is_some());
        assert_eq!(epoch_id(0).loss_time_ms(marker), None);
    }
    assert_eq!(epoch.loss_time_ms(epoch.reset_marker()), None);
}
