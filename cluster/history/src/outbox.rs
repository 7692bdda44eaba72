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

/// The encoded messages for each peer. The buffers are reused, and the batches are exact copies.
#[derive(Default)]
pub(super) struct Outbox(BTreeMap<NodeId, BytesMut>);

impl Outbox {
    /// Adds a message. Returns the peer's batch if it is now full, or a bulk message by itself.
    pub(super) fn push(
        &mut self,
        to: NodeId,
        slot: SlotNo,
        message: &SlotMessage,
    ) -> Option<Bytes> {
        if message.priority() == Priority::Bulk {
            let mut frame = BytesMut::new();
            links::append_message(&mut frame, slot, message);
            return Some(Bytes::copy_from_slice(&frame));
        }
        let buffer = self.0.entry(to).or_default();
        links::append_message(buffer, slot, message);
        (buffer.len() >= MAX_BATCH_BYTES).then(|| Bytes::copy_from_slice(&std::mem::take(buffer)))
    }

    /// Takes the batch of each peer that has one.
    pub(super) fn drain(&mut self) -> impl Iterator<Item = (NodeId, Bytes)> {
        let buffers = self.0.iter_mut().filter(|(_, buffer)| !buffer.is_empty());
        buffers.map(|(node, buffer)| {
            let batch = Bytes::copy_from_slice(buffer);
            buffer.clear();
            (*node, batch)
        })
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

    fn frames(slots: impl IntoIterator<Item = SlotNo>) -> Bytes {
        let frame = |slot| [0, 0, 0, 11, 1, slot, 20, 0, 0, 0, 0, 0, 0, 0, 3];
        slots.into_iter().flat_map(frame).collect()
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
    fn full_batch_leaves_early() {
        let (mut outbox, count) = (
            Outbox::default(),
            MAX_BATCH_BYTES.div_ceil(frames([0]).len()),
        );
        let full: Vec<_> = (0..=count)
            .filter_map(|_| outbox.push(NodeId(1), 0, &MESSAGE))
            .collect();
        assert_eq!(full, [frames(vec![0; count])]);
        assert_eq!(outbox.drain().next(), Some((NodeId(1), frames([0]))));
    }
}
