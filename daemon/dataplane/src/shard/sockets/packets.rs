//! Encodes the packets that go to one socket.

use std::sync::Arc;

use serde_json::{json, value::to_raw_value};
use tidings_protocol::{frame::Frame, socket};

use super::Socket;
use crate::{
    event::{EncodedEvent, EncodingOptions, Event, EventAuthor, EventKind, ExtraArgs},
    ids::is_anonymous,
    login::{Login, LossReason},
};

const ROOMS_LOST_EVENT_NAME: &str = "rooms:lost";

const BACKLOG_ERROR_MESSAGE: &str = "the server sent more than limits.backlog allows";

const BACKLOG_ERROR_CODE: &str = "backlog_exceeded";

impl Socket {
    /// Encodes an event of the node or its handler.
    pub(crate) fn encode_node_event(&self, event: &Event) -> EncodedEvent {
        EncodedEvent::new(
            &self.namespace_name,
            event,
            EventKind::Plain,
            EncodingOptions {
                author: EventAuthor::Node,
                ..Default::default()
            },
        )
    }

    /// Returns the variant of an event's frames that a Socket.IO client needs.
    #[inline]
    pub(crate) fn frames_of<'a>(&self, event: &'a EncodedEvent) -> &'a [Frame] {
        match self.has_recovery_record() {
            true => event.frames_for_recovery_clients(),
            false => event.frames_without_recovery(),
        }
    }

    /// Returns the frames of a live event for this socket alone.
    pub(crate) fn encode_direct_event(&self, event: &EncodedEvent) -> Vec<Frame> {
        match self.is_sse {
            true => self.encode_unpadded_event(event),
            false => self.frames_of(event).to_vec(),
        }
    }

    /// Encodes an event without arguments, whose name the client takes for its offset.
    pub(crate) fn encode_offset_reset(&self, name: String) -> Vec<Frame> {
        let event = Event {
            name,
            args: Vec::new(),
            attachments: Vec::new(),
        };
        self.encode_unpadded_event(&self.encode_node_event(&event))
    }

    fn encode_unpadded_event(&self, event: &EncodedEvent) -> Vec<Frame> {
        match self.is_sse {
            true => vec![event.sse_frame(&ExtraArgs::default()).to_frame()],
            false => event.frames_without_recovery().to_vec(),
        }
    }

    /// Returns the node's `pid` for the socket, or else the linked server's.
    pub(crate) fn private_session_id(&self) -> Option<&str> {
        match self.recovery_record() {
            Some(record) => Some(&record.private_session_id),
            None => self
                .linked_server_state
                .as_ref()?
                .server_recovery_id
                .as_deref(),
        }
    }

    pub(crate) fn encode_connect_reply(&self) -> Frame {
        let members = self.sends_requests.then(|| {
            // The client must not send one user's buffered emits as another.
            let user = json!(self.user.as_deref().filter(|it| !is_anonymous(it)));
            match self.login.as_deref().and_then(Login::recheck) {
                Some(_) => format!(r#""user":{user},"recheck":true"#),
                None => format!(r#""user":{user}"#),
            }
        });
        socket::encode_connect_reply(
            &self.namespace_name,
            &self.id,
            self.private_session_id(),
            members.as_deref(),
        )
    }

    /// Encodes a DISCONNECT for a client that would ignore it without a CONNECT reply. The client
    /// is not admitted, so it gets no `pid`, and only the events that were sent to its id.
    pub(crate) fn encode_early_disconnect(&self) -> Vec<Frame> {
        let mut frames = vec![socket::encode_connect_reply(
            &self.namespace_name,
            &self.id,
            None,
            None,
        )];
        let emits = self.held.for_connect.iter().flat_map(|it| it.emits());
        for emit in emits.filter(|it| it.rooms.contains(&self.id)) {
            frames.extend(self.encode_unpadded_event(&emit.encoded_event));
        }
        frames.push(socket::encode_disconnect(&self.namespace_name));
        frames
    }

    /// Encodes the notice of lost rooms, unless there are none or the socket is not connected yet.
    pub(crate) fn encode_loss_notice(
        &self,
        rooms: &[Arc<str>],
        reason: LossReason,
    ) -> Option<Vec<Frame>> {
        if !self.is_connected() || rooms.is_empty() {
            return None;
        }
        let notice = to_raw_value(&json!({ "rooms": rooms, "reason": reason }));
        let event = Event {
            name: ROOMS_LOST_EVENT_NAME.to_owned(),
            args: notice.into_iter().collect(),
            attachments: Vec::new(),
        };
        let encoded = self.encode_node_event(&event);
        Some(self.encode_direct_event(&encoded))
    }

    /// Encodes a CONNECT_ERROR, or for a connected socket the event `error` and a DISCONNECT.
    pub(crate) fn encode_backlog_error(&self) -> Vec<Frame> {
        let namespace = &self.namespace_name;
        let error = json!({ "code": BACKLOG_ERROR_CODE, "message": BACKLOG_ERROR_MESSAGE });
        if !self.is_connected() {
            let data = error.to_string();
            return vec![socket::encode_connect_error(
                namespace,
                BACKLOG_ERROR_MESSAGE,
                Some(&data),
            )];
        }
        let event = socket::encode_event_text(namespace, None, 0, &format!(r#"["error",{error}]"#));
        vec![
            Frame::from_text_parts(&["4", &event]),
            socket::encode_disconnect(namespace),
        ]
    }
}
