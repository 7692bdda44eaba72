//! Tests that acknowledged writes survive `kill -9`.

use std::collections::{BTreeMap, BTreeSet};

use crate::child::{BATCH_ENTRIES, ChildProcess};
use crate::harness::StoreDir;

/// Number of acknowledged writes to wait for before each kill.
const WRITES_PER_KILL: usize = 150;

const KILL_COUNT: usize = 6;

#[tokio::test]
async fn acknowledged_writes_survive_being_killed() {
    let dir = StoreDir::new();
    let mut acknowledged: BTreeMap<u8, BTreeSet<u64>> = BTreeMap::new();
    for _ in 0..KILL_COUNT {
        let mut writer = ChildProcess::start("write", &dir.path());
        let first_line = writer.next_line().unwrap();
        assert!(first_line.starts_with("had "), "{first_line}");
        let mut count = 0;
        while count < WRITES_PER_KILL {
            record_ack(&mut acknowledged, &writer.next_line().unwrap());
            count += 1;
        }
        writer.kill();
        // Read the acknowledgements that were still in the pipe.
        while let Some(line) = writer.next_line() {
            record_ack(&mut acknowledged, &line);
        }
        assert_acked_writes_exist(&dir, &acknowledged).await;
    }
    assert_eq!(acknowledged.len(), 4);
}

/// Kills the writer in the middle of a batch, usually when part of it is on disk.
#[tokio::test]
async fn batch_is_atomic_across_kill() {
    let dir = StoreDir::new();
    for _ in 0..KILL_COUNT {
        let mut writer = ChildProcess::start("write batches", &dir.path());
        for _ in 0..3 {
            writer.next_line().unwrap();
        }
        writer.kill();
        let store = dir.open();
        let entries = store.load_log().await.unwrap().entries;
        assert_eq!(
            entries.len() % BATCH_ENTRIES,
            0,
            "partial batch among {} entries",
            entries.len()
        );
        store.close().await.unwrap();
    }
}

fn record_ack(acknowledged: &mut BTreeMap<u8, BTreeSet<u64>>, line: &str) {
    let (slot, seq) = line.split_once(' ').unwrap();
    acknowledged
        .entry(slot.parse().unwrap())
        .or_default()
        .insert(seq.parse().unwrap());
}

async fn assert_acked_writes_exist(dir: &StoreDir, acknowledged: &BTreeMap<u8, BTreeSet<u64>>) {
    let (store, report) = dir.try_open().unwrap();
    assert!(
        !report.clean_stop && report.same_boot && !report.fresh,
        "{report:?}"
    );
    assert_eq!(report.rebuilt, None);
    let dump = store.load_log().await.unwrap();
    for (slot, acknowledged) in acknowledged {
        let stored: Vec<u64> = dump
            .entries
            .iter()
            .filter(|(entry_slot, ..)| entry_slot == slot)
            .map(|(_, seq, _)| *seq)
            .collect();
        let end = *stored.last().unwrap();
        assert!(
            Some(&end) >= acknowledged.last(),
            "slot {slot} ends at {end}"
        );
        assert_eq!(
            stored,
            (0..=end).collect::<Vec<_>>(),
            "the log must have no gaps"
        );
        let state = dump.state.iter().find(|(key, _)| key == &[*slot]).unwrap();
        assert_eq!(
            state.1,
            end.to_be_bytes(),
            "state and entry must come from the same batch"
        );
        let sessions = store.sessions_of(&format!("user-{slot}")).await.unwrap();
        let ids: BTreeSet<_> = sessions.into_iter().map(|session| session.id).collect();
        for seq in acknowledged {
            assert!(
                ids.contains(&format!("{slot}-{seq}")),
                "session {slot}-{seq} is missing"
            );
        }
    }
    store.close().await.unwrap();
}
