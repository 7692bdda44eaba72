//! Tests of a single node without a cluster.

use std::collections::BTreeMap;
use std::sync::atomic::Ordering::Relaxed;
use std::time::{Duration, Instant};

use super::harness::{Host, Node, bytes, payload_text};
use crate::slots::{Cursor, PresentedOffset, RecordOwner, RecoveryRecord};
use crate::{HistoryError, HistoryEvent, RecoveryOutcome};

#[tokio::test]
async fn append_is_stored_acknowledged_and_delivered() {
    let mut host = Host::new(1, 1);
    let mut node = host.start(None);
    let subscription = node.join("trades:u1").await;
    let first = node.emit("trades:u1", "a").await;
    assert!(first.quorum_committed && first.replica_count == 1);
    assert_eq!(first.slot, subscription.slot());
    assert!(first.position > subscription.start());
    node.emit("other:u1", "b").await;
    node.emit("trades:u1", "c").await;
    assert_eq!(node.next_payloads(2).await, ["a", "c"]);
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
async fn client_recovers_missed_events_after_restart() {
    let mut host = Host::new(1, 1);
    let node = host.start(None);
    let room = bytes("trades:u1");
    let subscription = node.join("trades:u1").await;
    let (slot, start) = (subscription.slot(), subscription.start());
    let record_owner = |node: &Node, connection| RecordOwner {
        node: host_id(),
        boot: node.boot,
        connection,
    };
    let record = RecoveryRecord {
        record_owner: record_owner(&node, 1),
        rooms: BTreeMap::from([(room.clone(), (slot, start))]),
        ..RecoveryRecord::default()
    };
    let pid = bytes("pid");
    let put = node
        .history
        .put_record(slot, pid.clone(), record, None, None);
    let written = put.await.unwrap();
    let seen = node.emit("trades:u1", "a").await;
    node.emit("trades:u1", "b").await;
    node.history.close().await;
    drop((subscription, node));

    let node = host.start(None);
    node.emit("trades:u1", "c").await;
    let offset = bytes("offset");
    let take = node.history.take_over_record(
        slot,
        pid.clone(),
        record_owner(&node, 1),
        Some((offset.clone(), written.position)),
    );
    let taken = take.await.unwrap();
    let cursor = Cursor::from([(slot, seen.position)]);
    let presented = PresentedOffset::Valid(&offset, &cursor);
    let RecoveryOutcome::Recovered(recovered) =
        node.history.recover(&taken.record, presented).await
    else {
        panic!("not recovered")
    };
    let missed: Vec<String> = recovered.missed.iter().map(|it| payload_text(it)).collect();
    assert_eq!(missed, ["b", "c"]);
    assert_eq!(
        (recovered.cursor_before, recovered.subscriptions.len()),
        (cursor, 1)
    );
    let other = node
        .history
        .take_over_record(slot, bytes("unknown"), record_owner(&node, 2), None);
    assert_eq!(other.await, Err(HistoryError::RecordLost));
}

#[tokio::test]
async fn recovery_is_rejected_after_unclean_shutdown() {
    let mut host = Host::new(1, 1);
    let node = host.start(None);
    let receipt = node.emit("trades:u1", "a").await;
    let listening = node.join("trades:u1").await;
    let record = RecoveryRecord {
        rooms: BTreeMap::from([(bytes("trades:u1"), (receipt.slot, listening.start()))]),
        ..RecoveryRecord::default()
    };
    node.history.close().await;
    drop((node, listening));
    host.is_unclean = true;
    let node = host.start(None);
    node.history.startup_flushed().await;
    let again = node.emit("trades:u1", "a").await;
    assert!(again.position.seq > receipt.position.seq);
    assert!(node.history.stats().history_resets > 0);
    let recovered = node.history.recover(&record, PresentedOffset::Absent).await;
    assert!(
        matches!(recovered, RecoveryOutcome::Unrecoverable),
        "{recovered:?}"
    );
}

fn host_id() -> crate::slots::NodeId {
    crate::slots::NodeId(1)
}

#[tokio::test]
async fn failing_disk_is_retried_while_emits_fail_fast() {
    let mut host = Host::new(1, 1);
    let mut node = host.start(None);
    let _guard = node.join("a:u1").await;
    node.emit("a:u1", "1").await;
    host.disk.is_failing.store(true, Relaxed);
    let late = node.history.submit(bytes("a:u1"), bytes("2"), bytes("2"));
    let late = late.await;
    while node.history.storage_failure().is_none() {
        tokio::time::sleep(Duration::from_millis(5)).await;
    }
    let started_at = Instant::now();
    assert_eq!(
        node.try_emit("a:u1", "3").await,
        Err(HistoryError::Unavailable)
    );
    assert!(started_at.elapsed() < Duration::from_millis(100));
    assert_eq!(
        node.history.storage_failure().unwrap().error,
        "the disk is full"
    );
    host.disk.is_failing.store(false, Relaxed);
    assert!(late.await.unwrap().unwrap().quorum_committed);
    assert_eq!(node.history.storage_failure(), None);
    node.emit("a:u1", "4").await;
    assert_eq!(node.next_payloads(3).await, ["1", "2", "4"]);
}

#[tokio::test]
async fn writes_are_batched_while_disk_is_busy() {
    let mut host = Host::new(1, 1);
    host.disk.delay_us.store(20_000, Relaxed);
    let node = host.start(None);
    node.emit("a:u1", "0").await;
    let before = host.disk.store_count.load(Relaxed);
    let mut submitted = Vec::new();
    for id in 0..500 {
        let id = bytes(&format!("id{id}"));
        submitted.push(node.history.submit(bytes("a:u1"), id.clone(), id).await);
    }
    let mut last = None;
    for response in submitted {
        let receipt = response.await.unwrap().unwrap();
        assert!(last < Some(receipt.position), "in the order of submission");
        last = Some(receipt.position);
    }
    let stores = host.disk.store_count.load(Relaxed) - before;
    assert!(stores <= 3, "{stores} stores");
}

#[tokio::test]
async fn feed_ends_after_linger_and_dropped_call_leaks_nothing() {
    let mut host = Host::new(1, 1);
    let mut node = host.start(None);
    let subscription = node.join("a:u1").await;
    drop(node.history.subscribe(bytes("a:u1")));
    let second = node.join("a:u1").await;
    drop(subscription);
    node.emit("a:u1", "1").await;
    assert_eq!(node.next_payloads(1).await, ["1"]);
    drop(second);
    tokio::time::sleep(Duration::from_millis(2400)).await;
    node.emit("a:u1", "2").await;
    let _third = node.join("a:u1").await;
    node.emit("a:u1", "3").await;
    assert_eq!(node.next_payloads(1).await, ["3"]);
}

#[tokio::test]
async fn slow_consumer_causes_backpressure_and_interrupts_feed() {
    let mut host = Host::new(1, 1);
    let mut node = host.start(None);
    let subscription = node.join("a:u1").await;
    let large = vec![7; 4 << 20];
    let mut submitted = Vec::new();
    // Eight events exceed the backpressure threshold, so the ninth waits.
    for id in 0..8 {
        let id = bytes(&format!("id{id}"));
        let receipt = node.history.submit(bytes("a:u1"), id, large.clone().into());
        submitted.push(receipt.await.await.unwrap().unwrap());
    }
    let more = node
        .history
        .submit(bytes("a:u1"), bytes("more"), bytes("more"));
    let waits = tokio::time::timeout(Duration::from_millis(200), more);
    assert!(waits.await.is_err());
    // Bypass the backpressure, as an emitter on another node would.
    for id in 0..9 {
        let id = bytes(&format!("other{id}"));
        let request = crate::slots::SlotRequest::Emit {
            room: bytes("a:u1"),
            id,
            payload: large.clone().into(),
        };
        node.history
            .request(subscription.slot(), request)
            .await
            .unwrap();
    }
    assert!(subscription.is_interrupted());
    let (mut delivered, mut cut) = (0, false);
    while let Ok(event) = node.events.try_recv() {
        match event {
            HistoryEvent::Deliver { entries, .. } if !cut => delivered += entries.len(),
            HistoryEvent::FeedInterrupted { .. } => cut = true,
            HistoryEvent::EpochChanged { .. } => {}
            other => panic!("{other:?}"),
        }
    }
    assert!(cut && delivered >= 8, "{delivered}");
    assert_eq!(node.history.stats().rooms_interrupted, 1);
    let _guard = node.join("a:u1").await;
    node.emit("a:u1", "more").await;
    assert_eq!(node.next_payloads(1).await, ["more"]);
}
