//! A user's own list of values, such as a watchlist: read from MongoDB, and subscribed to.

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

/// What begins the name of the event that tells a client what it was subscribed to without having
/// asked.
const SUBSCRIBED_EVENT_PREFIX: &str = "subscribed:";

/// How a client learns what came of its list.
#[derive(Clone, Copy)]
pub(super) enum ReplyMode {
    /// By the acknowledgement that it asked for.
    Ack(u64),
    /// It asked for none: of a failure only.
    ErrorsOnly,
    /// It did not ask for anything: by an event.
    Event,
}

impl Channels {
    /// Subscribes a client that has connected to the lists that are to be joined then.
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

    /// Subscribes to a list once it has been read.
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
    /// The acknowledgement that the client asked for.
    pub(super) fn ack(self) -> Option<u64> {
        match self {
            Self::Ack(id) => Some(id),
            Self::ErrorsOnly | Self::Event => None,
        }
    }
}

/// Tells a client what came of a subscription, unless that is told later.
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
    // As an acknowledgement would, it waits until what it tells of is so.
    context.push_effect(Effect::Snapshot {
        rooms: joined_rooms(context),
        work: Box::pin(async move { vec![Effect::Emit(event)] }),
    });
}

/// The rooms that were asked for just now.
fn joined_rooms(context: &SocketContext<'_>) -> Vec<std::sync::Arc<str>> {
    let rooms = context.effects.iter().filter_map(|effect| match effect {
        Effect::Join(room) => Some(room.clone()),
        _ => None,
    });
    rooms.collect()
}
