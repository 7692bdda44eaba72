//! One direction of a reliable link with a delay, a bandwidth, and an ordered stream per priority.

use std::collections::VecDeque;

use crate::slots::{SlotMessage, SlotNo};

#[derive(Default)]
pub(super) struct Link {
    /// Messages with the number of their bytes that are not sent yet.
    queues: [VecDeque<(usize, SlotNo, SlotMessage)>; 2],
    /// Messages with their arrival times.
    in_transit: VecDeque<(u64, SlotNo, SlotMessage)>,
}

impl Link {
    /// Queues a message and returns its size.
    pub(super) fn push(&mut self, slot: SlotNo, message: SlotMessage) -> usize {
        let bytes = message.encode(slot).len();
        self.queues[message.priority() as usize].push_back((bytes, slot, message));
        bytes
    }

    pub(super) fn queued_bytes(&self) -> usize {
        self.queues.iter().flatten().map(|it| it.0).sum()
    }

    /// Sends up to `budget` bytes, which arrive at `arrival_ms`.
    pub(super) fn transmit(&mut self, mut budget: usize, arrival_ms: u64) {
        for queue in &mut self.queues {
            while let Some((bytes, slot, message)) = queue.pop_front() {
                if bytes > budget {
                    return queue.push_front((bytes - budget, slot, message));
                }
                budget -= bytes;
                self.in_transit.push_back((arrival_ms, slot, message));
            }
        }
    }

    pub(super) fn pop_arrived(&mut self, now_ms: u64) -> Option<(SlotNo, SlotMessage)> {
        self.in_transit.front().filter(|it| it.0 <= now_ms)?;
        self.in_transit
            .pop_front()
            .map(|(_, slot, message)| (slot, message))
    }
}
