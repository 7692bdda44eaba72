//! Cluster-wide queries.
//!
//! Each runs concurrently on this node and on all live peers. Results list the peers that did not
//! respond. Those about sockets and rooms also list the dead nodes if `confirmation` needs them.

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use serde::de::DeserializeOwned;
use serde_json::value::RawValue;

use super::{
    LocalNodeHandle,
    confirmation::find_unreachable_nodes,
    rpc::{
        PeerRequest, REQUEST_TIMEOUT, add_room_counts, request_all_peers, request_peer,
        request_peers,
    },
};
use crate::{
    hub::{LocalNode, audience::Audience},
    limits::PeerSubscriptions,
    peers::Peers,
    shard::target::{Recipient, SocketInfo, SocketSelector, UserPage, UserPageQuery},
};

/// The merged result of a cluster-wide query.
#[derive(Clone, Debug, Default)]
pub struct ClusterQueryResult<T> {
    /// The result from this node and the peers that responded.
    pub merged_value: T,
    /// Names of the peers that did not respond.
    pub unresponsive_peers: Vec<Arc<str>>,
}

/// Runs queries on all nodes. Cheap to clone.
#[derive(Clone)]
pub struct ClusterQueries {
    pub(super) peers: Arc<Peers>,
    /// The local node, for callers that are built before it.
    pub local_node: LocalNodeHandle,
}

impl ClusterQueries {
    pub(super) fn new(peers: Arc<Peers>, local_node: LocalNodeHandle) -> Self {
        Self { peers, local_node }
    }

    /// Returns the sockets that match `target`, sorted by id.
    pub async fn list_sockets(
        &self,
        local: &LocalNode,
        target: SocketSelector,
    ) -> ClusterQueryResult<Vec<SocketInfo>> {
        let request = PeerRequest::ListSockets(target.clone());
        let (mut merged_value, (theirs, unresponsive_peers)) = tokio::join!(
            local.hub.list_sockets(target),
            request_and_confirm::<Vec<SocketInfo>>(local, &request)
        );
        merged_value.extend(theirs.into_iter().flatten());
        merged_value.sort_by(|a, b| (&a.id, &a.namespace).cmp(&(&b.id, &b.namespace)));
        ClusterQueryResult {
            merged_value,
            unresponsive_peers,
        }
    }

    /// Returns the number of matching sockets, and a sorted page with at least the first `limit`
    /// ids after `after`, or all of them if there are fewer.
    pub async fn list_sockets_page(
        &self,
        local: &LocalNode,
        target: SocketSelector,
        after: Option<String>,
        limit: usize,
    ) -> ClusterQueryResult<(usize, Vec<SocketInfo>)> {
        let request = PeerRequest::ListSocketsPage {
            target: target.clone(),
            after: after.clone(),
            limit,
        };
        let here = local.hub.list_sockets_page(target, after, limit);
        let ((mut count, mut sockets), (theirs, unresponsive_peers)) = tokio::join!(
            here,
            request_and_confirm::<(usize, Vec<SocketInfo>)>(local, &request)
        );
        for (more, page) in theirs {
            count += more;
            sockets.extend(page);
        }
        sockets.sort_by(|a, b| a.id.cmp(&b.id));
        ClusterQueryResult {
            merged_value: (count, sockets),
            unresponsive_peers,
        }
    }

    /// Returns the users of the matching sockets, and the sockets of one page of them.
    pub async fn list_users_page(
        &self,
        local: &LocalNode,
        query: &UserPageQuery,
    ) -> ClusterQueryResult<UserPage> {
        let request = PeerRequest::ListUsersPage(query.clone());
        let (own, (theirs, unresponsive_peers)) = tokio::join!(
            local.hub.list_users_page(query),
            request_and_confirm(local, &request)
        );
        ClusterQueryResult {
            merged_value: query.merge(theirs.into_iter().chain([own])),
            unresponsive_peers,
        }
    }

    /// Returns the member count of each room in a namespace.
    pub async fn room_member_counts(
        &self,
        local: &LocalNode,
        namespace: &str,
    ) -> ClusterQueryResult<BTreeMap<Arc<str>, usize>> {
        let request = PeerRequest::ListRooms {
            namespace: namespace.to_owned(),
        };
        let (mut merged_value, (theirs, unresponsive_peers)) = tokio::join!(
            local.hub.room_member_counts(namespace),
            request_and_confirm(local, &request)
        );
        for rooms in theirs {
            add_room_counts(&mut merged_value, rooms);
        }
        ClusterQueryResult {
            merged_value,
            unresponsive_peers,
        }
    }

    /// Asks all peers for the rooms that a user has subscribed to, and at least for the distinct
    /// `rooms`.
    pub async fn match_subscriptions(
        &self,
        user: Arc<str>,
        rooms: Vec<Arc<str>>,
        timeout: Duration,
    ) -> PeerSubscriptions {
        let Some(cluster) = self.peers.cluster() else {
            return PeerSubscriptions::default();
        };
        let (peers, request) = (
            cluster.live_peer_names(),
            PeerRequest::MatchSubscriptions { user, rooms },
        );
        let (responses, unresponsive) = request_peers(cluster, &peers, &request, timeout).await;
        PeerSubscriptions::merge(responses, unresponsive.is_empty())
    }

    /// Sends an event to the handlers of all other nodes, and returns their replies.
    pub async fn send_event_to_peer_handlers(
        &self,
        event: &str,
        args: Vec<Box<RawValue>>,
    ) -> ClusterQueryResult<Vec<Box<RawValue>>> {
        let request = PeerRequest::ServerEvent {
            event: event.to_owned(),
            args,
        };
        // A handler does not send to itself.
        let here = std::future::ready(None::<Box<RawValue>>);
        let (_, (theirs, unresponsive_peers)) = self.query_cluster(here, &request).await;
        ClusterQueryResult {
            merged_value: theirs.into_iter().flatten().collect(),
            unresponsive_peers,
        }
    }

    /// Sends an event to the handler of one peer, and returns its reply.
    pub async fn send_event_to_peer_handler<T: DeserializeOwned>(
        &self,
        peer: &str,
        event: &str,
        args: Vec<Box<RawValue>>,
    ) -> Option<T> {
        let event = event.to_owned();
        request_peer(
            self.peers.cluster()?,
            peer,
            &PeerRequest::ServerEvent { event, args },
        )
        .await
    }

    /// Runs `here` and sends `request` to all peers concurrently. Returns the local result, the
    /// peers' results and the unresponsive peers.
    pub(super) async fn query_cluster<T: DeserializeOwned>(
        &self,
        here: impl Future<Output = T>,
        request: &PeerRequest,
    ) -> (T, (Vec<T>, Vec<Arc<str>>)) {
        let there = async {
            match self.peers.cluster() {
                Some(cluster) => request_all_peers(cluster, request).await,
                None => (Vec::new(), Vec::new()),
            }
        };
        tokio::join!(here, there)
    }
}

/// Sends a request to all live peers. Returns their responses, and the unreachable nodes.
async fn request_and_confirm<T: DeserializeOwned>(
    local: &LocalNode,
    request: &PeerRequest,
) -> (Vec<T>, Vec<Arc<str>>) {
    let Some(cluster) = local.peers.cluster() else {
        return (Vec::new(), Vec::new());
    };
    let asked = cluster.live_peer_names();
    let (responses, unresponsive) = request_peers(cluster, &asked, request, REQUEST_TIMEOUT).await;
    (
        responses,
        find_unreachable_nodes(local, asked, unresponsive).await,
    )
}

/// Returns the audience on all nodes of each of `recipients`, which must be sorted. If a node does
/// not respond, they may all be everybody.
pub(crate) async fn find_audiences(
    local: &LocalNode,
    recipients: Arc<[Recipient]>,
) -> Vec<Audience> {
    // Clients' numbers sort last, and mean nothing to other nodes.
    let named = &recipients[..recipients.partition_point(|it| !matches!(it, Recipient::Client(_)))];
    let there = async {
        match local.peers.cluster().filter(|_| !named.is_empty()) {
            Some(cluster) => {
                request_all_peers::<Vec<Audience>>(
                    cluster,
                    &PeerRequest::FindAudiences(named.into()),
                )
                .await
            }
            None => Default::default(),
        }
    };
    let (mut audiences, (theirs, unresponsive)) =
        tokio::join!(local.hub.find_audiences(local, recipients.clone()), there);
    if !unresponsive.is_empty() {
        audiences[..named.len()].fill(None);
    }
    for of_peer in theirs {
        for (all, more) in audiences.iter_mut().zip(of_peer) {
            *all = all.take().zip(more).map(|(all, more)| [all, more].concat());
        }
    }
    audiences
}
