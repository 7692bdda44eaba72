//! PURE: the state machine of a cluster node.
//!
//! There is no clock, randomness or I/O here. Time is passed in as `now_ms`, this node's monotonic
//! milliseconds, and random numbers as arguments. The I/O layer (`net`) reports events to `Node`,
//! then takes `Node::actions` and executes them. It calls `Node::tick` when due, at least every
//! 100 ms. The simulation (`sim`) runs many nodes against each other from a seed.
//!
//! | module | responsibility |
//! |---|---|
//! | `room` | stable 64-bit keys for room names |
//! | `interest` | this node's rooms (`local`), their replication (`feed`, `rounds`), a peer's rooms (`view`) |
//! | `members` | derives the peers and their slots from gossip |
//! | `dial` | which addresses to dial, with backoff |
//! | `hello` | node identity, and reasons to reject a link |
//! | `counters` | cluster-wide sums: each key's owner adds up the other nodes' reports |
//! | `wire` | encoding of control frames |
//! | `node` | combines all of the above |
//! | `forwards` | separate from `node`: resumes forwarded frames on a new link, and reports losses |
//! | `paths` | separate from `node`: failover between the direct path and relays |
//! | `stall` | separate from `node`: detects a link whose packets are no longer acknowledged |
//! | `path_probe`, `relay_frame` | encoding of path probes and relayed frames |
//!
//! # Contract with the I/O layer
//!
//! - Actions are executed in order. A link is registered under its id before `on_outbound_link_up` or
//!   `on_inbound_hello` names it; otherwise the resulting action would not find it.
//! - Every dial gets exactly one result. A link's frames are passed in order, and none after it has
//!   closed.
//! - `Node::acked_join_seq` is read from the node after the join. A value reported earlier may date
//!   from a time without peers, when it covered everything.
//! - Gossip's complete view is passed in whenever it changes. Generations increase with each restart.
//! - After a restart, counts that are still live are set again.
//!
//! # Links
//!
//! Each node dials every other node and sends only on its own *outbound* link; *inbound* links are
//! only read. An acknowledgement therefore travels on the outbound link to the same peer.
//!
//! # Interest
//!
//! Every change to a node's set of rooms has a sequence number, its *seq*. On a new link the peer
//! gets a snapshot as of one seq, then the changes after it. Frames are pulled (`Node::next_control_frame`)
//! when the link is writable, and changes are released in rounds (`interest::rounds`).
//!
//! A node's view of a peer's rooms is either *synced* (exact) or *unsynced*, in which case everything
//! is forwarded to that peer. It is unsynced until a snapshot is complete on the current inbound link,
//! and again when that link is lost, a change is missing, the peer's gossiped digest differs, or the
//! stream stalls.
//!
//! **Invariant.** Suppose that a room's join at node A has a seq not above A's ack watermark, that B
//! is ready, that A and B consider each other alive, and that B's inbound link from A, if any, is A's
//! current outbound link. Then B forwards to A everything emitted to that room.
//!
//! The watermark therefore waits for all live peers, except for a joining peer that no link of ours
//! has ever reached, whose view can only be unsynced. It does wait for a joining peer that is linked,
//! and for a node that a link has reached before gossip declared it alive: that node may have a
//! snapshot and be ready before we learn of it. The watermark never decreases: a new or returning peer
//! has an unsynced view until it has a snapshot newer than all earlier watermarks.

mod action;
mod counters;
mod dial;
#[cfg(test)]
pub(crate) mod fixtures;
mod forwards;
mod hello;
mod interest;
mod members;
mod node;
pub(crate) mod path_probe;
mod paths;
mod relay_frame;
mod room;
mod rules;
mod stall;
mod wire;

pub(crate) use action::{Action, LinkId};
pub(crate) use counters::AmountWithTtl;
pub use forwards::LostTopics;
pub(crate) use forwards::{Delivery, ForwardLog, ReceiveProgress, StreamCursor};
pub use hello::PROTOCOL_VERSION;
pub(crate) use hello::{Hello, LinkRejection, PROBE_PROTOCOL_VERSION};
pub(crate) use interest::{RoomInterestChange, RoomInterestSummary};
pub(crate) use members::GossipMember;
pub use members::NodeLifecycle;
pub use node::{GossipFault, MIN_VOTERS_TO_AWAIT_QUORUM, QUORUM_WAIT_MS};
pub(crate) use node::{Node, NodeSettings};
pub(crate) use paths::{LinkCounters, PathAction, PeerLinkSnapshot, PeerPaths};
pub(crate) use relay_frame::{RelayBody, RelayFrame, RelayHop};
pub use room::RoomKey;
pub(crate) use stall::StallDetector;
pub(crate) use wire::ControlFrame;

pub use rules::RuleSet;
#[cfg(test)]
pub(crate) use rules::{EnabledRules, Rule};
