//! Joins and leaves a channel's rooms, enforcing the subscription limit and rolling back when a
//! snapshot fails.

use std::sync::{Arc, atomic::Ordering::Relaxed};

use serde_json::value::RawValue;

use super::{
    Channels,
    counted::CountedSubscriptions,
    params::{
        EventError, RejectedValue, Selection, Subscription, has_no_values, parse_params,
        select_subscriptions,
    },
    reply::{SubscribeReply, UnsubscribeReply, error_reply, to_raw_json, with_field},
    snapshot::SnapshotField,
    stored::ReplyMode,
};
use crate::{
    clock::now_ms,
    config::Channel,
    handler::{ClientEvent, Effect, SocketContext},
    ids::ANONYMOUS,
    limits::Limits,
};

/// Result of handling a client's event.
pub(super) enum Outcome {
    /// The reply is ready.
    Reply(Box<RawValue>),
    /// The reply will be sent later.
    Deferred,
}

impl Channels {
    /// Handles a `subscribe:` or `unsubscribe:` event.
    pub(super) fn handle_channel_event(
        &self,
        context: &mut SocketContext<'_>,
        event: &ClientEvent<'_>,
    ) -> Result<Outcome, EventError> {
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
        let user = user_of(context);
        let params = parse_params(event.event.args.first().copied(), &user)?;
        match verb {
            "subscribe" => {
                let reply_mode = event.ack.map_or(ReplyMode::ErrorsOnly, ReplyMode::Ack);
                if let Some(stored) = &channel.stored
                    && has_no_values(channel, &params)
                {
                    self.join_stored(context, channel_name, stored, reply_mode);
                    return Ok(Outcome::Deferred);
                }
                let selection = select_subscriptions(channel, &params, &user)?;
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
                let Selection { accepted, rejected } =
                    select_subscriptions(channel, &params, &user)?;
                let reply = self.unsubscribe(context, &user, &accepted, &rejected);
                Ok(Outcome::Reply(reply))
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
        selection: Selection,
        ack: Option<u64>,
    ) -> Result<Outcome, EventError> {
        let user = &*user_of(context);
        // A snapshot can only be delivered in an acknowledgement.
        let first = ack.and_then(|ack| {
            let first =
                self.snapshot_source(context, channel_name, channel, &selection.accepted)?;
            Some((ack, first))
        });
        let claim = first
            .is_some()
            .then(|| self.next_claim_id.fetch_add(1, Relaxed));
        let (mut joined, mut claimed) = (Vec::new(), Vec::new());
        let mut rejected = selection.rejected;
        for Subscription { value, rooms, .. } in selection.accepted {
            match self.reserve(context, user, &rooms, claim) {
                Ok(new) => {
                    new.into_iter()
                        .for_each(|room| context.push_effect(Effect::Join(room)));
                    joined.push(value);
                    claimed.extend(rooms);
                }
                Err(message) => rejected.push(RejectedValue {
                    value: to_raw_json(&value),
                    code: "subscription_limit",
                    message,
                }),
            }
        }
        if let Some(first) = rejected.first()
            && joined.is_empty()
        {
            return Err(EventError::new(first.code, first.message.clone()));
        }
        let reply = SubscribeReply {
            ok: true,
            joined,
            rejected,
        };
        let Some(((ack, first), claim)) = first.zip(claim) else {
            return Ok(Outcome::Reply(to_raw_json(&reply)));
        };
        let snapshot_result = first.fetch(context, &reply.joined, &claimed);
        let request = SnapshotSubscription {
            counted: self.counted.clone(),
            limits: self.limits.clone(),
            socket: context.socket.id.clone(),
            user: user.to_owned(),
            rooms: claimed.clone(),
            claim,
        };
        let work = async move {
            let snapshot_result = snapshot_result.await;
            request.complete(ack, reply, snapshot_result)
        };
        context.push_effect(Effect::Snapshot {
            rooms: claimed,
            work: Box::pin(work),
        });
        Ok(Outcome::Deferred)
    }

    /// Counts new rooms against the user's subscription limit, all or none. Returns the rooms to
    /// join.
    fn reserve(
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
                Some(claim) => self.counted.claim(socket, room, claim),
                None => self.counted.add(socket, room),
            };
            if !is_new {
                // Already counted, but an operator may have removed the socket from the room.
                if !context.rooms.contains(room) {
                    new.push(room.clone());
                }
                continue;
            }
            if let Err(limit) = self.limits.subscribe(user, room, now_ms()) {
                self.counted.remove(socket, room);
                match claim {
                    Some(claim) => rooms
                        .iter()
                        .filter(|room| self.counted.cancel_claim(socket, room, claim))
                        .for_each(|room| self.limits.unsubscribe(user, room)),
                    None => new.iter().for_each(|room| self.release(socket, user, room)),
                }
                return Err(limit.to_string());
            }
            new.push(room.clone());
        }
        Ok(new)
    }

    /// Releases a room that [`Channels::reserve`] counted.
    fn release(&self, socket: &str, user: &str, room: &str) {
        if self.counted.remove(socket, room) {
            self.limits.unsubscribe(user, room);
        }
    }

    fn unsubscribe(
        &self,
        context: &mut SocketContext<'_>,
        user: &str,
        subscriptions: &[Subscription],
        rejected: &[RejectedValue],
    ) -> Box<RawValue> {
        let rooms = subscriptions
            .iter()
            .flat_map(|subscriptions| &subscriptions.rooms);
        self.pending.record_leave(context.socket.id, rooms);
        for room in subscriptions
            .iter()
            .flat_map(|subscriptions| &subscriptions.rooms)
        {
            self.release(context.socket.id, user, room);
            context.push_effect(Effect::Leave(room.clone()));
        }
        let left = subscriptions
            .iter()
            .map(|subscriptions| subscriptions.value.as_str());
        to_raw_json(&UnsubscribeReply {
            ok: true,
            left: left.collect(),
            rejected,
        })
    }
}

/// Returns the error for a channel that a reload removed while a request was pending.
pub(super) fn channel_removed(channel: &str) -> EventError {
    let message = format!("channel {channel:?} no longer exists");
    EventError::new("unknown_event", message)
}

/// Returns the socket's user id, or the anonymous id.
pub(super) fn user_of(context: &SocketContext<'_>) -> Arc<str> {
    let user = context.socket.user.cloned();
    user.unwrap_or_else(|| ANONYMOUS.into())
}

/// A subscription request that is waiting for its snapshot.
struct SnapshotSubscription {
    counted: CountedSubscriptions,
    limits: Limits,
    socket: Arc<str>,
    user: String,
    rooms: Vec<Arc<str>>,
    claim: u64,
}

impl SnapshotSubscription {
    /// Acknowledges the request with its snapshot, or rolls the subscription back and reports the
    /// error.
    fn complete(
        self,
        ack: u64,
        reply: SubscribeReply,
        snapshot_result: Result<SnapshotField, EventError>,
    ) -> Vec<Effect> {
        let (counted, socket, claim) = (&self.counted, &self.socket, self.claim);
        let mut effects = Vec::new();
        let reply = match snapshot_result {
            Ok((name, snapshot)) => {
                for room in &self.rooms {
                    counted.confirm_claim(socket, room, claim);
                }
                with_field(&reply, name, &snapshot)
            }
            Err(failure) => {
                for room in self.rooms {
                    if counted.cancel_claim(socket, &room, claim) {
                        self.limits.unsubscribe(&self.user, &room);
                        effects.push(Effect::Leave(room));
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
