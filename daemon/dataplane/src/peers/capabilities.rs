//! PURE: the parts of the protocol between nodes that a release may lack.
//!
//! `ingress/relay/compat.rs` finds out which of them a peer has, and serves the peers that lack one.

use serde::{Deserialize, Serialize};

/// A part of the protocol between nodes. Nodes list theirs by these names.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum Capability {
    /// Replicates sessions, users and keys.
    Replication,
    /// Exchanges summaries, and skips the rooms of a forwarded emit that it gets from the log.
    Summaries,
    /// Lists its linked servers, answers flushes, and sends their emits to whole namespaces.
    ServerLists,
    Rebalance,
    /// Takes joins, leaves and disconnects among the forwarded frames.
    OrderedActions,
    HistoryDeletion,
    /// Copies every emit to several recoverable rooms, and recognizes both forms of its id.
    CopyIds,
    /// Reads the compact form of recovery records.
    CompactRecords,
    /// Takes pages of last values in which the values of one emit share their content.
    SharedValues,
    /// Lists the users of a room page by page.
    UserPages,
    /// Delivers events between clients itself, also to the clients of a forwarding server.
    DirectClientEvents,
    /// Takes proxied polls and POSTs with their stamps.
    RequestStamps,
    /// Any capability of a later release.
    #[serde(other)]
    Unknown,
}

impl Capability {
    /// The capabilities of this release.
    pub(crate) const OWN: [Self; 12] = [
        Self::Replication,
        Self::Summaries,
        Self::ServerLists,
        Self::Rebalance,
        Self::OrderedActions,
        Self::HistoryDeletion,
        Self::CopyIds,
        Self::CompactRecords,
        Self::SharedValues,
        Self::UserPages,
        Self::DirectClientEvents,
        Self::RequestStamps,
    ];
}

/// Whether a peer has a capability. During one run of the peer, the answer only moves down this
/// list: a starting or stopping node of 0.1 may respond like one that lacks the capability.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Support {
    #[default]
    NotKnownYet,
    No,
    Yes,
}
