//! Actions that the state machine returns to the I/O layer.

use std::net::SocketAddr;
use std::sync::Arc;

use bytes::Bytes;

use super::{AmountWithTtl, LinkRejection, NodeLifecycle, RoomInterestSummary};

/// Process-wide unique id of a link in either direction, assigned by the I/O layer.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(crate) struct LinkId(pub u64);

/// A step for the I/O layer to execute. Actions must be executed in order.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Action {
    /// Dial an address, and report `on_outbound_link_up`, `on_dial_rejected` or `on_dial_failed`
    /// within ten seconds.
    Dial { address: SocketAddr },
    /// Close a link in either direction. The state machine has already forgotten it: its closing
    /// need not be reported, and further frames from it are rejected.
    CloseLink(LinkId),
    /// `next_frame` has a frame for this outbound link. Not emitted again until `next_frame` has
    /// returned `None`.
    WakeLinkWriter(LinkId),
    /// Call `tick` no later than this time, whatever its last call returned.
    TickAt(u64),
    /// A peer has joined. `PeerLifecycleChanged` follows immediately, and `PeerLinked` once there
    /// is a link.
    PeerUp {
        /// The peer's bit position in the masks that `Node::interested_peer_mask` returns.
        peer_slot: u8,
        name: Arc<str>,
        generation: u64,
        address: SocketAddr,
    },
    /// A peer, or this generation of it, is gone. Its slot is free.
    PeerDown { peer_slot: u8, name: Arc<str> },
    /// A peer's lifecycle state, emitted after it joins and on every change.
    PeerLifecycleChanged {
        peer_slot: u8,
        lifecycle: NodeLifecycle,
    },
    /// Frames for the peer in `slot` can now be forwarded over this outbound link.
    PeerLinked { peer_slot: u8, link: LinkId },
    /// The peer's outbound link is gone.
    PeerUnlinked { peer_slot: u8 },
    /// Publish this node's lifecycle state through gossip.
    PublishLifecycle(NodeLifecycle),
    /// Publish the sequence number and digest of this node's rooms through gossip.
    PublishRoomInterest(RoomInterestSummary),
    /// The new value of [`Node::acked_join_seq`](super::Node::ack_watermark): room joins up to it
    /// can be confirmed. It decreases only from `u64::MAX`, when the first peer appears, and then
    /// covers all joins so far.
    AckedJoinSeqChanged(u64),
    /// The other nodes' share of a cluster-wide counter that this node also contributes to has
    /// changed.
    RemoteCountsChanged {
        counter_key: Bytes,
        /// The other nodes' amounts with their remaining lifetimes. They replace all previously
        /// reported ones.
        amounts_with_ttl: Vec<AmountWithTtl>,
    },
    /// Another node rejected this one because of a configuration conflict. Emitted again only if
    /// the reason changes or the conflict had expired. A node whose name is taken stays in
    /// `Joining`.
    ReportConfigConflict {
        /// The rejecting node or, for a name conflict found through gossip, the holder of the name.
        address: SocketAddr,
        rejection: LinkRejection,
    },
}
