//! The subscriptions of one connection, which end with it.

use std::{borrow::Cow, collections::BTreeSet, sync::Arc};

use tidings_common::{
    expiring_map::shrink_if_sparse,
    memory::{MemoryCharge, MemoryUse},
};

use super::{
    MAX_CHANNEL_BYTES, MAX_PATTERN_BYTES, PubSub, Subscriber, SubscriptionKind,
    message::{ANY_CHANNEL_ROOM, INTEREST_NAMESPACE, channel_topic, pattern_topic},
};

/// Maximum number of distinct patterns on a node. Each message is matched against all of them.
const MAX_PATTERNS: usize = 10_000;

/// Maximum memory of one connection's subscriptions.
const MAX_BYTES_PER_CONNECTION: usize = 64 << 20;

/// Estimated memory of a subscription, besides its name.
const SUBSCRIPTION_OVERHEAD_BYTES: usize = 256;

/// The limit that subscriptions would exceed.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub enum SubscribeError {
    /// A name is longer than this many bytes.
    #[error("the name is longer than {0} bytes")]
    NameTooLong(usize),
    /// The node has too many patterns.
    #[error("a node takes at most {MAX_PATTERNS} different patterns")]
    TooManyPatterns,
    /// The connection has too many subscriptions.
    #[error(
        "the subscriptions of one connection may take at most {MAX_BYTES_PER_CONNECTION} bytes"
    )]
    TooManySubscriptions,
}

/// The subscriptions of one subscriber. While a node has any, its peers send it all messages.
pub struct Subscriptions {
    pubsub: Arc<PubSub>,
    subscriber: Arc<dyn Subscriber>,
    /// Indexed by `SubscriptionKind`.
    names: [BTreeSet<Arc<[u8]>>; 3],
    charge: MemoryCharge,
}

impl Subscriptions {
    /// Creates an empty set.
    pub fn new(pubsub: Arc<PubSub>, subscriber: Arc<dyn Subscriber>) -> Self {
        Self {
            pubsub,
            subscriber,
            names: Default::default(),
            charge: MemoryUse::Connections.charge(0),
        }
    }

    /// Returns the subscribed names of one kind.
    pub fn names(&self, kind: SubscriptionKind) -> &BTreeSet<Arc<[u8]>> {
        &self.names[kind as usize]
    }

    /// Returns whether there is no subscription of any kind.
    pub fn is_empty(&self) -> bool {
        self.names.iter().all(BTreeSet::is_empty)
    }

    /// Checks that all of `names` can be added.
    pub fn check_limits(
        &self,
        kind: SubscriptionKind,
        names: &[impl AsRef<[u8]>],
    ) -> Result<(), SubscribeError> {
        let names = names
            .iter()
            .map(AsRef::as_ref)
            .filter(|it| !self.names(kind).contains(*it));
        let is_pattern = kind == SubscriptionKind::Pattern;
        let max_len = if is_pattern {
            MAX_PATTERN_BYTES
        } else {
            MAX_CHANNEL_BYTES
        };
        if names.clone().any(|name| name.len() > max_len) {
            return Err(SubscribeError::NameTooLong(max_len));
        }
        if self.charge.bytes() + names.clone().map(memory_bytes).sum::<usize>()
            > MAX_BYTES_PER_CONNECTION
        {
            return Err(SubscribeError::TooManySubscriptions);
        }
        let table = &self.pubsub.tables.read()[kind as usize];
        if is_pattern
            && table.len() + names.filter(|it| !table.contains_key(*it)).count() > MAX_PATTERNS
        {
            return Err(SubscribeError::TooManyPatterns);
        }
        Ok(())
    }

    /// Subscribes, and returns the argument for [`PubSub::wait_until_confirmed`].
    pub fn add(&mut self, kind: SubscriptionKind, name: &[u8]) -> u64 {
        let key: Arc<[u8]> = name.into();
        if !self.names[kind as usize].insert(key.clone()) {
            return 0;
        }
        self.charge.set(self.charge.bytes() + memory_bytes(name));
        self.pubsub.tables.write()[kind as usize]
            .entry(key)
            .or_default()
            .push(self.subscriber.clone());
        let peers = &self.pubsub.peers;
        peers.announce_room_has_members(INTEREST_NAMESPACE, ANY_CHANNEL_ROOM)
    }

    /// Unsubscribes. No message for the name is delivered afterwards.
    pub fn remove(&mut self, kind: SubscriptionKind, name: &[u8]) {
        if !self.names[kind as usize].remove(name) {
            return;
        }
        self.charge.set(self.charge.bytes() - memory_bytes(name));
        let peers = &self.pubsub.peers;
        peers.announce_room_is_empty(INTEREST_NAMESPACE, ANY_CHANNEL_ROOM);
        let table = &mut self.pubsub.tables.write()[kind as usize];
        if let Some(subscribers) = table.get_mut(name) {
            subscribers.retain(|it| !Arc::ptr_eq(it, &self.subscriber));
            if subscribers.is_empty() {
                table.remove(name);
                shrink_if_sparse(table);
            }
        }
    }

    /// Removes all subscriptions.
    pub fn clear(&mut self) {
        use SubscriptionKind::{Channel, Pattern, ShardChannel};
        for kind in [Channel, Pattern, ShardChannel] {
            while let Some(name) = self.names(kind).first().cloned() {
                self.remove(kind, &name);
            }
        }
    }
}

impl Drop for Subscriptions {
    fn drop(&mut self) {
        self.clear();
    }
}

fn memory_bytes(name: &[u8]) -> usize {
    SUBSCRIPTION_OVERHEAD_BYTES + name.len()
}

pub(super) fn topic(kind: SubscriptionKind, name: &[u8]) -> Cow<'_, str> {
    match kind {
        SubscriptionKind::Pattern => pattern_topic(name),
        SubscriptionKind::Channel | SubscriptionKind::ShardChannel => channel_topic(name),
    }
}
