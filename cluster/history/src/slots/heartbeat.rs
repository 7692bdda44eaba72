//! Heartbeats from owners to followers and subscribers, so that lost messages are detected on idle
//! slots. One message per peer covers all slots.

use std::collections::BTreeMap;

use super::replica::ReplicaRole;
use super::{EpochId, NodeId, SlotMessage, SlotNo, SlotProtocol};

const HEARTBEAT_INTERVAL_MS: u64 = 1000;

impl SlotProtocol {
    pub(super) fn send_heartbeats(&mut self) {
        let is_due =
            self.node_context.now.monotonic_ms >= self.last_heartbeat_at_ms + HEARTBEAT_INTERVAL_MS;
        self.node_context.send_pings(is_due);
        if !is_due {
            return;
        }
        self.last_heartbeat_at_ms = self.node_context.now.monotonic_ms;
        let mut streams_by_node = BTreeMap::<NodeId, Vec<_>>::new();
        let mut slots_by_follower = BTreeMap::<NodeId, Vec<_>>::new();
        for replica in &self.replicas {
            let ReplicaRole::Owner(owner_state) = &replica.role else {
                continue;
            };
            for (node, stream, sent) in owner_state.subscriber_feeds.stream_progress() {
                streams_by_node
                    .entry(node)
                    .or_default()
                    .push((replica.slot, stream, sent));
            }
            if let Some(follower) = owner_state.follower() {
                slots_by_follower
                    .entry(follower)
                    .or_default()
                    .push((replica.slot, owner_state.epoch));
            }
        }
        streams_by_node.remove(&self.node_context.node_id);
        for (node, stream_progress) in streams_by_node {
            self.node_context
                .send_message(node, 0, SlotMessage::FeedHeartbeat { stream_progress });
        }
        for (node, slot_epochs) in slots_by_follower {
            self.node_context
                .send_message(node, 0, SlotMessage::OwnerHeartbeat { slot_epochs });
        }
    }

    /// Rejects each epoch that this node no longer follows, so that the owner finds out even
    /// without appends.
    pub(super) fn on_owner_heartbeat(&mut self, from: NodeId, slots: Vec<(SlotNo, EpochId)>) {
        for (slot, epoch) in slots {
            let Some(replica) = self.replicas.get(usize::from(slot)) else {
                continue;
            };
            if !matches!(replica.role, ReplicaRole::Following(own) if own == epoch) {
                let promised_epoch = replica.promised_epoch;
                let message = SlotMessage::ReplicateRejected {
                    epoch,
                    promised_epoch,
                };
                self.node_context.send_message(from, slot, message);
            }
        }
    }
}
