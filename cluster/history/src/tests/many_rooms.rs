//! Counts the round trips of a client with many rooms, and the bytes that it has in flight.

use std::{pin::pin, time::Duration};

use futures_util::{FutureExt, future::try_join_all};
use tokio::{sync::mpsc, time::timeout};

use super::harness::{Host, Node, bytes_from_str};
use crate::{
    History, HistoryError, RecoveryOutcome,
    driver::{MAX_CHUNK_BYTES, MAX_INPUTS_PER_ITERATION},
    input::DriverInput,
    slots::{
        DeliveryCursor, Entry, MULTI_ROOM_ID_SUFFIX, Position, ReconnectOffset, RecoveryRecord,
    },
};

/// Starts a node, and returns the record of a client that has missed events of these sizes.
async fn miss_events(sizes_by_room: &[Vec<usize>]) -> (Node, RecoveryRecord) {
    let (node, mut record) = (Host::new(1, 1).start(None), RecoveryRecord::default());
    for (number, sizes) in sizes_by_room.iter().enumerate() {
        let joined = node.join_room(&format!("chat:{number}")).await;
        let (room, start) = (joined.room(), (joined.slot(), joined.start_position()));
        record.room_positions.insert(room.clone(), start);
        for (id, size) in sizes.iter().enumerate() {
            let (id, payload) = (bytes_from_str(&id.to_string()), vec![0; *size].into());
            let receipt = node
                .history
                .submit_append(room.clone(), id, payload, None)
                .await;
            receipt.await.unwrap().unwrap();
        }
    }
    (node, record)
}

/// Passes the calls of `work` to the driver only when it cannot go on, and counts these rounds.
async fn count_round_trips(node: &Node, work: impl AsyncFnOnce(History)) -> usize {
    let (driver_tx, mut input_rx) = mpsc::unbounded_channel();
    let mut work = pin!(work(History {
        driver_tx,
        ..node.history.clone()
    }));
    let mut count = 0;
    // The paused clock advances only when all tasks are idle.
    while timeout(Duration::from_millis(1), &mut work).await.is_err() {
        count += usize::from(!input_rx.is_empty());
        let mut bytes = 0;
        while let Ok(input) = input_rx.try_recv() {
            assert!(input.item_count() <= MAX_INPUTS_PER_ITERATION);
            match &input {
                DriverInput::Reads { reads, .. } => {
                    bytes += reads.iter().map(|it| it.reserved_bytes).sum::<usize>()
                }
                DriverInput::SlotOwnerRequest { .. } => bytes += MAX_CHUNK_BYTES,
                _ => {}
            }
            node.history.send_to_driver(input).unwrap();
        }
        assert!(bytes <= MAX_CHUNK_BYTES, "{bytes} bytes are in flight");
    }
    count
}

async fn round_trips_of_recovery(sizes_by_room: &[Vec<usize>]) -> usize {
    let (node, record) = miss_events(sizes_by_room).await;
    let recover = async |history: History| {
        let mut share = |_, entry: &Entry| Ok(entry.clone().into());
        let outcome = history.recover_client(&record, ReconnectOffset::Absent, false, &mut share);
        let RecoveryOutcome::Recovered(recovered) = outcome.await else {
            panic!("not recovered")
        };
        for (number, sizes) in sizes_by_room.iter().enumerate() {
            let room = bytes_from_str(&format!("chat:{number}"));
            let missed = recovered
                .missed_entries
                .iter()
                .filter(|it| it.is_in_room(&room));
            assert_eq!(missed.clone().count(), sizes.len());
            assert!(missed.is_sorted_by(|one, next| one.position < next.position));
        }
    };
    count_round_trips(&node, recover).await
}

#[tokio::test(start_paused = true)]
async fn recovery_takes_two_round_trips_for_any_number_of_rooms() {
    for count in [1, 50, 300, MAX_INPUTS_PER_ITERATION + 1] {
        assert_eq!(round_trips_of_recovery(&vec![vec![100]; count]).await, 2);
    }
}

#[tokio::test(start_paused = true)]
async fn recovery_calls_the_driver_once_to_join_and_once_to_read() {
    let (node, record) = miss_events(&vec![vec![100]; 50]).await;
    let (driver_tx, mut input_rx) = mpsc::unbounded_channel();
    let recover = async {
        let history = History {
            driver_tx,
            ..node.history.clone()
        };
        let mut share = |_, entry: &Entry| Ok(entry.clone().into());
        history
            .recover_client(&record, ReconnectOffset::Absent, false, &mut share)
            .await
    };
    let count_calls = async {
        let mut count = 0;
        while let Some(input) = input_rx.recv().await {
            node.history.send_to_driver(input).unwrap();
            count += 1;
        }
        count
    };
    let (outcome, count) = tokio::join!(recover, count_calls);
    assert!(matches!(outcome, RecoveryOutcome::Recovered(it) if it.missed_entries.len() == 50));
    assert_eq!(count, 2);
}

#[tokio::test(start_paused = true)]
async fn rooms_above_their_share_are_read_again_together() {
    let mut rooms = vec![vec![100]; 50];
    rooms[..8].fill(vec![50_000; 2]);
    assert_eq!(round_trips_of_recovery(&rooms).await, 3);
}

#[tokio::test(start_paused = true)]
async fn large_backlogs_take_one_round_trip_per_chunk() {
    let rooms = [vec![600_000; 3], vec![MAX_CHUNK_BYTES + 1], vec![100]];
    assert_eq!(round_trips_of_recovery(&rooms).await, 2 + 4);
}

#[tokio::test(start_paused = true)]
async fn ranges_of_many_rooms_take_one_round_trip() {
    let (node, record) = miss_events(&vec![vec![100; 2]; 50]).await;
    let read_all = async |history: History| {
        let rooms = history.readers(50).zip(&record.room_positions);
        let reads = rooms.map(|(mut reader, (room, &(_, start)))| async move {
            let end = Position {
                seq: start.seq + 2,
                ..start
            };
            let keep = |entry| Ok::<_, HistoryError>(Some(entry));
            reader.read_room_range(room, (start, end), keep).await
        });
        for read in try_join_all(reads).await.unwrap() {
            assert!(read.is_complete && read.events.len() == 2);
        }
    };
    assert_eq!(count_round_trips(&node, read_all).await, 1);
}

#[tokio::test(start_paused = true)]
async fn reader_of_one_room_does_not_wait_for_a_reader_of_many() {
    let (node, record) = miss_events(&[vec![100]]).await;
    let (room, &(_, start)) = record.room_positions.iter().next().unwrap();
    let range = (start, node.history.end_position(room).await.unwrap());
    let keep = |entry| Ok::<_, HistoryError>(Some(entry));
    let mut busy = node.history.readers(50).next().unwrap();
    let mut stalled = pin!(busy.read_room_range(room, range, keep));
    assert!(stalled.as_mut().now_or_never().is_none());
    let mut single = node.history.reader();
    let reading = single.read_room_range(room, range, keep);
    let read = timeout(Duration::from_secs(1), reading).await.unwrap();
    assert_eq!(read.unwrap().events.len(), 1);
}

#[tokio::test(start_paused = true)]
async fn caller_without_memory_for_received_copies_ends_recovery() {
    let (node, record) = miss_events(&[Vec::new()]).await;
    let copy = node
        .emit("chat:0", &format!("1{MULTI_ROOM_ID_SUFFIX}"))
        .await;
    let (text, cursor) = (
        bytes_from_str("offset"),
        DeliveryCursor::from([(copy.slot, copy.position)]),
    );
    let mut refuse = |_, entry: &Entry| {
        assert!(entry.is_payload_trimmed());
        Err(RecoveryOutcome::RetryLater)
    };
    let presented = ReconnectOffset::Valid(&text, &cursor);
    let outcome = node
        .history
        .recover_client(&record, presented, false, &mut refuse)
        .await;
    assert!(
        matches!(outcome, RecoveryOutcome::RetryLater),
        "{outcome:?}"
    );
}
