//! Waits until peers have applied the frames that were forwarded to them.
//!
//! A flush request and its response travel among the forwarded frames, and so follow them.

use std::{collections::HashMap, sync::Arc, time::Duration};

use bytes::{Buf, Bytes};
use futures_util::future::join_all;
use tidings_cluster::Peer;
use tokio::{sync::watch, time::timeout};

use super::{
    Peers,
    frame::{FrameDecodeError, tag},
};

/// Interval at which a flush request is repeated. A peer that is starting drops it.
const FLUSH_RETRY_INTERVAL: Duration = Duration::from_millis(100);

/// The flush requests of this node.
#[derive(Default)]
pub(super) struct Flushes {
    last_id: u64,
    /// The latest request to which each peer has responded.
    confirmed_ids: HashMap<Arc<str>, u64>,
}

impl Flushes {
    pub(super) fn remove_peer(&mut self, name: &str) {
        self.confirmed_ids.remove(name);
    }
}

impl Peers {
    /// Waits until each of `peers` has responded or is down. The caller sets the timeout.
    pub(crate) async fn flush(&self, peers: &[Arc<str>]) {
        let mut id = 0;
        self.flushes.send_modify(|flushes| {
            flushes.last_id += 1;
            id = flushes.last_id;
        });
        join_all(
            peers
                .iter()
                .map(|name| self.flush_peer(name, id, self.flushes.subscribe())),
        )
        .await;
    }

    async fn flush_peer(&self, peer: &Arc<str>, id: u64, mut flushes: watch::Receiver<Flushes>) {
        let is_active = || {
            self.server_directory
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

    pub(crate) fn receive_flush_frame(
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
            self.sequencer
                .send(|_| cluster.forward_frame(cluster.mask_of_peer(peer), &frame));
        }
    }
}
