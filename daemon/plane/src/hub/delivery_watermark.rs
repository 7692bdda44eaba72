//! Up to where this node's shards have the histories of recoverable rooms. A peer's emit that
//! follows an event of such a room comes another way than that, and may have to wait for it.

use std::{
    sync::atomic::{AtomicU64, Ordering::Relaxed},
    time::Duration,
};

use tokio::{sync::Notify, time::timeout};

use crate::cursor::slot::{SLOTS, SlotNo};

/// How long an emit waits for the event before it. All that the same peer forwards waits behind it.
const PATIENCE: Duration = Duration::from_millis(50);

/// The last entry of each slot that was handed to the shards.
#[derive(Debug)]
pub(crate) struct Fed {
    slots: Box<[Slot]>,
    went_on: Notify,
}

#[derive(Debug, Default)]
struct Slot {
    upto: AtomicU64,
    /// Where the slot stood when somebody waited in vain. Nobody waits until it has gone on.
    stands: AtomicU64,
}

/// No slot stands there.
const NOWHERE: u64 = u64::MAX;

impl Default for Fed {
    fn default() -> Self {
        let slot = |_| Slot {
            upto: AtomicU64::new(0),
            stands: AtomicU64::new(NOWHERE),
        };
        Self {
            slots: (0..SLOTS).map(slot).collect(),
            went_on: Notify::new(),
        }
    }
}

impl Fed {
    /// The shards have a slot's entries up to this one.
    pub(super) fn note(&self, slot: SlotNo, seq: u64) {
        self.slots[usize::from(slot)].upto.fetch_max(seq, Relaxed);
        self.went_on.notify_waiters();
    }

    /// Waits until the shards have an entry of a room that is listened to here. Bounded: it may
    /// have been fed before somebody listened.
    pub(super) async fn reach(&self, slot: SlotNo, seq: u64) {
        let slot = &self.slots[usize::from(slot)];
        let upto = slot.upto.load(Relaxed);
        if upto >= seq || upto == slot.stands.load(Relaxed) {
            return;
        }
        let reached = async {
            loop {
                let went_on = self.went_on.notified();
                if slot.upto.load(Relaxed) >= seq {
                    return;
                }
                went_on.await;
            }
        };
        if timeout(PATIENCE, reached).await.is_err() {
            slot.stands.store(slot.upto.load(Relaxed), Relaxed);
        }
    }
}

#[cfg(test)]
mod tests {
    use std::pin::pin;

    use futures_util::FutureExt;

    use super::*;

    #[tokio::test]
    async fn an_emit_waits_for_the_event_before_it() {
        let fed = Fed::default();
        fed.note(7, 3);
        assert!(fed.reach(7, 3).now_or_never().is_some());
        let mut waiting = pin!(fed.reach(7, 4));
        assert!(waiting.as_mut().now_or_never().is_none());
        fed.note(8, 9);
        assert!(waiting.as_mut().now_or_never().is_none());
        fed.note(7, 4);
        assert!(waiting.now_or_never().is_some());
    }

    #[tokio::test]
    async fn a_feed_that_stands_still_is_waited_for_once() {
        let fed = Fed::default();
        fed.reach(7, 4).await;
        assert!(fed.reach(7, 5).now_or_never().is_some());
        fed.note(7, 4);
        assert!(fed.reach(7, 5).now_or_never().is_none());
    }
}
