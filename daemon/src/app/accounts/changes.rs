//! The one way in which sessions come and go. [`Accounts::begin`] keeps a session, and has the other
//! nodes and the sockets under it hear of it; [`Accounts::end`] forgets some, and what it returns goes to
//! [`Accounts::tell_ended`].
//!
//! **Invariant:** nothing else puts a session into the store or takes one out, but for what other nodes
//! say of theirs (`relay`).

use std::{sync::Arc, time::Duration};

use tidings_storage::{Revocation, Session, StoreError};
use tokio::task::JoinHandle;

use super::{AccountError, Accounts, sessions::MAX_TTL};
use crate::{
    clock::now_ms,
    hub::LocalNode,
    relay::{EndedSessions, Relay},
};

/// How long a revocation is kept beyond the expiry of its sessions. Covers clocks that differ, and a node that
/// extended a session and was replaced before it could tell anyone.
const TOMBSTONE_GRACE: Duration = Duration::from_secs(7 * 24 * 60 * 60);

/// Sessions that have ended, with their sockets.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RevokedSessions {
    /// Those that this node knew.
    pub sessions: Vec<Session>,
    /// Nodes that did not answer. They are told again until they do, and end the sessions then.
    pub unreachable_nodes: Vec<Arc<str>>,
}

impl Accounts {
    /// Makes a session. The task ends once all nodes that answer know it, and sockets that lived under
    /// an earlier one of its id live as long as it does. `replaced` is that earlier one.
    pub(super) async fn store_session(
        &self,
        session: Session,
        replaced: Option<Session>,
    ) -> Result<(Session, JoinHandle<()>), StoreError> {
        let stored = self.0.store.put_session(session).await?;
        // A node that is away must not bring back a version that outlasts this one.
        let superseded = match replaced.filter(|it| it.expires_ms > stored.expires_ms) {
            Some(longer) if self.0.is_clustered => Some(
                self.apply_revocation(Revocation::for_session(&longer))
                    .await?
                    .revocation,
            ),
            _ => None,
        };
        let (node, announced) = (self.running_node(), stored.clone());
        let replication = tokio::spawn(async move {
            if let Some((relay, local)) = node {
                relay
                    .replicate_session(&local, &announced, superseded)
                    .await;
            }
        });
        Ok((stored, replication))
    }

    /// Ends sessions; remembered where other nodes may have copies.
    pub(super) async fn apply_revocation(
        &self,
        mut revocation: Revocation,
    ) -> Result<EndedSessions, StoreError> {
        revocation.expires_ms = self.tombstone_expiry(&revocation);
        let store = &self.0.store;
        let sessions = match &revocation.session {
            _ if self.0.is_clustered => store.revoke(revocation.clone(), now_ms()).await?,
            Some(id) => store.delete_session(id).await?.into_iter().collect(),
            None => store.delete_sessions_of(&revocation.user).await?,
        };
        Ok(EndedSessions {
            sessions,
            revocation,
        })
    }

    /// Returns when a revocation may be forgotten: after every session that it ends has expired, wherever a copy
    /// is. Only if it is about one session and no node is missing is that expiry known.
    fn tombstone_expiry(&self, revocation: &Revocation) -> u64 {
        let sees_all = self.0.relay.as_ref().is_some_and(|it| it.sees_all_nodes());
        let last_expiry_ms = match revocation.session.is_some() && sees_all {
            true => revocation.expires_ms,
            false => revocation
                .revoked_ms
                .saturating_add(MAX_TTL.as_millis() as u64),
        };
        last_expiry_ms.saturating_add(TOMBSTONE_GRACE.as_millis() as u64)
    }

    /// Ends the sockets that live under sessions which have ended, on all nodes.
    pub(super) async fn broadcast_revocation(&self, ended: EndedSessions) -> RevokedSessions {
        let sessions = ended.sessions.clone();
        let unreachable_nodes = match self.running_node() {
            Some((relay, local)) => relay.end_sessions(&local, ended).await,
            None => Vec::new(),
        };
        RevokedSessions {
            sessions,
            unreachable_nodes,
        }
    }

    /// The node that runs, if one does.
    fn running_node(&self) -> Option<(Arc<Relay>, Arc<LocalNode>)> {
        let relay = self.0.relay.clone()?;
        let local = relay.local()?;
        Some((relay, local))
    }
}

/// Does something in a task of its own: once begun it is finished, whether or not the caller waits.
pub(super) async fn run_to_completion<T: Send + 'static>(
    work: impl Future<Output = Result<T, AccountError>> + Send + 'static,
) -> Result<T, AccountError> {
    match tokio::spawn(work).await {
        Ok(result) => result,
        Err(error) => match error.try_into_panic() {
            Ok(panic) => std::panic::resume_unwind(panic),
            // The node stops.
            Err(_) => Err(AccountError::Busy),
        },
    }
}
