//! Per-slot watermarks of the log entries delivered to this node's shards.
//!
//! A forwarded emit and the recoverable event before it arrive by different paths, so the emit may
//! have to wait for the watermark.

use std::{
    sync::atomic::{AtomicU64, Ordering::Relaxed},
    time::Duration,
};

use tokio::{sync::Notify, time::timeout};

use crate::cursor::slot::{SLOT_COUNT, SlotNo};

/// Maximum wait for a watermark. Short, because it blocks everything else from the same peer.
const DELIVERY_WAIT_TIMEOUT: Duration = Duration::from_millis(50);

/// The last sequence number delivered to the shards, for each slot.
#[derive(Debug)]
pub(crate) struct DeliveryWatermarks {
    watermark_by_slot: Box<[SlotWatermark]>,
    watermark_advanced: Notify,
}

#[derive(Debug, Default)]
struct SlotWatermark {
    delivered_seq: AtomicU64,
    /// The value of `delivered_seq` when a wait last timed out. Further waits are skipped until
    /// `delivered_seq` advances.
    seq_at_last_timeout: AtomicU64,
}

/// Value of `seq_at_last_timeout` before any timeout.
const NO_TIMEOUT_SENTINEL: u64 = u64::MAX;

impl Default for DeliveryWatermarks {
    fn default() -> Self {
        let slot = |_| SlotWatermark {
            delivered_seq: AtomicU64::new(0),
            seq_at_last_timeout: AtomicU64::new(NO_TIMEOUT_SENTINEL),
        };
        Self {
            watermark_by_slot: (0..SLOT_COUNT).map(slot).collect(),
            watermark_advanced: Notify::new(),
        }
    }
}

impl DeliveryWatermarks {
    /// Raises a slot's watermark to `seq`.
    pub(super) fn advance(&self, slot: SlotNo, seq: u64) {
        self.watermark_by_slot[usize::from(slot)]
            .delivered_seq
            .fetch_max(seq, Relaxed);
        self.watermark_advanced.notify_waiters();
    }

    /// Returns whether a slot's watermark is at least `seq`.
    pub(super) fn has_reached(&self, slot: SlotNo, seq: u64) -> bool {
        self.watermark_by_slot[usize::from(slot)]
            .delivered_seq
            .load(Relaxed)
            >= seq
    }

    /// Waits until a slot's watermark reaches `seq`. Times out, because the entry may predate this
    /// node's subscription to the room.
    pub(super) async fn wait_until_delivered(&self, slot: SlotNo, seq: u64) {
        let slot = &self.watermark_by_slot[usize::from(slot)];
        let delivered_seq = slot.delivered_seq.load(Relaxed);
        if delivered_seq >= seq || delivered_seq == slot.seq_at_last_timeout.load(Relaxed) {
            return;
        }
        let reached = async {
            loop {
                let advanced = self.watermark_advanced.notified();
                if slot.delivered_seq.load(Relaxed) >= seq {
                    return;
                }
                advanced.await;
            }
        };
        if timeout(DELIVERY_WAIT_TIMEOUT, reached).await.is_err() {
            slot.seq_at_last_timeout
                .store(slot.delivered_seq.load(Relaxed), Relaxed);
        }
    }
}

#[cfg(test)]
mod tests {
    use std::pin::pin;

    use futures_util::FutureExt;

    use super::*;

    #[tokio::test]
    async fn waits_until_watermark_reaches_seq() {
        let watermarks = DeliveryWatermarks::default();
        watermarks.advance(7, 3);
        assert!(
            watermarks
                .wait_until_delivered(7, 3)
                .now_or_never()
                .is_some()
        );
        let mut waiting = pin!(watermarks.wait_until_delivered(7, 4));
        assert!(waiting.as_mut().now_or_never().is_none());
        watermarks.advance(8, 9);
        assert!(waiting.as_mut().now_or_never().is_none());
        watermarks.advance(7, 4);
        assert!(waiting.now_or_never().is_some());
    }

    #[tokio::test]
    async fn wait_is_skipped_after_timeout_until_watermark_advances() {
        let watermarks = DeliveryWatermarks::default();
        watermarks.wait_until_delivered(7, 4).await;
        assert!(
            watermarks
                .wait_until_delivered(7, 5)
                .now_or_never()
                .is_some()
        );
        watermarks.advance(7, 4);
        assert!(
            watermarks
                .wait_until_delivered(7, 5)
                .now_or_never()
                .is_none()
        );
    }
}
