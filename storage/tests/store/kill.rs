//! Tests that acknowledged writes survive `kill -9`.

use std::collections::{BTreeMap, BTreeSet};

use crate::child::{ChildProcess, ENTRIES_PER_BATCH};
use crate::harness::TempStoreDir;

/// Number of acknowledged writes to wait for before each kill.
const ACKED_WRITES_BEFORE_KILL: usize = 150;

const KILL_COUNT: usize = 6;

#[tokio::test]
async fn acknowledged_writes_survive_being_killed() {
    let dir = TempStoreDir::new();
    let mut acknowledged: BTreeMap<u8, BTreeSet<u64>> = BTreeMap::new();
    for _ in 0..KILL_COUNT {
        let mut writer = ChildProcess::start("write", &dir.path());
        let first_line = writer.next_message().unwrap();
        assert!(first_line.starts_with("had "), "{first_line}");
        let mut count = 0;
        while count < ACKED_WRITES_BEFORE_KILL {
            record_acked_write(&mut acknowledged, &writer.next_message().unwrap());
            count += 1;
        }
        writer.kill();
        // Read the acknowledgements that were still in the pipe.
        while let Some(line) = writer.next_message() {
            record_acked_write(&mut acknowledged, &line);
        }
        assert_acked_writes_exist(&dir, &acknowledged).await;
    }
    assert_eq!(acknowledged.len(), 4);
}

/// Kills the writer in the middle of a batch, usually when part of it is on disk.
#[tokio::test]
async fn history_batch_stays_atomic_when_process_is_killed() {
    let dir = TempStoreDir::new();
    let mut kept = 0;
    for _ in 0..KILL_COUNT {
        let mut writer = ChildProcess::start("write batches", &dir.path());
        let mut batch_starts = std::iter::from_fn(|| writer.next_message());
        let flushed: usize = batch_starts.nth(2).unwrap().parse().unwrap();
        writer.kill();
        let store = dir.open_store();
        let entries = store.load_history().await.unwrap().entries;
        assert!(entries.len() >= flushed, "{} of {flushed}", entries.len());
        assert!(
            flushed >= kept + 2 * ENTRIES_PER_BATCH,
            "a restart lost entries"
        );
        kept = entries.len();
        assert_eq!(
            entries.len() % ENTRIES_PER_BATCH,
            0,
            "partial batch among {} entries",
            entries.len()
        );
        store.close().await.unwrap();
    }
}

fn record_acked_write(acknowledged: &mut BTreeMap<u8, BTreeSet<u64>>, line: &str) {
    let (slot, seq) = line.split_once(' ').unwrap();
    acknowledged
        .entry(slot.parse().unwrap())
        .or_default()
        .insert(seq.parse().unwrap());
}

async fn assert_acked_writes_exist(dir: &TempStoreDir, acknowledged: &BTreeMap<u8, BTreeSet<u64>>) {
    let (store, report) = dir.try_open_store().unwrap();
    assert!(
        !report.was_closed_cleanly && report.is_same_os_boot && !report.is_newly_created,
        "{report:?}"
    );
    assert_eq!(report.corrupt_copy_path, None);
    let dump = store.load_history().await.unwrap();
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
        let state = dump
            .state_rows
            .iter()
            .find(|(key, _)| key == &[*slot])
            .unwrap();
        assert_eq!(
            state.1,
            end.to_be_bytes(),
            "state and entry must come from the same batch"
        );
        let sessions = store
            .list_user_sessions(&format!("user-{slot}"))
            .await
            .unwrap();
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
