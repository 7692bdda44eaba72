//! Sets a member's presence state in a room.

use std::sync::Arc;

use serde::Deserialize;
use serde_json::{json, value::RawValue};
use tidings_config::Channel;
use tidings_dataplane::handler::{ClientEvent, Effect, SocketContext};

use super::{
    ChannelHandler,
    client_events::parse_argument,
    params::EventError,
    reply::{EventOutcome, to_raw_json},
};

const EVENT_NAME: &str = "presence:set";

/// Maximum size of a state. A newcomer gets everybody's in one event.
const MAX_STATE_BYTES: usize = 1024;

/// Maximum size of all states of a socket. Each change rewrites them in its recovery record.
const MAX_SOCKET_STATE_BYTES: usize = 16 << 10;

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Argument<'a> {
    room: Arc<str>,
    #[serde(borrow)]
    state: Option<&'a RawValue>,
}

impl ChannelHandler {
    /// Returns whether `event` sets a state, and a channel in `namespace` allows that.
    pub(super) fn is_state_event(&self, namespace: &str, event: &str) -> bool {
        let has_state =
            |it: &Channel| it.presence_state && self.is_channel_in_namespace(it, namespace);
        event == EVENT_NAME && self.channels.load().values().any(has_state)
    }

    pub(super) fn set_presence_state(
        &self,
        context: &mut SocketContext<'_>,
        event: &ClientEvent<'_>,
    ) -> Result<EventOutcome, EventError> {
        self.count_client_event(context)?;
        let Argument { room, state } = parse_argument(event, "state")?;
        let states = &context.socket.join_log.states;
        let bytes = state.map_or(0, |it| it.get().len());
        if bytes > MAX_STATE_BYTES || bytes + states.bytes_outside(&room) > MAX_SOCKET_STATE_BYTES {
            let message = format!(
                "a state must be at most {MAX_STATE_BYTES} bytes, and all of a connection's at most \
                 {MAX_SOCKET_STATE_BYTES}"
            );
            return Err(EventError::new("invalid_params", message));
        }
        if !self.has_right_in_room(context, &room, |channel| channel.presence_state) {
            let message =
                "the socket is not in that room, or its channel lacks presence_state = true";
            return Err(EventError::new("forbidden", message));
        }
        if state.is_some() && !context.memory_budget.try_admit_subscriptions(1) {
            let message = "the node has no memory for more states; try again later";
            return Err(EventError::new("unavailable", message));
        }
        context.push_effect(Effect::SetPresenceState(
            room,
            state.map(|it| it.get().into()),
        ));
        Ok(EventOutcome::Reply(to_raw_json(&json!({ "ok": true }))))
    }
}
