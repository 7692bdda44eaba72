//! The cluster-wide barrier. After it, peers know this node's servers and
//! subscriptions, and every frame that was forwarded from or to this node before it is applied.
//!
//! A flush request and its response travel among the forwarded frames, and so follow them.

use std::{collections::HashMap, sync::Arc, time::Duration};

use bytes::{Buf, Bytes};
use futures_util::future::join_all;
use tidings_cluster::Peer;
use tokio::{sync::watch, time::timeout};

use super::ClusterRelay;
use crate::{
    hub::{LocalNode, order::EmitOrderTracker},
    peers::frame::{FrameDecodeError, tag},
    shard::target::SocketAction,
};

/// Maximum duration of a barrier. Gossip detects a dead peer sooner.
const BARRIER_TIMEOUT: Duration = Duration::from_secs(3);

/// Interval at which a flush request is repeated. A peer that is starting drops it.
const FLUSH_RETRY_INTERVAL: Duration = Duration::from_millis(100);

/// The flush requests of this node.
#[derive(Default)]
pub(super) struct Flushes {
    last_id: u64,
    /// The latest request to which each live peer has responded.
    confirmed_ids: HashMap<Arc<str>, u64>,
}

impl Flushes {
    pub(super) fn remove_peer(&mut self, name: &str) {
        self.confirmed_ids.remove(name);
    }
}

impl ClusterRelay {
    /// Returns `false` if a live peer has not passed the barrier in time.
    pub(crate) async fn wait_for_barrier(&self) -> bool {
        let Some(cluster) = self.cluster() else {
            return true;
        };
        let barrier = async {
            let interest_seq = cluster.last_room_change_seq();
            self.wait_until_peers_know_servers().await;
            self.peers
                .wait_for_room_announcement_ack(interest_seq, BARRIER_TIMEOUT)
                .await;
            let mut id = 0;
            self.flushes.send_modify(|flushes| {
                flushes.last_id += 1;
                id = flushes.last_id;
            });
            let peers = cluster.live_peer_names();
            join_all(
                peers
                    .iter()
                    .map(|name| self.flush_peer(name, id, self.flushes.subscribe())),
            )
            .await;
        };
        timeout(BARRIER_TIMEOUT, barrier).await.is_ok()
    }

    /// Waits, with a timeout, until a request to peers for `action` cannot overtake the emits of
    /// `order` or those that this node has acknowledged. A join loses nothing, so it does not wait
    /// for peers.
    pub async fn wait_before_action(
        self: &Arc<Self>,
        local: &LocalNode,
        order: &mut EmitOrderTracker,
        action: &SocketAction,
    ) {
        if matches!(action, SocketAction::Join(_)) {
            return local.hub.wait_for_local_delivery(order).await;
        }
        self.order_after_emits(local, order).await;
        self.wait_briefly_for_barrier(local).await;
    }

    /// Like `wait_for_barrier`, but with the shorter timeouts of `OverdueCounter`.
    pub(super) async fn wait_briefly_for_barrier(self: &Arc<Self>, local: &LocalNode) {
        let relay = self.clone();
        let barrier = async move { relay.wait_for_barrier().await };
        local.hub.overdue_room_changes.wait(barrier).await;
    }

    async fn flush_peer(&self, peer: &Arc<str>, id: u64, mut flushes: watch::Receiver<Flushes>) {
        let is_active = || {
            self.peers
                .server_directory
                .read()
                .active_peers()
                .any(|(name, _)| name == peer)
        };
        while is_active() {
            self.send_flush_frame(peer, tag::FLUSH_REQUEST, id);
            let confirmed = flushes.wait_for(|it| it.confirmed_ids.get(peer) >= Some(&id));
            if timeout(FLUSH_RETRY_INTERVAL, confirmed).await.is_ok() {
                return;
            }
        }
    }

    pub(super) fn receive_flush_frame(
        &self,
        from: &Peer,
        mut bytes: Bytes,
    ) -> Result<(), FrameDecodeError> {
        match (bytes.try_get_u8(), bytes.try_get_u64()) {
            (Ok(tag::FLUSH_REQUEST), Ok(id)) => {
                self.send_flush_frame(&from.name, tag::FLUSH_RESPONSE, id)
            }
            (_, Ok(id)) => self.flushes.send_modify(|flushes| {
                let confirmed = flushes.confirmed_ids.entry(from.name.clone()).or_default();
                *confirmed = id.min(flushes.last_id).max(*confirmed);
            }),
            _ => return Err(FrameDecodeError),
        }
        Ok(())
    }

    fn send_flush_frame(&self, peer: &str, tag: u8, id: u64) {
        if let Some(cluster) = self.cluster() {
            let frame = [&[tag][..], &id.to_be_bytes()].concat();
            // Follow an event whose recipients another thread has already chosen.
            self.peers
                .sequencer
                .send(|_| cluster.forward_frame(cluster.mask_of_peer(peer), &frame));
        }
    }
}
