//! PURE: collects a turn's messages across all slots, so that each peer gets them in one write.

use std::collections::BTreeMap;

use bytes::{Bytes, BytesMut};
use tidings_cluster::extension::Priority;

use crate::{
    links,
    slots::{NodeId, SlotMessage, SlotNo},
};

/// Size at which a batch leaves before the end of the turn. A full send queue drops whole batches.
const MAX_BATCH_BYTES: usize = 64 << 10;

/// Encoded messages for one peer.
#[derive(Debug, Default, PartialEq)]
pub(super) struct Batch<Frames = Bytes> {
    pub(super) frames: Frames,
    /// Whether any of them [is failover state](SlotMessage::is_failover_state).
    pub(super) has_failover_state: bool,
}

impl Batch<BytesMut> {
    fn push(&mut self, slot: SlotNo, message: &SlotMessage) {
        links::append_message(&mut self.frames, slot, message);
        self.has_failover_state |= message.is_failover_state();
    }

    /// Returns an exact copy, and empties the buffer.
    fn take(&mut self) -> Batch {
        let frames = Bytes::copy_from_slice(&self.frames);
        self.frames.clear();
        Batch {
            frames,
            has_failover_state: std::mem::take(&mut self.has_failover_state),
        }
    }
}

/// The unsent batch of each peer. The buffers are reused, unless they were full.
#[derive(Default)]
pub(super) struct Outbox(BTreeMap<NodeId, Batch<BytesMut>>);

impl Outbox {
    /// Adds a message. Returns the peer's batch if it is now full, or a bulk message by itself.
    pub(super) fn push(
        &mut self,
        to: NodeId,
        slot: SlotNo,
        message: &SlotMessage,
    ) -> Option<Batch> {
        if message.priority() == Priority::Bulk {
            let mut batch = Batch::<BytesMut>::default();
            batch.push(slot, message);
            return Some(batch.take());
        }
        let batch = self.0.entry(to).or_default();
        batch.push(slot, message);
        (batch.frames.len() >= MAX_BATCH_BYTES).then(|| std::mem::take(batch).take())
    }

    /// Takes the batch of each peer that has one.
    pub(super) fn drain(&mut self) -> impl Iterator<Item = (NodeId, Batch)> {
        let batches = self.0.iter_mut().filter(|(_, it)| !it.frames.is_empty());
        batches.map(|(node, batch)| (*node, batch.take()))
    }

    /// Frees the buffers of the nodes that are gone.
    pub(super) fn retain_nodes(&mut self, is_alive: impl Fn(&NodeId) -> bool) {
        self.0.retain(|node, _| is_alive(node));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MESSAGE: SlotMessage = SlotMessage::FeedClose { stream_id: 3 };

    fn frames(slots: impl IntoIterator<Item = SlotNo>) -> Batch {
        let frame = |slot| [0, 0, 0, 11, 1, slot, 20, 0, 0, 0, 0, 0, 0, 0, 3];
        Batch {
            frames: slots.into_iter().flat_map(frame).collect(),
            has_failover_state: false,
        }
    }

    #[test]
    fn each_peer_gets_one_batch_of_ordinary_frames() {
        let mut outbox = Outbox::default();
        for (node, slot) in [(1, 9), (2, 8), (1, 7)] {
            assert_eq!(outbox.push(NodeId(node), slot, &MESSAGE), None);
        }
        let batches: Vec<_> = outbox.drain().collect();
        assert_eq!(
            batches,
            [(NodeId(1), frames([9, 7])), (NodeId(2), frames([8]))]
        );
        assert_eq!(outbox.drain().count(), 0);
    }

    #[test]
    fn failover_state_marks_only_its_own_batch() {
        let mut outbox = Outbox::default();
        outbox.push(NodeId(1), 0, &SlotMessage::ConfirmEvents { events: vec![] });
        outbox.push(NodeId(1), 0, &MESSAGE);
        assert!(outbox.drain().next().unwrap().1.has_failover_state);
        outbox.push(NodeId(1), 0, &MESSAGE);
        assert_eq!(outbox.drain().next(), Some((NodeId(1), frames([0]))));
    }

    #[test]
    fn full_batch_leaves_early() {
        let (mut outbox, count) = (
            Outbox::default(),
            MAX_BATCH_BYTES.div_ceil(frames([0]).frames.len()),
        );
        let full: Vec<_> = (0..=count)
            .filter_map(|_| outbox.push(NodeId(1), 0, &MESSAGE))
            .collect();
        assert_eq!(full, [frames(vec![0; count])]);
        assert_eq!(outbox.drain().next(), Some((NodeId(1), frames([0]))));
    }
}
