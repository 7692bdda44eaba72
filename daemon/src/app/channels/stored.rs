//! Subscribes clients to a per-user list stored in MongoDB, such as a watchlist.

use super::{
    Channels,
    params::{EventError, params_for_values, select_subscriptions},
    reply::{SubscribeReply, error_event, error_reply, to_raw_json},
    subscribe::{Outcome, channel_removed, user_of},
};
use crate::{
    config::Stored,
    event::Event,
    handler::{Effect, SocketContext},
};

/// Prefix of the event that reports an automatic subscription to the client.
const SUBSCRIBED_EVENT_PREFIX: &str = "subscribed:";

/// How the result of a subscription is reported to the client.
#[derive(Clone, Copy)]
pub(super) enum ReplyMode {
    /// In the acknowledgement with this id.
    Ack(u64),
    /// As an `error` event on failure only, because no acknowledgement was requested.
    ErrorsOnly,
    /// As a `subscribed:` event, because the subscription was automatic.
    Event,
}

impl Channels {
    /// Subscribes a new client to the stored lists that have `at_connect` set.
    pub(super) fn join_at_connect(&self, context: &mut SocketContext<'_>) {
        let channels = self.channels.load();
        for (name, channel) in channels.iter() {
            if let Some(stored) = &channel.stored
                && stored.at_connect
                && self.is_offered_in(channel, context.socket.namespace)
            {
                self.join_stored(context, name, stored, ReplyMode::Event);
            }
        }
    }

    /// Reads the user's stored list and then subscribes to its values.
    pub(super) fn join_stored(
        &self,
        context: &mut SocketContext<'_>,
        name: &str,
        stored: &Stored,
        reply_mode: ReplyMode,
    ) {
        let user = user_of(context);
        let snapshots = self.snapshots.as_ref();
        let reading = snapshots.map(|snapshots| snapshots.read_stored_values(stored, &user));
        let (channels, name) = (self.clone(), name.to_owned());
        context.push_effect(Effect::Spawn(Box::pin(async move {
            let read = match reading {
                Some(reading) => reading.await,
                None => Ok(Vec::new()),
            };
            vec![Effect::Callback(Box::new(move |context| {
                let outcome = read.and_then(|values| {
                    channels.subscribe_to_values(context, &name, values, reply_mode)
                });
                send_reply(context, &name, outcome, reply_mode);
            }))]
        })));
    }

    fn subscribe_to_values(
        &self,
        context: &mut SocketContext<'_>,
        name: &str,
        values: Vec<String>,
        reply_mode: ReplyMode,
    ) -> Result<Outcome, EventError> {
        let channels = self.channels.load();
        let channel = channels.get(name).ok_or_else(|| channel_removed(name))?;
        if values.is_empty() {
            let nothing = SubscribeReply {
                ok: true,
                joined: Vec::new(),
                rejected: Vec::new(),
            };
            return Ok(Outcome::Reply(to_raw_json(&nothing)));
        }
        let params = params_for_values(channel, values);
        let selection = select_subscriptions(channel, &params, &user_of(context))?;
        self.authorize_and_subscribe(context, name, channel, &params, selection, reply_mode)
    }
}

impl ReplyMode {
    /// Returns the acknowledgement id, if the client requested one.
    pub(super) fn ack(self) -> Option<u64> {
        match self {
            Self::Ack(id) => Some(id),
            Self::ErrorsOnly | Self::Event => None,
        }
    }
}

/// Reports the result of a subscription to the client, unless it is deferred.
pub(super) fn send_reply(
    context: &mut SocketContext<'_>,
    name: &str,
    outcome: Result<Outcome, EventError>,
    reply_mode: ReplyMode,
) {
    let reply = match (&outcome, reply_mode) {
        (Ok(Outcome::Deferred), _) | (Ok(_), ReplyMode::ErrorsOnly) => return,
        (Err(failure), ReplyMode::ErrorsOnly) => return context.emit(error_event(failure)),
        (Ok(Outcome::Reply(reply)), _) => reply.clone(),
        (Err(failure), _) => error_reply(failure),
    };
    if let ReplyMode::Ack(id) = reply_mode {
        return context.ack(id, reply);
    }
    let event = Event {
        name: format!("{SUBSCRIBED_EVENT_PREFIX}{name}"),
        args: vec![reply],
        attachments: Vec::new(),
    };
    // Like an acknowledgement, the event is held back until the joins have taken effect.
    context.push_effect(Effect::Snapshot {
        rooms: joined_rooms(context),
        work: Box::pin(async move { vec![Effect::Emit(event)] }),
    });
}

/// Returns the rooms of the `Join` effects queued in `context`.
fn joined_rooms(context: &SocketContext<'_>) -> Vec<std::sync::Arc<str>> {
    let rooms = context.effects.iter().filter_map(|effect| match effect {
        Effect::Join(room) => Some(room.clone()),
        _ => None,
    });
    rooms.collect()
}
