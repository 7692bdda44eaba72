//! Peers of releases that do not replicate. They take single sessions and lists of revocations, and nothing
//! else. They cannot list their sessions: `relay/sessions.rs` asks them for each one that a client presents.

use tidings_storage::Record;

use super::message::{REQUEST_TIMEOUT, SyncError};
use crate::{
    clock::now_ms,
    relay::{
        Relay,
        rpc::{Question, encode},
    },
};

/// How much earlier than the previous resend the next one begins. Covers pushes in flight and steps of the clock.
const OVERLAP_MS: u64 = 60_000;

/// Number of revocations that are examined for one request.
const PAGE: usize = 1000;

impl Relay {
    /// Pushes those of the records that the peer understands.
    pub(super) async fn push_to_legacy(
        &self,
        peer: &str,
        records: &[Record],
    ) -> Result<(), SyncError> {
        for record in records {
            let question = match record {
                Record::Session(session) => Question::Made(session.clone()),
                Record::Revocation(revocation) => Question::Revoked(vec![revocation.clone()]),
                Record::Account(_) => continue,
            };
            self.send_to_legacy(peer, &question).await?;
        }
        Ok(())
    }

    /// Sends the revocations that this node has learned of since `since_ms`, and advances that time.
    pub(super) async fn resend_revocations(
        &self,
        peer: &str,
        since_ms: &mut u64,
    ) -> Result<(), SyncError> {
        let (store, started_ms) = (self.sync_store()?, now_ms());
        let mut after = None;
        loop {
            let mut page = store.revocations(after, *since_ms, PAGE).await?;
            page.found.retain(|it| it.expires_ms > started_ms);
            if !page.found.is_empty() {
                let question = Question::Revoked(page.found);
                self.send_to_legacy(peer, &question).await?;
            }
            after = page.next;
            if after.is_none() {
                *since_ms = started_ms.saturating_sub(OVERLAP_MS);
                return Ok(());
            }
        }
    }

    async fn send_to_legacy(&self, peer: &str, question: &Question) -> Result<(), SyncError> {
        let cluster = self.sync_cluster()?;
        let response = cluster.ask(peer, encode(question), REQUEST_TIMEOUT).await?;
        match response.is_empty() {
            true => Err(SyncError::Unexpected),
            false => Ok(()),
        }
    }
}
