//! Relays events from a room's member to its other members, such as typing indicators and cursors.

use serde::{Deserialize, Serialize};
use serde_json::{json, value::RawValue};
use tidings_common::clock::now_ms;
use tidings_config::Channel;
use tidings_dataplane::{
    event::{BROADCAST_ROOM, Emit, EmitRequest, Event},
    handler::{BroadcastReply, ClientEvent, Effect, SocketContext},
};

use super::{
    ChannelHandler,
    access::{approval_of, socket_user_id},
    params::EventError,
    reply::{EventOutcome, error_reply, to_raw_json},
};

/// The argument that a client sends.
#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct SentArgument<'a> {
    room: String,
    #[serde(borrow)]
    data: Option<&'a RawValue>,
}

/// The argument that the other members get. Only `data` is the sender's choice.
#[derive(Serialize)]
struct RelayedArgument<'a> {
    room: &'a str,
    user: &'a str,
    socket: &'a str,
    data: Option<&'a RawValue>,
}

impl ChannelHandler {
    /// Returns whether a channel in `namespace` lets its members send `event` to each other.
    pub(super) fn is_client_event(&self, namespace: &str, event: &str) -> bool {
        let channels = self.channels.load();
        channels
            .values()
            .any(|channel| self.lists_client_event(channel, namespace, event))
    }

    /// Sends an event to the other members of the room that it names.
    pub(super) fn relay_client_event(
        &self,
        context: &mut SocketContext<'_>,
        event: &ClientEvent<'_>,
    ) -> Result<EventOutcome, EventError> {
        let (socket, user, name) = (context.socket, socket_user_id(context), &*event.event.name);
        self.count_client_event(context)?;
        let SentArgument { room, data } = parse_argument(event, "data")?;
        let limit = self.limits.rules().client_event_bytes;
        if data.is_some_and(|data| data.get().len() > limit) {
            return Err(EventError::new(
                "invalid_params",
                format!("data must be at most {limit} bytes"),
            ));
        }
        let lists_event = |it: &Channel| self.lists_client_event(it, socket.namespace, name);
        if !self.has_right_in_room(context, &room, lists_event) {
            let message = "the socket is not in that room, or may not send this event to it";
            return Err(EventError::new("forbidden", message));
        }
        let argument = to_raw_json(&RelayedArgument {
            room: &room,
            user: &user,
            socket: socket.id,
            data,
        });
        let request = EmitRequest {
            namespace: socket.namespace.to_string(),
            rooms: vec![room],
            excluded_rooms: vec![socket.id.to_string()],
            event: Event {
                name: name.to_owned(),
                args: vec![argument],
                attachments: Vec::new(),
            },
            volatile: false,
            idempotency_key: None,
            local_only: false,
        };
        // A member must not be able to get a slow one disconnected.
        let emit = Emit::from(request).into_best_effort();
        let reply = event.ack_id.map(acknowledge_broadcast);
        context.push_effect(Effect::Broadcast(Box::new(emit), reply));
        Ok(EventOutcome::Deferred)
    }

    /// Counts something that a member sends to the others against its user's limit.
    pub(super) fn count_client_event(&self, context: &SocketContext<'_>) -> Result<(), EventError> {
        let counted = self
            .limits
            .try_count_client_event(context.socket.limit_key, now_ms());
        counted.map_err(|wait| EventError::rate_limited(wait.seconds()))
    }

    /// Returns whether the socket is in `room`, with the rights of a channel that `gives_right`.
    pub(super) fn has_right_in_room(
        &self,
        context: &SocketContext<'_>,
        room: &str,
        gives_right: impl Fn(&Channel) -> bool,
    ) -> bool {
        let socket = context.socket;
        let approval = approval_of(socket.join_log.granting_channels(room));
        room != BROADCAST_ROOM
            && context.rooms.iter().any(|it| **it == *room)
            && !socket.join_log.is_pending(room)
            && self.with_rules_for(&socket, |rules, applicant| {
                rules.channels.iter().any(|(name, channel)| {
                    gives_right(channel)
                        && channel.namespace == **socket.namespace
                        && rules.lends_rights(name, applicant, approval, room)
                })
            })
    }

    fn lists_client_event(&self, channel: &Channel, namespace: &str, event: &str) -> bool {
        channel.client_events.iter().any(|name| name == event)
            && self.is_channel_in_namespace(channel, namespace)
    }
}

fn acknowledge_broadcast(id: u64) -> BroadcastReply {
    Box::new(move |is_published| {
        let reply = match is_published {
            true => to_raw_json(&json!({ "ok": true })),
            false => error_reply(&EventError::new(
                "unavailable",
                "the event cannot be sent now; try again",
            )),
        };
        Effect::Ack {
            id,
            args: vec![reply],
            attachments: Vec::new(),
        }
    })
}

/// Parses an argument that has a room, and any JSON in `field`.
pub(super) fn parse_argument<'a, T: Deserialize<'a>>(
    event: &ClientEvent<'a>,
    field: &str,
) -> Result<T, EventError> {
    let parsed = match event.event.args[..] {
        [argument] if event.attachments.is_empty() => serde_json::from_str(argument.get()).ok(),
        _ => None,
    };
    parsed.ok_or_else(|| {
        let message = format!(
            "the only argument must be an object with the string room, and any JSON as {field}"
        );
        EventError::new("invalid_params", message)
    })
}
