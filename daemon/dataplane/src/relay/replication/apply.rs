//! Merges peers' records into the store, and carries out their effects on this node.

use std::collections::HashMap;

use tidings_storage::{MergeOutcome, ReplicatedRecord};

use super::message::SyncError;
use crate::{clock::now_ms, relay::ClusterRelay, shard::target::NewUserByEndedSession};

impl ClusterRelay {
    /// Starts to merge records in a task of its own, so that no stored change is left without its
    /// effects.
    pub(super) fn merge_peer_records(
        &self,
        records: Vec<ReplicatedRecord>,
        durable: bool,
    ) -> impl Future<Output = Result<MergeOutcome, SyncError>> + use<> {
        let relay = self.weak_self.upgrade();
        let task = tokio::spawn(async move {
            let relay = relay.ok_or(SyncError::NodeNotRunning)?;
            let lock = &relay.replication.merge_lock;
            let _guards = match records
                .iter()
                .any(|it| matches!(it, ReplicatedRecord::Account(_)))
            {
                true => (Some(lock.write().await), None),
                false => (None, Some(lock.read().await)),
            };
            let revocations = records.iter().filter_map(|record| match record {
                ReplicatedRecord::Revocation(it) if it.session_id.is_none() => Some(it.clone()),
                _ => None,
            });
            let logouts: Vec<_> = revocations.collect();
            let merging = relay
                .require_store()?
                .merge_peer_records(records, now_ms(), durable);
            let merged = merging.await;
            if let Some(local) = relay.local_node() {
                local.hub.disconnect_revoked_logins(&logouts).await;
            }
            let merged = merged?;
            relay.apply_merge_side_effects(&merged).await;
            Ok(merged)
        });
        async move { task.await.unwrap_or(Err(SyncError::NodeNotRunning)) }
    }

    async fn apply_merge_side_effects(&self, merged: &MergeOutcome) {
        if let Some(local) = self.local_node() {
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
