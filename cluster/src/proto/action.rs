//! Actions that the state machine returns to the I/O layer.

use std::net::SocketAddr;
use std::sync::Arc;

use bytes::Bytes;

use super::{InterestSummary, Lifecycle, Rejection, TtlAmount};

/// Process-wide unique id of a link in either direction, assigned by the I/O layer.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(crate) struct LinkId(pub u64);

/// A step for the I/O layer to execute. Actions must be executed in order.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Action {
    /// Dial an address, and report `on_outbound_up`, `on_dial_rejected` or `on_dial_failed` within
    /// ten seconds.
    Dial { address: SocketAddr },
    /// Close a link in either direction. The state machine has already forgotten it: its closing
    /// need not be reported, and further frames from it are rejected.
    CloseLink(LinkId),
    /// `next_frame` has a frame for this outbound link. Not emitted again until `next_frame` has
    /// returned `None`.
    WakeWriter(LinkId),
    /// A peer has joined. `PeerState` follows immediately, and `Linked` once there is a link.
    PeerUp {
        /// The peer's bit position in the masks that `route` returns.
        slot: u8,
        name: Arc<str>,
        generation: u64,
        address: SocketAddr,
    },
    /// A peer, or this generation of it, is gone. Its slot is free.
    PeerDown { slot: u8, name: Arc<str> },
    /// A peer's lifecycle state, emitted after it joins and on every change.
    PeerState { slot: u8, lifecycle: Lifecycle },
    /// Forwards to the peer can go over this outbound link.
    Linked { slot: u8, link: LinkId },
    /// The peer's outbound link is gone.
    Unlinked { slot: u8 },
    /// Publish this node's lifecycle state through gossip.
    Lifecycle(Lifecycle),
    /// Publish this node's interest summary through gossip.
    InterestChanged(InterestSummary),
    /// The new value of [`Node::ack_watermark`](super::Node::ack_watermark): joins up to it can be
    /// confirmed. It decreases only from `u64::MAX_HELLO_BYTES`, when the first peer appears, and
    /// then covers all joins so far.
    AckWatermark(u64),
    /// The other nodes' counts for a key that this node also counts.
    RemoteCounts {
        key: Bytes,
        /// Replaces all previously reported parts.
        parts: Vec<TtlAmount>,
    },
    /// Another node rejected this one because of a configuration conflict. Emitted again only if
    /// the reason changes or the conflict had expired. A node whose name is taken stays in
    /// `Joining`.
    Conflict {
        /// The rejecting node or, for a name conflict found through gossip, the holder of the name.
        address: SocketAddr,
        refused: Rejection,
    },
}
