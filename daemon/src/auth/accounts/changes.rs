//! The single path through which sessions are created and revoked.
//!
//! [`Accounts::store_session`] stores a session and notifies peers and its sockets.
//! [`Accounts::apply_revocation`] removes sessions from the store, and its result must be passed to
//! [`Accounts::broadcast_revocation`].
//!
//! **Invariant:** nothing else adds or removes stored sessions, except replication from other nodes
//! (`relay`).

use std::{sync::Arc, time::Duration};

use tidings_common::clock::now_ms;
use tidings_dataplane::{
    hub::LocalNode,
    ingress::{
        relay::{EndedSessions, Replicator},
        sender::OrderedSender,
    },
    login::device_logout_key,
};
use tidings_storage::{Revocation, Session, StoreError};
use tokio::task::JoinHandle;

use super::{AccountError, Accounts, sessions::MAX_SESSION_TTL, validate_name, validate_user_id};

/// Time for which a revocation record (tombstone) is kept after the revoked sessions expire. Allows
/// for clock skew, and for a node that extended a session and was replaced before replicating that.
const TOMBSTONE_GRACE_PERIOD: Duration = Duration::from_secs(7 * 24 * 60 * 60);

/// Result of revoking sessions and disconnecting their sockets.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RevokedSessions {
    /// Revoked sessions that this node knew of.
    pub sessions: Vec<Session>,
    /// Nodes that keep the revocation from being confirmed. They get it when they are reachable.
    pub unreachable_nodes: Vec<Arc<str>>,
    /// Set if sessions in MongoDB may still be valid.
    pub warning: Option<&'static str>,
}

impl Accounts {
    /// Stores a session. `replaced` is the previous session with the same id, if any.
    ///
    /// The returned task completes once all reachable nodes have the session and its existing
    /// sockets have the new expiry. It yields the unreachable nodes.
    pub(super) async fn store_session(
        &self,
        session: Session,
        replaced: Option<Session>,
    ) -> Result<(Session, JoinHandle<Vec<Arc<str>>>), StoreError> {
        let stored = self.0.store.put_session(session).await?;
        let has_new_claims = replaced
            .as_ref()
            .is_some_and(|it| it.claims != stored.claims);
        // Revoke the longer-lived version, so that an unreachable node cannot bring it back.
        let superseded = match replaced.filter(|it| it.expires_ms > stored.expires_ms) {
            Some(longer) if self.0.is_clustered => Some(
                self.apply_revocation(Revocation::for_session(&longer))
                    .await?
                    .revocation,
            ),
            _ => None,
        };
        let (node, announced) = (self.replicator_and_local_node(), stored.clone());
        let replication = tokio::spawn(async move {
            let Some((replicator, local)) = node else {
                return Vec::new();
            };
            if has_new_claims {
                let sessions = std::slice::from_ref(&announced);
                local.hub.replace_session_claims(sessions).await;
            }
            replicator
                .replicate_session(&local, &announced, superseded)
                .await
        });
        Ok((stored, replication))
    }

    /// Removes sessions from the store, leaving a tombstone if other nodes may have copies or
    /// clients may have tokens.
    pub(super) async fn apply_revocation(
        &self,
        mut revocation: Revocation,
    ) -> Result<EndedSessions, StoreError> {
        revocation.expires_ms = self.tombstone_expiry(&revocation);
        let store = &self.0.store;
        let needs_tombstone = self.0.is_clustered || self.revokes_tokens(&revocation);
        let sessions = match &revocation.session_id {
            _ if needs_tombstone => store.revoke_sessions(revocation.clone(), now_ms()).await?,
            Some(id) => store.delete_session(id).await?.into_iter().collect(),
            None => store.delete_user_sessions(&revocation.user).await?,
        };
        Ok(EndedSessions {
            sessions,
            revocation,
        })
    }

    /// Revokes the tokens that were issued until now to one device of a user.
    pub async fn log_out_device(
        &self,
        user: &str,
        device: &str,
        now_ms: u64,
    ) -> Result<RevokedSessions, AccountError> {
        validate_user_id(user)?;
        validate_name("a device", device)?;
        let revocation = Revocation {
            session_id: None,
            user: device_logout_key(user, device).to_string(),
            revoked_ms: now_ms,
            expires_ms: now_ms.saturating_add(self.0.device_logout_ttl.as_millis() as u64),
        };
        let this = self.clone();
        self.end_logins(async move {
            let sessions = this
                .0
                .store
                .revoke_sessions(revocation.clone(), now_ms)
                .await?;
            this.broadcast_revocation(EndedSessions {
                sessions,
                revocation,
            })
            .await
        })
        .await
    }

    /// Runs `revoke` after the events that this node has acknowledged, and completes it even if the
    /// caller is cancelled.
    pub(super) async fn end_logins<T: Send + 'static>(
        &self,
        revoke: impl Future<Output = Result<T, AccountError>> + Send + 'static,
    ) -> Result<T, AccountError> {
        match self.replicator_and_local_node() {
            Some((_, local)) => {
                run_to_completion(async { OrderedSender::new(local).end_logins(revoke).await })
                    .await
            }
            None => run_to_completion(revoke).await,
        }
    }

    /// Returns when a tombstone may be dropped: after every copy of the revoked sessions has
    /// expired.
    ///
    /// That time is known only for a single session while all nodes are reachable. Otherwise the
    /// maximum TTL is assumed.
    fn tombstone_expiry(&self, revocation: &Revocation) -> u64 {
        let sees_all = self
            .replicator()
            .is_some_and(|it| it.are_all_nodes_reachable());
        let last_expiry_ms = match revocation.session_id.is_some() && sees_all {
            true => revocation.expires_ms,
            false => revocation
                .revoked_ms
                .saturating_add(MAX_SESSION_TTL.as_millis() as u64),
        };
        last_expiry_ms.saturating_add(TOMBSTONE_GRACE_PERIOD.as_millis() as u64)
    }

    /// Disconnects the sockets of revoked sessions on all nodes.
    pub(super) async fn broadcast_revocation(
        &self,
        ended: EndedSessions,
    ) -> Result<RevokedSessions, AccountError> {
        let sessions = ended.sessions.clone();
        let revokes_tokens = self.revokes_tokens(&ended.revocation);
        let next_second_ms = (ended.revocation.revoked_ms / 1000 + 1) * 1000;
        if self.0.is_node_stopped {
            ended.store_for_offline_clients(&self.0.store).await?;
        }
        let unreachable_nodes = match self.replicator_and_local_node() {
            // Boxed, because every logout's future holds several copies of this one.
            Some((replicator, local)) => Box::pin(replicator.end_sessions(&local, ended)).await?,
            None => Vec::new(),
        };
        // Last, so that a slow disk does not delay the disconnects.
        self.0.store.sync_before_reply().await?;
        if revokes_tokens {
            // `iat` counts whole seconds. A token that is issued after this returns must be valid.
            let wait_ms = next_second_ms.saturating_sub(now_ms()).min(1000);
            tokio::time::sleep(Duration::from_millis(wait_ms)).await;
        }
        Ok(RevokedSessions {
            sessions,
            unreachable_nodes,
            warning: None,
        })
    }

    fn revokes_tokens(&self, revocation: &Revocation) -> bool {
        self.0.has_external_logins && revocation.session_id.is_none()
    }

    /// Returns the replicator and the local node, or `None` if no node is running.
    fn replicator_and_local_node(&self) -> Option<(Arc<Replicator>, Arc<LocalNode>)> {
        let cluster = self.0.cluster.as_ref()?;
        Some((cluster.replicator.clone(), cluster.local_node.upgrade()?))
    }
}

/// Runs `work` in its own task, so that it completes even if the caller is cancelled.
pub(super) async fn run_to_completion<T: Send + 'static>(
    work: impl Future<Output = Result<T, AccountError>> + Send + 'static,
) -> Result<T, AccountError> {
    match tokio::spawn(work).await {
        Ok(result) => result,
        Err(error) => match error.try_into_panic() {
            Ok(panic) => std::panic::resume_unwind(panic),
            // The runtime is shutting down.
            Err(_) => Err(AccountError::Busy),
        },
    }
}
