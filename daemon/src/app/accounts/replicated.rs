//! Applies the side effects of other nodes' changes to users, admins, API keys and cookie secrets.

use std::sync::Arc;

use tidings_cluster::BoxFuture;
use tidings_storage::{AccountChange, AccountTable, Revocation, StoreError};

use super::{Accounts, Inner, secrets};
use crate::relay::AccountObserver;

impl AccountObserver for Inner {
    fn changed(self: Arc<Self>, change: AccountChange) -> BoxFuture<'static, ()> {
        Box::pin(async move {
            if let Err(error) = Accounts(self).apply(&change).await {
                let table = change.table;
                tracing::warn!(%error, ?table, "failed to apply the effects of a peer's change");
            }
        })
    }

    fn synchronized(self: Arc<Self>) -> BoxFuture<'static, ()> {
        Box::pin(async move {
            if let Err(error) = Accounts(self).refresh_keyring().await {
                tracing::error!(%error, "failed to store a cookie secret: cookies are valid on this node only");
            }
        })
    }
}

impl Accounts {
    async fn apply(&self, change: &AccountChange) -> Result<(), StoreError> {
        match (change.table, change.superseded_ms) {
            (AccountTable::Users, Some(since_ms)) => {
                self.revoke_late_logins(&change.key, since_ms).await?
            }
            (AccountTable::Users, None) => {}
            (AccountTable::Admins, _) => drop(self.0.admins.invalidate(&change.key)),
            (AccountTable::Keys, _) => self.0.keys.invalidate(&change.key),
            (AccountTable::Secrets, _) => self.refresh_keyring().await?,
        }
        Ok(())
    }

    /// Revokes sessions that were created after another node changed the user's password or removed
    /// the user, but before this node learned of it. That node's revocation covers only earlier
    /// sessions.
    async fn revoke_late_logins(&self, user: &str, since_ms: u64) -> Result<(), StoreError> {
        let mut all_ended = Vec::new();
        {
            let _changes = self.0.write_lock.lock().await;
            for session in self.0.store.sessions_of(user).await? {
                if session.created_ms > since_ms {
                    all_ended.push(
                        self.apply_revocation(Revocation::for_session(&session))
                            .await?,
                    );
                }
            }
        }
        for ended in all_ended {
            let this = self.clone();
            // Spawned to avoid a deadlock: the broadcast goes to the peer that is waiting for this
            // call.
            tokio::spawn(async move { this.broadcast_revocation(ended).await });
        }
        Ok(())
    }

    /// Rebuilds the keyring from the store, unless secrets are configured.
    async fn refresh_keyring(&self) -> Result<(), StoreError> {
        let _changes = self.0.write_lock.lock().await;
        if self.0.keyring.load().is_generated() {
            let keyring = secrets::load_or_generate(&self.0.store, self.0.relay.as_ref()).await?;
            // A reload may have configured secrets in the meantime.
            if self.0.keyring.load().is_generated() {
                self.0.keyring.replace(keyring);
            }
        }
        Ok(())
    }
}
