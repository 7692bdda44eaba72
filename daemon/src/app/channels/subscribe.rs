//! Joins and leaves a channel's rooms, enforcing the subscription limit and rolling back when a
//! snapshot fails.

use std::sync::{Arc, atomic::Ordering::Relaxed};

use serde_json::value::RawValue;

use super::{
    ChannelHandler,
    access::{check_channel_access, parse_claims},
    counted::QuotaSubscriptions,
    params::{
        EventError, RejectedParamValue, Subscription, ValidatedSubscriptions, expand_subscriptions,
        lacks_variable_values, parse_params,
    },
    reply::{
        SubscribeReply, UnsubscribeReply, error_reply, serialize_with_extra_field, to_raw_json,
    },
    snapshot::SnapshotReplyField,
    stored::ReplyMode,
};
use crate::{
    clock::now_ms,
    config::Channel,
    handler::{ClientEvent, Effect, SocketContext},
    ids::ANONYMOUS_USER_NAME,
    limits::RateLimiter,
    rejection_log::{Cause, log_rejection},
};

/// Result of handling a client's event.
pub(super) enum EventOutcome {
    /// The reply is ready.
    Reply(Box<RawValue>),
    /// The reply will be sent later.
    Deferred,
}

impl ChannelHandler {
    /// Handles a `subscribe:` or `unsubscribe:` event.
    pub(super) fn handle_channel_event(
        &self,
        context: &mut SocketContext<'_>,
        event: &ClientEvent<'_>,
    ) -> Result<EventOutcome, EventError> {
        let name = &*event.event.name;
        let namespace = &**context.socket.namespace;
        let unknown = || {
            let message = format!("there is no event {name:?}; see the configured channels");
            EventError::new("unknown_event", message)
        };
        let (verb, channel_name) = name.split_once(':').ok_or_else(unknown)?;
        let channels = self.channels.load();
        let channel = channels.get(channel_name);
        let channel = channel.filter(|channel| channel.namespace == namespace);
        let channel = channel.ok_or_else(unknown)?;
        let user = socket_user_id(context);
        let params = parse_params(event.event.args.first().copied(), &user)?;
        let claims = parse_claims(context.socket.login);
        match verb {
            "subscribe" => {
                check_channel_access(&context.socket, channel)?;
                let reply_mode = event.ack_id.map_or(ReplyMode::ErrorsOnly, ReplyMode::Ack);
                if let Some(stored) = &channel.stored
                    && lacks_variable_values(channel, &params)
                {
                    self.restore_saved_subscriptions(context, channel_name, stored, reply_mode);
                    return Ok(EventOutcome::Deferred);
                }
                let selection = expand_subscriptions(channel, &params, &user, &claims)?;
                self.authorize_and_subscribe(
                    context,
                    channel_name,
                    channel,
                    &params,
                    selection,
                    reply_mode,
                )
            }
            "unsubscribe" => {
                let ValidatedSubscriptions {
                    accepted_subscriptions,
                    rejected_values,
                } = expand_subscriptions(channel, &params, &user, &claims)?;
                let reply =
                    self.unsubscribe(context, &user, &accepted_subscriptions, &rejected_values);
                Ok(EventOutcome::Reply(reply))
            }
            _ => Err(unknown()),
        }
    }

    /// Joins the rooms of `selection` and, if the channel has a snapshot, includes it in the reply.
    pub(super) fn subscribe(
        &self,
        context: &mut SocketContext<'_>,
        channel_name: &str,
        channel: &Channel,
        selection: ValidatedSubscriptions,
        ack: Option<u64>,
    ) -> Result<EventOutcome, EventError> {
        let user = &*socket_user_id(context);
        // A snapshot can only be delivered in an acknowledgement.
        let first = ack.and_then(|ack| {
            let first = self.snapshot_source(
                context,
                channel_name,
                channel,
                &selection.accepted_subscriptions,
            )?;
            Some((ack, first))
        });
        let claim = first
            .is_some()
            .then(|| self.next_snapshot_request_id.fetch_add(1, Relaxed));
        let (mut joined_values, mut claimed) = (Vec::new(), Vec::new());
        let mut rejected_values = selection.rejected_values;
        for Subscription {
            client_facing_id,
            rooms,
            ..
        } in selection.accepted_subscriptions
        {
            match self.reserve_subscription_quota(context, user, &rooms, claim) {
                Ok(new) => {
                    new.into_iter()
                        .for_each(|room| context.push_effect(Effect::JoinRoom(room)));
                    joined_values.push(client_facing_id);
                    claimed.extend(rooms);
                }
                Err(message) => rejected_values.push(RejectedParamValue {
                    value: to_raw_json(&client_facing_id),
                    code: "subscription_limit",
                    message,
                }),
            }
        }
        if let Some(first) = rejected_values.first() {
            if joined_values.is_empty() {
                return Err(EventError::new(first.code, first.message.clone()));
            }
            if ack.is_none() {
                // The message would put the client's payload into the log.
                log_rejection(Cause::PartialSubscription, || {
                    format!("{} in subscribe:{channel_name} for {user}", first.code)
                });
            }
        }
        let reply = SubscribeReply {
            ok: true,
            joined_values,
            rejected_values,
        };
        let Some(((ack, first), request_id)) = first.zip(claim) else {
            return Ok(EventOutcome::Reply(to_raw_json(&reply)));
        };
        let snapshot_result = first.fetch(context, &reply.joined_values, &claimed);
        let request = SubscriptionAwaitingSnapshot {
            quota_subscriptions: self.quota_subscriptions.clone(),
            limits: self.limits.clone(),
            socket_id: context.socket.id.clone(),
            user: user.to_owned(),
            rooms: claimed.clone(),
            request_id,
        };
        let work = async move {
            let snapshot_result = snapshot_result.await;
            request.confirm_or_roll_back(ack, reply, snapshot_result)
        };
        context.push_effect(Effect::ReadAndSendSnapshot {
            buffered_rooms: claimed,
            read_snapshot: Box::pin(work),
        });
        Ok(EventOutcome::Deferred)
    }

    /// Counts new rooms against the user's subscription limit, all or none. Returns the rooms to
    /// join.
    fn reserve_subscription_quota(
        &self,
        context: &SocketContext<'_>,
        user: &str,
        rooms: &[Arc<str>],
        claim: Option<u64>,
    ) -> Result<Vec<Arc<str>>, String> {
        let socket = context.socket.id;
        let mut new: Vec<Arc<str>> = Vec::new();
        for room in rooms {
            let is_new = match claim {
                Some(claim) => self.quota_subscriptions.add_tentative(socket, room, claim),
                None => self.quota_subscriptions.add_confirmed(socket, room),
            };
            if !is_new {
                // Already counted, but an operator may have removed the socket from the room.
                if !context.rooms.contains(room) {
                    new.push(room.clone());
                }
                continue;
            }
            if let Err(limit) = self.limits.try_add_subscription(user, room, now_ms()) {
                self.quota_subscriptions.remove(socket, room);
                match claim {
                    Some(claim) => rooms
                        .iter()
                        .filter(|room| {
                            self.quota_subscriptions
                                .cancel_tentative(socket, room, claim)
                        })
                        .for_each(|room| self.limits.remove_subscription(user, room)),
                    None => new
                        .iter()
                        .for_each(|room| self.release_subscription_quota(socket, user, room)),
                }
                return Err(limit.to_string());
            }
            new.push(room.clone());
        }
        Ok(new)
    }

    /// Stops counting a socket's room against its user's subscription limit.
    pub(super) fn release_subscription_quota(&self, socket: &str, user: &str, room: &str) {
        if self.quota_subscriptions.remove(socket, room) {
            self.limits.remove_subscription(user, room);
        }
    }

    fn unsubscribe(
        &self,
        context: &mut SocketContext<'_>,
        user: &str,
        subscriptions: &[Subscription],
        rejected_values: &[RejectedParamValue],
    ) -> Box<RawValue> {
        let rooms = subscriptions
            .iter()
            .flat_map(|subscriptions| &subscriptions.rooms);
        self.pending_subscriptions
            .record_unsubscribe(context.socket.id, rooms);
        for room in subscriptions
            .iter()
            .flat_map(|subscriptions| &subscriptions.rooms)
        {
            self.release_subscription_quota(context.socket.id, user, room);
            context.push_effect(Effect::LeaveRoom(room.clone()));
        }
        let left = subscriptions
            .iter()
            .map(|subscriptions| subscriptions.client_facing_id.as_str());
        to_raw_json(&UnsubscribeReply {
            ok: true,
            unsubscribed_values: left.collect(),
            rejected_values,
        })
    }
}

/// Returns the error for a channel that a reload removed while a request was pending.
pub(super) fn channel_removed_error(channel: &str) -> EventError {
    let message = format!("channel {channel:?} no longer exists");
    EventError::new("unknown_event", message)
}

/// Returns the socket's user id, or the anonymous id.
pub(super) fn socket_user_id(context: &SocketContext<'_>) -> Arc<str> {
    let user = context.socket.user.cloned();
    user.unwrap_or_else(|| ANONYMOUS_USER_NAME.into())
}

/// A subscription request that is waiting for its snapshot.
struct SubscriptionAwaitingSnapshot {
    quota_subscriptions: QuotaSubscriptions,
    limits: RateLimiter,
    socket_id: Arc<str>,
    user: String,
    rooms: Vec<Arc<str>>,
    request_id: u64,
}

impl SubscriptionAwaitingSnapshot {
    /// Acknowledges the request with its snapshot, or rolls the subscription back and reports the
    /// error.
    fn confirm_or_roll_back(
        self,
        ack: u64,
        reply: SubscribeReply,
        snapshot_result: Result<SnapshotReplyField, EventError>,
    ) -> Vec<Effect> {
        let (counted, socket, claim) =
            (&self.quota_subscriptions, &self.socket_id, self.request_id);
        let mut effects = Vec::new();
        let reply = match snapshot_result {
            Ok((name, snapshot)) => {
                for room in &self.rooms {
                    counted.confirm_tentative(socket, room, claim);
                }
                serialize_with_extra_field(&reply, name, &snapshot)
            }
            Err(failure) => {
                for room in self.rooms {
                    if counted.cancel_tentative(socket, &room, claim) {
                        self.limits.remove_subscription(&self.user, &room);
                        effects.push(Effect::LeaveRoom(room));
                    }
                }
                error_reply(&failure)
            }
        };
        effects.push(Effect::Ack {
            id: ack,
            args: vec![reply],
            attachments: Vec::new(),
        });
        effects
    }
}
