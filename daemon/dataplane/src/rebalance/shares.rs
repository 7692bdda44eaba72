//! PURE: each node's share of the cluster's clients.

use std::sync::Arc;

use serde::{Deserialize, Serialize};

/// Accepted deviation from a share.
const TOLERANCE_PERCENT: usize = 10;

/// Accepted deviation from a small share, in clients.
const MIN_TOLERANCE: usize = 2;

/// A node's ability to take part in a rebalance.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Availability {
    /// The node has a share.
    Ready,
    /// The node fails its readiness check, so it neither gets nor closes clients.
    NotReady,
    /// The node is already moving its clients.
    Draining,
    /// The node cannot commit events, so moved clients might not recover.
    EventsNotKept,
    /// The node lacks a linked server that other nodes' clients use, so it might reject them.
    NoLinkedServer,
    /// The node is alive but does not respond.
    Unreachable,
}

/// A live node, as the coordinator sees it.
#[derive(Clone, Debug)]
pub struct NodeLoad {
    /// The node's name.
    pub name: Arc<str>,
    /// Number of connections.
    pub clients: usize,
    /// Number of connections at which the node is full, if there is a limit.
    pub capacity: Option<usize>,
    /// Whether the node takes part.
    pub availability: Availability,
}

impl Availability {
    /// Returns the name shown to operators.
    pub fn name(self) -> &'static str {
        match self {
            Self::Ready => "ready",
            Self::NotReady => "not_ready",
            Self::Draining => "draining",
            Self::EventsNotKept => "events_not_kept",
            Self::NoLinkedServer => "no_linked_server",
            Self::Unreachable => "unreachable",
        }
    }

    pub(super) fn requires_pause(self) -> bool {
        !matches!(self, Self::Ready | Self::NotReady)
    }
}

/// Divides the ready nodes' clients among them, as evenly as their capacities allow. Any other
/// node's share is the clients that it has.
pub fn compute_shares(nodes: &[NodeLoad]) -> Vec<usize> {
    // A node above its limit may keep its clients, so there is room for all.
    let capacity = |node: &NodeLoad| node.capacity.unwrap_or(usize::MAX).max(node.clients);
    let mut shares: Vec<usize> = nodes.iter().map(|it| it.clients).collect();
    let mut ready: Vec<_> = nodes.iter().enumerate().collect();
    ready.retain(|(_, node)| node.availability == Availability::Ready);
    ready.sort_by_key(|(_, node)| (capacity(node), node.clients));
    let mut unassigned: usize = ready.iter().map(|(_, node)| node.clients).sum();
    for (rank, (index, node)) in ready.iter().enumerate() {
        shares[*index] = capacity(node).min(unassigned / (ready.len() - rank));
        unassigned -= shares[*index];
    }
    shares
}

/// Returns each node's clients above its share, or `None` if all nodes are near their share.
pub(super) fn find_excess(nodes: &[NodeLoad]) -> Option<Vec<usize>> {
    let loads = nodes.iter().map(|it| it.clients).zip(compute_shares(nodes));
    let is_uneven = loads.clone().any(|(clients, share)| {
        clients.abs_diff(share) > MIN_TOLERANCE.max(share * TOLERANCE_PERCENT / 100)
    });
    let excess = loads.map(|(clients, share)| clients.saturating_sub(share));
    is_uneven.then(|| excess.collect())
}

/// Reduces `counts` in proportion, so that their sum is at most `limit`.
pub(super) fn scale_down(counts: &[usize], limit: usize) -> Vec<usize> {
    let mut total: usize = counts.iter().sum();
    let mut unassigned = limit.min(total);
    let scale = |count: &usize| {
        let part = (count * unassigned).checked_div(total).unwrap_or(0);
        total -= count;
        unassigned -= part;
        part
    };
    counts.iter().map(scale).collect()
}
