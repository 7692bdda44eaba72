//! Heartbeats from owners to followers and subscribers, so that lost messages are detected on idle
//! slots. One message per peer covers all slots.

use std::collections::BTreeMap;

use super::replica::Role;
use super::{EpochId, NodeId, SlotMessage, SlotNo, Slots};

const HEARTBEAT_INTERVAL_MS: u64 = 1000;

impl Slots {
    pub(super) fn send_heartbeats(&mut self) {
        if self.context.now.monotonic_ms < self.last_heartbeat_at_ms + HEARTBEAT_INTERVAL_MS {
            return;
        }
        self.last_heartbeat_at_ms = self.context.now.monotonic_ms;
        let mut streams_by_node = BTreeMap::<NodeId, Vec<_>>::new();
        let mut slots_by_follower = BTreeMap::<NodeId, Vec<_>>::new();
        for replica in &self.replicas {
            let Role::Owner(owner_state) = &replica.role else {
                continue;
            };
            for (node, stream, sent) in owner_state.feeds.streams() {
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
        streams_by_node.remove(&self.context.id);
        for (node, streams) in streams_by_node {
            self.context
                .send(node, 0, SlotMessage::FeedHeartbeat { streams });
        }
        for (node, slots) in slots_by_follower {
            self.context
                .send(node, 0, SlotMessage::OwnerHeartbeat { slots });
        }
    }

    /// Rejects each epoch that this node no longer follows, so that the owner finds out even
    /// without appends.
    pub(super) fn on_owner_heartbeat(&mut self, from: NodeId, slots: Vec<(SlotNo, EpochId)>) {
        for (slot, epoch) in slots {
            let Some(replica) = self.replicas.get(usize::from(slot)) else {
                continue;
            };
            if !matches!(replica.role, Role::Following(own) if own == epoch) {
                let promise = replica.promise;
                let message = SlotMessage::ReplicateRejected { epoch, promise };
                self.context.send(from, slot, message);
            }
        }
    }
}
