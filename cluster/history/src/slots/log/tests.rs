//! Tests of trimming, adopting and backfilling a log.

use bytes::Bytes;

use super::*;
use crate::slots::chunk::ChunkBudget;
use crate::slots::rows::{PromiseTable, RowChanges, memory::MemoryRows};
use crate::slots::{RecordOwner, RecoveryRecord};

const LIMITS: LogLimits = LogLimits {
    id_ttl_ms: 1000,
    max_watermarks: 10,
    max_memory_bytes: u64::MAX,
};

fn epoch_id(counter: u64) -> EpochId {
    EpochId { counter, random: 1 }
}

fn text(text: &str) -> Bytes {
    Bytes::copy_from_slice(text.as_bytes())
}

/// Returns limits that retain a room's newest `entries` entries.
fn keep_newest(max_entries: usize) -> RoomLimits {
    RoomLimits {
        max_entries,
        ..RoomLimits::UNLIMITED
    }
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
            log: SlotLog::load(StoredLog::default(), LIMITS.id_ttl_ms, limits.into()),
            writes: Vec::new(),
            next_id: 0,
        }
    }

    fn open(&mut self, counter: u64) {
        self.log
            .chain
            .push_epoch(epoch_id(counter), self.log.end_seq + 1);
        self.writes.push(LogWrite::Chain(self.log.chain.clone()));
    }

    fn append(&mut self, room: &str, at_ms: u64, payload: &'static str) -> Arc<Entry> {
        self.next_id += 1;
        let epoch = self.log.chain.last_epoch().unwrap();
        let body = EntryBody::Event {
            room: text(room),
            id: text(&format!("{epoch:?} {}", self.next_id)),
            payload: Some(Bytes::from_static(payload.as_bytes())),
        };
        let entry = self.log.append(epoch, at_ms, body);
        self.writes.push(LogWrite::PutEntry(entry.clone()));
        entry
    }

    fn append_many(&mut self, count: usize) {
        (0..count).for_each(|_| drop(self.append("a", 0, "x")));
    }

    fn put_record(&mut self, pid: &str, connection: u64) {
        let record = RecoveryRecord {
            record_owner: RecordOwner {
                connection,
                ..RecordOwner::default()
            },
            ..RecoveryRecord::default()
        };
        let pid = text(pid);
        let body = EntryBody::Record {
            pid: pid.clone(),
            record: Some(record.clone()),
        };
        let entry = self
            .log
            .append(self.log.chain.last_epoch().unwrap(), 0, body);
        let seq = entry.position.seq;
        self.writes.push(LogWrite::PutEntry(entry));
        self.writes
            .push(LogWrite::Record(pid, Some(StoredRecord { record, seq })));
    }

    fn trim(&mut self, wall_ms: u64) {
        let end = self.log.end_seq;
        self.log.trim(&LIMITS, wall_ms, end, &mut self.writes);
    }

    fn read(&self, room: &str) -> Vec<u64> {
        let room = text(room);
        let read = self.log.read_room(&room, 0, u64::MAX - 1);
        read.map(|entry| entry.position.seq).collect()
    }

    fn seqs(&self) -> Vec<u64> {
        self.log.entries.keys().copied().collect()
    }

    fn check(&self, room: &str, counter: u64, seq: u64) -> Result<(), PositionError> {
        let position = Position {
            epoch: epoch_id(counter),
            seq,
        };
        self.log
            .check_position(&text(room), position, self.log.end_seq)
    }

    /// Adopts another log, transferred in chunks of `count` items.
    fn adopt(&mut self, source: &TestLog, count: usize) {
        let settings = crate::slots::tests::settings_with_chunk_entries(count);
        let (mut snapshot, mut cursor) = (LogSnapshot::default(), None);
        loop {
            let budget = ChunkBudget::new(&settings);
            let (chain, end) = (&self.log.chain, self.log.end_seq);
            let (mut chunk, next) = source.log.snapshot_chunk(chain, end, cursor, budget);
            snapshot.entries.append(&mut chunk.entries);
            snapshot.watermarks.append(&mut chunk.watermarks);
            snapshot.records.append(&mut chunk.records);
            (snapshot.chain, snapshot.end_seq, snapshot.payloads_above) =
                (chunk.chain, chunk.end_seq, chunk.payloads_above);
            cursor = next;
            if cursor.is_none() {
                break;
            }
        }
        self.log.adopt(snapshot, &mut self.writes, true);
    }

    /// Asserts that reloading the stored writes reproduces the in-memory log.
    fn assert_reload_matches(&self) {
        let mut changes = RowChanges::default();
        changes.add(0, &self.writes);
        let mut rows = MemoryRows::default();
        rows.store(&changes);
        let table = PromiseTable::default().encode();
        let stored = rows.load(Some(&table)).unwrap().remove(0).log;
        let loaded = SlotLog::load(stored, LIMITS.id_ttl_ms, self.log.room_limits.clone());
        assert_eq!(loaded.entries, self.log.entries);
        assert_eq!(loaded.trim_watermarks, self.log.trim_watermarks);
        assert_eq!(loaded.records, self.log.records);
        assert_eq!(loaded.seq_by_id, self.log.seq_by_id);
        assert_eq!(loaded.readable_totals(), self.log.readable_totals());
        let bounds = |log: &SlotLog| (log.chain.clone(), log.complete_above, log.end_seq);
        assert_eq!(bounds(&loaded), bounds(&self.log));
    }
}

#[test]
fn room_is_trimmed_by_entry_count() {
    let mut fixture = TestLog::new(keep_newest(2));
    fixture.open(1);
    fixture.append_many(4);
    fixture.append("b", 0, "x");
    fixture.trim(0);
    assert_eq!(
        (fixture.read("a"), fixture.read("b")),
        (vec![3, 4], vec![5])
    );
    assert_eq!(fixture.check("a", 1, 1), Err(PositionError::Trimmed));
    assert_eq!(
        (fixture.check("a", 1, 2), fixture.check("b", 1, 1)),
        (Ok(()), Ok(()))
    );
    // Trimmed entries stay as stubs until their ids expire.
    assert_eq!(fixture.seqs(), [1, 2, 3, 4, 5]);
    fixture.trim(1001);
    assert_eq!(fixture.seqs(), [3, 4, 5]);
    assert_eq!(fixture.log.readable_totals(), (3, 3));
    fixture.assert_reload_matches();
}

#[test]
fn room_is_trimmed_by_bytes_except_newest_entry() {
    let mut fixture = TestLog::new(RoomLimits {
        max_bytes: 5,
        ..RoomLimits::UNLIMITED
    });
    fixture.open(1);
    for payload in ["1", "22", "333", "4"] {
        fixture.append("a", 0, payload);
    }
    fixture.trim(0);
    assert_eq!(fixture.read("a"), [3, 4]);
    fixture.append("a", 0, "larger than all");
    fixture.trim(0);
    assert_eq!(fixture.read("a"), [5]);
    fixture.assert_reload_matches();
}

#[test]
fn only_committed_entries_are_trimmed() {
    let mut fixture = TestLog::new(keep_newest(1));
    fixture.open(1);
    fixture.append_many(4);
    fixture.log.trim(&LIMITS, 0, 2, &mut fixture.writes);
    assert_eq!(fixture.read("a"), [3, 4]);
    fixture.trim(0);
    assert_eq!(fixture.read("a"), [4]);
    fixture.assert_reload_matches();
}

#[test]
fn retention_is_per_room() {
    let mut fixture = TestLog::new(RoomLimits::UNLIMITED);
    fixture.log.room_limits = RoomLimitsFn::new(|room| RoomLimits {
        retention_ms: if room == "long" { 5000 } else { 100 },
        ..RoomLimits::UNLIMITED
    });
    fixture.open(1);
    fixture.append("long", 0, "x");
    fixture.append("short", 0, "x");
    fixture.append("short", 90, "x");
    fixture.trim(150);
    assert_eq!(
        (fixture.read("long"), fixture.read("short")),
        (vec![1], vec![3])
    );
    fixture.trim(2000);
    // An entry with a long retention does not delay the expiry of others.
    assert_eq!((fixture.seqs(), fixture.read("long")), (vec![1], vec![1]));
    assert_eq!(fixture.check("short", 1, 2), Err(PositionError::Trimmed));
    assert_eq!(fixture.check("short", 1, 3), Ok(()));
    fixture.trim(5001);
    assert!(fixture.seqs().is_empty());
    // A position at the room's last entry stays valid.
    assert_eq!(
        (fixture.check("long", 1, 1), fixture.log.end_seq),
        (Ok(()), 3)
    );
    fixture.assert_reload_matches();
}

#[test]
fn excess_watermarks_collapse_into_one_bound() {
    let mut fixture = TestLog::new(keep_newest(1));
    fixture.open(1);
    for room in 0..14 {
        fixture.append(&format!("room{room}"), 0, "x");
        fixture.append(&format!("room{room}"), 0, "x");
    }
    fixture.trim(0);
    assert_eq!(
        (
            fixture.log.trim_watermarks.len(),
            fixture.log.complete_above
        ),
        (10, 7)
    );
    assert_eq!(
        fixture.check("room0", 1, 6),
        Err(PositionError::NotBackfilled)
    );
    assert_eq!(fixture.check("room0", 1, 7), Ok(()));
    assert_eq!(fixture.check("room9", 1, 18), Err(PositionError::Trimmed));
    fixture.assert_reload_matches();
}

#[test]
fn adopting_log_drops_divergent_entries() {
    let (mut one, mut two) = (
        TestLog::new(RoomLimits::UNLIMITED),
        TestLog::new(RoomLimits::UNLIMITED),
    );
    one.open(1);
    one.append_many(3);
    one.put_record("p", 1);
    two.adopt(&one, 100);
    assert_eq!((two.read("a"), two.log.complete_above), (vec![1, 2, 3], 0));
    // The two logs diverge.
    one.open(2);
    two.open(3);
    one.append("a", 0, "one");
    one.put_record("q", 2);
    two.append("a", 0, "two");
    two.put_record("p", 9);
    two.put_record("r", 3);
    let lost = two.append("a", 0, "lost");
    two.adopt(&one, 2);
    assert_eq!(two.log.chain, one.log.chain);
    assert_eq!(two.log.records, one.log.records);
    assert_eq!(two.log.entries, one.log.entries);
    assert_eq!(two.log.end_seq, 6);
    let EntryBody::Event { room, id, .. } = &lost.body else {
        panic!();
    };
    assert!(two.log.find_by_id(room, id).is_none());
    two.assert_reload_matches();
}

#[test]
fn backfill_restores_older_entries() {
    let (mut one, mut two) = (
        TestLog::new(RoomLimits::UNLIMITED),
        TestLog::new(RoomLimits::UNLIMITED),
    );
    one.open(1);
    one.append_many(6);
    two.adopt(&one, 2);
    // Only the newest entries have payloads, but all ids are known.
    assert_eq!((two.log.complete_above, two.read("a")), (4, vec![5, 6]));
    assert_eq!((two.seqs().len(), two.log.seq_by_id.len()), (6, 6));
    assert_eq!(two.check("a", 1, 3), Err(PositionError::NotBackfilled));
    let settings = crate::slots::tests::settings_with_chunk_entries(3);
    let (low, entries) = one.log.newest_entries(0, 4, ChunkBudget::new(&settings));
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
        (two.log.complete_above, two.read("a")),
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
    one.open(1);
    one.append_many(6);
    two.adopt(&one, 2);
    two.log.trim_room(&text("a"), 3, &mut two.writes);
    let all: Vec<_> = one.log.range(0, 4).cloned().collect();
    assert!(
        two.log
            .apply_backfill(0, 4, all, Vec::new(), &mut two.writes)
    );
    assert_eq!((two.log.complete_above, two.read("a")), (0, vec![4, 5, 6]));
    assert_eq!(two.check("a", 1, 2), Err(PositionError::Trimmed));
    two.trim(2000);
    assert_eq!(two.seqs(), [4, 5, 6]);
    two.assert_reload_matches();
}

#[test]
fn history_reset_clears_log() {
    let mut fixture = TestLog::new(keep_newest(1));
    fixture.open(1);
    fixture.append_many(3);
    fixture.put_record("p", 1);
    fixture.trim(0);
    fixture.log.reset_history(9, &mut fixture.writes);
    fixture.open(2);
    assert!(
        fixture.seqs().is_empty()
            && fixture.log.trim_watermarks.is_empty()
            && fixture.log.records.is_empty()
    );
    assert_eq!(fixture.check("a", 1, 3), Err(PositionError::OtherBranch));
    assert_eq!(fixture.check("a", 2, 9), Ok(()));
    assert_eq!(fixture.append("a", 0, "x").position.seq, 10);
    fixture.assert_reload_matches();
}

#[test]
fn trim_during_fetch_applies_to_replica() {
    let (mut one, two) = (
        TestLog::new(keep_newest(2)),
        TestLog::new(RoomLimits::UNLIMITED),
    );
    one.open(1);
    one.append_many(6);
    let settings = crate::slots::tests::settings_with_chunk_entries(4);
    let chain = &two.log.chain;
    let (first, cursor) = one
        .log
        .snapshot_chunk(chain, 0, None, ChunkBudget::new(&settings));
    assert_eq!(first.entries.len(), 4);
    one.trim(0);
    let (second, cursor) = one
        .log
        .snapshot_chunk(chain, 0, cursor, ChunkBudget::new(&settings));
    assert!(cursor.is_none() && second.watermarks == [(text("a"), 4)]);
    let snapshot = LogSnapshot {
        entries: [first.entries, second.entries].concat(),
        ..second
    };
    let mut two = two;
    two.log.adopt(snapshot, &mut two.writes, true);
    assert_eq!(two.read("a"), [5, 6]);
    two.assert_reload_matches();
}
