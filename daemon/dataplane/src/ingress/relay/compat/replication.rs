//! Peers without `Capability::Replication`. They take single sessions and lists of revocations, and
//! nothing else. They cannot list their sessions: `ingress/relay/sessions.rs` asks them for each one that a
//! client presents.

use tidings_common::clock::now_ms;
use tidings_storage::{ReplicatedRecord, Revocation, Session};

use crate::{
    hub::LocalNode,
    ingress::relay::{
        Replica, Replicator, SessionLookup,
        replication::SyncError,
        revocation::close_sockets,
        rpc::{PeerRequest, REQUEST_TIMEOUT, encode_json},
    },
};

/// Overlap between consecutive resends. Covers pushes in flight and clock steps.
const RESEND_OVERLAP_MS: u64 = 60_000;

/// Number of revocations that are examined for one request.
const REVOCATION_PAGE_SIZE: usize = 1000;

impl Replicator {
    /// Pushes those of the records that the peer understands.
    pub(in crate::ingress::relay) async fn push_to_legacy_peer(
        &self,
        peer: &str,
        records: &[ReplicatedRecord],
    ) -> Result<(), SyncError> {
        for record in records {
            let request = match record {
                ReplicatedRecord::Session(session) => PeerRequest::SessionCreated(session.clone()),
                ReplicatedRecord::Revocation(revocation) => {
                    PeerRequest::SessionsRevoked(vec![revocation.clone()])
                }
                ReplicatedRecord::Account(_) => continue,
            };
            self.send_to_legacy_peer(peer, &request).await?;
        }
        Ok(())
    }

    /// Sends the revocations that this node has learned of since `since_ms`, and advances that
    /// time.
    pub(in crate::ingress::relay) async fn resend_revocations(
        &self,
        peer: &str,
        since_ms: &mut u64,
    ) -> Result<(), SyncError> {
        let (store, started_ms) = (&self.store, now_ms());
        let mut after = None;
        loop {
            let mut page = store
                .list_revocations(after, *since_ms, REVOCATION_PAGE_SIZE)
                .await?;
            page.revocations.retain(|it| it.expires_ms > started_ms);
            if !page.revocations.is_empty() {
                let request = PeerRequest::SessionsRevoked(page.revocations);
                self.send_to_legacy_peer(peer, &request).await?;
            }
            after = page.next_page_key;
            if after.is_none() {
                *since_ms = started_ms.saturating_sub(RESEND_OVERLAP_MS);
                return Ok(());
            }
        }
    }

    async fn send_to_legacy_peer(
        &self,
        peer: &str,
        request: &PeerRequest,
    ) -> Result<(), SyncError> {
        let cluster = self.require_cluster()?;
        let response = cluster
            .request_peer(peer, encode_json(request), REQUEST_TIMEOUT)
            .await?;
        match response.is_empty() {
            true => Err(SyncError::UnexpectedResponse),
            false => Ok(()),
        }
    }
}

impl Replica {
    /// Applies the revocations of a peer whose release does not replicate. Returns the number of
    /// sockets that were closed, or `None` if the store failed.
    pub(in crate::ingress::relay) async fn apply_legacy_revocations(
        &self,
        local: &LocalNode,
        revocations: Vec<Revocation>,
    ) -> Option<usize> {
        let store = self.store();
        let mut count = 0;
        for revocation in revocations {
            match store.revoke_sessions(revocation.clone(), now_ms()).await {
                Ok(ended) => count += close_sockets(local, revocation, ended).await,
                Err(error) => {
                    tracing::warn!(%error, "failed to store a peer's session revocation");
                    return None;
                }
            }
        }
        Some(count)
    }
}

impl SessionLookup {
    /// Stores a session pushed by a peer whose release does not replicate.
    pub(in crate::ingress::relay) async fn receive_legacy_session(&self, session: Session) {
        if let Err(error) = self.store_peer_session(session).await {
            tracing::warn!(%error, "failed to store a peer's session");
        }
    }
}
