//! A slot's state for status and metrics.

use super::replica::Role;
use super::{EpochId, NodeId, Position, SlotNo, Slots};

/// A slot as this node sees it.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct SlotView {
    /// Who is taken for its owner, since which epoch.
    pub owner: Option<(EpochId, NodeId)>,
    /// What there is to say if that is this node.
    pub owned: Option<OwnedSlotStatus>,
    /// Bytes of memory that the log takes; [`Limits::memory`](super::Limits::memory) bounds the sum.
    pub memory_bytes: u64,
}

/// What an owner knows of a slot.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct OwnedSlotStatus {
    /// Who holds it: itself, and the follower.
    pub replica_set: Vec<NodeId>,
    /// Whether a quorum knows that.
    pub quorum_committed: bool,
    /// Up to where it can be read.
    pub commit: Position,
    /// Entries in its log that can be read.
    pub entries: usize,
    /// Records of connections.
    pub records: usize,
    /// Nodes that are fed.
    pub subscriber_nodes: usize,
}

impl Slots {
    /// The number of rooms with events that were accepted here without a quorum and not confirmed.
    pub(crate) fn unconfirmed_rooms(&self) -> usize {
        self.replicas.iter().map(|it| it.unconfirmed.len()).sum()
    }

    /// How a slot is.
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
