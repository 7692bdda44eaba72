//! Requests between nodes, and their dispatch.
//!
//! They use JSON, so that adjacent versions interoperate.

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use bytes::Bytes;
use serde::{Deserialize, Serialize, de::DeserializeOwned};
use serde_json::value::RawValue;
use tidings_cluster::{Cluster, Peer, extension::Priority};
use tidings_common::tail;

use super::{
    ClusterRelay,
    actions::PeerAction,
    latest_values::{
        fetch::find_newer_values,
        handover::adopt_values,
        invalidate::{EventInvalidation, Invalidation, apply_invalidation},
        page::PeerLatestValue,
    },
    node_summary::{NodeSummary, apply_summary, build_summary},
    presence::LogPosition,
    rebalance::RebalanceRequest,
    replication::SyncRequest,
};
use crate::{
    hub::LocalNode,
    ingress::pubsub::SubscriptionKind,
    peers::{NamespacedRoom, server_directory::ServerList},
    room_index::PresenceChangePage,
    shard::target::{Recipient, SocketSelector, UserPageQuery},
};

/// Timeout for all requests except transfers and acknowledgement collection.
pub(super) const REQUEST_TIMEOUT: Duration = Duration::from_secs(3);

/// Size up to which a transfer is encoded and decoded on the control thread.
const MAX_INLINE_BYTES: usize = 256 << 10;

/// A request about a peer's own clients and sessions. Never forwarded.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(super) enum PeerRequest {
    /// Lists the matching sockets.
    #[serde(rename = "Sockets")]
    ListSockets(SocketSelector),
    /// Counts the matching sockets and returns one page of them.
    #[serde(rename = "Page")]
    ListSocketsPage {
        target: SocketSelector,
        after: Option<String>,
        limit: usize,
    },
    /// Names the users of the matching sockets, and returns the sockets of one page of them.
    ListUsersPage(UserPageQuery),
    /// Lists the rooms of a namespace with their member counts.
    #[serde(rename = "Rooms")]
    ListRooms { namespace: String },
    /// Returns the rooms that a user has subscribed to. If there are too many, names only `rooms`.
    MatchSubscriptions {
        user: Arc<str>,
        rooms: Vec<Arc<str>>,
    },
    /// Returns the outcome of a forwarded action.
    ConfirmAction(PeerAction),
    /// Returns the connections behind each recipient.
    FindAudiences(Arc<[Recipient]>),
    /// Returns the session with this id, if it is valid.
    #[serde(rename = "Session")]
    GetSession { id: String },
    /// Returns the options that a linked server has set for this Engine.IO session, or `null`.
    GetTransportOptions { sid: String },
    /// A replication request.
    #[serde(rename = "Sync")]
    Replication(SyncRequest),
    /// Returns the latest values of conflated rooms, given as namespace and name.
    #[serde(rename = "Latest")]
    GetLatestValues {
        rooms: Vec<NamespacedRoom>,
        /// For each room, the version up to which values are of no use to the requester.
        #[serde(default, skip_serializing_if = "Vec::is_empty")]
        known_versions: Vec<u64>,
    },
    /// Drops outdated values of conflated rooms.
    InvalidateLatestValues(Vec<Invalidation>),
    /// Drops outdated values of rooms that have one per event name.
    InvalidateEventValues(Vec<EventInvalidation>),
    /// Stores the values of a draining node.
    AdoptLatestValues(Vec<PeerLatestValue>),
    /// Carries the requester's summary, and returns the peer's.
    ExchangeSummaries(NodeSummary),
    /// Starts reporting to the Admin UI, and returns the current sockets.
    #[serde(rename = "Watch")]
    WatchSockets,
    /// Tells connected Admin UIs to reload their state.
    #[serde(rename = "LookAgain")]
    RefreshAdminView,
    /// Starts or extends a watch of `tidings tail`, and returns its lines.
    PollTail { watch: String, filter: tail::Filter },
    /// An event for the peer's handler.
    ServerEvent {
        event: String,
        args: Vec<Box<RawValue>>,
    },
    /// A page of presence changes. The response is the acknowledged sequence number.
    #[serde(rename = "Presence")]
    PresenceChanges {
        node: String,
        boot: u64,
        page: PresenceChangePage,
    },
    /// Returns the end of the peer's log of presence changes.
    GetPresencePosition,
    /// Returns the acknowledgements of a forwarded emit.
    #[serde(rename = "Collect")]
    CollectAcks {
        from: String,
        #[serde(rename = "call")]
        collection_id: u64,
        #[serde(rename = "patience_ms")]
        timeout_ms: u64,
        /// Whether the response may have only the acknowledgements so far.
        #[serde(default, skip_serializing_if = "std::ops::Not::not")]
        allows_partial: bool,
    },
    /// Carries the requester's linked servers, and returns the peer's.
    ExchangeServerLists(ServerList),
    /// Returns the peer's clock.
    PrepareHistoryDeletion,
    /// A request of a rebalance.
    Rebalance(RebalanceRequest),
    /// Returns the number of pub/sub subscribers of each channel.
    CountSubscribers {
        is_sharded: bool,
        channels: Vec<Vec<u8>>,
    },
    /// Returns the pub/sub channels or patterns that have subscribers and match `pattern`.
    ListSubscribedNames {
        kind: SubscriptionKind,
        pattern: Vec<u8>,
    },
}

impl ClusterRelay {
    /// Decodes and serves a peer's request.
    pub(super) async fn handle_rpc(&self, from: &Peer, request: Bytes) -> Bytes {
        match (serde_json::from_slice(&request), self.local_node.upgrade()) {
            // Replication needs only the store, which is ready before the rest of the node.
            (Ok(PeerRequest::Replication(request)), _) => {
                self.replica
                    .respond_to_sync_request(&from.name, request)
                    .await
            }
            (Ok(PeerRequest::ExchangeServerLists(list)), _) => {
                encode_json(&self.exchange_server_lists(from, list))
            }
            (Ok(PeerRequest::PrepareHistoryDeletion), _) => encode_json(&self.peers.clock.now_ns()),
            (Ok(PeerRequest::Rebalance(request)), _) => {
                self.rebalancer.handle_request(request).await
            }
            (
                Ok(PeerRequest::CountSubscribers {
                    is_sharded,
                    channels,
                }),
                _,
            ) => encode_json(&self.pubsub.count_subscribers(is_sharded, &channels)),
            (Ok(PeerRequest::ListSubscribedNames { kind, pattern }), _) => {
                encode_json(&self.pubsub.list_names(kind, &pattern))
            }
            (Ok(request), Some(local)) => self.dispatch_rpc(local, from, request).await,
            // An empty response makes the peer count this node as unresponsive.
            _ => Bytes::new(),
        }
    }

    async fn dispatch_rpc(
        &self,
        local: Arc<LocalNode>,
        from: &Peer,
        request: PeerRequest,
    ) -> Bytes {
        let hub = &local.hub;
        match request {
            PeerRequest::Replication(_)
            | PeerRequest::ExchangeServerLists(_)
            | PeerRequest::PrepareHistoryDeletion
            | PeerRequest::Rebalance(_)
            | PeerRequest::ListSubscribedNames { .. }
            | PeerRequest::CountSubscribers { .. } => Bytes::new(),

            PeerRequest::ListSockets(target) => encode_json(&hub.list_sockets(target).await),
            PeerRequest::ListSocketsPage {
                target,
                after,
                limit,
            } => encode_json(&hub.list_sockets_page(target, after, limit).await),
            PeerRequest::ListUsersPage(query) => encode_json(&hub.list_users_page(&query).await),
            PeerRequest::ListRooms { namespace } => {
                encode_json(&hub.room_member_counts(&namespace).await)
            }
            PeerRequest::MatchSubscriptions { user, rooms } => {
                encode_json(&local.limits.match_subscriptions(&user, rooms))
            }
            PeerRequest::ConfirmAction(action) => {
                encode_json(&self.action_inbox.confirm(&local, &from.name, action).await)
            }
            PeerRequest::FindAudiences(recipients) => {
                encode_json(&hub.find_audiences(&local, recipients).await)
            }
            PeerRequest::GetSession { id } => self.session_lookup.respond_with_session(&id).await,
            PeerRequest::GetTransportOptions { sid } => {
                encode_json(&local.overridden_transport_options(&sid).await)
            }
            PeerRequest::GetLatestValues {
                rooms,
                known_versions,
            } => {
                let (values, bytes) = find_newer_values(&local, &rooms, known_versions);
                offload_if_large(bytes, move || encode_json(&values))
                    .await
                    .unwrap_or_default()
            }
            PeerRequest::InvalidateLatestValues(invalidations) => {
                for invalidation in invalidations {
                    apply_invalidation(&local, invalidation, None);
                }
                encode_json(&())
            }
            PeerRequest::InvalidateEventValues(invalidations) => {
                for (invalidation, name) in invalidations {
                    apply_invalidation(&local, invalidation, Some(&name));
                }
                encode_json(&())
            }
            PeerRequest::AdoptLatestValues(values) => encode_json(&adopt_values(&local, values)),
            PeerRequest::ExchangeSummaries(summary) => {
                apply_summary(&local, &from.name, summary);
                encode_json(&build_summary(&local, &from.name))
            }
            PeerRequest::WatchSockets => match self.watch_local_sockets().await {
                Some(sockets) => encode_json(&sockets),
                None => Bytes::new(),
            },
            PeerRequest::PollTail { watch, filter } => {
                encode_json(&tail::poll(&watch, &filter, local.node_name()))
            }
            PeerRequest::RefreshAdminView => {
                self.refresh_local_admin_view().await;
                encode_json(&())
            }
            PeerRequest::ServerEvent { event, args } => {
                encode_json(&local.client_handler.on_event_from_peer(&event, &args))
            }
            PeerRequest::PresenceChanges { node, boot, page } => encode_json(
                &local
                    .room_index
                    .presence
                    .apply_peer_changes(&node, boot, page),
            ),
            PeerRequest::GetPresencePosition => encode_json(&LogPosition::of(&local)),
            PeerRequest::CollectAcks {
                from,
                collection_id,
                timeout_ms,
                allows_partial,
            } => {
                let timeout = Duration::from_millis(timeout_ms);
                encode_json(
                    &self
                        .ack_collector
                        .wait_for_acks((from.into(), collection_id), timeout, allows_partial)
                        .await,
                )
            }
        }
    }
}

/// Sends a request to one peer. Returns `None` if it gives no valid response.
pub(super) async fn request_peer<T: DeserializeOwned>(
    cluster: &Cluster,
    peer: &str,
    request: &PeerRequest,
) -> Option<T> {
    let response = cluster.request_peer(peer, encode_json(request), REQUEST_TIMEOUT);
    serde_json::from_slice(&response.await.ok()?).ok()
}

/// Like `request_peer`, for a request or response that may take long on a slow link.
pub(super) async fn request_transfer<T: DeserializeOwned + Send + 'static>(
    cluster: &Cluster,
    peer: &str,
    request: &PeerRequest,
    priority: Priority,
) -> Option<T> {
    let response = cluster.request_transfer(peer, encode_json(request), priority);
    let response = response.await.ok()?;
    offload_if_large(response.len(), move || {
        serde_json::from_slice(&response).ok()
    })
    .await?
}

/// Converts a large message on another thread, so that this one keeps sending heartbeats.
async fn offload_if_large<T: Send + 'static>(
    bytes: usize,
    convert: impl FnOnce() -> T + Send + 'static,
) -> Option<T> {
    match bytes > MAX_INLINE_BYTES {
        true => tokio::task::spawn_blocking(convert).await.ok(),
        false => Some(convert()),
    }
}

/// Sends a request to all live peers. Returns the decoded responses and the names of the peers that
/// gave none.
pub(super) async fn request_all_peers<T: DeserializeOwned>(
    cluster: &Cluster,
    request: &PeerRequest,
) -> (Vec<T>, Vec<Arc<str>>) {
    request_peers(
        cluster,
        &cluster.live_peer_names(),
        request,
        REQUEST_TIMEOUT,
    )
    .await
}

/// Sends a request to `peers`. Returns the decoded responses and the names of the peers that gave
/// none.
pub(super) async fn request_peers<T: DeserializeOwned>(
    cluster: &Cluster,
    peers: &[Arc<str>],
    request: &PeerRequest,
    timeout: Duration,
) -> (Vec<T>, Vec<Arc<str>>) {
    let responses = cluster
        .request_peers(peers, encode_json(request), timeout)
        .await;
    let mut unresponsive: Vec<Arc<str>> = responses
        .failed_peers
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
pub(super) fn encode_json(value: &impl Serialize) -> Bytes {
    // Cannot fail: JSON can represent all keys and values of these types.
    serde_json::to_vec(value)
        .map(Bytes::from)
        .unwrap_or_default()
}

/// Adds the member counts in `more` to `into`.
pub(super) fn add_room_counts(
    into: &mut BTreeMap<Arc<str>, usize>,
    more: BTreeMap<Arc<str>, usize>,
) {
    for (room, members) in more {
        *into.entry(room).or_default() += members;
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::{Strategy, proptest};
    use tidings_test_support::{assert_memory_bound, json_text_strategy};

    use super::*;

    #[tokio::test]
    async fn only_large_message_is_converted_on_another_thread() {
        let thread_id = || std::thread::current().id();
        let at_limit = offload_if_large(MAX_INLINE_BYTES, thread_id).await;
        assert_eq!(at_limit, Some(thread_id()));
        let above_limit = offload_if_large(MAX_INLINE_BYTES + 1, thread_id).await;
        assert_ne!(above_limit.unwrap(), thread_id());
    }

    proptest! {
        #[test]
        fn decode_memory_is_bounded(
            fields in json_text_strategy(&["target", "command", "action", "rooms", "limit", "namespace", "id", "page", "args", "event", "Push", "records", "Records", "windows"]),
            kind in "(Sockets|Page|Rooms|ConfirmAction|Session|Latest|ServerEvent|Presence|Sync)"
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
    use tidings_test_support::golden::GoldenSamples;

    use super::*;
    use crate::shard::target::SocketAction;

    #[test]
    fn wire_format_is_unchanged() {
        GoldenSamples::load("cluster", "request")
            .assert_round_trip::<PeerRequest>()
            .assert_covers_fields_and_variants::<SocketAction>()
            .assert_covers_fields_and_variants::<SocketSelector>()
            .assert_covers_fields_and_variants::<SyncRequest>();
    }
}
