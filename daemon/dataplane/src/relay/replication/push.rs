//! Pushes changes to the peers.

use std::{
    sync::{Arc, atomic::Ordering::Relaxed},
    time::Duration,
};

use futures_util::{StreamExt, stream::FuturesUnordered};
use tidings_storage::{AccountTable, ReplicatedRecord};
use tokio::time::timeout;

use super::{
    MIN_BACKOFF, back_off,
    members::Signals,
    message::{SyncError, SyncRequest},
};
use crate::relay::Relay;

/// Time after which other peers are asked to forward an unacknowledged push.
const FORWARD_AFTER: Duration = Duration::from_millis(500);

/// Number of peers that are asked to forward.
const FORWARDERS: usize = 2;

impl Relay {
    /// Pushes records that are in this node's store to all live peers, and returns the names of
    /// those that did not acknowledge them. These get them later. The push goes on if the caller
    /// stops waiting.
    pub async fn replicate(&self, records: Vec<ReplicatedRecord>) -> Vec<Arc<str>> {
        let (Some(relay), Some(cluster)) = (self.weak_self.upgrade(), self.cluster()) else {
            return Vec::new();
        };
        let peers = cluster.peers();
        let pushing = tokio::spawn(async move { relay.broadcast(records.into(), peers).await });
        pushing.await.unwrap_or_default()
    }

    /// Pushes the stored state of a user, admin, key or secret.
    pub async fn replicate_account(&self, table: AccountTable, key: &str) {
        let Some(store) = self.cluster().and(self.store()) else {
            return;
        };
        match store.account_record(table, key).await {
            Ok(record) => drop(self.replicate(record.into_iter().collect()).await),
            Err(error) => tracing::warn!(%error, "failed to read a change for replication"),
        }
    }

    async fn broadcast(
        &self,
        records: Arc<[ReplicatedRecord]>,
        mut unacked: Vec<Arc<str>>,
    ) -> Vec<Arc<str>> {
        let peers = unacked.clone();
        let push = async |peer: Arc<str>| {
            let is_acknowledged = self.push(&peer, &records, Some(peers.clone())).await;
            is_acknowledged.then_some(peer)
        };
        let mut pushes: FuturesUnordered<_> = peers.iter().cloned().map(push).collect();
        let mut acknowledged = Vec::new();
        let collecting = async {
            while let Some(peer) = pushes.next().await {
                acknowledged.extend(peer);
            }
        };
        let _ = timeout(FORWARD_AFTER, collecting).await;
        if acknowledged.len() < peers.len() {
            for peer in acknowledged.iter().take(FORWARDERS) {
                self.spawn_push(peer.clone(), records.clone(), Some(acknowledged.clone()));
            }
        }
        while let Some(peer) = pushes.next().await {
            acknowledged.extend(peer);
        }
        if acknowledged.is_empty() {
            self.replication.unconfirmed.fetch_add(1, Relaxed);
        }
        unacked.retain(|peer| !acknowledged.contains(peer));
        unacked.sort();
        unacked
    }

    /// Pushes to one peer; returns whether it acknowledged.
    async fn push(
        &self,
        peer: &str,
        records: &Arc<[ReplicatedRecord]>,
        forward_except: Option<Vec<Arc<str>>>,
    ) -> bool {
        let request = SyncRequest::Push {
            records: records.clone(),
            forward_except,
        };
        let pushed = match self.request(peer, request).await {
            Err(SyncError::Unsupported) => self.push_to_legacy(peer, records).await,
            response => response.map(drop),
        };
        if let Err(error) = &pushed {
            tracing::debug!(peer, %error, "failed to push shared state");
            self.replication.errors.fetch_add(1, Relaxed);
            self.signals_of(peer).inspect(|it| it.notify.notify_one());
        }
        pushed.is_ok()
    }

    pub(super) fn spawn_push(
        &self,
        peer: Arc<str>,
        records: Arc<[ReplicatedRecord]>,
        forward_except: Option<Vec<Arc<str>>>,
    ) {
        if let Some(relay) = self.weak_self.upgrade() {
            tokio::spawn(async move { relay.push(&peer, &records, forward_except).await });
        }
    }

    /// Applies a peer's push, and forwards it once to the nodes that the peer does not reach.
    pub(super) async fn receive_push(
        &self,
        from: &Arc<str>,
        records: Arc<[ReplicatedRecord]>,
        forward_except: Option<Vec<Arc<str>>>,
    ) -> Result<(), SyncError> {
        if let (Some(except), Some(cluster)) = (forward_except, self.cluster()) {
            for peer in cluster.peers() {
                if peer != *from && !except.contains(&peer) {
                    self.spawn_push(peer, records.clone(), None);
                }
            }
        }
        // A login waits for no disk but that of its own node.
        let durable = !records
            .iter()
            .all(|it| matches!(it, ReplicatedRecord::Session(_)));
        let merged = self.apply_records(records.to_vec(), durable).await?;
        self.replication.pushed.fetch_add(merged.changed, Relaxed);
        Ok(())
    }

    /// Notifies a peer each time it has missed changes, retrying with backoff until it responds.
    /// Never returns.
    pub(super) async fn keep_notifying(&self, peer: &str, signals: &Signals) {
        let mut legacy_since_ms = 0;
        loop {
            signals.notify.notified().await;
            let mut backoff = MIN_BACKOFF;
            loop {
                let notified = match self.request(peer, SyncRequest::Notify).await {
                    Err(SyncError::Unsupported) => {
                        self.resend_revocations(peer, &mut legacy_since_ms).await
                    }
                    response => response.map(drop),
                };
                match notified {
                    Ok(()) => break,
                    Err(_) => back_off(&mut backoff).await,
                }
            }
        }
    }
}
