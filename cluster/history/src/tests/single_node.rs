//! Tests of a single node without a cluster.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::task::{Context, Waker};
use std::time::{Duration, Instant};

use tidings_test_support::check_latency;

use super::harness::{Host, Node, bytes_from_str, payload_text};
use crate::rounds::ROUND_TIMEOUT;
use crate::slots::{DeliveryCursor, ReconnectOffset, RecoveryRecord, RecoveryRecordOwner};
use crate::{HistoryError, HistoryEvent, RecoveryOutcome};

#[tokio::test]
async fn append_is_stored_acknowledged_and_delivered() {
    let mut host = Host::new(1, 1);
    let mut node = host.start(None);
    let subscription = node.join_room("trades:u1").await;
    let first = node.emit("trades:u1", "a").await;
    assert!(first.quorum_committed && first.replica_count == 1);
    assert_eq!(first.slot, subscription.slot());
    assert!(first.position > subscription.start_position());
    node.emit("other:u1", "b").await;
    node.emit("trades:u1", "c").await;
    assert_eq!(node.recv_payloads(2).await, ["a", "c"]);
    // A retry with the same id returns the original position.
    assert_eq!(node.emit("trades:u1", "a").await, first);
    let stats = node.history.stats();
    assert_eq!(
        (
            stats.slots_opened,
            stats.emits_with_quorum,
            stats.undelivered_bytes
        ),
        (256, 4, 0)
    );
}

#[tokio::test]
async fn concurrent_reads_of_a_range_are_shared() {
    let mut host = Host::new(1, 1);
    let node = host.start(None);
    let subscription = node.join_room("trades:u1").await;
    let range = (
        subscription.start_position(),
        node.emit("trades:u1", "a").await.position,
    );
    let start_read = || {
        let mut read = Box::pin(async {
            let keep = |entry| Ok::<_, HistoryError>(Some(entry));
            node.history
                .reader()
                .read_room_range(subscription.room(), range, keep)
                .await
        });
        assert!(
            read.as_mut()
                .poll(&mut Context::from_waker(Waker::noop()))
                .is_pending()
        );
        read
    };
    let (first, second) = (start_read(), start_read());
    let (first, second) = (first.await.unwrap(), second.await.unwrap());
    assert!(second.is_complete && Arc::ptr_eq(&first.events[0], &second.events[0]));

    let (cancelled, waiting) = (start_read(), start_read());
    drop(cancelled);
    assert_eq!(waiting.await.unwrap().events, first.events);
}

#[tokio::test]
async fn client_recovers_missed_events_after_restart() {
    let mut host = Host::new(1, 1);
    let node = host.start(None);
    let room = bytes_from_str("trades:u1");
    let subscription = node.join_room("trades:u1").await;
    let (slot, start) = (subscription.slot(), subscription.start_position());
    let record_owner = |node: &Node, connection_id| RecoveryRecordOwner {
        node: single_node_id(),
        boot_number: node.boot_number,
        connection_id,
    };
    let record = RecoveryRecord {
        owning_connection: record_owner(&node, 1),
        room_positions: BTreeMap::from([(room.clone(), (slot, start))]),
        ..RecoveryRecord::default()
    };
    let pid = bytes_from_str("pid");
    let put = node
        .history
        .write_recovery_record(slot, pid.clone(), record, None, None);
    let written = put.await.unwrap();
    let seen = node.emit("trades:u1", "a").await;
    node.emit("trades:u1", "b").await;
    node.history.close().await;
    drop((subscription, node));

    let node = host.start(None);
    node.emit("trades:u1", "c").await;
    let offset = bytes_from_str("offset");
    let take = node.history.take_over_recovery_record(
        slot,
        pid.clone(),
        record_owner(&node, 1),
        Some((offset.clone(), written.log_position)),
    );
    let taken = take.await.unwrap();
    let cursor = DeliveryCursor::from([(slot, seen.position)]);
    let presented = ReconnectOffset::Valid(&offset, &cursor);
    let RecoveryOutcome::Recovered(recovered) = node
        .history
        .recover_client(&taken.recovery_record, presented, false, &mut |_, entry| {
            Ok(entry.clone().into())
        })
        .await
    else {
        panic!("not recovered")
    };
    let missed: Vec<String> = recovered
        .missed_entries
        .iter()
        .map(|it| payload_text(it))
        .collect();
    assert_eq!(missed, ["b", "c"]);
    assert_eq!(
        (
            recovered.cursor_before_replay,
            recovered.subscriptions.len()
        ),
        (cursor, 1)
    );
    let other = node.history.take_over_recovery_record(
        slot,
        bytes_from_str("unknown"),
        record_owner(&node, 2),
        None,
    );
    assert_eq!(other.await, Err(HistoryError::RecoveryRecordLost));
}

#[tokio::test]
async fn recovery_record_is_limited_to_8_mib() {
    let node = Host::new(1, 1).start(None);
    let slot = node.emit("trades:u1", "a").await.slot;
    let write = |pid, size| {
        let record = RecoveryRecord {
            opaque_session_data: vec![0; size].into(),
            ..RecoveryRecord::default()
        };
        let pid = bytes_from_str(pid);
        node.history
            .write_recovery_record(slot, pid, record, None, None)
    };
    let error = write("over", (8 << 20) + 1).await.unwrap_err();
    assert_eq!(error.to_string(), "the recovery record exceeds 8 MiB");
    write("at", 8 << 20).await.unwrap();
}

#[tokio::test]
async fn recovery_is_rejected_after_unclean_shutdown() {
    let mut host = Host::new(1, 1);
    let node = host.start(None);
    let receipt = node.emit("trades:u1", "a").await;
    let listening = node.join_room("trades:u1").await;
    let record = RecoveryRecord {
        room_positions: BTreeMap::from([(
            bytes_from_str("trades:u1"),
            (receipt.slot, listening.start_position()),
        )]),
        ..RecoveryRecord::default()
    };
    node.history.close().await;
    drop((node, listening));
    host.had_unclean_shutdown = true;
    let node = host.start(None);
    node.history.wait_for_startup_flush().await;
    let again = node.emit("trades:u1", "a").await;
    assert!(again.position.seq > receipt.position.seq);
    assert!(node.history.stats().history_resets > 0);
    assert!(node.history.stats().committed_resets > 0);
    let recovered = node
        .history
        .recover_client(&record, ReconnectOffset::Absent, false, &mut |_, entry| {
            Ok(entry.clone().into())
        })
        .await;
    assert!(
        matches!(recovered, RecoveryOutcome::Unrecoverable),
        "{recovered:?}"
    );
}

fn single_node_id() -> crate::slots::NodeId {
    crate::slots::NodeId(1)
}

#[tokio::test]
async fn failing_disk_is_retried_while_emits_fail_fast() {
    let mut host = Host::new(1, 1);
    let mut node = host.start(None);
    let _guard = node.join_room("a:u1").await;
    node.emit("a:u1", "1").await;
    host.disk.should_fail_writes.store(true, Relaxed);
    let late = node.history.submit_append(
        bytes_from_str("a:u1"),
        bytes_from_str("2"),
        bytes_from_str("2"),
        None,
    );
    let late = late.await;
    while node.history.storage_failure().is_none() {
        tokio::time::sleep(Duration::from_millis(5)).await;
    }
    let started_at = Instant::now();
    assert_eq!(
        node.try_emit("a:u1", "3").await,
        Err(HistoryError::SlotUnavailable)
    );
    check_latency(started_at.elapsed(), Duration::from_millis(100));
    assert_eq!(
        node.history.storage_failure().unwrap().error,
        "the disk is full"
    );
    host.disk.should_fail_writes.store(false, Relaxed);
    assert!(late.await.unwrap().unwrap().quorum_committed);
    assert_eq!(node.history.storage_failure(), None);
    node.emit("a:u1", "4").await;
    assert_eq!(node.recv_payloads(3).await, ["1", "2", "4"]);
}

#[tokio::test]
async fn writes_are_batched_while_disk_is_busy() {
    let mut host = Host::new(1, 1);
    host.disk.write_delay_us.store(20_000, Relaxed);
    let node = host.start(None);
    node.emit("a:u1", "0").await;
    let before = host.disk.row_write_count.load(Relaxed);
    // Keep the disk busy for as long as submitting takes.
    let busy_disk = host.disk.write_gate.lock().await;
    let mut submitted = Vec::new();
    for id in 0..500 {
        let id = bytes_from_str(&format!("id{id}"));
        submitted.push(
            node.history
                .submit_append(bytes_from_str("a:u1"), id.clone(), id, None)
                .await,
        );
    }
    drop(busy_disk);
    let mut last = None;
    for response in submitted {
        let receipt = response.await.unwrap().unwrap();
        assert!(last < Some(receipt.position), "in the order of submission");
        last = Some(receipt.position);
    }
    let stores = host.disk.row_write_count.load(Relaxed) - before;
    assert!(stores <= 3, "{stores} stores");
}

#[tokio::test]
async fn only_appends_wait_for_a_round_and_only_until_its_timeout() {
    let mut host = Host::new(1, 1);
    let node = host.start(None);
    node.emit("a:u1", "0").await;
    // From here, time passes only while every task waits for a timer.
    tokio::time::pause();
    let started_at = tokio::time::Instant::now();
    for id in ["1", "2", "3"] {
        node.emit("a:u1", id).await;
    }
    assert_eq!(started_at.elapsed(), Duration::ZERO, "no delay at rest");

    let append = |id| {
        node.history.submit_append(
            bytes_from_str("a:u1"),
            bytes_from_str(id),
            bytes_from_str(id),
            None,
        )
    };
    let _hung_disk = host.disk.write_gate.lock().await;
    let _in_flight = append("4").await;
    node.join_room("a:u2").await;
    // A retry needs no write, so it completes as soon as it is submitted.
    let retry = append("1").await;
    node.join_room("a:u3").await;
    retry.await.unwrap().unwrap();
    assert_eq!(
        started_at.elapsed(),
        Duration::ZERO,
        "a join neither waits nor overtakes"
    );

    let retry = append("1").await;
    node.history.flush_appends();
    retry.await.unwrap().unwrap();
    assert_eq!(started_at.elapsed(), Duration::ZERO, "flushed");

    node.emit("a:u1", "2").await;
    let waited = started_at.elapsed();
    assert!(
        (ROUND_TIMEOUT..2 * ROUND_TIMEOUT).contains(&waited),
        "{waited:?}"
    );
}

#[tokio::test]
async fn feed_ends_after_last_unsubscribe_despite_canceled_subscribe() {
    let mut host = Host::new(1, 1);
    let mut node = host.start(None);
    let subscription = node.join_room("a:u1").await;
    drop(node.history.subscribe(bytes_from_str("a:u1")));
    let second = node.join_room("a:u1").await;
    drop(subscription);
    node.emit("a:u1", "1").await;
    assert_eq!(node.recv_payloads(1).await, ["1"]);
    node.wait_for_stats("the feed is counted", |it| it.room_feeds == 1)
        .await;
    drop(second);
    node.wait_for_stats("the feed ends", |it| it.room_feeds == 0)
        .await;
    node.emit("a:u1", "2").await;
    let _third = node.join_room("a:u1").await;
    node.emit("a:u1", "3").await;
    assert_eq!(node.recv_payloads(1).await, ["3"]);
}

#[tokio::test]
async fn slow_consumer_causes_backpressure_and_interrupts_feed() {
    let mut host = Host::new(1, 1);
    let mut node = host.start(None);
    let subscription = node.join_room("a:u1").await;
    let large = vec![7; 4 << 20];
    let mut submitted = Vec::new();
    // Eight events exceed the backpressure threshold, so the ninth waits.
    for id in 0..8 {
        let id = bytes_from_str(&format!("id{id}"));
        let receipt =
            node.history
                .submit_append(bytes_from_str("a:u1"), id, large.clone().into(), None);
        submitted.push(receipt.await.await.unwrap().unwrap());
    }
    let more = node.history.submit_append(
        bytes_from_str("a:u1"),
        bytes_from_str("more"),
        bytes_from_str("more"),
        None,
    );
    let waits = tokio::time::timeout(Duration::from_millis(200), more);
    assert!(waits.await.is_err());
    // Bypass the backpressure, as an emitter on another node would.
    for id in 0..9 {
        let emit_id = bytes_from_str(&format!("other{id}"));
        let request = crate::slots::SlotRequest::Emit {
            room: bytes_from_str("a:u1"),
            emit_id,
            payload: large.clone().into(),
        };
        node.history
            .request_from_slot_owner(subscription.slot(), request)
            .await
            .unwrap();
    }
    assert!(subscription.is_interrupted());
    let (mut delivered, mut cut) = (0, false);
    while let Ok(event) = node.events.try_recv() {
        match event {
            HistoryEvent::DeliverEntries { entries, .. } if !cut => delivered += entries.len(),
            HistoryEvent::RoomFeedInterrupted { .. } => cut = true,
            HistoryEvent::EpochChanged { .. } => {}
            other => panic!("{other:?}"),
        }
    }
    assert!(cut && delivered >= 8, "{delivered}");
    assert_eq!(node.history.stats().room_feeds_interrupted, 1);
    let _guard = node.join_room("a:u1").await;
    node.emit("a:u1", "more").await;
    assert_eq!(node.recv_payloads(1).await, ["more"]);
}
