//! Requests of replication and their responses.

use std::{sync::Arc, time::Duration};

use bytes::Bytes;
use serde::{Deserialize, Serialize};
use tidings_cluster::{Cluster, RequestError, extension::Priority, proto::NodeLifecycle};
use tidings_storage::{
    Digest, RecordPage, ReplicatedRecord, ReplicatedTable, ScanRequest, StoreError,
};

use super::{Replica, Replicator, pull::PullScope};
use crate::ingress::relay::rpc::{PeerRequest, encode_json, request_peer};

/// Timeout of a request.
pub(super) const REQUEST_TIMEOUT: Duration = Duration::from_secs(3);

/// Timeout of a hand-over, in which the peer may pull many pages. The drain's deadline usually
/// comes first.
const HAND_OVER_TIMEOUT: Duration = Duration::from_secs(60);

/// A replication request to a peer.
#[derive(Clone, Serialize, Deserialize)]
pub(in crate::ingress::relay) enum SyncRequest {
    /// Merge these records.
    #[serde(rename = "Push")]
    PushRecords {
        records: Arc<[ReplicatedRecord]>,
        /// If set, the receiver also forwards the records to all its live peers except those
        /// listed.
        forward_except: Option<Vec<Arc<str>>>,
    },
    /// Asks the receiver to pull from the sender soon, because it has missed changes.
    #[serde(rename = "Notify")]
    NotifyMissedChanges,
    /// Asks the receiver to pull from the sender, which is leaving, and to respond once all rows
    /// are stored.
    HandOver,
    /// Asks the receiver to pull the sender's removals, and to respond once it has applied them.
    PullRemovals,
    /// Return the digest of each table.
    #[serde(rename = "Summary")]
    GetTableDigests,
    /// Requests the digests of a table's groups of expiry windows, from `first_group` on.
    #[serde(rename = "Groups")]
    GetGroupDigests {
        table: ReplicatedTable,
        #[serde(rename = "first")]
        first_group: u64,
    },
    /// Requests the digest of each expiry window in one group.
    #[serde(rename = "Windows")]
    GetWindowDigests { table: ReplicatedTable, group: u64 },
    /// Return a page of records.
    #[serde(rename = "Records")]
    GetRecordPage(ScanRequest),
}

/// The response to a [`SyncRequest`].
#[derive(Serialize, Deserialize)]
pub(super) enum SyncResponse {
    Done,
    #[serde(rename = "TakenOver")]
    HandOverComplete {
        is_leaving: bool,
    },
    #[serde(rename = "Summary")]
    TableDigests {
        is_synchronized: bool,
        tables: [Digest; 3],
        /// Whether the responder takes the requester for dead, and so confirms removals without it.
        #[serde(default, skip_serializing_if = "std::ops::Not::not")]
        is_requester_dead: bool,
        /// The time after which each removal that the responder knows is among its frames for the requester.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        removals_forwarded_after_ms: Option<u64>,
    },
    Digests(Vec<(u64, Digest)>),
    Records(RecordPage),
    Failed(String),
}

/// The reason why a request failed. The request may have taken effect, and is safe to retry.
#[derive(Debug, thiserror::Error)]
pub(in crate::ingress::relay) enum SyncError {
    #[error("the node is starting or stopping")]
    NodeNotRunning,
    #[error(transparent)]
    RequestFailed(#[from] RequestError),
    #[error(transparent)]
    Store(#[from] StoreError),
    #[error("the peer's response is not the expected one")]
    UnexpectedResponse,
    #[error("node {0} is alive, but has not acknowledged the forwarded records")]
    ForwardFailed(Arc<str>),
    #[error("the peer failed: {0}")]
    PeerFailed(String),
}

impl std::fmt::Debug for SyncRequest {
    /// Hides the records, which hold secrets.
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("SyncRequest").finish_non_exhaustive()
    }
}

impl Replicator {
    /// Sends a request to a peer.
    pub(super) async fn send_sync_request(
        &self,
        peer: &str,
        request: SyncRequest,
    ) -> Result<SyncResponse, SyncError> {
        let timeout = match request {
            SyncRequest::HandOver => HAND_OVER_TIMEOUT,
            _ => REQUEST_TIMEOUT,
        };
        // The other tables are small, and a revocation must not wait for a busy link.
        let transfer_priority = match &request {
            SyncRequest::GetRecordPage(scan) if scan.table == ReplicatedTable::Sessions => {
                Some(Priority::Bulk)
            }
            SyncRequest::GetRecordPage(_) => Some(Priority::Normal),
            _ => None,
        };
        let request = encode_json(&PeerRequest::Replication(request));
        let cluster = self.require_cluster()?;
        let response = match transfer_priority {
            Some(priority) => cluster.request_transfer(peer, request, priority).await?,
            None => cluster.request_peer(peer, request, timeout).await?,
        };
        match serde_json::from_slice(&response) {
            Ok(SyncResponse::Failed(reason)) => Err(SyncError::PeerFailed(reason)),
            Ok(response) => Ok(response),
            Err(_) => Err(SyncError::UnexpectedResponse),
        }
    }
}

impl Replica {
    /// Responds to a peer's request.
    pub(in crate::ingress::relay) async fn respond_to_sync_request(
        self: &Arc<Self>,
        from: &Arc<str>,
        request: SyncRequest,
    ) -> Bytes {
        let response = self.handle_sync_request(from, request).await;
        encode_json(&response.unwrap_or_else(|error| SyncResponse::Failed(error.to_string())))
    }

    async fn handle_sync_request(
        self: &Arc<Self>,
        from: &Arc<str>,
        request: SyncRequest,
    ) -> Result<SyncResponse, SyncError> {
        let store = self.store();
        Ok(match request {
            SyncRequest::PushRecords {
                records,
                forward_except,
            } => {
                self.receive_pushed_records(from, records, forward_except)
                    .await?;
                SyncResponse::Done
            }
            SyncRequest::NotifyMissedChanges => {
                // A peer that is not up yet is pulled from when it is.
                self.replicator
                    .task_signals(from)
                    .inspect(|it| it.pull_needed.notify_one());
                SyncResponse::Done
            }
            SyncRequest::HandOver => {
                self.replicator
                    .members
                    .send_modify(|it| it.mark_leaving(from));
                if let Some(progress) = self
                    .pull_from_peer(from, &mut PullScope::AllRowsForHandOver)
                    .await?
                {
                    // The sender may be the last source, and be gone before the regular pull ends.
                    self.replicator
                        .members
                        .send_if_modified(|it| it.record_pull_outcome(from, progress));
                }
                // Read after the pull: a drain that begins later hands these rows on.
                let is_leaving =
                    self.replicator.require_cluster()?.lifecycle() == NodeLifecycle::Draining;
                SyncResponse::HandOverComplete { is_leaving }
            }
            SyncRequest::PullRemovals => {
                let local = self.local_node.upgrade().ok_or(SyncError::NodeNotRunning)?;
                self.pull_removals(&local, from, None).await?;
                SyncResponse::Done
            }
            SyncRequest::GetTableDigests => {
                let is_synchronized = self.replicator.members.borrow().is_synchronized;
                SyncResponse::TableDigests {
                    is_requester_dead: self.replicator.task_signals(from).is_none(),
                    is_synchronized,
                    tables: store.table_digests().await?,
                    removals_forwarded_after_ms: self.removals_forwarded_after_ms(from),
                }
            }
            SyncRequest::GetGroupDigests { table, first_group } => {
                SyncResponse::Digests(store.list_window_group_digests(table, first_group).await?)
            }
            SyncRequest::GetWindowDigests { table, group } => {
                SyncResponse::Digests(store.list_expiry_window_digests(table, group).await?)
            }
            SyncRequest::GetRecordPage(scan) => {
                SyncResponse::Records(store.scan_replicated_records(scan).await?)
            }
        })
    }
}

/// Pushes records to one peer, which passes them to no other. Returns whether it has stored them.
pub(in crate::ingress::relay) async fn push_records(
    cluster: &Cluster,
    peer: &str,
    records: Arc<[ReplicatedRecord]>,
) -> bool {
    let request = PeerRequest::Replication(SyncRequest::PushRecords {
        records,
        forward_except: None,
    });
    let response = request_peer(cluster, peer, &request).await;
    matches!(response, Some(SyncResponse::Done))
}

#[cfg(test)]
mod golden {
    use tidings_test_support::golden::GoldenSamples;

    use super::*;

    #[test]
    fn wire_format_is_unchanged() {
        GoldenSamples::load("cluster", "sync-response").assert_round_trip::<SyncResponse>();
    }
}
