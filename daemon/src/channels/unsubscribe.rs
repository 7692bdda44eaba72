//! Leaves rooms at a client's request, by their channel or by their names.

use std::{collections::HashSet, sync::Arc};

use serde_json::json;
use tidings_config::Approval;
use tidings_dataplane::handler::{ClientEvent, Effect, SocketContext};

use super::{
    ChannelHandler,
    access::socket_user_id,
    params::{EventError, expand_subscriptions, parse_params},
    reply::{EventOutcome, UnsubscribeReply, to_raw_json},
    subscribe::find_channel,
    user_room_name,
};

/// The event with which a client of numbered requests leaves rooms.
pub(super) const LEAVE_EVENT_NAME: &str = "rooms:leave";

impl ChannelHandler {
    /// Handles `unsubscribe:<channel>`.
    pub(super) fn unsubscribe(
        &self,
        context: &mut SocketContext<'_>,
        channel_name: &str,
        event: &ClientEvent<'_>,
    ) -> Result<EventOutcome, EventError> {
        let (channels, user) = (self.channels.load(), socket_user_id(context));
        let channel = find_channel(&channels, channel_name)?;
        let params = parse_params(channel, event.event.args.first().copied(), &user)?;
        let selection = expand_subscriptions(channel, &params, &user, context.socket.login)?;
        let subscriptions = selection.accepted_subscriptions.iter();
        let rooms: Vec<_> = subscriptions
            .clone()
            .flat_map(|it| &it.rooms)
            .cloned()
            .collect();
        self.subscriber(context).waiting.cancel_rooms(&rooms);
        self.leave_rooms(context, &rooms);
        Ok(EventOutcome::Reply(to_raw_json(&UnsubscribeReply {
            ok: true,
            unsubscribed_values: subscriptions.map(|it| &*it.client_facing_id).collect(),
            rejected_values: &selection.rejected_values,
        })))
    }

    /// Leaves those of the named rooms that the socket could have subscribed to.
    pub(super) fn leave_named_rooms(
        &self,
        context: &mut SocketContext<'_>,
        event: &ClientEvent<'_>,
    ) -> Result<EventOutcome, EventError> {
        let text = event.event.args.first().map_or("", |it| it.get());
        let named: HashSet<Arc<str>> = serde_json::from_str(text).map_err(|_| {
            EventError::new("invalid_params", "the argument must be a list of rooms")
        })?;
        let left: Vec<_> = self.with_rules_for(&context.socket, |rules, applicant| {
            let may_leave = |room: &&Arc<str>| {
                named.contains(*room)
                    && self.is_channel_room(rules.namespace, room)
                    && rules.permits(applicant, Approval::All, room)
            };
            context.rooms.iter().filter(may_leave).cloned().collect()
        });
        self.leave_rooms(context, &left);
        Ok(EventOutcome::Reply(to_raw_json(
            &json!({ "ok": true, "left": left }),
        )))
    }

    fn leave_rooms(&self, context: &mut SocketContext<'_>, rooms: &[Arc<str>]) {
        self.subscriber(context).quota.remove(rooms);
        // A channel can name the user's own room, which a socket is in without subscribing.
        let own_room = user_room_name(&socket_user_id(context));
        let left = rooms.iter().filter(|room| **room != own_room).cloned();
        context
            .requested_effects
            .extend(left.map(Effect::LeaveRoom));
    }
}
