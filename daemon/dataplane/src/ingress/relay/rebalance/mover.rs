//! Closes this node's excess clients, once all nodes expect them.

use std::{
    collections::BTreeMap,
    sync::{
        Arc,
        atomic::{AtomicUsize, Ordering::Relaxed},
    },
    time::{Duration, Instant},
};

use futures_util::future::join_all;
use tidings_cluster::Cluster;
use tokio::sync::oneshot;

use super::{ExpectedClients, RebalanceRequest};
use crate::{
    hub::LocalNode,
    ingress::relay::{
        LocalNodeHandle,
        rpc::{PeerRequest, request_all_peers},
    },
    rebalance::STEP_INTERVAL,
    shard::{command::Command, moving::MovableClient, state::ShardState},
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

        let unresponsive = announce(local.peers.cluster()?, &clients, expected).await;
        if !unresponsive.is_empty() {
            tracing::warn!(
                ?unresponsive,
                "failed to announce a rebalance's clients; they stay"
            );
            return None;
        }
        let close = MovableClient::close_if_settled;
        let closed = close_evenly(&local, &clients, STEP_INTERVAL, close).await;
        self.closed_count.fetch_add(closed, Relaxed);
        Some(closed)
    }
}

/// Makes all nodes expect the reconnects of `clients`, and returns those that have not responded.
pub(super) async fn announce(
    cluster: &Cluster,
    clients: &[MovableClient],
    expected: &ExpectedClients,
) -> Vec<Arc<str>> {
    let addresses: Vec<_> = clients.iter().map(|it| it.ip).collect();
    expected.add(&addresses, Instant::now());
    let request = PeerRequest::Rebalance(RebalanceRequest::ExpectClients(addresses));
    request_all_peers::<()>(cluster, &request).await.1
}

/// Calls `close` for each client on its shard, evenly over `period`. Returns how often it succeeded.
pub(super) async fn close_evenly(
    local: &LocalNode,
    clients: &[MovableClient],
    period: Duration,
    close: fn(MovableClient, &mut ShardState) -> bool,
) -> usize {
    let (started_at, mut results) = (tokio::time::Instant::now(), Vec::new());
    for (nth, &client) in clients.iter().enumerate() {
        tokio::time::sleep_until(started_at + period * nth as u32 / clients.len() as u32).await;
        let (result_tx, result_rx) = oneshot::channel();
        let command = Command::from_closure(move |state| {
            let _ = result_tx.send(close(client, state));
        });
        let _ = local.shards[client.shard_index].mailbox.send(command).await;
        results.push(result_rx);
    }
    let results = join_all(results).await;
    results.iter().filter(|it| matches!(it, Ok(true))).count()
}
