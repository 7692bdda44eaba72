//! Numbered requests, which a client opts in to with `withRequests`: their options, their rate limit,
//! and leaving rooms by name.

use std::{
    collections::{HashMap, HashSet},
    sync::Arc,
};

use serde::Deserialize;
use serde_json::json;
use tidings_common::clock::now_ms;
use tidings_dataplane::{
    handler::{BoxFuture, ClientEvent, Effect, SocketContext, SocketView},
    limits::ReservedEvent,
    login::LossReason,
};
use tokio::sync::OwnedSemaphorePermit;

use super::{
    ChannelHandler,
    access::logged_in_user,
    hook_calls::send_ack_effect,
    params::{EventError, Subscription},
    reply::{error_event, to_raw_json},
    subscribe::{EventOutcome, socket_user_id},
};

const LEAVE_EVENT_NAME: &str = "rooms:leave";

/// The second argument of a numbered request, apart from the usual history options.
#[derive(Clone, Debug, Default, Deserialize)]
pub(super) struct RequestOptions {
    #[serde(rename = "request")]
    pub(super) number: Option<u32>,
    batch: Option<u32>,
    /// For each room, the offset after which its events are wanted.
    pub(super) offsets: Option<HashMap<String, String>>,
    /// The removals that the client knows of. Present if the request must undo none.
    removed: Option<HashSet<Arc<str>>>,
}

impl RequestOptions {
    /// Takes the rooms that the socket must not rejoin out of `subscriptions`, and returns them.
    pub(super) fn take_removed_rooms(
        &self,
        socket: &SocketView<'_>,
        subscriptions: &mut Vec<Subscription>,
    ) -> Vec<Arc<str>> {
        let Some(known) = &self.removed else {
            return Vec::new();
        };
        let recent: HashSet<_> = socket
            .join_log
            .lost_rooms(LossReason::Removed)
            .into_iter()
            .collect();
        let mut taken = Vec::new();
        subscriptions.retain_mut(|Subscription { rooms, .. }| {
            taken
                .extend(rooms.extract_if(.., |room| known.contains(room) || recent.contains(room)));
            !rooms.is_empty()
        });
        taken
    }
}

impl ChannelHandler {
    /// Returns whether `handle_request` is responsible for an event.
    pub(super) fn is_request(socket: &SocketView<'_>, event: &str) -> bool {
        socket.sends_requests && (event == LEAVE_EVENT_NAME || event.starts_with("subscribe:"))
    }

    pub(super) fn handle_request(
        &self,
        context: &mut SocketContext<'_>,
        event: &ClientEvent<'_>,
    ) -> Result<EventOutcome, EventError> {
        let name = &*event.event.name;
        let text = event.event.args.get(1).map_or("{}", |it| it.get());
        let options = serde_json::from_str::<RequestOptions>(text);
        self.count_request(context, name, options.as_ref().ok().and_then(|it| it.batch))?;
        let options = options.map_err(|_| {
            EventError::new("invalid_params", "the options of the request are malformed")
        })?;
        match name {
            LEAVE_EVENT_NAME => self.leave_named_rooms(context, event),
            _ => self.route_event(context, event, options),
        }
    }

    fn count_request(
        &self,
        context: &mut SocketContext<'_>,
        event: &str,
        batch: Option<u32>,
    ) -> Result<(), EventError> {
        let (user, now) = (socket_user_id(context), now_ms());
        let batch = batch.filter(|_| !self.calls_application(context.socket.namespace, event));
        let count = || self.limits.try_count_paced_event(&user, now);
        let counted = match self.batches.admit(context.socket.id, batch, now, count) {
            None => return self.check_rate_limit(context, event),
            Some(Err(_)) if event == LEAVE_EVENT_NAME => self
                .limits
                .try_count_paced_reserved_event(ReservedEvent::Unsubscribe, &user, now),
            Some(counted) => counted,
        };
        counted.map_err(|wait| EventError::rate_limited(wait.seconds()))
    }

    /// Returns the wait for a request's turn to replay. A refusal names the rooms, which stay joined.
    pub(super) fn replay_permit(
        &self,
        socket: &Arc<str>,
        ack: Option<u64>,
        rooms: Vec<Arc<str>>,
    ) -> BoxFuture<Result<OwnedSemaphorePermit, Vec<Effect>>> {
        let (batches, socket) = (self.batches.clone(), socket.clone());
        Box::pin(async move {
            batches
                .acquire_replay_permit(&socket)
                .await
                .map_err(|wait| {
                    let error = EventError::rate_limited(wait.seconds());
                    let reply =
                        to_raw_json(&json!({ "ok": false, "error": error, "rooms": rooms }));
                    vec![match ack {
                        Some(id) => send_ack_effect(id, vec![reply]),
                        None => Effect::EmitToSocket(error_event(&error)),
                    }]
                })
        })
    }

    /// Returns whether a request may call a hook or query MongoDB, and so counts by itself.
    fn calls_application(&self, namespace: &str, event: &str) -> bool {
        let Some(name) = event.strip_prefix("subscribe:") else {
            return false;
        };
        let has_hook = |event: &str| self.hooks.find_hook_for_event(namespace, event).is_some();
        let channels = self.channels.load();
        let has_query = channels
            .get(name)
            .is_some_and(|it| it.snapshot.is_some() || it.stored.is_some());
        has_query && self.snapshot_reader.is_some()
            || has_hook(event)
            || has_hook(&format!("snapshot:{name}"))
    }

    /// Leaves those of the named rooms that the socket could have subscribed to.
    fn leave_named_rooms(
        &self,
        context: &mut SocketContext<'_>,
        event: &ClientEvent<'_>,
    ) -> Result<EventOutcome, EventError> {
        let text = event.event.args.first().map_or("", |it| it.get());
        let named: HashSet<Arc<str>> = serde_json::from_str(text).map_err(|_| {
            EventError::new("invalid_params", "the argument must be a list of rooms")
        })?;
        let (socket, user) = (context.socket, socket_user_id(context));
        let may_leave = |room: &&Arc<str>| {
            named.contains(*room)
                && self.is_channel_room(socket.namespace, room)
                && self.permits(
                    socket.namespace,
                    logged_in_user(&socket),
                    socket.login,
                    room,
                )
        };
        let left: Vec<_> = context.rooms.iter().filter(may_leave).cloned().collect();
        for room in &left {
            self.release_subscription_quota(socket.id, &user, room);
            context.push_effect(Effect::LeaveRoom(room.clone()));
        }
        Ok(EventOutcome::Reply(to_raw_json(
            &json!({ "ok": true, "left": left }),
        )))
    }
}
