//! Tests of what a log writes to the store.

use super::*;

/// Returns a log with `count` events in one room.
fn log_with_events(limits: RoomLimits, count: usize) -> TestLog {
    let mut fixture = TestLog::new(limits);
    fixture.open_epoch(1);
    fixture.append_many(count);
    fixture
}

fn seqs_with_stored_payload(fixture: &TestLog) -> Vec<u64> {
    let rows = fixture.stored_log().entries.into_iter();
    rows.filter_map(|(seq, row)| row.readable_event().map(|_| seq))
        .collect()
}

#[test]
fn log_store_and_feed_share_one_payload() {
    let fixture = log_with_events(RoomLimits::UNLIMITED, 1);
    let EntryBody::Event {
        payload: Some(fed), ..
    } = &all_entries(&fixture.log)[0].body.clone()
    else {
        panic!("not an event");
    };
    let stored = fixture.stored_log();
    assert_eq!(
        stored.entries[&1]
            .event()
            .unwrap()
            .payload
            .unwrap()
            .as_ptr(),
        fed.as_ptr()
    );
}

#[test]
fn evicted_run_writes_one_watermark_and_keeps_its_ids() {
    // The run ends at its maximum length, at the commit position, or once it frees enough.
    for (up_to, wanted_bytes, expected) in [(100, u64::MAX, 16), (5, u64::MAX, 5), (100, 1, 1)] {
        let mut fixture = log_with_events(RoomLimits::UNLIMITED, 100);
        let mut writes = Vec::new();
        let thresholds = EvictionThresholds {
            max_room_bytes: u64::MAX,
            window_start_ms: 0,
        };
        let first = fixture
            .log
            .next_eviction(Evictable::Event, up_to, thresholds)
            .unwrap();
        let evicted = fixture
            .log
            .evict_events(first, up_to, thresholds, wanted_bytes, &mut writes);
        assert_eq!(evicted, Some(("a".into(), expected)));
        assert_eq!(writes, [LogWrite::SetTrimWatermark("a".into(), expected)]);
        fixture.writes.append(&mut writes);
        fixture.assert_reload_matches();
        assert_eq!(known_id_count(&fixture.reload()), 100);
    }
}

#[test]
fn events_are_evicted_by_tier_and_then_by_room_size() {
    let mut fixture = TestLog::new(RoomLimits::UNLIMITED);
    fixture.open_epoch(1);
    for (room, at_ms, count) in [
        ("quiet", 0, 2),
        ("mixed", 1, 3),
        ("mixed", 9, 40),
        ("large", 9, 100),
        ("flood", 9, 105),
    ] {
        (0..count).for_each(|_| drop(fixture.append(room, at_ms, "x")));
    }
    let log = &mut fixture.log;
    let flood_bytes = log.entries.rooms.get(b"flood").unwrap().memory_bytes;
    let thresholds = EvictionThresholds {
        max_room_bytes: flood_bytes / 105 * 101,
        window_start_ms: 9,
    };
    for (room, count) in [
        ("flood", 4),
        ("mixed", 3),
        ("quiet", 1),
        ("quiet", 1),
        ("large", 16),
    ] {
        let first = log
            .next_eviction(Evictable::Event, u64::MAX, thresholds)
            .unwrap();
        let evicted = log.evict_events(first, u64::MAX, thresholds, u64::MAX, &mut Vec::new());
        assert_eq!(evicted, Some((room.into(), count)));
    }
}

#[test]
fn stale_payloads_are_limited_and_can_be_erased_after_a_restart() {
    let mut fixture = log_with_events(limits_keeping_newest(1), 5);
    fixture.trim(0);
    fixture.log = fixture.reload();
    let half = fixture.log.entries.stubs.stale_payload_bytes / 2;
    fixture.log.limit_stale_payloads(half, &mut fixture.writes);
    assert_eq!(seqs_with_stored_payload(&fixture), [3, 4, 5]);
    fixture
        .log
        .erase_trimmed_payloads(&"a".into(), &mut fixture.writes);
    assert_eq!(seqs_with_stored_payload(&fixture), [5]);
    fixture.assert_reload_matches();
}

#[test]
fn record_is_stored_once_and_extends_the_log() {
    let mut fixture = log_with_events(RoomLimits::UNLIMITED, 0);
    fixture.put_recovery_record("client", 1);
    let stored = fixture.stored_log();
    assert_eq!(
        (
            stored.entries.len(),
            stored.recovery_records.len(),
            stored.end_seq
        ),
        (0, 1, 1)
    );
    fixture.writes.clear();
    fixture.trim(0);
    assert_eq!((fixture.entry_seqs(), fixture.writes), (vec![], vec![]));
}

#[test]
fn record_changes_of_earlier_releases_leave_the_store() {
    let mut fixture = log_with_events(RoomLimits::UNLIMITED, 1);
    fixture.put_recovery_record("client", 1);
    let Some(LogWrite::AppendRecordChange(entry, _)) = fixture.writes.pop() else {
        panic!("not a record change");
    };
    fixture.writes.push(LogWrite::PutEvent(entry));
    fixture.log = fixture.reload();
    fixture
        .writes
        .extend(fixture.log.remove_stored_record_changes());
    assert_eq!((fixture.entry_seqs(), fixture.log.end_seq), (vec![1], 2));
    fixture.assert_reload_matches();
}

#[test]
fn log_keeps_its_end_when_the_last_id_expires() {
    let mut fixture = log_with_events(
        RoomLimits {
            retention_ms: 0,
            ..RoomLimits::UNLIMITED
        },
        3,
    );
    fixture.trim(2000);
    assert!(fixture.stored_log().entries.is_empty());
    assert_eq!(fixture.reload().end_seq, 3);
}
