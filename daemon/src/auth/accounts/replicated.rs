//! Applies the side effects of other nodes' changes to users, admins, API keys and cookie secrets.

use std::sync::Arc;

use tidings_cluster::BoxFuture;
use tidings_dataplane::ingress::relay::AccountObserver;
use tidings_storage::{AccountChange, AccountTable, Revocation, StoreError};

use super::{Accounts, AccountsShared, secrets};

impl AccountObserver for AccountsShared {
    fn on_account_changed(self: Arc<Self>, change: AccountChange) -> BoxFuture<'static, ()> {
        Box::pin(async move {
            if let Err(error) = Accounts(self).apply_replicated_change(&change).await {
                let table = change.table;
                tracing::warn!(%error, ?table, "failed to apply the effects of a peer's change");
            }
        })
    }

    fn on_store_synchronized(self: Arc<Self>) -> BoxFuture<'static, ()> {
        Box::pin(async move {
            if let Err(error) = Accounts(self).refresh_cookie_keyring().await {
                tracing::error!(%error, "failed to store a cookie secret: cookies are valid on this node only");
            }
        })
    }
}

impl Accounts {
    async fn apply_replicated_change(&self, change: &AccountChange) -> Result<(), StoreError> {
        match (change.table, change.superseded_at_ms) {
            (AccountTable::Users, Some(since_ms)) => {
                self.revoke_sessions_created_after(&change.key, since_ms)
                    .await?
            }
            (AccountTable::Users, None) => {}
            (AccountTable::Admins, _) => {
                let _ = self.0.admins.reset_sessions_and_lockout(&change.key);
            }
            (AccountTable::Keys, _) => self.0.api_keys.evict_from_cache(&change.key),
            (AccountTable::Secrets, _) => self.refresh_cookie_keyring().await?,
        }
        Ok(())
    }

    /// Revokes sessions that were created after another node changed the user's password or removed
    /// the user, but before this node learned of it. That node's revocation covers only earlier
    /// sessions.
    async fn revoke_sessions_created_after(
        &self,
        user: &str,
        since_ms: u64,
    ) -> Result<(), StoreError> {
        let mut all_ended = Vec::new();
        {
            let _changes = self.0.write_lock.lock().await;
            for session in self.0.store.list_user_sessions(user).await? {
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
    async fn refresh_cookie_keyring(&self) -> Result<(), StoreError> {
        let _changes = self.0.write_lock.lock().await;
        if self.0.cookie_keyring.load().has_generated_secrets() {
            let keyring =
                secrets::load_or_generate_keyring(&self.0.store, self.replicator()).await?;
            // A reload may have configured secrets in the meantime.
            if self.0.cookie_keyring.load().has_generated_secrets() {
                self.0.cookie_keyring.replace(keyring);
            }
        }
        Ok(())
    }
}
