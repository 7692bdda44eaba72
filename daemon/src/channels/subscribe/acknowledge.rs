//! Replies to a request, without any data of the rooms that were lost while it loaded.

use std::{collections::HashSet, sync::Arc, time::Duration};

use serde_json::{json, value::RawValue};
use tidings_config::DeliveryClass;
use tidings_dataplane::{
    event::Event,
    handler::{LoadOutcome, SocketContext},
    limits::RetryAfter,
};

use super::{StepResult, SubscribeRequest, find_channel};
use crate::channels::{
    ChannelHandler,
    metrics::SUBSCRIPTIONS,
    params::EventError,
    reply::{SubscribeReply, error_event, error_reply, serialize_with_extra_field, to_raw_json},
    snapshot::SnapshotReplyField,
    tail,
};

/// The way in which the result of a subscription is reported to the client.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(in crate::channels) enum ReplyMode {
    /// In the acknowledgement with this id.
    Ack(u64),
    /// As an `error` event on failure only, because no acknowledgement was requested.
    ErrorsOnly,
    /// As a `subscribed:` event, because the subscription was automatic.
    SubscribedEvent,
}

impl ChannelHandler {
    pub(super) fn on_loaded(
        &self,
        context: &mut SocketContext<'_>,
        mut request: SubscribeRequest,
        snapshot: Option<SnapshotReplyField>,
        loaded: Result<LoadOutcome, Duration>,
    ) -> StepResult {
        let mut loaded = match loaded {
            Ok(loaded) => loaded,
            Err(wait) => return refuse_replay(context, &request, RetryAfter(wait)),
        };
        if loaded.event_count > 0 {
            self.count_replay(context, loaded.event_count);
        }
        let (rooms, log) = (request.rooms(), context.socket.join_log);
        let is_removed = |room: &Arc<str>| context.was_removed_since(&request.ticket, room);
        let has_removal = rooms.iter().any(is_removed);
        let own_rooms: HashSet<_> = context.rooms.iter().collect();
        let is_intact = |room: &Arc<str>| {
            own_rooms.contains(room)
                && !request.unsubscribed_rooms.contains(room)
                && log
                    .granting_channels(room)
                    .is_none_or(|names| names.iter().any(|it| **it == *request.channel_name))
        };
        let broken: HashSet<_> = rooms.iter().filter(|it| !is_intact(it)).collect();
        if has_removal
            && snapshot.is_some()
            && request
                .accepted
                .iter()
                .any(|it| it.rooms.iter().all(is_intact))
        {
            // A snapshot cannot be split, so it is read again for the remaining values.
            request.reject_removed(|room| broken.contains(room));
            return self.join(
                context,
                find_channel(&self.channels.load(), &request.channel_name)?,
                request,
            );
        }
        loaded.is_complete &= request.history.is_none() || broken.is_empty();
        // The client could not match an earlier `rooms:lost` with this subscription.
        if has_removal || context.socket.wants_room_names {
            // After a rejoin, the room's position would precede a gap.
            let is_lost = |room: &Arc<str>| {
                !own_rooms.contains(room) || request.number.is_some() && is_removed(room)
            };
            request.lost_rooms.extend(rooms.into_iter().filter(is_lost));
        }
        self.acknowledge(
            context,
            request,
            snapshot.filter(|_| !has_removal),
            Some(loaded),
        )
    }

    pub(in crate::channels) fn acknowledge(
        &self,
        context: &mut SocketContext<'_>,
        request: SubscribeRequest,
        snapshot: Option<SnapshotReplyField>,
        loaded: Option<LoadOutcome>,
    ) -> StepResult {
        let (channels, names_rooms, is_numbered) = (
            self.channels.load(),
            context.socket.wants_room_names,
            request.number.is_some(),
        );
        let channel = channels.get(&*request.channel_name);
        let reply = SubscribeReply {
            ok: true,
            joined_values: request.values(),
            rooms: names_rooms.then(|| request.rooms()),
            rejected_values: request.rejected,
            lost_rooms: request.lost_rooms,
            is_complete: loaded
                .as_ref()
                .filter(|_| is_numbered || request.history.is_some())
                .map(|it| it.is_complete),
            states: loaded.map_or(is_numbered.then(Vec::new), |it| it.states),
            is_conflated: names_rooms
                && channel.is_some_and(|it| it.class == DeliveryClass::Conflated),
            has_history: is_numbered && channel.is_some_and(|it| it.history),
            uses_claims: is_numbered
                && channel.is_some_and(|it| it.params.values().any(|rule| rule.claim.is_some())),
        };
        let reply = match snapshot {
            Some((name, snapshot)) => serialize_with_extra_field(&reply, name, &snapshot),
            None => to_raw_json(&reply),
        };
        SUBSCRIPTIONS.record_accepted();
        request
            .reply_mode
            .send(context, &request.channel_name, reply);
        Ok(())
    }
}

impl ReplyMode {
    pub(super) fn ack_id(self) -> Option<u64> {
        match self {
            Self::Ack(id) => Some(id),
            Self::ErrorsOnly | Self::SubscribedEvent => None,
        }
    }

    pub(super) fn send_error(
        self,
        context: &mut SocketContext<'_>,
        channel_name: &str,
        error: &EventError,
    ) {
        SUBSCRIPTIONS.record_error(channel_name, error);
        tail::report_refusal(
            &context.socket,
            &format!("subscribe:{channel_name}"),
            &error.code,
            &error.message,
        );
        match self {
            Self::ErrorsOnly => context.emit(error_event(error)),
            _ => self.send(context, channel_name, error_reply(error)),
        }
    }

    fn send(self, context: &mut SocketContext<'_>, channel_name: &str, reply: Box<RawValue>) {
        match self {
            Self::Ack(id) => context.ack(id, reply),
            Self::ErrorsOnly => {}
            Self::SubscribedEvent => context.emit(Event {
                name: format!("subscribed:{channel_name}"),
                args: vec![reply],
                attachments: Vec::new(),
            }),
        }
    }
}

/// Refuses a replay beyond the rate limit. An acknowledgement names the rooms, which stay joined.
fn refuse_replay(
    context: &mut SocketContext<'_>,
    request: &SubscribeRequest,
    wait: RetryAfter,
) -> StepResult {
    let error = EventError::rate_limited(wait.seconds());
    let Some(id) = request.reply_mode.ack_id() else {
        return Err(error);
    };
    SUBSCRIPTIONS.record_error(&request.channel_name, &error);
    context.ack(
        id,
        to_raw_json(&json!({ "ok": false, "error": error, "rooms": request.rooms() })),
    );
    Ok(())
}
