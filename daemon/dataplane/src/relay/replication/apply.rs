//! Merges peers' records into the store, and carries out their effects on this node.

use std::collections::HashMap;

use tidings_storage::{MergeOutcome, ReplicatedRecord};

use super::message::SyncError;
use crate::{clock::now_ms, relay::Relay, shard::target::EndedSessionOwners};

impl Relay {
    /// Starts to merge records in a task of its own, so that no stored change is left without its
    /// effects.
    pub(super) fn apply_records(
        &self,
        records: Vec<ReplicatedRecord>,
        durable: bool,
    ) -> impl Future<Output = Result<MergeOutcome, SyncError>> + use<> {
        let relay = self.weak_self.upgrade();
        let task = tokio::spawn(async move {
            let relay = relay.ok_or(SyncError::Starting)?;
            let lock = &relay.replication.merging;
            let _guards = match records
                .iter()
                .any(|it| matches!(it, ReplicatedRecord::Account(_)))
            {
                true => (Some(lock.write().await), None),
                false => (None, Some(lock.read().await)),
            };
            let merging = relay.sync_store()?.merge(records, now_ms(), durable);
            let merged = merging.await?;
            relay.apply_effects(&merged).await;
            Ok(merged)
        });
        async move { task.await.unwrap_or(Err(SyncError::Starting)) }
    }

    async fn apply_effects(&self, merged: &MergeOutcome) {
        if let Some(local) = self.local() {
            let (mut ended, mut new_expiries) = (EndedSessionOwners::new(), HashMap::new());
            for session in &merged.renewed {
                // Closes the sockets of another user who had this id.
                ended.insert(session.id.clone(), Some(session.user.clone()));
                new_expiries.insert(session.id.clone(), session.expires_ms);
            }
            ended.extend(merged.ended.iter().map(|it| (it.id.clone(), None)));
            local.hub.apply_session_changes(ended, new_expiries).await;
        }
        if let Some(observer) = self.observer() {
            for change in &merged.accounts {
                observer.clone().changed(change.clone()).await;
            }
        }
    }
}
