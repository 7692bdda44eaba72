//! Pushes changes to the peers.

use std::{
    sync::{Arc, atomic::Ordering::Relaxed},
    time::Duration,
};

use futures_util::{StreamExt, stream::FuturesUnordered};
use tidings_storage::{AccountTable, ReplicatedRecord};
use tokio::time::{sleep, timeout};

use super::{
    RETRY_BACKOFF,
    members::PeerTaskSignals,
    message::{SyncError, SyncRequest},
};
use crate::relay::ClusterRelay;

/// Time after which other peers are asked to forward an unacknowledged push.
const UNACKED_PUSH_FORWARD_DELAY: Duration = Duration::from_millis(500);

/// Number of peers that are asked to forward.
const FORWARDING_PEER_COUNT: usize = 2;

impl ClusterRelay {
    /// Pushes records that are in this node's store to all live peers, and returns the names of the
    /// peers that did not acknowledge them. Those peers get the records later. The push goes on if
    /// the caller stops waiting.
    pub async fn replicate_records(&self, records: Vec<ReplicatedRecord>) -> Vec<Arc<str>> {
        let (Some(relay), Some(cluster)) = (self.weak_self.upgrade(), self.cluster()) else {
            return Vec::new();
        };
        let peers = cluster.live_peer_names();
        let pushing = tokio::spawn(async move { relay.push_to_peers(records.into(), peers).await });
        pushing.await.unwrap_or_default()
    }

    /// Pushes the stored state of a user, admin, key or secret.
    pub async fn replicate_account(&self, table: AccountTable, key: &str) {
        let Some(store) = self.cluster().and(self.store()) else {
            return;
        };
        match store.get_account_record(table, key).await {
            Ok(record) => drop(self.replicate_records(record.into_iter().collect()).await),
            Err(error) => tracing::warn!(%error, "failed to read a change for replication"),
        }
    }

    async fn push_to_peers(
        &self,
        records: Arc<[ReplicatedRecord]>,
        mut unacked: Vec<Arc<str>>,
    ) -> Vec<Arc<str>> {
        let peers = unacked.clone();
        let push = async |peer: Arc<str>| {
            let is_acknowledged = self
                .push_to_peer(&peer, &records, Some(peers.clone()))
                .await;
            is_acknowledged.then_some(peer)
        };
        let mut pushes: FuturesUnordered<_> = peers.iter().cloned().map(push).collect();
        let mut acknowledged = Vec::new();
        let collecting = async {
            while let Some(peer) = pushes.next().await {
                acknowledged.extend(peer);
            }
        };
        let _ = timeout(UNACKED_PUSH_FORWARD_DELAY, collecting).await;
        if acknowledged.len() < peers.len() {
            for peer in acknowledged.iter().take(FORWARDING_PEER_COUNT) {
                self.spawn_push_to_peer(peer.clone(), records.clone(), Some(acknowledged.clone()));
            }
        }
        while let Some(peer) = pushes.next().await {
            acknowledged.extend(peer);
        }
        if acknowledged.is_empty() {
            self.replication.unacked_push_count.fetch_add(1, Relaxed);
        }
        unacked.retain(|peer| !acknowledged.contains(peer));
        unacked.sort();
        unacked
    }

    /// Pushes to one peer; returns whether it acknowledged.
    async fn push_to_peer(
        &self,
        peer: &str,
        records: &Arc<[ReplicatedRecord]>,
        forward_except: Option<Vec<Arc<str>>>,
    ) -> bool {
        let request = SyncRequest::PushRecords {
            records: records.clone(),
            forward_except,
        };
        let pushed = match self.send_sync_request(peer, request).await {
            Err(SyncError::UnsupportedByPeer) => self.push_to_legacy_peer(peer, records).await,
            response => response.map(drop),
        };
        if let Err(error) = &pushed {
            tracing::debug!(peer, %error, "failed to push shared state");
            self.replication.error_count.fetch_add(1, Relaxed);
            self.replication_task_signals(peer)
                .inspect(|it| it.peer_missed_changes.notify_one());
        }
        pushed.is_ok()
    }

    pub(super) fn spawn_push_to_peer(
        &self,
        peer: Arc<str>,
        records: Arc<[ReplicatedRecord]>,
        forward_except: Option<Vec<Arc<str>>>,
    ) {
        if let Some(relay) = self.weak_self.upgrade() {
            tokio::spawn(async move { relay.push_to_peer(&peer, &records, forward_except).await });
        }
    }

    /// Applies a peer's push, and forwards it once to the nodes that the peer does not reach.
    pub(super) async fn receive_pushed_records(
        &self,
        from: &Arc<str>,
        records: Arc<[ReplicatedRecord]>,
        forward_except: Option<Vec<Arc<str>>>,
    ) -> Result<(), SyncError> {
        if let (Some(except), Some(cluster)) = (forward_except, self.cluster()) {
            for peer in cluster.live_peer_names() {
                if peer != *from && !except.contains(&peer) {
                    self.spawn_push_to_peer(peer, records.clone(), None);
                }
            }
        }
        // A login waits for no disk but that of its own node.
        let durable = !records
            .iter()
            .all(|it| matches!(it, ReplicatedRecord::Session(_)));
        let merged = self.merge_peer_records(records.to_vec(), durable).await?;
        self.replication
            .rows_changed_by_push
            .fetch_add(merged.applied_record_count, Relaxed);
        Ok(())
    }

    /// Notifies a peer each time it has missed changes, retrying with backoff until it responds.
    /// Never returns.
    pub(super) async fn run_missed_changes_notifier(&self, peer: &str, signals: &PeerTaskSignals) {
        let mut legacy_since_ms = 0;
        loop {
            signals.peer_missed_changes.notified().await;
            let mut backoff = RETRY_BACKOFF;
            loop {
                let notified = match self
                    .send_sync_request(peer, SyncRequest::NotifyMissedChanges)
                    .await
                {
                    Err(SyncError::UnsupportedByPeer) => {
                        self.resend_revocations(peer, &mut legacy_since_ms).await
                    }
                    response => response.map(drop),
                };
                match notified {
                    Ok(()) => break,
                    Err(_) => sleep(backoff.next_delay()).await,
                }
            }
        }
    }
}
