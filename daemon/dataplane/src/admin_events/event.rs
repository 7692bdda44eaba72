//! PURE: admin events from shards, and their conversion to the Admin UI's Socket.IO events.

use std::sync::Arc;

use serde::Serialize;
use serde_json::{json, value::RawValue};

use super::view::{AdminSocketView, time};
use crate::{
    event::{Emit, Event},
    protocol::{
        reason::{Reason, Transport},
        socket,
    },
};

/// Maximum payload size that is displayed. For larger payloads, only the size is.
const MAX_PAYLOAD_BYTES: usize = 4 << 10;

/// Maximum length of the event name displayed for an omitted payload.
const MAX_NAME_CHARS: usize = 256;

/// A timestamped event on a shard, for the Admin UI.
#[derive(Debug)]
pub struct AdminEvent {
    /// Time of the event, in Unix milliseconds.
    pub(crate) at_ms: u64,
    pub(crate) kind: AdminEventKind,
}

/// A socket's namespace name and id.
pub(crate) type SocketName = (Arc<str>, Arc<str>);

/// The kinds of admin event. Payloads are JSON arrays of event name and arguments.
#[derive(Debug)]
pub(crate) enum AdminEventKind {
    /// A socket connected.
    Connected(Box<AdminSocketView>),
    /// A socket's connection changed its transport.
    Upgraded(SocketName, Transport),
    /// A socket disconnected and left these rooms.
    Disconnected(SocketName, Vec<Arc<str>>, Reason),
    /// A socket joined a room.
    Joined(SocketName, Arc<str>),
    /// A socket left a room.
    Left(SocketName, Arc<str>),
    /// A socket sent an event.
    Received(SocketName, String),
    /// An emit was delivered to these sockets of a namespace.
    Sent(Arc<str>, Vec<Arc<str>>, Arc<Emit>),
    /// A handler sent an event directly to a socket.
    SentByHandler(SocketName, String),
}

impl AdminEvent {
    /// Converts to the Socket.IO events that the Admin UI expects, in order.
    pub fn into_events(self) -> Vec<Event> {
        let at = time(self.at_ms);
        match self.kind {
            AdminEventKind::Connected(socket) => vec![
                // The reference server joins a socket to its own room before it reports the
                // connection.
                event(
                    "room_joined",
                    &(&socket.namespace, &socket.id, &socket.id, &at),
                ),
                event("socket_connected", &(socket.json(), &at)),
            ],
            AdminEventKind::Upgraded((namespace, id), transport) => {
                let moved = json!({ "id": id, "nsp": namespace, "transport": transport });
                vec![event("socket_updated", &(moved,))]
            }
            AdminEventKind::Disconnected((namespace, id), rooms, reason) => {
                let rooms = rooms.iter().chain([&id]);
                // The Admin UI does not remove a disconnected socket from its rooms by itself.
                let left = rooms.map(|room| event("room_left", &(&namespace, room, &id, &at)));
                let gone = (&namespace, &id, reason.name(), &at);
                left.chain([event("socket_disconnected", &gone)]).collect()
            }
            AdminEventKind::Joined((namespace, id), room) => {
                vec![event("room_joined", &(namespace, room, id, at))]
            }
            AdminEventKind::Left((namespace, id), room) => {
                vec![event("room_left", &(namespace, room, id, at))]
            }
            AdminEventKind::Received((namespace, id), data) => {
                vec![event("event_received", &(namespace, id, raw(data), at))]
            }
            AdminEventKind::SentByHandler((namespace, id), data) => {
                vec![event("event_sent", &(namespace, id, raw(data), at))]
            }
            AdminEventKind::Sent(namespace, ids, emit) => {
                let data = raw(truncated_event(&emit.body.event()));
                let to = |id| event("event_sent", &(&namespace, id, &data, &at));
                ids.iter().map(to).collect()
            }
        }
    }
}

/// Builds an event whose arguments are the elements of the tuple `args`.
pub fn event(name: &str, args: &impl Serialize) -> Event {
    let args = serde_json::to_string(args).unwrap_or_default();
    Event {
        name: name.to_owned(),
        // A client's payload is nested one level deeper here, so the limits on client input no
        // longer hold.
        args: serde_json::from_str(&args).unwrap_or_default(),
        attachments: Vec::new(),
    }
}

/// Returns a client's event as a JSON array, with an oversized payload replaced by its size.
pub(crate) fn truncated_data(data: &str) -> String {
    if data.len() <= MAX_PAYLOAD_BYTES {
        return data.to_owned();
    }
    let name = socket::event(data).map(|event| event.name.into_owned());
    omitted_payload(&name.unwrap_or_default(), data.len())
}

/// Returns an event as a JSON array, with an oversized payload replaced by its size.
pub(crate) fn truncated_event(event: &Event) -> String {
    let args = event.args.iter().map(|arg| arg.get().len());
    let len = event.name.len() + args.sum::<usize>();
    if len > MAX_PAYLOAD_BYTES {
        return omitted_payload(&event.name, len);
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

fn omitted_payload(name: &str, len: usize) -> String {
    let name = match name.char_indices().nth(MAX_NAME_CHARS) {
        Some((end, _)) => format!("{}…", &name[..end]),
        None => name.to_owned(),
    };
    json!([name, format!("({len} bytes, not shown)")]).to_string()
}

fn raw(data: String) -> Box<RawValue> {
    RawValue::from_string(data).unwrap_or_else(|_| RawValue::NULL.to_owned())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn render(kind: AdminEventKind) -> Vec<String> {
        let events = AdminEvent { at_ms: 0, kind }.into_events();
        let events = events.iter();
        events
            .map(|event| {
                assert!(event.attachments.is_empty());
                truncated_event(event)
            })
            .collect()
    }

    #[test]
    fn disconnect_is_preceded_by_room_left_events() {
        let socket = ("/".into(), "s".into());
        let gone = AdminEventKind::Disconnected(socket, vec!["r".into()], Reason::TransportClose);
        let at = "\"1970-01-01T00:00:00.000Z\"";
        assert_eq!(
            render(gone),
            [
                format!(r#"["room_left","/","r","s",{at}]"#),
                format!(r#"["room_left","/","s","s",{at}]"#),
                format!(r#"["socket_disconnected","/","s","transport close",{at}]"#),
            ]
        );
    }

    #[test]
    fn payload_is_verbatim_unless_too_long() {
        let received = |data: &str| {
            let socket = ("/".into(), "s".into());
            render(AdminEventKind::Received(socket, truncated_data(data)))
        };
        let short = received(r#"["e", 1.50 ,{"_placeholder":true,"num":0}]"#);
        assert!(short[0].contains(r#"["e", 1.50 ,{"_pl"#), "{short:?}");
        let long = received(&format!(r#"["é\n","{}"]"#, "x".repeat(MAX_PAYLOAD_BYTES)));
        let expected = format!("({} bytes, not shown)", MAX_PAYLOAD_BYTES + 11);
        assert!(
            long[0].contains(&expected) && long[0].contains(r"é\n"),
            "{long:?}"
        );
        let name = received(&format!(r#"["{}"]"#, "n".repeat(MAX_PAYLOAD_BYTES)));
        assert!(name[0].len() < 2 * MAX_NAME_CHARS, "{name:?}");
        let event = Event {
            name: "é".repeat(MAX_PAYLOAD_BYTES),
            ..event("", &())
        };
        assert!(truncated_event(&event).len() < 3 * MAX_NAME_CHARS);
    }
}
