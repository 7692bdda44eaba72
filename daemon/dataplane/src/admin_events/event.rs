//! PURE: admin events from shards, and their conversion to the Admin UI's Socket.IO events.

use std::sync::Arc;

use serde::Serialize;
use serde_json::{json, value::RawValue};
use tidings_protocol::{
    reason::{Reason, Transport},
    socket,
};
use tidings_util::timestamp::format_rfc3339;

use super::view::AdminSocketView;
use crate::{
    event::{EncodedEmit, Event},
    login::REFRESH_EVENT_NAME,
};

/// Maximum size of a payload that the Admin UI displays. A larger payload is replaced by a note of
/// its size.
const MAX_DISPLAYED_PAYLOAD_BYTES: usize = 4 << 10;

/// Maximum length of the event name displayed for an omitted payload.
const MAX_EVENT_NAME_CHARS: usize = 256;

/// A timestamped event on a shard, for the Admin UI.
#[derive(Debug)]
pub struct AdminEvent {
    /// Time of the event, in Unix milliseconds.
    pub(crate) timestamp_ms: u64,
    pub(crate) kind: AdminEventKind,
}

/// A socket's namespace name and id.
pub(crate) type NamespacedSocketId = (Arc<str>, Arc<str>);

/// The kinds of admin event. Payloads are JSON arrays of event name and arguments.
#[derive(Debug)]
pub(crate) enum AdminEventKind {
    /// A socket connected.
    SocketConnected(Box<AdminSocketView>),
    /// A socket's connection changed its transport.
    TransportUpgraded(NamespacedSocketId, Transport),
    /// A socket disconnected and left these rooms.
    SocketDisconnected(NamespacedSocketId, Vec<Arc<str>>, Reason),
    /// A socket joined a room.
    RoomJoined(NamespacedSocketId, Arc<str>),
    /// A socket left a room.
    RoomLeft(NamespacedSocketId, Arc<str>),
    /// A socket sent an event.
    EventReceived(NamespacedSocketId, String),
    /// An emit was delivered to these sockets of a namespace.
    EmitDelivered(Arc<str>, Vec<Arc<str>>, Arc<EncodedEmit>),
    /// A handler sent an event directly to a socket.
    EventSentByHandler(NamespacedSocketId, String),
}

impl AdminEvent {
    /// Converts to the Socket.IO events that the Admin UI expects, in order.
    pub fn into_socket_io_events(self) -> Vec<Event> {
        let at = format_rfc3339(self.timestamp_ms);
        match self.kind {
            AdminEventKind::SocketConnected(socket) => vec![
                // The reference server joins a socket to its own room before it reports the
                // connection.
                build_event(
                    "room_joined",
                    &(&socket.namespace, &socket.id, &socket.id, &at),
                ),
                build_event("socket_connected", &(socket.to_json(), &at)),
            ],
            AdminEventKind::TransportUpgraded((namespace, id), transport) => {
                let moved = json!({ "id": id, "nsp": namespace, "transport": transport });
                vec![build_event("socket_updated", &(moved,))]
            }
            AdminEventKind::SocketDisconnected((namespace, id), rooms, reason) => {
                let rooms = rooms.iter().chain([&id]);
                // The Admin UI does not remove a disconnected socket from its rooms by itself.
                let left =
                    rooms.map(|room| build_event("room_left", &(&namespace, room, &id, &at)));
                let gone = (&namespace, &id, reason.name(), &at);
                left.chain([build_event("socket_disconnected", &gone)])
                    .collect()
            }
            AdminEventKind::RoomJoined((namespace, id), room) => {
                vec![build_event("room_joined", &(namespace, room, id, at))]
            }
            AdminEventKind::RoomLeft((namespace, id), room) => {
                vec![build_event("room_left", &(namespace, room, id, at))]
            }
            AdminEventKind::EventReceived((namespace, id), data) => {
                vec![build_event(
                    "event_received",
                    &(namespace, id, raw_json_or_null(data), at),
                )]
            }
            AdminEventKind::EventSentByHandler((namespace, id), data) => {
                vec![build_event(
                    "event_sent",
                    &(namespace, id, raw_json_or_null(data), at),
                )]
            }
            AdminEventKind::EmitDelivered(namespace, ids, emit) => {
                let Some(event) = emit.encoded_event.to_event() else {
                    return Vec::new();
                };
                let data = raw_json_or_null(truncated_event_json(&event));
                let to = |id| build_event("event_sent", &(&namespace, id, &data, &at));
                ids.iter().map(to).collect()
            }
        }
    }
}

/// Builds an event whose arguments are the elements of the tuple `args`.
pub fn build_event(name: &str, args: &impl Serialize) -> Event {
    let args = serde_json::to_string(args).unwrap_or_default();
    Event {
        name: name.to_owned(),
        // A client's payload is nested one level deeper here, so the limits on client input no
        // longer hold.
        args: serde_json::from_str(&args).unwrap_or_default(),
        attachments: Vec::new(),
    }
}

/// Returns a client's event as a JSON array. A token or an oversized payload is replaced by its
/// size.
pub(crate) fn truncated_client_event_json(data: &str) -> String {
    let name = socket::parse_event(data)
        .map(|event| event.name)
        .unwrap_or_default();
    if data.len() <= MAX_DISPLAYED_PAYLOAD_BYTES && name != REFRESH_EVENT_NAME {
        return data.to_owned();
    }
    omitted_payload_json(&name, data.len())
}

/// Returns an event as a JSON array, with an oversized payload replaced by its size.
pub(crate) fn truncated_event_json(event: &Event) -> String {
    let args = event.args.iter().map(|arg| arg.get().len());
    let len = event.name.len() + args.sum::<usize>();
    if len > MAX_DISPLAYED_PAYLOAD_BYTES {
        return omitted_payload_json(&event.name, len);
    }
    let mut data = json!([event.name]).to_string();
    data.pop();
    for arg in &event.args {
        data.push(',');
        data.push_str(arg.get());
    }
    data.push(']');
    data
}

fn omitted_payload_json(name: &str, len: usize) -> String {
    let name = match name.char_indices().nth(MAX_EVENT_NAME_CHARS) {
        Some((end, _)) => format!("{}…", &name[..end]),
        None => name.to_owned(),
    };
    json!([name, format!("({len} bytes, not shown)")]).to_string()
}

fn raw_json_or_null(data: String) -> Box<RawValue> {
    RawValue::from_string(data).unwrap_or_else(|_| RawValue::NULL.to_owned())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn render_events(kind: AdminEventKind) -> Vec<String> {
        let events = AdminEvent {
            timestamp_ms: 0,
            kind,
        }
        .into_socket_io_events();
        let events = events.iter();
        events
            .map(|event| {
                assert!(event.attachments.is_empty());
                truncated_event_json(event)
            })
            .collect()
    }

    #[test]
    fn disconnect_is_preceded_by_room_left_events() {
        let socket = ("/".into(), "s".into());
        let gone =
            AdminEventKind::SocketDisconnected(socket, vec!["r".into()], Reason::TransportClose);
        let at = "\"1970-01-01T00:00:00.000Z\"";
        assert_eq!(
            render_events(gone),
            [
                format!(r#"["room_left","/","r","s",{at}]"#),
                format!(r#"["room_left","/","s","s",{at}]"#),
                format!(r#"["socket_disconnected","/","s","transport close",{at}]"#),
            ]
        );
    }

    #[test]
    fn renewed_token_is_omitted() {
        for data in [
            r#"["auth:refresh",{"token":"secret"}]"#,
            r#"[ "auth\u003arefresh","secret"]"#,
        ] {
            let expected = format!(r#"["auth:refresh","({} bytes, not shown)"]"#, data.len());
            assert_eq!(truncated_client_event_json(data), expected);
        }
    }

    #[test]
    fn only_oversized_payload_is_omitted() {
        let received = |data: &str| {
            let socket = ("/".into(), "s".into());
            render_events(AdminEventKind::EventReceived(
                socket,
                truncated_client_event_json(data),
            ))
        };
        let short = received(r#"["e", 1.50 ,{"_placeholder":true,"num":0}]"#);
        assert!(short[0].contains(r#"["e", 1.50 ,{"_pl"#), "{short:?}");
        let long = received(&format!(
            r#"["é\n","{}"]"#,
            "x".repeat(MAX_DISPLAYED_PAYLOAD_BYTES)
        ));
        let expected = format!("({} bytes, not shown)", MAX_DISPLAYED_PAYLOAD_BYTES + 11);
        assert!(
            long[0].contains(&expected) && long[0].contains(r"é\n"),
            "{long:?}"
        );
        let name = received(&format!(
            r#"["{}"]"#,
            "n".repeat(MAX_DISPLAYED_PAYLOAD_BYTES)
        ));
        assert!(name[0].len() < 2 * MAX_EVENT_NAME_CHARS, "{name:?}");
        let event = Event {
            name: "é".repeat(MAX_DISPLAYED_PAYLOAD_BYTES),
            ..build_event("", &())
        };
        assert!(truncated_event_json(&event).len() < 3 * MAX_EVENT_NAME_CHARS);
    }
}
