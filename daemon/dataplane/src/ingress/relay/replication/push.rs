//! Pushes changes to the peers.

use std::{
    sync::{Arc, atomic::Ordering::Relaxed},
    time::Duration,
};

use futures_util::{StreamExt, stream::FuturesUnordered};
use tidings_storage::{AccountTable, ReplicatedRecord, Revocation, Session};
use tokio::{
    task::JoinHandle,
    time::{sleep, timeout},
};

use super::{RETRY_BACKOFF, Replicator, members::PeerTaskSignals, message::SyncRequest};
use crate::{hub::LocalNode, ingress::relay::confirmation::CallScope};

/// Time after which other peers are asked to forward an unacknowledged push.
const UNACKED_PUSH_FORWARD_DELAY: Duration = Duration::from_millis(500);

/// Number of peers that are asked to forward.
const FORWARDING_PEER_COUNT: usize = 2;

impl Replicator {
    /// Pushes records that are in this node's store to all live peers, and returns the names of the
    /// peers that did not acknowledge them. Those peers get the records later. The push goes on if
    /// the caller stops waiting.
    pub async fn replicate_records(
        self: &Arc<Self>,
        records: Vec<ReplicatedRecord>,
    ) -> Vec<Arc<str>> {
        self.spawn_push(records, self.peers.live_peer_names()).await
    }

    /// Like `replicate_records`, but returns all the nodes that keep the change from being confirmed.
    pub(in crate::ingress::relay) async fn replicate_and_confirm(
        self: &Arc<Self>,
        local: &LocalNode,
        records: Vec<ReplicatedRecord>,
    ) -> Vec<Arc<str>> {
        let peers = self.peers.live_peer_names();
        let (unacked, scope) = tokio::join!(
            self.spawn_push(records, peers.clone()),
            CallScope::new(local, peers)
        );
        scope.unreachable_nodes(unacked)
    }

    async fn spawn_push(
        self: &Arc<Self>,
        records: Vec<ReplicatedRecord>,
        peers: Vec<Arc<str>>,
    ) -> Vec<Arc<str>> {
        if self.peers.cluster().is_none() {
            return Vec::new();
        }
        let (this, asked) = (self.clone(), peers.clone());
        let pushing = tokio::spawn(async move { this.push_to_peers(records.into(), asked).await });
        pushing.await.unwrap_or(peers)
    }

    /// Pushes the stored state of a user, admin, key or secret. Returns the live peers that did not
    /// acknowledge it.
    pub async fn replicate_account(
        self: &Arc<Self>,
        table: AccountTable,
        key: &str,
    ) -> Vec<Arc<str>> {
        if self.peers.cluster().is_none() {
            return Vec::new();
        }
        match self.store.get_account_record(table, key).await {
            Ok(record) => self.replicate_records(record.into_iter().collect()).await,
            Err(error) => {
                tracing::warn!(%error, "failed to read a change for replication");
                self.peers.live_peer_names()
            }
        }
    }

    /// Replicates a new session or a changed expiry, and updates the session's sockets on all
    /// nodes. `superseded` revokes an earlier version that would have lasted longer. Returns the
    /// nodes that keep the change from being confirmed.
    pub async fn replicate_session(
        self: &Arc<Self>,
        local: &LocalNode,
        session: &Session,
        superseded: Option<Revocation>,
    ) -> Vec<Arc<str>> {
        let hub = &local.hub;
        let here = hub.renew_session(&session.user, &session.id, session.expires_ms);
        // The session goes first, so that the revocation closes no socket.
        let mut records = vec![ReplicatedRecord::Session(session.clone())];
        records.extend(superseded.map(ReplicatedRecord::Revocation));
        tokio::join!(here, self.replicate_and_confirm(local, records)).1
    }

    async fn push_to_peers(
        self: &Arc<Self>,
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
            self.unacked_push_count.fetch_add(1, Relaxed);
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
        let pushed = self.send_sync_request(peer, request).await;
        if let Err(error) = &pushed {
            tracing::debug!(peer, %error, "failed to push shared state");
            self.error_count.fetch_add(1, Relaxed);
            self.task_signals(peer)
                .inspect(|it| it.peer_missed_changes.notify_one());
        }
        pushed.is_ok()
    }

    /// Starts a push to one peer. The task yields whether the peer acknowledged.
    pub(super) fn spawn_push_to_peer(
        self: &Arc<Self>,
        peer: Arc<str>,
        records: Arc<[ReplicatedRecord]>,
        forward_except: Option<Vec<Arc<str>>>,
    ) -> JoinHandle<bool> {
        let this = self.clone();
        tokio::spawn(async move { this.push_to_peer(&peer, &records, forward_except).await })
    }

    /// Notifies a peer each time it has missed changes, retrying with backoff until it responds.
    /// Never returns.
    pub(super) async fn run_missed_changes_notifier(&self, peer: &str, signals: &PeerTaskSignals) {
        loop {
            signals.peer_missed_changes.notified().await;
            let mut backoff = RETRY_BACKOFF;
            let notify = || self.send_sync_request(peer, SyncRequest::NotifyMissedChanges);
            while notify().await.is_err() {
                sleep(backoff.next_delay()).await;
            }
        }
    }
}
