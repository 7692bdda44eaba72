//! A slot's state for status and metrics.

use super::replica::ReplicaRole;
use super::{EpochId, NodeId, Position, SlotNo, SlotProtocol};

/// This node's view of a slot.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct SlotView {
    /// Epoch and id of the presumed owner.
    pub owner_epoch_and_id: Option<(EpochId, NodeId)>,
    /// Details that are available only if this node is the owner.
    pub owner_status: Option<OwnedSlotStatus>,
    /// Memory used by the log. [`LogLimits::max_memory_bytes`](super::LogLimits::max_memory_bytes)
    /// bounds the sum over all slots.
    pub log_memory_bytes: u64,
}

/// Status of a slot that this node owns.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct OwnedSlotStatus {
    /// This node, then the follower if there is one.
    pub replica_set: Vec<NodeId>,
    /// Whether a quorum has stored the epoch's assignment.
    pub is_epoch_quorum_committed: bool,
    /// Position up to which the log is committed.
    pub commit_position: Position,
    /// Number of readable entries.
    pub readable_entry_count: usize,
    /// Number of recovery records.
    pub recovery_record_count: usize,
    /// Number of nodes that receive a feed.
    pub subscriber_node_count: usize,
}

impl SlotProtocol {
    /// The number of rooms with events that were accepted here without a quorum and not confirmed.
    pub(crate) fn unconfirmed_room_count(&self) -> usize {
        self.replicas
            .iter()
            .map(|it| it.unconfirmed_events.len())
            .sum()
    }

    /// Returns the number of slots whose older entries this node is still fetching.
    pub(crate) fn backfilling_slot_count(&self) -> usize {
        self.replicas
            .iter()
            .filter(|it| it.backfill.is_some())
            .count()
    }

    /// Returns whether enough voters are alive for an epoch to be quorum-committed.
    pub(crate) fn has_quorum(&self) -> bool {
        self.node_context.has_quorum()
    }

    /// Returns for each slot the number of live nodes that claim to own it.
    pub(crate) fn owner_counts(&self) -> impl Iterator<Item = usize> {
        self.replicas
            .iter()
            .map(|it| it.live_claims(&self.node_context).count())
    }

    /// Returns this node's view of a slot.
    pub(crate) fn slot_view(&self, slot: SlotNo) -> SlotView {
        let Some(replica) = self.replicas.get(usize::from(slot)) else {
            return SlotView::default();
        };
        let owner_status = match &replica.role {
            ReplicaRole::Owner(owned) => Some(OwnedSlotStatus {
                replica_set: owned.replica_set.clone(),
                is_epoch_quorum_committed: owned.quorum_committed,
                commit_position: Position {
                    epoch: owned.epoch,
                    seq: owned.commit_seq,
                },
                readable_entry_count: replica.log.readable_event_count(),
                recovery_record_count: replica.log.recovery_records.client_count(),
                subscriber_node_count: owned.subscriber_feeds.stream_progress().count(),
            }),
            _ => None,
        };
        SlotView {
            owner_epoch_and_id: replica.presumed_owner(&self.node_context),
            owner_status,
            log_memory_bytes: replica.log.memory().history_bytes,
        }
    }
}
