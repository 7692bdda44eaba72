//! The fence between a peer's commands and its earlier recoverable events.
//!
//! The commands come from the peer, and the events from their slots' owners. So the peer names its
//! commits, and its next command waits until this node's shards have them.

use std::{
    collections::HashMap,
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering::Relaxed},
    },
    time::Duration,
};

use futures_util::future::join_all;
use parking_lot::Mutex;
use tokio::{
    sync::Notify,
    time::{Instant, timeout_at},
};

use super::{
    Hub,
    order::{ORDER_TIMEOUT, OrderTimeout},
};
use crate::{
    cursor::slot::{SLOT_COUNT, SlotNo},
    peers::frame::EmitDependency,
    shard::context::DataPlane,
};

/// Maximum wait of a live event. Short, because overtaking loses nothing.
const EMIT_TIMEOUT: Duration = Duration::from_millis(50);

/// Time after which an event is no longer expected. Its feed has then ended or been interrupted.
const EXPECTATION_TTL: Duration = Duration::from_secs(5);

/// How far each slot has been delivered to the shards, and how far peers expect it to be.
#[derive(Debug)]
pub(super) struct DeliveryWatermarks {
    delivered_seqs: Box<[AtomicU64]>,
    advanced: Notify,
    expected: Mutex<HashMap<(Arc<str>, SlotNo), ExpectedEvent>>,
}

/// A peer's latest commit in a slot.
#[derive(Debug)]
struct ExpectedEvent {
    seq: u64,
    /// Start of the wait. A slot that makes no progress delays commands only once.
    since: Instant,
    /// The slot's watermark at that time.
    delivered_seq: u64,
}

impl Hub {
    /// Notes a peer's commits, as far as they are on their way to this node.
    pub(crate) async fn expect_commits(
        &self,
        plane: &DataPlane,
        peer: &Arc<str>,
        mut commits: Vec<EmitDependency>,
    ) {
        let (log, watermarks) = (
            plane.recovery_service.event_log(),
            &self.delivery_watermarks,
        );
        commits.retain(|it| watermarks.delivered_seq(log.slot_of_room(&it.room_key)) < it.log_seq);
        if commits.is_empty() {
            return;
        }
        let positions = join_all(
            commits
                .iter()
                .map(|it| log.feed_position(it.room_key.clone())),
        )
        .await;
        for (commit, position) in commits.iter().zip(positions) {
            if position.is_some_and(|it| it.seq < commit.log_seq) {
                watermarks.expect(peer, log.slot_of_room(&commit.room_key), commit.log_seq);
            }
        }
        // The others are queued, or predate their feeds.
        log.wait_until_entries_delivered().await;
    }

    /// Waits, with a timeout, for the commits that a peer's next emit follows.
    pub(crate) async fn fence_emit(&self, peer: &str) {
        if !self.delivery_watermarks.wait(peer, EMIT_TIMEOUT).await {
            self.order_timeouts.increment(OrderTimeout::Emit);
        }
    }

    /// Like `fence_emit`, for an action.
    pub(crate) async fn fence_action(&self, peer: &str) {
        if !self.delivery_watermarks.wait(peer, ORDER_TIMEOUT).await {
            self.order_timeouts.report(OrderTimeout::Action);
        }
    }
}

impl Default for DeliveryWatermarks {
    fn default() -> Self {
        Self {
            delivered_seqs: (0..SLOT_COUNT).map(|_| AtomicU64::new(0)).collect(),
            advanced: Notify::new(),
            expected: Mutex::default(),
        }
    }
}

impl DeliveryWatermarks {
    /// Sets a slot's watermark.
    pub(super) fn set(&self, slot: SlotNo, seq: u64) {
        self.delivered_seqs[usize::from(slot)].store(seq, Relaxed);
        self.advanced.notify_waiters();
    }

    fn delivered_seq(&self, slot: SlotNo) -> u64 {
        self.delivered_seqs[usize::from(slot)].load(Relaxed)
    }

    fn expect(&self, peer: &Arc<str>, slot: SlotNo, seq: u64) {
        let (since, delivered_seq) = (Instant::now(), self.delivered_seq(slot));
        let mut expected = self.expected.lock();
        self.remove_settled(&mut expected);
        let event = expected
            .entry((peer.clone(), slot))
            .or_insert(ExpectedEvent {
                seq,
                since,
                delivered_seq,
            });
        event.seq = seq.max(event.seq);
        if event.delivered_seq != delivered_seq {
            (event.since, event.delivered_seq) = (since, delivered_seq);
        }
    }

    /// Waits until the events that `peer` expects are delivered. Returns `false` after a timeout.
    async fn wait(&self, peer: &str, timeout: Duration) -> bool {
        loop {
            let advanced = self.advanced.notified();
            let Some(deadline) = self.latest_wait_start(peer).map(|since| since + timeout) else {
                return true;
            };
            if deadline <= Instant::now() {
                return false;
            }
            let _ = timeout_at(deadline, advanced).await;
        }
    }

    fn latest_wait_start(&self, peer: &str) -> Option<Instant> {
        let mut expected = self.expected.lock();
        self.remove_settled(&mut expected);
        let of_peer = expected.iter().filter(|((name, _), _)| **name == *peer);
        of_peer.map(|(_, event)| event.since).max()
    }

    fn remove_settled(&self, expected: &mut HashMap<(Arc<str>, SlotNo), ExpectedEvent>) {
        expected.retain(|(_, slot), it| {
            self.delivered_seq(*slot) < it.seq && it.since.elapsed() < EXPECTATION_TTL
        });
    }
}

#[cfg(test)]
mod tests {
    use std::pin::pin;

    use futures_util::FutureExt;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn action_waits_for_an_event_that_an_emit_has_overtaken() {
        let watermarks = DeliveryWatermarks::default();
        watermarks.expect(&"a".into(), 7, 4);
        assert_eq!(
            watermarks.wait("b", EMIT_TIMEOUT).now_or_never(),
            Some(true)
        );
        assert!(!watermarks.wait("a", EMIT_TIMEOUT).await);
        let mut waiting = pin!(watermarks.wait("a", ORDER_TIMEOUT));
        for (slot, seq) in [(7, 3), (8, 9), (7, 4)] {
            assert_eq!(waiting.as_mut().now_or_never(), None);
            watermarks.set(slot, seq);
        }
        assert_eq!(waiting.now_or_never(), Some(true));
    }

    #[tokio::test(start_paused = true)]
    async fn wait_is_skipped_after_timeout_until_watermark_advances() {
        let (watermarks, peer) = (DeliveryWatermarks::default(), "a".into());
        watermarks.expect(&peer, 7, 4);
        assert!(!watermarks.wait(&peer, ORDER_TIMEOUT).await);
        watermarks.expect(&peer, 7, 5);
        assert_eq!(
            watermarks.wait(&peer, ORDER_TIMEOUT).now_or_never(),
            Some(false)
        );
        watermarks.set(7, 4);
        watermarks.expect(&peer, 7, 6);
        assert_eq!(watermarks.wait(&peer, ORDER_TIMEOUT).now_or_never(), None);
        tokio::time::advance(EXPECTATION_TTL).await;
        assert!(watermarks.wait(&peer, ORDER_TIMEOUT).await);
    }
}
