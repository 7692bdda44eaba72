//! Cluster-wide queries and operator actions.
//!
//! Each runs concurrently on this node and on all live peers. Results list the peers that did not
//! respond; nodes known to be dead are skipped.

use std::{collections::BTreeMap, sync::Arc};

use serde::de::DeserializeOwned;
use serde_json::value::RawValue;

use super::{
    Relay,
    rpc::{PeerRequest, add_rooms, request_all},
};
use crate::{
    hub::LocalNode,
    shard::target::{SocketAction, SocketInfo, Target},
};

/// The merged result of a cluster-wide query.
#[derive(Clone, Debug, Default)]
pub struct ClusterResult<T> {
    /// The result from this node and the peers that responded.
    pub value: T,
    /// Names of the peers that did not respond.
    pub unresponsive: Vec<Arc<str>>,
}

impl Relay {
    /// Returns the sockets that match `target`, sorted by id.
    pub async fn sockets(
        &self,
        local: &LocalNode,
        target: Target,
    ) -> ClusterResult<Vec<SocketInfo>> {
        let request = PeerRequest::Sockets(target.clone());
        let (mut value, (theirs, unresponsive)) = self
            .query_cluster(local.hub.sockets(target), &request)
            .await;
        value.extend(theirs.into_iter().flatten());
        value.sort_by(|a, b| (&a.id, &a.namespace).cmp(&(&b.id, &b.namespace)));
        ClusterResult {
            value,
            unresponsive,
        }
    }

    /// Returns the number of matching sockets, and a sorted page with at least the first `limit`
    /// ids after `after`, or all of them if there are fewer.
    pub async fn sockets_page(
        &self,
        local: &LocalNode,
        target: Target,
        after: Option<String>,
        limit: usize,
    ) -> ClusterResult<(usize, Vec<SocketInfo>)> {
        let request = PeerRequest::Page {
            target: target.clone(),
            after: after.clone(),
            limit,
        };
        let here = local.hub.sockets_page(target, after, limit);
        let ((mut count, mut sockets), (theirs, unresponsive)) =
            self.query_cluster(here, &request).await;
        for (more, page) in theirs {
            count += more;
            sockets.extend(page);
        }
        sockets.sort_by(|a, b| a.id.cmp(&b.id));
        ClusterResult {
            value: (count, sockets),
            unresponsive,
        }
    }

    /// Returns the member count of each room in a namespace.
    pub async fn rooms(
        &self,
        local: &LocalNode,
        namespace: &str,
    ) -> ClusterResult<BTreeMap<Arc<str>, usize>> {
        let request = PeerRequest::Rooms {
            namespace: namespace.to_owned(),
        };
        let (mut value, (theirs, unresponsive)) = self
            .query_cluster(local.hub.rooms(namespace), &request)
            .await;
        for rooms in theirs {
            add_rooms(&mut value, rooms);
        }
        ClusterResult {
            value,
            unresponsive,
        }
    }

    /// Applies an action to the matching sockets and returns their number. After a join, later
    /// emits on any node reach the new members.
    pub async fn socket_action(
        &self,
        local: &LocalNode,
        target: Target,
        act: SocketAction,
    ) -> ClusterResult<usize> {
        let request = PeerRequest::Act {
            target: target.clone(),
            act: act.clone(),
        };
        let here = async {
            let count = local.hub.socket_action(target, act).await;
            self.peers.wait_for_all_interest_acks().await;
            count
        };
        let (mut value, (theirs, unresponsive)) = self.query_cluster(here, &request).await;
        value += theirs.into_iter().sum::<usize>();
        ClusterResult {
            value,
            unresponsive,
        }
    }

    /// Sends an event to the handlers of all other nodes, and returns their replies.
    pub async fn server_event(
        &self,
        event: &str,
        args: Vec<Box<RawValue>>,
    ) -> ClusterResult<Vec<Box<RawValue>>> {
        let request = PeerRequest::ServerEvent {
            event: event.to_owned(),
            args,
        };
        // A handler does not send to itself.
        let here = std::future::ready(None::<Box<RawValue>>);
        let (_, (theirs, unresponsive)) = self.query_cluster(here, &request).await;
        ClusterResult {
            value: theirs.into_iter().flatten().collect(),
            unresponsive,
        }
    }

    /// Runs `here` and sends `request` to all peers concurrently. Returns the local result, the
    /// peers' results and the unresponsive peers.
    pub(super) async fn query_cluster<T: DeserializeOwned>(
        &self,
        here: impl Future<Output = T>,
        request: &PeerRequest,
    ) -> (T, (Vec<T>, Vec<Arc<str>>)) {
        let there = async {
            match self.cluster() {
                Some(cluster) => request_all(cluster, request).await,
                None => (Vec::new(), Vec::new()),
            }
        };
        tokio::join!(here, there)
    }
}
