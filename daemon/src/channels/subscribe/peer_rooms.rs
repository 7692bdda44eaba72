//! Asks other nodes for a user's rooms, where the counts that they send cannot decide on the limit.
//!
//! A peer's count arrives only after the user's first room on this node. It may also include the
//! requested rooms, as for the half-open socket of a phone that has changed networks. A socket has
//! one query at a time, and no response is retained.

use std::{collections::HashSet, sync::Arc, time::Duration};

use tidings_common::clock::now_ms;
use tidings_dataplane::{
    handler::{Effect, RoomReservation, SocketContext},
    ids::is_anonymous,
    ingress::relay::ClusterQueries,
    limits::PeerSubscriptions,
};
use tokio::sync::Semaphore;

use super::{SubscribeRequest, Suspended};
use crate::channels::{ChannelHandler, access::socket_user_id, subscriber::RoomQuota};

/// Maximum number of a node's concurrent queries, which each occupy a job of the control plane.
/// Further requests are decided by the peers' counts alone.
const MAX_CONCURRENT_QUERIES: usize = 256;
/// Maximum number of a socket's present rooms in a query. The others may count twice.
const MAX_PRESENT_ROOMS: usize = 1_000;
const QUERY_TIMEOUT: Duration = Duration::from_secs(3);
/// Ends the pause of a connection whose socket has left, or whose query was dropped.
const MAX_READ_PAUSE: Duration = QUERY_TIMEOUT.saturating_add(Duration::from_secs(1));
/// Shorter than `QUERY_TIMEOUT`, because clients often recover before their failed node counts as dead.
const RECOVERY_QUERY_TIMEOUT: Duration = Duration::from_secs(1);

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
            Ok(_permit) => {
                self.queries
                    .match_subscriptions(user, rooms, QUERY_TIMEOUT)
                    .await
            }
            Err(_) => PeerSubscriptions::default(),
        }
    }
}

impl ChannelHandler {
    /// Counts the rooms of a client that is about to recover, unless they exceed the limit.
    pub(in crate::channels) async fn reserve_for_recovery(
        self,
        user: Arc<str>,
        rooms: Vec<Arc<str>>,
    ) -> Option<RoomReservation> {
        let mut peers = None;
        // The limit on concurrent recoveries also bounds these queries.
        if self.needs_query(&user, rooms.iter(), true) {
            let queries = &self.peer_rooms.queries;
            let query =
                queries.match_subscriptions(user.clone(), rooms.clone(), RECOVERY_QUERY_TIMEOUT);
            peers = Some(query.await.only_named_rooms());
        }
        let mut quota = RoomQuota::new(self.limits.clone(), user);
        let added = quota.try_add(&rooms, |_| false, peers.as_ref());
        added.is_ok().then(|| Box::new(quota) as RoomReservation)
    }

    /// Returns whether a request must wait for a query.
    pub(super) fn needs_peer_rooms(
        &self,
        context: &mut SocketContext<'_>,
        request: &SubscribeRequest,
        assigned: &HashSet<&Arc<str>>,
    ) -> bool {
        let (user, rooms) = (
            socket_user_id(context),
            request.accepted.iter().flat_map(|it| &it.rooms),
        );
        let subscriber = self.subscriber(context);
        let lookup = subscriber.peer_lookup.as_ref();
        // Requests that arrive together would otherwise all count as the first.
        let is_first = lookup.is_none() && subscriber.quota.counted_rooms().next().is_none();
        lookup.is_none_or(|it| it.response.is_none())
            && self.needs_query(&user, rooms.filter(|it| !assigned.contains(it)), is_first)
    }

    fn needs_query<'a>(
        &self,
        user: &str,
        rooms: impl Iterator<Item = &'a Arc<str>>,
        is_first_request: bool,
    ) -> bool {
        // An anonymous user has one connection, and so no rooms on other nodes.
        !is_anonymous(user)
            && self
                .limits
                .needs_peer_rooms(user, rooms, is_first_request, now_ms())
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
            return context.push_effect(Effect::ResumeReading);
        };
        subscriber.peer_lookup = Some(Box::default());
        let (ids, mut rooms) = (lookup.request_ids, lookup.rooms);
        rooms.extend(
            subscriber
                .quota
                .counted_rooms()
                .take(MAX_PRESENT_ROOMS)
                .cloned(),
        );
        let (this, user) = (self.clone(), socket_user_id(context));
        // The client's next packets may rely on its new rooms, such as an event to their members.
        context.push_effect(Effect::PauseReading(MAX_READ_PAUSE));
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
        response: PeerSubscriptions,
    ) {
        let subscriber = self.subscriber(context);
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
