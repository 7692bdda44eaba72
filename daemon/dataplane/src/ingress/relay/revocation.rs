//! Ends sessions on all nodes: closes their sockets and replicates the revocation.

use std::sync::Arc;

use tidings_common::clock::now_ms;
use tidings_storage::{ReplicatedRecord, Revocation, Session, Store, StoreError};

use super::Replicator;
use crate::{
    hub::LocalNode,
    login::is_device_logout_key,
    recovery::commands::{CommandPeriod, SocketChange, SocketCommand, StoredCommand, Subject},
};

/// Sessions that have been revoked in the local store.
#[derive(Clone, Debug, PartialEq, Eq)]
#[must_use = "the sockets must still be closed and the peers notified"]
pub struct EndedSessions {
    /// The revoked sessions that this node had; all belong to one user.
    pub sessions: Vec<Session>,
    /// The revocation, which also covers copies on other nodes.
    pub revocation: Revocation,
}

impl EndedSessions {
    /// Keeps the sessions' offline sockets from recovering, in the store of a stopped node.
    pub async fn store_for_offline_clients(&self, store: &Store) -> Result<(), StoreError> {
        // The node's next start and its recovery window are unknown, so the command lasts as long
        // as the revocation.
        let period = CommandPeriod {
            issued_ms: now_ms(),
            expires_ms: self.revocation.expires_ms,
        };
        let command = to_stored_command(&self.revocation, period);
        let storing = store.merge_peer_records(command.to_records().collect(), now_ms(), true);
        storing.await.map(drop)
    }
}

impl Replicator {
    /// Closes the sockets of ended sessions on this node and on peers, and keeps offline ones from
    /// recovering. Returns the nodes that keep the logout from being confirmed. After an error, the
    /// sockets are closed and the peers notified, but offline clients may still recover at this node.
    pub async fn end_sessions(
        self: &Arc<Self>,
        local: &LocalNode,
        ended: EndedSessions,
    ) -> Result<Vec<Arc<str>>, StoreError> {
        let mut revocation = ended.revocation;
        // Compute the expiry as the store does, so that the digests match.
        let expiries = ended.sessions.iter().map(|session| session.expires_ms);
        revocation.expires_ms = expiries.fold(revocation.expires_ms, u64::max);
        let recovery = &local.recovery_service;
        let command = to_stored_command(&revocation, recovery.command_period(now_ms()));
        let commands = Vec::from_iter(recovery.is_enabled().then_some(command));
        let mut records: Vec<_> = commands
            .iter()
            .flat_map(StoredCommand::to_records)
            .collect();
        records.push(ReplicatedRecord::Revocation(revocation.clone()));
        let storing = recovery.store_commands(commands);
        let (_, stored, unreachable_peers) = tokio::join!(
            close_sockets(local, revocation, ended.sessions),
            storing,
            self.replicate_and_confirm(local, records)
        );
        stored.map(|()| unreachable_peers)
    }
}

/// Closes this node's sockets that a revocation covers. The `ended` sessions belong to one user.
async fn close_sockets(local: &LocalNode, revocation: Revocation, ended: Vec<Session>) {
    local.hub.disconnect_revoked_logins(&[revocation]).await;
    let Some(user) = ended.first().map(|session| session.user.clone()) else {
        return;
    };
    let ids = ended.into_iter().map(|session| session.id).collect();
    local.hub.disconnect_sessions(&user, ids).await;
}

/// Returns what a logout means for clients that are offline, and return with a new login.
fn to_stored_command(revocation: &Revocation, period: CommandPeriod) -> StoredCommand {
    let subject = match (revocation.session_id.clone(), revocation.user.clone()) {
        (Some(session), _) => Subject::Login(session),
        (None, key) if is_device_logout_key(&key) => Subject::Login(key),
        (None, user) => Subject::User(user),
    };
    StoredCommand::Sockets(SocketCommand {
        subjects: vec![subject],
        namespace: None,
        except: Vec::new(),
        change: SocketChange::Disconnect,
        period,
    })
}
