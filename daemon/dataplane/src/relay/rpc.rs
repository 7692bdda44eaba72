//! Requests between nodes, and their dispatch.
//!
//! They use JSON, so that adjacent versions interoperate. None of this is on the emit path.

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use bytes::Bytes;
use serde::{Deserialize, Serialize, de::DeserializeOwned};
use serde_json::value::RawValue;
use tidings_cluster::{Cluster, Peer};
use tidings_storage::{Revocation, Session};

use super::{Relay, replication::SyncRequest};
use crate::{
    hub::LocalNode,
    room_index::PresencePage,
    shard::target::{SocketAction, Target},
};

/// Timeout for all requests except acknowledgement collection.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(3);

/// A request about a peer's own clients and sessions. Never forwarded.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(super) enum PeerRequest {
    /// Lists the matching sockets.
    Sockets(Target),
    /// Counts the matching sockets and returns one page of them.
    Page {
        target: Target,
        after: Option<String>,
        limit: usize,
    },
    /// Lists the rooms of a namespace with their member counts.
    Rooms { namespace: String },
    /// Applies an action to the matching sockets.
    Act { target: Target, act: SocketAction },
    /// Returns the session with this id, if it is valid.
    Session { id: String },
    /// A replication request.
    Sync(SyncRequest),
    /// A session was created or its expiry changed. Only for releases that do not replicate.
    #[serde(rename = "Made")]
    SessionCreated(Session),
    /// Sessions were revoked. Only for releases that do not replicate.
    Revoked(Vec<Revocation>),
    /// Returns the latest values of conflated rooms, given as namespace and name.
    Latest { rooms: Vec<(String, String)> },
    /// Starts reporting to the Admin UI, and returns the current sockets.
    Watch,
    /// Tells connected Admin UIs to reload their state.
    #[serde(rename = "LookAgain")]
    RefreshAdminView,
    /// An event for the peer's handler.
    ServerEvent {
        event: String,
        args: Vec<Box<RawValue>>,
    },
    /// A page of presence changes. The response is the acknowledged sequence number.
    Presence {
        node: String,
        boot: u64,
        page: PresencePage,
    },
    /// Returns the acknowledgements of a forwarded emit.
    Collect {
        from: String,
        call: u64,
        #[serde(rename = "patience_ms")]
        timeout_ms: u64,
    },
}

impl Relay {
    /// Decodes and serves a peer's request.
    pub(super) async fn handle_rpc(&self, from: &Peer, request: Bytes) -> Bytes {
        match (serde_json::from_slice(&request), self.local()) {
            // Replication needs only the store, which is ready before the rest of the node.
            (Ok(PeerRequest::Sync(request)), _) => self.respond(&from.name, request).await,
            (Ok(request), Some(local)) => self.dispatch_rpc(local, request).await,
            // An empty response makes the peer count this node as unresponsive.
            _ => Bytes::new(),
        }
    }

    async fn dispatch_rpc(&self, local: Arc<LocalNode>, request: PeerRequest) -> Bytes {
        let hub = &local.hub;
        match request {
            PeerRequest::Sync(_) => Bytes::new(),
            PeerRequest::Sockets(target) => encode(&hub.sockets(target).await),
            PeerRequest::Page {
                target,
                after,
                limit,
            } => encode(&hub.sockets_page(target, after, limit).await),
            PeerRequest::Rooms { namespace } => encode(&hub.rooms(&namespace).await),
            PeerRequest::Act { target, act } => {
                let count = hub.socket_action(target, act).await;
                self.peers.wait_for_all_interest_acks().await;
                encode(&count)
            }
            PeerRequest::Session { id } => self.respond_with_session(&id).await,
            PeerRequest::SessionCreated(session) => encode(&self.receive_session(session).await),
            PeerRequest::Revoked(revocations) => {
                match self.apply_legacy_revocations(&local, revocations).await {
                    Some(count) => encode(&count),
                    None => Bytes::new(),
                }
            }
            PeerRequest::Latest { rooms } => {
                encode(&super::latest_values::local_values(&local, rooms))
            }
            PeerRequest::Watch => match self.watch_local().await {
                Some(sockets) => encode(&sockets),
                None => Bytes::new(),
            },
            PeerRequest::RefreshAdminView => {
                self.refresh_local_admin_view().await;
                encode(&())
            }
            PeerRequest::ServerEvent { event, args } => {
                encode(&local.handler.server_event(&event, &args))
            }
            PeerRequest::Presence { node, boot, page } => {
                encode(&local.room_index.presence.apply_page(&node, boot, page))
            }
            PeerRequest::Collect {
                from,
                call,
                timeout_ms,
            } => {
                let timeout = Duration::from_millis(timeout_ms);
                encode(
                    &self
                        .ack_collections
                        .collected_acks(&from, call, timeout)
                        .await,
                )
            }
        }
    }
}

/// Sends a request to all live peers. Returns the decoded responses and the names of the peers that
/// gave none.
pub(super) async fn request_all<T: DeserializeOwned>(
    cluster: &Cluster,
    request: &PeerRequest,
) -> (Vec<T>, Vec<Arc<str>>) {
    request_peers(cluster, &cluster.peers(), request, REQUEST_TIMEOUT).await
}

/// Sends a request to `peers`. Returns the decoded responses and the names of the peers that gave
/// none.
pub(super) async fn request_peers<T: DeserializeOwned>(
    cluster: &Cluster,
    peers: &[Arc<str>],
    request: &PeerRequest,
    timeout: Duration,
) -> (Vec<T>, Vec<Arc<str>>) {
    let responses = cluster.request_all(peers, encode(request), timeout).await;
    let mut unresponsive: Vec<Arc<str>> = responses
        .missing
        .into_iter()
        .map(|(name, _)| name)
        .collect();
    let mut read = Vec::new();
    for (name, response) in responses.responses {
        match serde_json::from_slice(&response) {
            Ok(response) => read.push(response),
            Err(_) => unresponsive.push(name),
        }
    }
    unresponsive.sort();
    (read, unresponsive)
}

/// Encodes a request or response as JSON.
pub(super) fn encode(value: &impl Serialize) -> Bytes {
    // Cannot fail: JSON can represent all keys and values of these types.
    serde_json::to_vec(value)
        .map(Bytes::from)
        .unwrap_or_default()
}

/// Adds the member counts in `more` to `into`.
pub(super) fn add_rooms(into: &mut BTreeMap<Arc<str>, usize>, more: BTreeMap<Arc<str>, usize>) {
    for (room, members) in more {
        *into.entry(room).or_default() += members;
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::{Strategy, proptest};
    use tidings_test_support::{assert_memory_bound, json};

    use super::*;

    proptest! {
        #[test]
        fn decode_memory_is_bounded(
            fields in json(&["target", "act", "rooms", "limit", "namespace", "id", "page", "args", "event", "Push", "records", "Records", "windows"]),
            kind in "(Sockets|Page|Rooms|Act|Session|Made|Revoked|Latest|ServerEvent|Presence|Sync)"
                .prop_map(|kind| format!("{{\"{kind}\":")),
        ) {
            let request = kind + &fields + "}";
            assert_memory_bound(60, request.as_bytes(), || {
                serde_json::from_str::<PeerRequest>(&request).is_ok()
            });
        }
    }
}

#[cfg(test)]
mod golden {
    use tidings_test_support::golden::Samples;

    use super::*;

    #[test]
    fn wire_format_is_unchanged() {
        Samples::load("cluster", "request")
            .assert_round_trip::<PeerRequest>()
            .assert_covers::<SocketAction>()
            .assert_covers::<Target>()
            .assert_covers::<SyncRequest>();
    }
}
