//! Peers of releases that do not replicate. They take single sessions and lists of revocations, and
//! nothing else. They cannot list their sessions: `relay/sessions.rs` asks them for each one that a
//! client presents.

use tidings_storage::ReplicatedRecord;

use super::message::{REQUEST_TIMEOUT, SyncError};
use crate::{
    clock::now_ms,
    relay::{
        Relay,
        rpc::{PeerRequest, encode},
    },
};

/// Overlap between consecutive resends. Covers pushes in flight and clock steps.
const OVERLAP_MS: u64 = 60_000;

/// Number of revocations that are examined for one request.
const PAGE_SIZE: usize = 1000;

impl Relay {
    /// Pushes those of the records that the peer understands.
    pub(super) async fn push_to_legacy(
        &self,
        peer: &str,
        records: &[ReplicatedRecord],
    ) -> Result<(), SyncError> {
        for record in records {
            let request = match record {
                ReplicatedRecord::Session(session) => PeerRequest::SessionCreated(session.clone()),
                ReplicatedRecord::Revocation(revocation) => {
                    PeerRequest::Revoked(vec![revocation.clone()])
                }
                ReplicatedRecord::Account(_) => continue,
            };
            self.send_to_legacy(peer, &request).await?;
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
        let (store, started_ms) = (self.sync_store()?, now_ms());
        let mut after = None;
        loop {
            let mut page = store.revocations(after, *since_ms, PAGE_SIZE).await?;
            page.revocations.retain(|it| it.expires_ms > started_ms);
            if !page.revocations.is_empty() {
                let request = PeerRequest::Revoked(page.revocations);
                self.send_to_legacy(peer, &request).await?;
            }
            after = page.next;
            if after.is_none() {
                *since_ms = started_ms.saturating_sub(OVERLAP_MS);
                return Ok(());
            }
        }
    }

    async fn send_to_legacy(&self, peer: &str, request: &PeerRequest) -> Result<(), SyncError> {
        let cluster = self.sync_cluster()?;
        let response = cluster
            .request(peer, encode(request), REQUEST_TIMEOUT)
            .await?;
        match response.is_empty() {
            true => Err(SyncError::Unexpected),
            false => Ok(()),
        }
    }
}
