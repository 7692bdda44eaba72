//! What nodes ask each other, and how it is answered. JSON, so that nodes of neighbouring versions
//! understand each other; none of it is on the way of an emit.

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

/// How long a peer may take to answer what is not about clients' acknowledgements.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(3);

/// A question to a peer about its own clients and sessions, never passed on.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(super) enum PeerRequest {
    /// The sockets of a target.
    Sockets(Target),
    /// How many sockets a target has, and the first of them.
    Page {
        target: Target,
        after: Option<String>,
        limit: usize,
    },
    /// The rooms of a namespace and their sizes.
    Rooms { namespace: String },
    /// Do something with the sockets of a target.
    Act { target: Target, act: SocketAction },
    /// The session of this id, if it is a good one.
    Session { id: String },
    /// A request of replication.
    Sync(SyncRequest),
    /// A session was made, or given another end. From or to a release that does not replicate.
    #[serde(rename = "Made")]
    SessionCreated(Session),
    /// Sessions have ended. From or to a release that does not replicate.
    Revoked(Vec<Revocation>),
    /// The last values of conflated rooms, by namespace and name.
    Latest { rooms: Vec<(String, String)> },
    /// Somebody looks by the admin UI: what is there to see?
    Watch,
    /// What is shown to those who look is not all right any more.
    #[serde(rename = "LookAgain")]
    RefreshAdminView,
    /// An event for this node's handler.
    ServerEvent {
        event: String,
        args: Vec<Box<RawValue>>,
    },
    /// Which users came and went in rooms with presence. The answer is the number up to which they are known.
    Presence {
        node: String,
        boot: u64,
        page: PresencePage,
    },
    /// The acknowledgements of an emit that was forwarded.
    Collect {
        from: String,
        call: u64,
        #[serde(rename = "patience_ms")]
        timeout_ms: u64,
    },
}

impl Relay {
    /// Answers a peer.
    pub(super) async fn handle_rpc(&self, from: &Peer, request: Bytes) -> Bytes {
        match (serde_json::from_slice(&request), self.local()) {
            // The store is there before the rest of the node.
            (Ok(PeerRequest::Sync(request)), _) => self.respond(&from.name, request).await,
            (Ok(request), Some(local)) => self.dispatch_rpc(local, request).await,
            // Nothing is no answer; the peer counts this node as silent.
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

/// Asks all live peers; returns the answers that could be read and the names of the silent.
pub(super) async fn request_all<T: DeserializeOwned>(
    cluster: &Cluster,
    request: &PeerRequest,
) -> (Vec<T>, Vec<Arc<str>>) {
    request_peers(cluster, &cluster.peers(), request, REQUEST_TIMEOUT).await
}

/// Asks some peers; returns the answers that could be read and the names of the silent.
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

/// As it travels.
pub(super) fn encode(value: &impl Serialize) -> Bytes {
    // None of these types has keys or values that JSON cannot take.
    serde_json::to_vec(value)
        .map(Bytes::from)
        .unwrap_or_default()
}

/// The rooms of several nodes, each with the sum of its members.
pub(super) fn add_rooms(into: &mut BTreeMap<Arc<str>, usize>, more: BTreeMap<Arc<str>, usize>) {
    for (room, members) in more {
        *into.entry(room).or_default() += members;
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::{Strategy, proptest};
    use tidings_bounds::{assert_memory_bound, json};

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
    use tidings_bounds::golden::Samples;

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
