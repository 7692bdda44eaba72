//! Peers of releases that do not replicate. They take single sessions and lists of revocations, and
//! nothing else. They cannot list their sessions: `ingress/relay/sessions.rs` asks them for each one that a
//! client presents.

use tidings_common::clock::now_ms;
use tidings_storage::ReplicatedRecord;

use super::{
    Replicator,
    message::{REQUEST_TIMEOUT, SyncError},
};
use crate::ingress::relay::rpc::{PeerRequest, encode_json};

/// Overlap between consecutive resends. Covers pushes in flight and clock steps.
const RESEND_OVERLAP_MS: u64 = 60_000;

/// Number of revocations that are examined for one request.
const REVOCATION_PAGE_SIZE: usize = 1000;

impl Replicator {
    /// Pushes those of the records that the peer understands.
    pub(super) async fn push_to_legacy_peer(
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
    pub(super) async fn resend_revocations(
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
