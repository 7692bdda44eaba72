//! Merges peers' records into the store, and carries out their effects on this node.

use std::{
    collections::HashMap,
    future::pending,
    slice::from_ref,
    sync::{Arc, atomic::Ordering::Relaxed},
};

use tidings_common::clock::now_ms;
use tidings_storage::{MergeOutcome, ReplicatedRecord};
use tokio::{task::JoinHandle, time::Instant};

use super::{Replica, message::SyncError};
use crate::{
    ingress::relay::confirmation::find_disputed,
    recovery::commands::rows::{decode_deletion, is_command_row},
    shard::target::NewUserByEndedSession,
};

/// The way in which records have reached this node.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum RecordSource {
    Push,
    /// Anti-entropy, so this node has probably missed the change itself.
    Pull,
}

impl Replica {
    /// Applies a peer's push, and forwards it once to the nodes that the peer does not reach.
    pub(super) async fn receive_pushed_records(
        self: &Arc<Self>,
        from: &Arc<str>,
        records: Arc<[ReplicatedRecord]>,
        forward_except: Option<Vec<Arc<str>>>,
    ) -> Result<(), SyncError> {
        let (started_at, mut forwards) = (Instant::now(), Vec::new());
        if let Some(except) = forward_except {
            for peer in self.replicator.peers.live_peer_names() {
                if peer != *from && !except.contains(&peer) {
                    let push =
                        self.replicator
                            .spawn_push_to_peer(peer.clone(), records.clone(), None);
                    forwards.push((peer, push));
                }
            }
        }
        let merged = self
            .merge_peer_records(records.to_vec(), RecordSource::Push)
            .await?;
        self.rows_changed_by_push
            .fetch_add(merged.applied_record_count, Relaxed);
        let is_logout = |record: &ReplicatedRecord| matches!(record, ReplicatedRecord::Revocation(it) if !is_command_row(it));
        match records.iter().any(is_logout) {
            true => self.wait_for_forwards(forwards, started_at).await,
            false => Ok(()),
        }
    }

    /// Waits until each node that the sender takes for dead has the records, or is dead here too.
    async fn wait_for_forwards(
        &self,
        forwards: Vec<(Arc<str>, JoinHandle<bool>)>,
        started_at: Instant,
    ) -> Result<(), SyncError> {
        for (peer, push) in forwards {
            let is_acknowledged = async {
                if !push.await.unwrap_or(false) {
                    pending().await
                }
            };
            // Both are cancel-safe, and the push goes on.
            tokio::select! {
                biased;
                () = is_acknowledged => {}
                disputed = find_disputed(&self.replicator.peers, from_ref(&peer), started_at) => {
                    if !disputed.is_empty() {
                        return Err(SyncError::ForwardFailed(peer));
                    }
                }
            }
        }
        Ok(())
    }

    /// Starts to merge records in a task of its own, so that no stored change is left without its
    /// effects.
    pub(super) fn merge_peer_records(
        self: &Arc<Self>,
        records: Vec<ReplicatedRecord>,
        source: RecordSource,
    ) -> impl Future<Output = Result<MergeOutcome, SyncError>> + use<> {
        let this = self.clone();
        let task = tokio::spawn(async move {
            let lock = &this.merge_lock;
            let _guards = match records
                .iter()
                .any(|it| matches!(it, ReplicatedRecord::Account(_)))
            {
                true => (Some(lock.write().await), None),
                false => (None, Some(lock.read().await)),
            };
            let revocations = records.iter().filter_map(|record| match record {
                ReplicatedRecord::Revocation(it) if !is_command_row(it) => Some(it.clone()),
                _ => None,
            });
            let logouts: Vec<_> = revocations.collect();
            let deletions = records.iter().filter_map(|record| match record {
                ReplicatedRecord::Revocation(it) => decode_deletion(it),
                _ => None,
            });
            let deletions: Vec<_> = deletions.collect();
            // A login waits for no disk but that of its own node.
            let durable = source == RecordSource::Pull
                || !records
                    .iter()
                    .all(|it| matches!(it, ReplicatedRecord::Session(_)));
            let pulled = records.iter().filter_map(|record| match record {
                ReplicatedRecord::Revocation(it) if source == RecordSource::Pull => {
                    Some(it.clone())
                }
                _ => None,
            });
            let pulled: Vec<_> = pulled.collect();
            let merging = this.store().merge_peer_records(records, now_ms(), durable);
            let merged = merging.await;
            if let Some(local) = this.local_node.upgrade() {
                if source == RecordSource::Pull {
                    // A merge that has timed out may have stored any of them.
                    let new = merged.as_ref().map_or(&pulled, |it| &it.new_revocations);
                    this.missed_removals.add(&local, new);
                    if merged.is_ok() && !pulled.is_empty() {
                        this.missed_removals.on_page_stored();
                    }
                }
                deletions.iter().for_each(|it| it.apply(&local));
                local.hub.disconnect_revoked_logins(&logouts).await;
            }
            let merged = merged?;
            this.apply_merge_side_effects(&merged).await;
            Ok(merged)
        });
        async move { task.await.unwrap_or(Err(SyncError::NodeNotRunning)) }
    }

    async fn apply_merge_side_effects(&self, merged: &MergeOutcome) {
        if let Some(local) = self.local_node.upgrade() {
            let (mut ended, mut new_expiries) = (NewUserByEndedSession::new(), HashMap::new());
            for session in &merged.renewed_sessions {
                // Closes the sockets of another user who had this id.
                ended.insert(session.id.clone(), Some(session.user.clone()));
                new_expiries.insert(session.id.clone(), session.expires_ms);
            }
            ended.extend(
                merged
                    .revoked_sessions
                    .iter()
                    .map(|it| (it.id.clone(), None)),
            );
            local.hub.apply_session_changes(ended, new_expiries).await;
            local
                .hub
                .replace_session_claims(&merged.renewed_sessions)
                .await;
        }
        if let Some(observer) = self.account_observer() {
            for change in &merged.account_changes {
                observer.clone().on_account_changed(change.clone()).await;
            }
        }
    }
}
