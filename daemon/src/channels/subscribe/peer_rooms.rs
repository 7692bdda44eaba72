//! Asks other nodes about a user's rooms, before their counts cause a `subscription_limit`.
//!
//! They may count the very rooms that are requested, as for the half-open socket of a phone that
//! has changed networks. A socket has one query at a time, and no response is retained.

use std::sync::Arc;

use tidings_common::clock::now_ms;
use tidings_dataplane::{
    handler::{Effect, SocketContext},
    ingress::relay::ClusterQueries,
    limits::PeerSubscriptions,
};
use tokio::sync::Semaphore;

use super::{SubscribeRequest, Suspended};
use crate::channels::{ChannelHandler, access::socket_user_id};

/// Maximum number of a node's concurrent queries, which each occupy a job of the control plane.
/// Further requests are decided by the peers' counts alone.
const MAX_CONCURRENT_QUERIES: usize = 256;
/// Maximum number of a socket's present rooms in a query. The others may count twice.
const MAX_PRESENT_ROOMS: usize = 1_000;

/// Sends the queries of all sockets.
pub(in crate::channels) struct PeerRoomFinder {
    queries: ClusterQueries,
    permits: Semaphore,
}

impl PeerRoomFinder {
    pub(in crate::channels) fn new(queries: ClusterQueries) -> Self {
        Self {
            queries,
            permits: Semaphore::new(MAX_CONCURRENT_QUERIES),
        }
    }

    async fn find(&self, user: Arc<str>, rooms: Vec<Arc<str>>) -> PeerSubscriptions {
        match self.permits.try_acquire() {
            Ok(_permit) => self.queries.match_subscriptions(user, rooms).await,
            Err(_) => PeerSubscriptions::default(),
        }
    }
}

impl ChannelHandler {
    /// Returns whether a request must wait for a query.
    pub(super) fn needs_peer_rooms(
        &self,
        context: &mut SocketContext<'_>,
        request: &SubscribeRequest,
    ) -> bool {
        let (user, rooms) = (
            socket_user_id(context),
            request.accepted.iter().flat_map(|it| &it.rooms),
        );
        let lookup = self.subscriber(context).peer_lookup.as_ref();
        lookup.is_none_or(|it| it.response.is_none())
            && self.limits.is_limited_by_peers(&user, rooms, now_ms())
    }

    /// Suspends a request until the socket's next query has its response.
    pub(super) fn wait_for_peer_rooms(
        &self,
        context: &mut SocketContext<'_>,
        request: SubscribeRequest,
    ) {
        let subscriber = self.subscriber(context);
        let is_idle = subscriber.peer_lookup.is_none();
        let lookup = subscriber.peer_lookup.get_or_insert_default();
        lookup.rooms.extend(request.rooms());
        lookup.request_ids.push(subscriber.waiting.insert(request));
        if is_idle {
            self.query_peer_rooms(context);
        }
    }

    /// Discards the last response, and starts a query if requests are waiting for one.
    fn query_peer_rooms(&self, context: &mut SocketContext<'_>) {
        let subscriber = self.subscriber(context);
        let Some(lookup) = subscriber
            .peer_lookup
            .take()
            .filter(|it| !it.request_ids.is_empty())
        else {
            return;
        };
        subscriber.peer_lookup = Some(Box::default());
        let (ids, mut rooms) = (lookup.request_ids, lookup.rooms);
        rooms.extend(subscriber.quota.rooms().take(MAX_PRESENT_ROOMS).cloned());
        let (this, user) = (self.clone(), socket_user_id(context));
        context.push_effect(Effect::SpawnTask(Box::pin(async move {
            let response = this.peer_rooms.find(user, Vec::from_iter(rooms)).await;
            vec![Effect::RunCallback(Box::new(move |context| {
                this.on_peer_rooms(context, ids, response)
            }))]
        })));
    }

    fn on_peer_rooms(
        self,
        context: &mut SocketContext<'_>,
        ids: Vec<u32>,
        mut response: PeerSubscriptions,
    ) {
        let subscriber = self.subscriber(context);
        response.exclude(subscriber.quota.rooms());
        subscriber.peer_lookup.get_or_insert_default().response = Some(response);
        // Separate callbacks, so that each request sees the joins of the earlier ones.
        for id in ids {
            let handler = self.clone();
            let effects = Suspended { handler, id }.into_effects(Self::recheck_and_join);
            context.requested_effects.extend(effects);
        }
        context.push_effect(Effect::RunCallback(Box::new(move |context| {
            self.query_peer_rooms(context)
        })));
    }
}
