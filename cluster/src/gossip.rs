//! chitchat transport over the QUIC links, with one stream per message.
//!
//! A message to an address without a link triggers a dial and is dropped; chitchat retries several
//! times a second.
//!
//! A gossip exchange consists of `Syn`, `SynAck` and `Ack`. When nothing has changed, the `Ack` is
//! omitted, and only one of two nodes needs to send a `Syn`.

use std::{collections::HashMap, net::SocketAddr, sync::Arc, time::Duration};

use async_trait::async_trait;
use bytes::Bytes;
use chitchat::{
    ChitchatMessage, Serializable,
    transport::{Socket, Transport},
};
use parking_lot::Mutex;
use tokio::sync::mpsc;

use crate::net::ClusterCore;

/// Interval of gossip rounds and failure detection. This is most of an idle node's CPU cost.
pub(crate) const GOSSIP_INTERVAL: Duration = Duration::from_millis(400);

/// Adapts the links to chitchat's `Transport`.
pub(crate) struct GossipTransport {
    core: Arc<ClusterCore>,
    /// Receiver of incoming gossip messages. It is taken when chitchat opens its only socket.
    incoming_messages: Mutex<Option<mpsc::Receiver<(SocketAddr, ChitchatMessage)>>>,
}

impl GossipTransport {
    pub(crate) fn new(
        core: Arc<ClusterCore>,
        incoming: mpsc::Receiver<(SocketAddr, ChitchatMessage)>,
    ) -> Self {
        Self {
            core,
            incoming_messages: Mutex::new(Some(incoming)),
        }
    }
}

#[async_trait]
impl Transport for GossipTransport {
    async fn open(&self, _listen: SocketAddr) -> anyhow::Result<Box<dyn Socket>> {
        let incoming_messages = self
            .incoming_messages
            .lock()
            .take()
            .ok_or_else(|| anyhow::anyhow!("the gossip transport is already open"))?;
        Ok(Box::new(GossipSocket {
            core: self.core.clone(),
            incoming_messages,
            last_received_at_ms: 0,
            recently_answered_peers: RecentlyAnsweredPeers::default(),
        }))
    }
}

struct GossipSocket {
    core: Arc<ClusterCore>,
    incoming_messages: mpsc::Receiver<(SocketAddr, ChitchatMessage)>,
    /// Arrival time of the last message, which chitchat answers before it receives the next.
    last_received_at_ms: u64,
    recently_answered_peers: RecentlyAnsweredPeers,
}

impl GossipSocket {
    /// Returns whether an address has no link, and its node departed too long ago to be dialed.
    fn is_retired(&self, address: SocketAddr) -> bool {
        let is_linked = self.core.state_machine().has_link_to_address(address);
        !is_linked && self.core.departed_nodes().is_address_retired(address)
    }

    fn is_overdue(&self, address: SocketAddr) -> bool {
        let node = self.core.state_machine();
        node.overdue_gossip_addresses(self.core.uptime_ms())
            .any(|it| it == address)
    }
}

#[async_trait]
impl Socket for GossipSocket {
    async fn send(&mut self, to: SocketAddr, message: ChitchatMessage) -> anyhow::Result<()> {
        let core = &self.core;
        let is_needed = match &message {
            // chitchat would dial every dead node that it remembers.
            ChitchatMessage::Syn { .. } if self.is_retired(to) => false,
            // The node with the lower address always sends its `Syn`.
            ChitchatMessage::Syn { .. } => {
                to > core.config.advertised_address
                    || self.is_overdue(to)
                    || !self.recently_answered_peers.is_peer_up_to_date(
                        to,
                        core.gossip_updated_at_ms(),
                        core.uptime_ms(),
                    )
            }
            ChitchatMessage::Ack { .. } => has_state_changes(&message),
            _ => true,
        };
        let is_syn_ack = matches!(message, ChitchatMessage::SynAck { .. });
        let is_sent = is_needed && {
            let bytes = message.serialize_to_vec();
            let bytes = core.departed_nodes().filter_outgoing_digest(to, bytes);
            core.send_gossip(to, Bytes::from(bytes))
        };
        if is_syn_ack && is_sent {
            self.recently_answered_peers
                .record_answer(to, self.last_received_at_ms);
        }
        Ok(())
    }

    async fn recv(&mut self) -> anyhow::Result<(SocketAddr, ChitchatMessage)> {
        let received = self.incoming_messages.recv().await;
        let received = received.ok_or_else(|| anyhow::anyhow!("the cluster has stopped"))?;
        self.last_received_at_ms = self.core.uptime_ms();
        if let (from, ChitchatMessage::SynAck { .. }) = &received {
            self.core
                .state_machine()
                .on_gossip_answered(*from, self.last_received_at_ms);
        }
        if has_state_changes(&received.1) {
            self.core.mark_gossip_updated();
        }
        Ok(received)
    }
}

/// Returns whether a message carries state changes rather than only heartbeats.
pub(crate) fn has_state_changes(message: &ChitchatMessage) -> bool {
    match message {
        ChitchatMessage::SynAck { delta, .. } | ChitchatMessage::Ack { delta } => {
            *delta != Default::default()
        }
        _ => false,
    }
}

/// PURE: peers whose gossip `Syn` this node answered recently, each with the arrival time of that
/// `Syn`.
#[derive(Debug, Default)]
struct RecentlyAnsweredPeers(HashMap<SocketAddr, u64>);

impl RecentlyAnsweredPeers {
    fn record_answer(&mut self, peer: SocketAddr, received_at_ms: u64) {
        self.0
            .retain(|_, at_ms| is_within_gossip_interval(*at_ms, received_at_ms));
        self.0.insert(peer, received_at_ms);
    }

    /// Returns whether `peer` was sent the current state so recently that it needs no `Syn`.
    fn is_peer_up_to_date(&self, peer: SocketAddr, updated_at_ms: u64, now_ms: u64) -> bool {
        let at_ms = self.0.get(&peer);
        at_ms.is_some_and(|at_ms| {
            *at_ms > updated_at_ms && is_within_gossip_interval(*at_ms, now_ms)
        })
    }
}

/// Returns whether `at_ms` is less than one gossip interval ago.
fn is_within_gossip_interval(at_ms: u64, now_ms: u64) -> bool {
    now_ms < at_ms + GOSSIP_INTERVAL.as_millis() as u64
}

#[cfg(test)]
mod tests {
    use chitchat::Deserializable;
    use proptest::{
        collection::vec,
        prelude::{Strategy, any, proptest},
    };
    use tidings_test_support::{assert_memory_bound_with_base, with_random_mutations};

    use super::*;

    /// Generates the bytes of a gossip message: magic number, version and type, then a node digest
    /// or delta blocks.
    fn arb_gossip_message() -> impl Strategy<Value = Vec<u8>> {
        let node = ("[a-z]{0,4}", any::<[u8; 3]>()).prop_map(|(name, [a, b, c])| {
            let name = [&[name.len() as u8, 0], name.as_bytes()].concat();
            let address = [4, 10, 0, 0, 1, 0, 80];
            let numbers = [a, b, c].map(|number| [number, 0, 0, 0, 0, 0, 0, 0]);
            [&name, &[1; 8][..], &address, numbers.as_flattened()].concat()
        });
        let nodes = vec(node, 0..5);
        let change = vec(any::<u8>(), 0..30);
        (0..4_u8, nodes, change).prop_map(|(kind, nodes, change)| {
            let digest = [&[nodes.len() as u8, 0], &nodes.concat()[..]].concat();
            let blocks = [&[2, change.len() as u8, 0], &change[..], &[0]].concat();
            let rest = if kind < 2 {
                [digest, blocks].concat()
            } else {
                blocks
            };
            [&45_139_u16.to_le_bytes()[..], &[0, kind], &rest].concat()
        })
    }

    #[test]
    fn recently_answered_peer_needs_no_syn() {
        let peer = |port| SocketAddr::from(([127, 0, 0, 1], port));
        let interval = GOSSIP_INTERVAL.as_millis() as u64;
        let mut answered_syns = RecentlyAnsweredPeers::default();
        assert!(!answered_syns.is_peer_up_to_date(peer(1), 0, 10));
        answered_syns.record_answer(peer(1), 10);
        assert!(answered_syns.is_peer_up_to_date(peer(1), 9, 9 + interval));
        assert!(
            !answered_syns.is_peer_up_to_date(peer(1), 9, 10 + interval),
            "the answer is too old"
        );
        assert!(
            !answered_syns.is_peer_up_to_date(peer(1), 10, 20),
            "the state changed after the answer"
        );
        assert!(!answered_syns.is_peer_up_to_date(peer(2), 9, 20));
        answered_syns.record_answer(peer(2), 10 + interval);
        assert_eq!(answered_syns.0.len(), 1, "old answers are pruned");
    }

    #[test]
    fn empty_gossip_ack_has_no_state_changes() {
        let empty = ChitchatMessage::Ack {
            delta: Default::default(),
        };
        let bytes = empty.serialize_to_vec();
        let read = ChitchatMessage::deserialize(&mut &bytes[..]).unwrap();
        assert!(!has_state_changes(&read));
    }

    proptest! {
        #[test]
        fn decoding_uses_bounded_memory(bytes in with_random_mutations(arb_gossip_message())) {
            // chitchat allocates a buffer for decompression.
            assert_memory_bound_with_base(256 << 10, 40, &bytes, || {
                ChitchatMessage::deserialize(&mut &bytes[..]).is_ok()
            });
        }
    }
}
