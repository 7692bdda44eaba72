//! Requests of replication and their responses. A node that does not know them responds with no
//! bytes.

use std::{sync::Arc, time::Duration};

use bytes::Bytes;
use serde::{Deserialize, Serialize};
use tidings_cluster::{RequestError, proto::Lifecycle};
use tidings_storage::{
    Digest, RecordPage, ReplicatedRecord, ReplicatedTable, ScanRequest, StoreError,
};

use super::pull::Depth;
use crate::relay::{
    Relay,
    rpc::{PeerRequest, encode},
};

/// Timeout of a request.
pub(super) const REQUEST_TIMEOUT: Duration = Duration::from_secs(3);

/// Timeout of a hand-over, in which the peer may pull many pages. The drain's deadline usually
/// comes first.
const HAND_OVER_TIMEOUT: Duration = Duration::from_secs(60);

/// A request to a peer.
#[derive(Clone, Serialize, Deserialize)]
pub(in crate::relay) enum SyncRequest {
    /// Merge these records.
    Push {
        records: Arc<[ReplicatedRecord]>,
        /// If given, pass them on to all live peers except these.
        forward_except: Option<Vec<Arc<str>>>,
    },
    /// Pull from the sender soon: it has changes that were missed.
    Notify,
    /// Pull from the sender, which is leaving, and respond when all is stored.
    HandOver,
    /// Return the digest of each table.
    Summary,
    /// Return the digests of a table's groups from `first` on.
    Groups { table: ReplicatedTable, first: u64 },
    /// Return the digests of a group's windows.
    Windows { table: ReplicatedTable, group: u64 },
    /// Return a page of records.
    Records(ScanRequest),
}

/// The response to a [`SyncRequest`].
#[derive(Serialize, Deserialize)]
pub(super) enum SyncResponse {
    Done,
    TakenOver {
        is_leaving: bool,
    },
    Summary {
        is_synchronized: bool,
        tables: [Digest; 3],
    },
    Digests(Vec<(u64, Digest)>),
    Records(RecordPage),
    Failed(String),
}

/// The reason why a request failed. The request may have taken effect, and is safe to retry.
#[derive(Debug, thiserror::Error)]
pub(super) enum SyncError {
    #[error("the node is starting or stopping")]
    Starting,
    #[error(transparent)]
    Link(#[from] RequestError),
    #[error(transparent)]
    Store(#[from] StoreError),
    #[error("the peer's release does not replicate")]
    Unsupported,
    #[error("the peer's response is not the expected one")]
    Unexpected,
    #[error("the peer failed: {0}")]
    Peer(String),
}

impl std::fmt::Debug for SyncRequest {
    /// Hides the records, which hold secrets.
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("SyncRequest").finish_non_exhaustive()
    }
}

impl Relay {
    /// Sends a request to a peer.
    pub(super) async fn request(
        &self,
        peer: &str,
        request: SyncRequest,
    ) -> Result<SyncResponse, SyncError> {
        let timeout = match request {
            SyncRequest::HandOver => HAND_OVER_TIMEOUT,
            _ => REQUEST_TIMEOUT,
        };
        let request = encode(&PeerRequest::Sync(request));
        let response = self.sync_cluster()?.request(peer, request, timeout).await?;
        match serde_json::from_slice(&response) {
            Ok(SyncResponse::Failed(reason)) => Err(SyncError::Peer(reason)),
            Ok(response) => Ok(response),
            Err(_) if response.is_empty() => Err(SyncError::Unsupported),
            Err(_) => Err(SyncError::Unexpected),
        }
    }

    /// Responds to a peer's request.
    pub(in crate::relay) async fn respond(&self, from: &Arc<str>, request: SyncRequest) -> Bytes {
        let response = self.handle(from, request).await;
        encode(&response.unwrap_or_else(|error| SyncResponse::Failed(error.to_string())))
    }

    async fn handle(
        &self,
        from: &Arc<str>,
        request: SyncRequest,
    ) -> Result<SyncResponse, SyncError> {
        let store = self.sync_store()?;
        Ok(match request {
            SyncRequest::Push {
                records,
                forward_except,
            } => {
                self.receive_push(from, records, forward_except).await?;
                SyncResponse::Done
            }
            SyncRequest::Notify => {
                // A peer that is not up yet is pulled from when it is.
                self.signals_of(from).inspect(|it| it.pull.notify_one());
                SyncResponse::Done
            }
            SyncRequest::HandOver => {
                self.replication
                    .members
                    .send_modify(|it| it.mark_leaving(from));
                if let Some(progress) = self.pull(from, &mut Depth::HandOver).await? {
                    // The sender may be the last source, and be gone before the regular pull ends.
                    (self.replication.members).send_if_modified(|it| it.record(from, progress));
                }
                // Read after the pull: a drain that begins later hands these rows on.
                let is_leaving = self.sync_cluster()?.lifecycle() == Lifecycle::Draining;
                SyncResponse::TakenOver { is_leaving }
            }
            SyncRequest::Summary => {
                let is_synchronized = self.replication.members.borrow().is_synchronized;
                SyncResponse::Summary {
                    is_synchronized,
                    tables: store.table_digests().await?,
                }
            }
            SyncRequest::Groups { table, first } => {
                SyncResponse::Digests(store.group_digests(table, first).await?)
            }
            SyncRequest::Windows { table, group } => {
                SyncResponse::Digests(store.window_digests(table, group).await?)
            }
            SyncRequest::Records(scan) => SyncResponse::Records(store.records(scan).await?),
        })
    }
}

#[cfg(test)]
mod golden {
    use tidings_test_support::golden::Samples;

    use super::*;

    #[test]
    fn wire_format_is_unchanged() {
        Samples::load("cluster", "sync-response").assert_round_trip::<SyncResponse>();
    }
}
