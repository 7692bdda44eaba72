//! A slot's state for status and metrics.

use super::replica::Role;
use super::{Eid, NodeId, Position, SlotNo, Slots};

/// A slot as this node sees it.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct SlotView {
    /// Who is taken for its owner, since which epoch.
    pub owner: Option<(Eid, NodeId)>,
    /// What there is to say if that is this node.
    pub owned: Option<OwnedStatus>,
    /// Bytes of memory that the log takes; [`Limits::memory`](super::Limits::memory) bounds the sum.
    pub bytes: u64,
}

/// What an owner knows of a slot.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct OwnedStatus {
    /// Who holds it: itself, and the follower.
    pub copies: Vec<NodeId>,
    /// Whether a quorum knows that.
    pub kept: bool,
    /// Up to where it can be read.
    pub commit: Position,
    /// Entries in its log that can be read.
    pub entries: usize,
    /// Records of connections.
    pub records: usize,
    /// Nodes that are fed.
    pub listeners: usize,
}

impl Slots {
    /// The number of rooms with events that were accepted here without a quorum and not confirmed.
    pub(crate) fn unconfirmed_rooms(&self) -> usize {
        self.machines.iter().map(|it| it.unconfirmed.len()).sum()
    }

    /// How a slot is.
    pub(crate) fn look(&self, slot: SlotNo) -> SlotView {
        let Some(machine) = self.machines.get(usize::from(slot)) else {
            return SlotView::default();
        };
        let owned = match &machine.role {
            Role::Open(owned) => Some(OwnedStatus {
                copies: owned.copies.clone(),
                kept: owned.kept,
                commit: Position {
                    eid: owned.eid,
                    seq: owned.commit,
                },
                entries: machine.log.held().0,
                records: machine.log.records.len(),
                listeners: owned.feeder.streams().count(),
            }),
            _ => None,
        };
        SlotView {
            owner: machine.owner(&self.context),
            owned,
            bytes: machine.log.cost(),
        }
    }
}
