//! Closes this node's excess clients, once all nodes expect them.

use std::{
    collections::BTreeMap,
    sync::atomic::{AtomicUsize, Ordering::Relaxed},
    time::Instant,
};

use futures_util::future::join_all;
use tokio::sync::oneshot;

use super::{ExpectedClients, RebalanceRequest};
use crate::{
    ingress::relay::{
        LocalNodeHandle,
        rpc::{PeerRequest, request_all_peers},
    },
    rebalance::STEP_INTERVAL,
    shard::{command::Command, moving::MovableClient},
};

pub(super) struct ClientMover {
    local_node: LocalNodeHandle,
    /// Connections closed since startup.
    closed_count: AtomicUsize,
}

impl ClientMover {
    pub(super) fn new(local_node: LocalNodeHandle) -> Self {
        Self {
            local_node,
            closed_count: AtomicUsize::new(0),
        }
    }

    pub(super) fn closed_count(&self) -> usize {
        self.closed_count.load(Relaxed)
    }

    pub(super) fn connection_count(&self) -> usize {
        self.local_node
            .upgrade()
            .map_or(0, |it| it.connection_count())
    }

    pub(super) fn clients_by_application(&self) -> BTreeMap<String, usize> {
        let local = self.local_node.upgrade();
        let servers = local.map(|it| it.linked_servers.servers_accepting_clients());
        let mut counts = BTreeMap::new();
        for server in servers.unwrap_or_default() {
            let application = server.info.application_name.to_string();
            *counts.entry(application).or_default() += server.client_count();
        }
        counts
    }

    /// Closes up to `count` connections evenly over one step, and returns their number. Returns
    /// `None` if the node is not running, or a peer could not be told to expect them.
    pub(super) async fn close_clients(
        &self,
        count: usize,
        share: usize,
        expected: &ExpectedClients,
    ) -> Option<usize> {
        let local = self.local_node.upgrade()?;
        // The coordinator knows this node's load only from gossip.
        let count = count.min(local.connection_count().saturating_sub(share));
        let oldest = local
            .hub
            .query_shards(move |state| MovableClient::find_oldest(state, count));
        let clients = MovableClient::keep_oldest(oldest.await.concat(), count);

        let addresses: Vec<_> = clients.iter().map(|it| it.ip).collect();
        expected.add(&addresses, Instant::now());
        let request = PeerRequest::Rebalance(RebalanceRequest::ExpectClients(addresses));
        let (_, unresponsive) = request_all_peers::<()>(local.peers.cluster()?, &request).await;
        if !unresponsive.is_empty() {
            tracing::warn!(
                ?unresponsive,
                "failed to announce a rebalance's clients; they stay"
            );
            return None;
        }

        let (started_at, mut results) = (tokio::time::Instant::now(), Vec::new());
        for (nth, client) in clients.into_iter().enumerate() {
            tokio::time::sleep_until(started_at + STEP_INTERVAL * nth as u32 / count as u32).await;
            let (result_tx, result_rx) = oneshot::channel();
            let close = Command::from_closure(move |state| {
                let _ = result_tx.send(client.close(state));
            });
            let _ = local.shards[client.shard_index].mailbox.send(close).await;
            results.push(result_rx);
        }
        let results = join_all(results).await;
        let closed = results.iter().filter(|it| matches!(it, Ok(true))).count();
        self.closed_count.fetch_add(closed, Relaxed);
        Some(closed)
    }
}
