//! Deletes a room's history and last values on all nodes (rules *delete* and *tombstone*).

use std::{collections::BTreeSet, sync::Arc, time::Duration};

use tidings_common::clock::now_ms;
use tidings_history::{HistoryError, slots::Position};
use tidings_storage::StoreError;

use super::{
    ClusterRelay,
    confirmation::CallScope,
    rpc::{PeerRequest, REQUEST_TIMEOUT, encode_json},
};
use crate::{
    cursor::room::room_log_key,
    hub::LocalNode,
    recovery::commands::{HistoryDeletion, StoredCommand},
};

const SWEEP_INTERVAL: Duration = Duration::from_secs(60);

type NodeNames = BTreeSet<Arc<str>>;

/// Error from the deletion of a room's history.
#[derive(Debug, thiserror::Error)]
pub enum DeletionError {
    /// Nothing was deleted.
    #[error("deleting history needs a quorum of the nodes; nothing was deleted")]
    NoQuorum,
    /// The room's owner refused or did not respond. Nothing was deleted.
    #[error(transparent)]
    History(#[from] HistoryError),
    /// The outcome is unknown.
    #[error("failed to store the deletion: {0}")]
    Store(#[from] StoreError),
    /// Some nodes have deleted the events.
    #[error("too few nodes have confirmed the deletion; repeat the request")]
    Unconfirmed,
}

impl ClusterRelay {
    /// Deletes a room's last values, and its events up to a position or all of them. Returns the end
    /// of the deleted range, and the nodes that have yet to delete their copies.
    pub async fn delete_room_history(
        &self,
        namespace: &str,
        room: &str,
        up_to: Option<Position>,
    ) -> Result<(Position, NodeNames), DeletionError> {
        let local = self
            .local_node
            .upgrade()
            .ok_or(HistoryError::ShuttingDown)?;
        let (log, key) = (
            local.recovery_service.event_log(),
            room_log_key(namespace, room),
        );
        let (reached, mut unreachable) = self.prepare_peers().await;
        let scope = CallScope::new(&local, reached.iter().cloned().collect()).await;
        if !scope.has_quorum(&[]) {
            return Err(DeletionError::NoQuorum);
        }
        let events = log.plan_deletion(key.clone(), up_to).await?;
        let deletion = HistoryDeletion {
            namespace: namespace.to_owned(),
            room: room.into(),
            events,
            value_version: self.peers.clock.now_ns(),
        };
        let (node, replicator) = (local.clone(), self.replicator.clone());
        // A task of its own, so that a stored deletion takes effect even if the caller hangs up.
        let spreading = tokio::spawn(async move {
            let command = StoredCommand::DeleteHistory(deletion.clone());
            let records = command.to_records().collect();
            let stored = node.recovery_service.store_commands(vec![command]).await;
            deletion.apply(&node);
            let unconfirmed = replicator.replicate_records(records).await;
            stored.map(|()| unconfirmed)
        });
        unreachable.extend(spreading.await.map_err(|_| DeletionError::Unconfirmed)??);
        if self.cluster().is_none() {
            // The events would survive a power failure (rule *salvage*), so the tombstone must too.
            local.recovery_service.sync_commands().await?;
        }
        let live = self.peers.live_peer_names();
        let is_unconfirmed = |it: &Arc<str>| !live.contains(it) || unreachable.contains(it);
        let unconfirmed = Vec::from_iter(reached.into_iter().filter(is_unconfirmed));

        // The room's owner may be among the nodes that did not confirm.
        let oldest = log.read_room_page(key, None, 1).await;
        let is_gone = oldest.is_ok_and(|page| {
            page.entries
                .iter()
                .all(|it| it.position.seq > events.up_to.seq)
        });
        if !is_gone || !scope.has_quorum(&unconfirmed) {
            return Err(DeletionError::Unconfirmed);
        }
        unreachable.extend(scope.missing_voters(&unconfirmed));
        Ok((events.up_to, unreachable))
    }

    /// Applies the stored deletions. Call once the local node is attached, so that none falls between
    /// these and the ones that peers send.
    pub async fn load_history_deletions(&self, local: &LocalNode) -> Result<(), StoreError> {
        for deletion in local.recovery_service.list_history_deletions().await? {
            deletion.apply(local);
        }
        Ok(())
    }

    /// Forgets expired deletions of last values until the node stops.
    pub async fn run_deletion_sweeper(self: Arc<Self>) {
        loop {
            tokio::time::sleep(SWEEP_INTERVAL).await;
            if let Some(local) = self.local_node.upgrade() {
                local.room_index.sweep_deleted_values(now_ms());
            }
        }
    }

    /// Moves the clock past the versions of all values of the live peers.
    /// Returns the peers that responded, and those that did not.
    async fn prepare_peers(&self) -> (NodeNames, NodeNames) {
        let Some(cluster) = self.cluster() else {
            return Default::default();
        };
        let (peers, request) = (
            cluster.live_peer_names(),
            encode_json(&PeerRequest::PrepareHistoryDeletion),
        );
        let outcome = cluster
            .request_peers(&peers, request, REQUEST_TIMEOUT)
            .await;
        let mut reached = NodeNames::new();
        let mut unreachable: NodeNames = outcome.failed_peers.into_iter().map(|it| it.0).collect();
        for (name, response) in outcome.responses {
            match serde_json::from_slice(&response) {
                Ok(clock_ns) => {
                    self.peers.clock.observe(clock_ns);
                    reached.insert(name)
                }
                Err(_) => unreachable.insert(name),
            };
        }
        (reached, unreachable)
    }
}

impl HistoryDeletion {
    /// Deletes this node's copies.
    pub(super) fn apply(&self, local: &LocalNode) {
        let Self {
            namespace,
            room,
            events,
            value_version,
        } = self;
        local.peers.clock.observe(*value_version);
        local
            .room_index
            .delete_values(namespace, room, *value_version, events.expires_ms);
        let log = local.recovery_service.event_log();
        log.apply_deletion(room_log_key(namespace, room), *events);
    }
}
