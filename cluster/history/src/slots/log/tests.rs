//! Tests of trimming, adopting and backfilling a log.

mod losses;
mod writes;

use bytes::Bytes;

use super::*;
use crate::slots::chunk::ChunkBudget;
use crate::slots::rows::{EpochPromiseTable, PayloadPool, RowChanges, memory::InMemoryRowStore};
use crate::slots::{RecoveryRecord, RecoveryRecordOwner};

const LIMITS: LogLimits = LogLimits {
    emit_id_ttl_ms: 1000,
    max_trim_watermarks: 10,
    max_memory_bytes: u64::MAX,
};

fn epoch_id(counter: u64) -> EpochId {
    EpochId {
        counter,
        random_tiebreaker: 1,
    }
}

fn bytes_from_str(text: &str) -> Bytes {
    Bytes::copy_from_slice(text.as_bytes())
}

/// Returns limits that retain a room's newest `entries` entries.
fn limits_keeping_newest(max_entries: usize) -> RoomLimits {
    RoomLimits {
        max_entries,
        ..RoomLimits::UNLIMITED
    }
}

fn all_entries(log: &SlotLog) -> Vec<Arc<Entry>> {
    log.entries_in_range(0, u64::MAX).collect()
}

/// Returns the number of entries that can be found by their emit id.
fn known_id_count(log: &SlotLog) -> usize {
    let events = log
        .entries
        .range(0, u64::MAX)
        .filter_map(|(_, row)| row.event());
    events
        .filter_map(|it| log.entries.find_by_emit_id(it.room, it.emit_id))
        .count()
}

/// A log together with all writes that it has produced.
struct TestLog {
    log: SlotLog,
    writes: Vec<LogWrite>,
    next_id: u64,
}

impl TestLog {
    fn new(limits: RoomLimits) -> Self {
        Self {
            log: SlotLog::load(StoredLog::default(), limits.into(), PayloadPool::default()),
            writes: Vec::new(),
            next_id: 0,
        }
    }

    fn open_epoch(&mut self, counter: u64) {
        self.log
            .epoch_chain
            .push_epoch(epoch_id(counter), self.log.end_seq + 1);
        self.writes
            .push(LogWrite::SetEpochChain(self.log.epoch_chain.clone()));
    }

    fn append(&mut self, room: &str, at_ms: u64, payload: &'static str) -> Arc<Entry> {
        self.next_id += 1;
        let epoch = self.log.epoch_chain.last_epoch().unwrap();
        let body = EntryBody::Event {
            room: bytes_from_str(room),
            emit_id: bytes_from_str(&format!("{epoch:?} {}", self.next_id)),
            payload: Some(Bytes::from_static(payload.as_bytes())),
        };
        let entry = Arc::new(self.log.append(epoch, at_ms, body));
        self.writes
            .extend(self.log.writes_for_entries_after(entry.position.seq - 1));
        entry
    }

    fn append_many(&mut self, count: usize) {
        (0..count).for_each(|_| drop(self.append("a", 0, "x")));
    }

    fn put_recovery_record(&mut self, pid: &str, connection_id: u64) {
        let record = RecoveryRecord {
            owning_connection: RecoveryRecordOwner {
                connection_id,
                ..RecoveryRecordOwner::default()
            },
            ..RecoveryRecord::default()
        };
        let body = EntryBody::RecoveryRecordChange {
            private_session_id: bytes_from_str(pid),
            record: Some(record),
        };
        let entry = self
            .log
            .append(self.log.epoch_chain.last_epoch().unwrap(), 0, body);
        self.writes
            .extend(self.log.writes_for_entries_after(entry.position.seq - 1));
    }

    fn trim(&mut self, wall_ms: u64) {
        let end = self.log.end_seq;
        self.log.trim(&LIMITS, wall_ms, end, &mut self.writes);
        self.log
            .compact_trim_watermarks(LIMITS.for_watermarks(1), &mut self.writes);
    }

    fn readable_seqs(&self, room: &str) -> Vec<u64> {
        let room = bytes_from_str(room);
        let read = self.log.read_room(&room, 0, u64::MAX - 1);
        read.map(|(seq, _)| seq).collect()
    }

    fn entry_seqs(&self) -> Vec<u64> {
        self.log
            .entries
            .range(0, u64::MAX)
            .map(|(seq, _)| seq)
            .collect()
    }

    fn check_readable_from(&self, room: &str, counter: u64, seq: u64) -> Result<(), PositionError> {
        let position = Position {
            epoch: epoch_id(counter),
            seq,
        };
        self.log
            .check_readable_from(&bytes_from_str(room), position, self.log.end_seq, 0)
    }

    /// Adopts another log, transferred in chunks of `count` items.
    fn copy_from_log_in_chunks(&mut self, source: &TestLog, count: usize) {
        let settings = crate::slots::tests::settings_with_max_chunk_entries(count);
        let (mut snapshot, mut cursor) = (LogSnapshot::default(), None);
        loop {
            let budget = ChunkBudget::new(&settings);
            let (chain, end) = (&self.log.epoch_chain, self.log.end_seq);
            let (mut chunk, next) = source.log.snapshot_chunk(chain, end, cursor, budget);
            snapshot.entries.append(&mut chunk.entries);
            snapshot.trim_watermarks.append(&mut chunk.trim_watermarks);
            snapshot
                .recovery_records
                .append(&mut chunk.recovery_records);
            (
                snapshot.epoch_chain,
                snapshot.end_seq,
                snapshot.payloads_above_seq,
            ) = (chunk.epoch_chain, chunk.end_seq, chunk.payloads_above_seq);
            cursor = next;
            if cursor.is_none() {
                break;
            }
        }
        self.log
            .replace_with_snapshot(snapshot, &mut self.writes, true);
    }

    fn stored_log(&self) -> StoredLog {
        let mut changes = RowChanges::default();
        changes.add_log_writes(0, &self.writes);
        let mut rows = InMemoryRowStore::default();
        rows.store_changes(&changes);
        let table = EpochPromiseTable::default().encode();
        rows.load_slots(Some(&table)).unwrap().remove(0).log
    }

    fn reload(&self) -> SlotLog {
        SlotLog::load(
            self.stored_log(),
            self.log.entries.rooms.limits_fn.clone(),
            PayloadPool::default(),
        )
    }

    /// Asserts that reloading the stored writes reproduces the in-memory log. Changes to records are
    /// stored only as their effect.
    fn assert_reload_matches(&self) {
        let loaded = self.reload();
        let mut events = all_entries(&self.log);
        events.retain(|it| matches!(it.body, EntryBody::Event { .. }));
        assert_eq!(all_entries(&loaded), events);
        assert_eq!(loaded.trim_watermarks, self.log.trim_watermarks);
        assert_eq!(loaded.exact_above_seq(), self.log.exact_above_seq());
        assert_eq!(loaded.recovery_records, self.log.recovery_records);
        assert_eq!(known_id_count(&loaded), known_id_count(&self.log));
        assert_eq!(
            loaded.readable_event_count(),
            self.log.readable_event_count()
        );
        assert_eq!(loaded.memory(), self.log.memory());
        let bounds = |log: &SlotLog| (log.epoch_chain.clone(), log.complete_above_seq, log.end_seq);
        assert_eq!(bounds(&loaded), bounds(&self.log));
    }
}

#[test]
fn room_is_trimmed_by_entry_count() {
    let mut fixture = TestLog::new(limits_keeping_newest(2));
    fixture.open_epoch(1);
    fixture.append_many(4);
    fixture.append("b", 0, "x");
    fixture.trim(0);
    assert_eq!(
        (fixture.readable_seqs("a"), fixture.readable_seqs("b")),
        (vec![3, 4], vec![5])
    );
    assert_eq!(
        fixture.check_readable_from("a", 1, 1),
        Err(PositionError::Trimmed)
    );
    assert_eq!(
        (
            fixture.check_readable_from("a", 1, 2),
            fixture.check_readable_from("b", 1, 1)
        ),
        (Ok(()), Ok(()))
    );
    // Trimmed entries stay as stubs until their ids expire.
    assert_eq!(fixture.entry_seqs(), [1, 2, 3, 4, 5]);
    fixture.trim(1001);
    assert_eq!(fixture.entry_seqs(), [3, 4, 5]);
    assert_eq!(fixture.log.readable_event_count(), 3);
    fixture.assert_reload_matches();
}

#[test]
fn room_is_trimmed_by_bytes_except_newest_entry() {
    let mut fixture = TestLog::new(RoomLimits {
        max_bytes: 5,
        ..RoomLimits::UNLIMITED
    });
    fixture.open_epoch(1);
    for payload in ["1", "22", "333", "4"] {
        fixture.append("a", 0, payload);
    }
    fixture.trim(0);
    assert_eq!(fixture.readable_seqs("a"), [3, 4]);
    fixture.append("a", 0, "larger than all");
    fixture.trim(0);
    assert_eq!(fixture.readable_seqs("a"), [5]);
    fixture.assert_reload_matches();
}

#[test]
fn only_committed_entries_are_trimmed() {
    let mut fixture = TestLog::new(limits_keeping_newest(1));
    fixture.open_epoch(1);
    fixture.append_many(4);
    fixture.log.trim(&LIMITS, 0, 2, &mut fixture.writes);
    assert_eq!(fixture.readable_seqs("a"), [3, 4]);
    fixture.trim(0);
    assert_eq!(fixture.readable_seqs("a"), [4]);
    fixture.assert_reload_matches();
}

#[test]
fn retention_is_per_room() {
    let mut fixture = TestLog::new(RoomLimits::UNLIMITED);
    fixture.log.entries.rooms.limits_fn = RoomLimitsFn::new(|room| RoomLimits {
        retention_ms: if room == "long" { 5000 } else { 100 },
        ..RoomLimits::UNLIMITED
    });
    fixture.open_epoch(1);
    fixture.append("long", 0, "x");
    fixture.append("short", 0, "x");
    fixture.append("short", 90, "x");
    fixture.trim(150);
    assert_eq!(
        (
            fixture.readable_seqs("long"),
            fixture.readable_seqs("short")
        ),
        (vec![1], vec![3])
    );
    fixture.trim(2000);
    // An entry with a long retention does not delay the expiry of others.
    assert_eq!(
        (fixture.entry_seqs(), fixture.readable_seqs("long")),
        (vec![1], vec![1])
    );
    assert_eq!(
        fixture.check_readable_from("short", 1, 2),
        Err(PositionError::Trimmed)
    );
    assert_eq!(fixture.check_readable_from("short", 1, 3), Ok(()));
    fixture.trim(5001);
    assert!(fixture.entry_seqs().is_empty());
    // A position at the room's last entry stays valid.
    assert_eq!(
        (
            fixture.check_readable_from("long", 1, 1),
            fixture.log.end_seq
        ),
        (Ok(()), 3)
    );
    fixture.assert_reload_matches();
}

#[test]
fn excess_room_trim_watermarks_merge_into_log_wide_bound() {
    let mut fixture = TestLog::new(limits_keeping_newest(1));
    fixture.open_epoch(1);
    for room in 0..14 {
        fixture.append(&format!("room{room}"), 0, "x");
        fixture.append(&format!("room{room}"), 0, "x");
    }
    fixture.trim(0);
    assert_eq!(
        (
            fixture.log.trim_watermarks.len(),
            fixture.log.complete_above_seq
        ),
        (10, 7)
    );
    assert_eq!(
        fixture.check_readable_from("room0", 1, 6),
        Err(PositionError::NotBackfilled)
    );
    assert_eq!(fixture.check_readable_from("room0", 1, 7), Ok(()));
    assert_eq!(
        fixture.check_readable_from("room9", 1, 18),
        Err(PositionError::Trimmed)
    );
    fixture.assert_reload_matches();
}

#[test]
fn copying_another_log_drops_divergent_entries() {
    let (mut one, mut two) = (
        TestLog::new(RoomLimits::UNLIMITED),
        TestLog::new(RoomLimits::UNLIMITED),
    );
    one.open_epoch(1);
    one.append_many(3);
    one.put_recovery_record("p", 1);
    two.copy_from_log_in_chunks(&one, 100);
    assert_eq!(
        (two.readable_seqs("a"), two.log.complete_above_seq),
        (vec![1, 2, 3], 0)
    );
    // The two logs diverge.
    one.open_epoch(2);
    two.open_epoch(3);
    one.append("a", 0, "one");
    one.put_recovery_record("q", 2);
    two.append("a", 0, "two");
    two.put_recovery_record("p", 9);
    two.put_recovery_record("r", 3);
    let lost = two.append("a", 0, "lost");
    two.copy_from_log_in_chunks(&one, 2);
    assert_eq!(two.log.epoch_chain, one.log.epoch_chain);
    assert_eq!(two.log.recovery_records, one.log.recovery_records);
    assert_eq!(all_entries(&two.log), all_entries(&one.log));
    assert_eq!(two.log.end_seq, 6);
    let EntryBody::Event { room, emit_id, .. } = &lost.body else {
        panic!();
    };
    assert!(two.log.find_by_emit_id(room, emit_id).is_none());
    two.assert_reload_matches();
}

#[test]
fn backfill_restores_older_entries() {
    let (mut one, mut two) = (
        TestLog::new(RoomLimits::UNLIMITED),
        TestLog::new(RoomLimits::UNLIMITED),
    );
    one.open_epoch(1);
    one.append_many(6);
    two.copy_from_log_in_chunks(&one, 2);
    // Only the newest entries have payloads, but all ids are known.
    assert_eq!(
        (two.log.complete_above_seq, two.readable_seqs("a")),
        (4, vec![5, 6])
    );
    assert_eq!((two.entry_seqs().len(), known_id_count(&two.log)), (6, 6));
    assert_eq!(
        two.check_readable_from("a", 1, 3),
        Err(PositionError::NotBackfilled)
    );
    let settings = crate::slots::tests::settings_with_max_chunk_entries(3);
    let (low, entries) = one
        .log
        .newest_entries_within_budget(0, 4, ChunkBudget::new(&settings));
    assert_eq!(low, 1);
    let mut writes = Vec::new();
    assert!(
        !two.log
            .apply_backfill(0, 1, Vec::new(), Vec::new(), &mut writes)
    );
    assert!(
        two.log
            .apply_backfill(low, 4, entries, Vec::new(), &mut writes)
    );
    two.writes.append(&mut writes);
    assert_eq!(
        (two.log.complete_above_seq, two.readable_seqs("a")),
        (1, vec![2, 3, 4, 5, 6])
    );
    two.assert_reload_matches();
}

#[test]
fn backfilled_entries_below_watermark_are_unreadable() {
    let (mut one, mut two) = (
        TestLog::new(RoomLimits::UNLIMITED),
        TestLog::new(RoomLimits::UNLIMITED),
    );
    one.open_epoch(1);
    one.append_many(6);
    two.copy_from_log_in_chunks(&one, 2);
    two.log.trim_room(&bytes_from_str("a"), 3, &mut two.writes);
    let all: Vec<_> = one.log.entries_in_range(0, 4).collect();
    assert!(
        two.log
            .apply_backfill(0, 4, all, Vec::new(), &mut two.writes)
    );
    assert_eq!(
        (two.log.complete_above_seq, two.readable_seqs("a")),
        (0, vec![4, 5, 6])
    );
    assert_eq!(
        two.check_readable_from("a", 1, 2),
        Err(PositionError::Trimmed)
    );
    two.trim(2000);
    assert_eq!(two.entry_seqs(), [4, 5, 6]);
    two.assert_reload_matches();
}

#[test]
fn history_reset_clears_log() {
    let mut fixture = TestLog::new(limits_keeping_newest(1));
    fixture.open_epoch(1);
    fixture.append_many(3);
    fixture.put_recovery_record("p", 1);
    fixture.trim(0);
    fixture.log.reset_history(9, &mut fixture.writes);
    fixture.open_epoch(2);
    assert!(
        fixture.entry_seqs().is_empty()
            && fixture.log.trim_watermarks.len() == 0
            && fixture.log.recovery_records.client_count() == 0
    );
    assert_eq!(
        fixture.check_readable_from("a", 1, 3),
        Err(PositionError::OnDivergedBranch)
    );
    assert_eq!(fixture.check_readable_from("a", 2, 9), Ok(()));
    assert_eq!(fixture.append("a", 0, "x").position.seq, 10);
    fixture.assert_reload_matches();
}

#[test]
fn entries_trimmed_during_transfer_are_trimmed_on_replica() {
    let (mut one, two) = (
        TestLog::new(limits_keeping_newest(2)),
        TestLog::new(RoomLimits::UNLIMITED),
    );
    one.open_epoch(1);
    one.append_many(6);
    let settings = crate::slots::tests::settings_with_max_chunk_entries(4);
    let chain = &two.log.epoch_chain;
    let (first, cursor) = one
        .log
        .snapshot_chunk(chain, 0, None, ChunkBudget::new(&settings));
    assert_eq!(first.entries.len(), 4);
    one.trim(0);
    let (second, cursor) = one
        .log
        .snapshot_chunk(chain, 0, cursor, ChunkBudget::new(&settings));
    assert!(cursor.is_none() && second.trim_watermarks == [(bytes_from_str("a"), 4)]);
    let snapshot = LogSnapshot {
        entries: [first.entries, second.entries].concat(),
        ..second
    };
    let mut two = two;
    two.log
        .replace_with_snapshot(snapshot, &mut two.writes, true);
    assert_eq!(two.readable_seqs("a"), [5, 6]);
    two.assert_reload_matches();
}

#[test]
fn id_outlasts_resends_even_if_the_wall_clock_jumps() {
    let mut it = TestLog::new(RoomLimits {
        retention_ms: 1000,
        ..RoomLimits::UNLIMITED
    });
    it.open_epoch(1);
    it.log.mark_arrivals(0);
    it.append("a", 0, "x");
    for (monotonic_ms, id_count) in [(100, 1), (4000, 1), (7900, 1), (8000, 0)] {
        it.log.mark_arrivals(monotonic_ms);
        it.log.trim(&LIMITS, 900_000, u64::MAX, &mut it.writes);
        assert_eq!(known_id_count(&it.log), id_count, "at {monotonic_ms}");
    }
}
