//! Publish and subscribe with the semantics of Redis, across the cluster. Messages are opaque, and
//! never reach the node's clients.
//!
//! | module | contents |
//! |---|---|
//! | `glob` | PURE: pattern matching |
//! | `message` | PURE: a message, its format between nodes, and its topic |
//! | `subscriptions` | the subscriptions of one connection |
//!
//! To find the subscribers that lost messages, a node records each channel's name up to its first
//! `#`. Beyond 1,024 names or ten minutes, the peer disconnects all its subscribers.

mod glob;
mod message;
mod subscriptions;

use std::{
    collections::HashMap,
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering::Relaxed},
    },
    time::Duration,
};

use bytes::Bytes;
use parking_lot::RwLock;
use serde::{Deserialize, Serialize};
use tidings_cluster::proto::LostTopics;
use tidings_common::memory::MemoryUse;

use crate::peers::{Patience, Peers, frame::FrameDecodeError, room_hash};
pub use message::Message;
use message::{ANY_CHANNEL_ROOM, INTEREST_NAMESPACE, channel_topic};
pub use subscriptions::{SubscribeError, Subscriptions};

/// Maximum length of a channel's name.
pub const MAX_CHANNEL_BYTES: usize = 8 << 10;

/// Maximum length of a pattern.
pub const MAX_PATTERN_BYTES: usize = 1 << 10;

/// Maximum size of a payload. With its channel, it must fit into a frame between nodes.
pub const MAX_PAYLOAD_BYTES: usize = 30 << 20;

/// Size from which subscribers share a payload. They copy smaller ones.
pub const MIN_SHARED_PAYLOAD_BYTES: usize = 16 << 10;

/// Maximum wait for peers to acknowledge a subscription. Gossip detects a dead peer much sooner.
const CONFIRMATION_TIMEOUT: Duration = Duration::from_secs(10);

/// The kind of name that a subscription has.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum SubscriptionKind {
    /// A channel of `PUBLISH`.
    Channel,
    /// A pattern for such channels.
    Pattern,
    /// A channel of `SPUBLISH`.
    ShardChannel,
}

/// The receiving end of subscriptions.
pub trait Subscriber: Send + Sync {
    /// Queues a message, with the pattern that matched it, if any. Must not block.
    fn deliver(&self, message: &Message, pattern: Option<&[u8]>);

    /// Ends the connection after the queued messages, and discards later ones. Returns `false` if it
    /// was already ending. Must not block.
    fn disconnect(&self) -> bool;
}

type SubscribersByName = HashMap<Arc<[u8]>, Vec<Arc<dyn Subscriber>>>;

/// The subscriptions of one node.
pub struct PubSub {
    peers: Arc<Peers>,
    /// Indexed by `SubscriptionKind`.
    tables: RwLock<[SubscribersByName; 3]>,
    /// Number of messages published on this node.
    pub published_count: AtomicU64,
    /// Number of subscribers that were disconnected for reading too slowly.
    pub slow_subscriber_count: AtomicU64,
}

impl SubscriptionKind {
    fn of_channel(is_sharded: bool) -> Self {
        match is_sharded {
            true => Self::ShardChannel,
            false => Self::Channel,
        }
    }
}

impl PubSub {
    pub(crate) fn new(peers: Arc<Peers>) -> Self {
        Self {
            peers,
            tables: RwLock::default(),
            published_count: AtomicU64::new(0),
            slow_subscriber_count: AtomicU64::new(0),
        }
    }

    /// Publishes a message on all nodes, and returns the number of its deliveries on this one.
    pub async fn publish(&self, message: Message) -> usize {
        self.published_count.fetch_add(1, Relaxed);
        if let Some(cluster) = self.peers.cluster() {
            let [room, topic] = [ANY_CHANNEL_ROOM, &*channel_topic(&message.channel)]
                .map(|name| room_hash(INTEREST_NAMESPACE, name));
            let (bytes, peers) = (message.payload.len(), || cluster.recipient_mask(&[room]));
            let _room = self
                .peers
                .reserve_forwarding(bytes, peers, Patience::Unlimited)
                .await;
            let peers = cluster.select_recipients(&[room], Some(topic));
            if peers != 0 {
                cluster.forward_with_topic(peers, Some(topic), &message.encode());
            }
        }
        self.deliver(message.clone())
    }

    /// Waits until all nodes know of the subscription for which [`Subscriptions::add`] returned
    /// `interest_seq`. Returns `false` on timeout.
    pub async fn wait_until_confirmed(&self, interest_seq: u64) -> bool {
        self.peers
            .wait_for_room_announcement_ack(interest_seq, CONFIRMATION_TIMEOUT)
            .await
    }

    /// Returns the number of subscriptions on this node.
    pub fn subscription_count(&self) -> usize {
        self.tables
            .read()
            .iter()
            .flat_map(HashMap::values)
            .map(Vec::len)
            .sum()
    }

    /// Delivers a message that a peer has forwarded.
    pub(crate) fn receive(&self, frame: Bytes) -> Result<(), FrameDecodeError> {
        self.deliver(Message::decode(frame).ok_or(FrameDecodeError)?);
        Ok(())
    }

    /// Disconnects the subscribers that may have missed a peer's messages. With Redis, a connected
    /// subscriber misses nothing, so applications reload their state only when they reconnect.
    pub(crate) fn disconnect_subscribers_of(&self, lost: &LostTopics, peer: &str) {
        use SubscriptionKind::{Channel, Pattern, ShardChannel};
        let mut count = 0;
        for kind in [Channel, Pattern, ShardChannel] {
            for (name, subscribers) in &self.tables.read()[kind as usize] {
                let room = subscriptions::topic(kind, name);
                if room == ANY_CHANNEL_ROOM || lost.contains(room_hash(INTEREST_NAMESPACE, &room)) {
                    count += subscribers.iter().filter(|it| it.disconnect()).count();
                }
            }
        }
        if count > 0 {
            tracing::warn!(%peer, count, "closed pub/sub connections that missed messages from a peer");
        }
    }

    /// Returns the number of each channel's subscribers on this node.
    pub(crate) fn count_subscribers(&self, is_sharded: bool, channels: &[Vec<u8>]) -> Vec<usize> {
        let table = &self.tables.read()[SubscriptionKind::of_channel(is_sharded) as usize];
        channels
            .iter()
            .map(|it| table.get(&it[..]).map_or(0, Vec::len))
            .collect()
    }

    /// Returns the names that have subscribers on this node and match `pattern`.
    pub(crate) fn list_names(&self, kind: SubscriptionKind, pattern: &[u8]) -> Vec<Vec<u8>> {
        // Matching can be slow, so it does not hold the lock.
        let names: Vec<_> = self.tables.read()[kind as usize].keys().cloned().collect();
        let matching = names.iter().filter(|name| glob::matches(pattern, name));
        matching.map(|name| name.to_vec()).collect()
    }

    /// Returns the peers that have subscribers.
    pub(crate) fn subscribed_peers(&self) -> Vec<Arc<str>> {
        let Some(cluster) = self.peers.cluster() else {
            return Vec::new();
        };
        let rooms = [room_hash(INTEREST_NAMESPACE, ANY_CHANNEL_ROOM)];
        cluster.peer_names_in_mask(cluster.interested_peer_mask(&rooms))
    }

    fn deliver(&self, mut message: Message) -> usize {
        if message.payload.len() >= MIN_SHARED_PAYLOAD_BYTES {
            // The payload is a slice of a read buffer.
            message.payload = MemoryUse::BackendQueues.charge_buffer(message.payload.to_vec());
        }
        let tables = self.tables.read();
        let mut count = 0;
        let mut send = |subscribers: &[Arc<dyn Subscriber>], pattern: Option<&[u8]>| {
            subscribers
                .iter()
                .for_each(|it| it.deliver(&message, pattern));
            count += subscribers.len();
        };
        let channels = &tables[SubscriptionKind::of_channel(message.is_sharded) as usize];
        if let Some(subscribers) = channels.get(&message.channel[..]) {
            send(subscribers, None);
        }
        if !message.is_sharded {
            for (pattern, subscribers) in &tables[SubscriptionKind::Pattern as usize] {
                if glob::matches(pattern, &message.channel) {
                    send(subscribers, Some(pattern));
                }
            }
        }
        count
    }
}
