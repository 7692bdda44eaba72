//! Per-slot watermarks of the log entries delivered to this node's shards.
//!
//! A forwarded emit and the recoverable event before it arrive by different paths, so the emit may
//! have to wait for the watermark.

use std::{
    sync::atomic::{AtomicU64, Ordering::Relaxed},
    time::Duration,
};

use tokio::{sync::Notify, time::timeout};

use crate::cursor::slot::{SLOTS, SlotNo};

/// Maximum wait for a watermark. Short, because it blocks everything else from the same peer.
const WAIT_TIMEOUT: Duration = Duration::from_millis(50);

/// The last sequence number delivered to the shards, for each slot.
#[derive(Debug)]
pub(crate) struct DeliveryWatermarks {
    slots: Box<[SlotWatermark]>,
    advanced: Notify,
}

#[derive(Debug, Default)]
struct SlotWatermark {
    delivered_seq: AtomicU64,
    /// The watermark at the last timeout. Waits are skipped until it advances.
    stalled_seq: AtomicU64,
}

/// Value of `stalled_seq` before any timeout.
const NOT_STALLED: u64 = u64::MAX;

impl Default for DeliveryWatermarks {
    fn default() -> Self {
        let slot = |_| SlotWatermark {
            delivered_seq: AtomicU64::new(0),
            stalled_seq: AtomicU64::new(NOT_STALLED),
        };
        Self {
            slots: (0..SLOTS).map(slot).collect(),
            advanced: Notify::new(),
        }
    }
}

impl DeliveryWatermarks {
    /// Raises a slot's watermark to `seq`.
    pub(super) fn advance(&self, slot: SlotNo, seq: u64) {
        self.slots[usize::from(slot)]
            .delivered_seq
            .fetch_max(seq, Relaxed);
        self.advanced.notify_waiters();
    }

    /// Waits until a slot's watermark reaches `seq`. Times out, because the entry may predate this
    /// node's subscription to the room.
    pub(super) async fn wait_for(&self, slot: SlotNo, seq: u64) {
        let slot = &self.slots[usize::from(slot)];
        let delivered_seq = slot.delivered_seq.load(Relaxed);
        if delivered_seq >= seq || delivered_seq == slot.stalled_seq.load(Relaxed) {
            return;
        }
        let reached = async {
            loop {
                let advanced = self.advanced.notified();
                if slot.delivered_seq.load(Relaxed) >= seq {
                    return;
                }
                advanced.await;
            }
        };
        if timeout(WAIT_TIMEOUT, reached).await.is_err() {
            slot.stalled_seq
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
        assert!(watermarks.wait_for(7, 3).now_or_never().is_some());
        let mut waiting = pin!(watermarks.wait_for(7, 4));
        assert!(waiting.as_mut().now_or_never().is_none());
        watermarks.advance(8, 9);
        assert!(waiting.as_mut().now_or_never().is_none());
        watermarks.advance(7, 4);
        assert!(waiting.now_or_never().is_some());
    }

    #[tokio::test]
    async fn stalled_slot_is_waited_for_only_once() {
        let watermarks = DeliveryWatermarks::default();
        watermarks.wait_for(7, 4).await;
        assert!(watermarks.wait_for(7, 5).now_or_never().is_some());
        watermarks.advance(7, 4);
        assert!(watermarks.wait_for(7, 5).now_or_never().is_none());
    }
}
