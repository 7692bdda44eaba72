//! An operator's questions and acts, for the whole cluster: this node's part and each peer's, at
//! once. What did not answer is named; a node known to be dead is not asked.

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

/// What was found, and who did not answer.
#[derive(Clone, Debug, Default)]
pub struct ClusterResult<T> {
    /// What this node and the peers have.
    pub value: T,
    /// Peers that did not answer, by name.
    pub unresponsive: Vec<Arc<str>>,
}

impl Relay {
    /// The sockets of a target, by id.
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

    /// How many sockets a target has, and at least the first `limit` of them, by id, after `after`;
    /// all that there are, if fewer.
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

    /// The rooms of a namespace and how many sockets are in each, by name.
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

    /// Does something with the sockets of a target; returns how many there were. Where rooms were
    /// joined, what is emitted anywhere afterwards reaches the new members.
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

    /// Sends an event to the handlers of all other nodes; returns what they answered.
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

    /// This node's answer and the peers'.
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
