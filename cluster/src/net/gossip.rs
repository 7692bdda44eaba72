//! Carries gossip messages between chitchat and the links that the state machine chooses.

use std::{
    io,
    net::SocketAddr,
    sync::{Arc, atomic::Ordering::Relaxed},
    time::Duration,
};

use bytes::Bytes;
use chitchat::{ChitchatMessage, Deserializable};

use super::{ClusterCore, Link, OutboundLink, inbound::invalid_data_error};
use crate::proto::{Hello, LinkId};

/// Time for which a message waits for the link that its answer needs. A new node's first message
/// always has to wait.
const ANSWER_LINK_TIMEOUT: Duration = Duration::from_millis(500);

impl ClusterCore {
    /// Queues a gossip message without blocking. Returns `false` if it was dropped.
    pub(crate) fn send_gossip(&self, to: SocketAddr, message: Bytes) -> bool {
        let route = self.update_state_machine(|node, now| node.route_gossip(to, now));
        let Some(link) = route.and_then(|id| self.outbound_link(id)) else {
            return false;
        };
        link.stall_detector
            .lock()
            .on_sent(ack_count(&link), self.uptime_ms());
        let is_sent = link.gossip_tx.try_send(message).is_ok();
        if !is_sent {
            self.metrics.dropped_gossip_messages.fetch_add(1, Relaxed);
        }
        is_sent
    }

    /// Passes a message to chitchat if its sender can be answered, and otherwise counts it as dropped.
    pub(super) async fn deliver_gossip(&self, sender: &Hello, message: Vec<u8>) -> io::Result<()> {
        let mut new_links = self.link_up_tx.subscribe();
        let answerable =
            async { while !self.can_answer(sender) && new_links.changed().await.is_ok() {} };
        if tokio::time::timeout(ANSWER_LINK_TIMEOUT, answerable)
            .await
            .is_ok()
        {
            let message = self
                .departed_nodes()
                .add_departed_to_incoming_digest(sender.address, message);
            let message =
                ChitchatMessage::deserialize(&mut &message[..]).map_err(invalid_data_error)?;
            if self
                .incoming_gossip_tx
                .try_send((sender.address, message))
                .is_ok()
            {
                return Ok(());
            }
        }
        self.metrics.dropped_gossip_messages.fetch_add(1, Relaxed);
        Ok(())
    }

    fn can_answer(&self, sender: &Hello) -> bool {
        let route = self.update_state_machine(|node, now| node.route_gossip_answer(sender, now));
        let link = route.and_then(|id| self.outbound_link(id));
        link.is_some_and(|it| {
            !it.stall_detector
                .lock()
                .is_stalled(ack_count(&it), self.uptime_ms())
        })
    }

    fn outbound_link(&self, id: LinkId) -> Option<Arc<OutboundLink>> {
        match self.link_by_id(id)? {
            Link::Outbound(link) => Some(link),
            Link::Inbound(_) => None,
        }
    }
}

fn ack_count(link: &OutboundLink) -> u64 {
    link.connection.stats().frame_rx.acks
}
