//! A slot's state for status and metrics.

use super::replica::Role;
use super::{EpochId, NodeId, Position, SlotNo, Slots};

/// This node's view of a slot.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct SlotView {
    /// Epoch and id of the presumed owner.
    pub owner: Option<(EpochId, NodeId)>,
    /// Details that are available only if this node is the owner.
    pub owned: Option<OwnedSlotStatus>,
    /// Memory used by the log. [`LogLimits::max_memory_bytes`](super::LogLimits::max_memory_bytes)
    /// bounds the sum over all slots.
    pub memory_bytes: u64,
}

/// Status of a slot that this node owns.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct OwnedSlotStatus {
    /// This node, then the follower if there is one.
    pub replica_set: Vec<NodeId>,
    /// Whether a quorum has stored the epoch's assignment.
    pub quorum_committed: bool,
    /// Position up to which the log is committed.
    pub commit: Position,
    /// Number of readable entries.
    pub entries: usize,
    /// Number of recovery records.
    pub records: usize,
    /// Number of nodes that receive a feed.
    pub subscriber_nodes: usize,
}

impl Slots {
    /// The number of rooms with events that were accepted here without a quorum and not confirmed.
    pub(crate) fn unconfirmed_rooms(&self) -> usize {
        self.replicas.iter().map(|it| it.unconfirmed.len()).sum()
    }

    /// Returns this node's view of a slot.
    pub(crate) fn slot_view(&self, slot: SlotNo) -> SlotView {
        let Some(replica) = self.replicas.get(usize::from(slot)) else {
            return SlotView::default();
        };
        let owned = match &replica.role {
            Role::Owner(owned) => Some(OwnedSlotStatus {
                replica_set: owned.replica_set.clone(),
                quorum_committed: owned.quorum_committed,
                commit: Position {
                    epoch: owned.epoch,
                    seq: owned.commit_seq,
                },
                entries: replica.log.readable_totals().0,
                records: replica.log.records.len(),
                subscriber_nodes: owned.feeds.streams().count(),
            }),
            _ => None,
        };
        SlotView {
            owner: replica.owner(&self.context),
            owned,
            memory_bytes: replica.log.memory_bytes(),
        }
    }
}
