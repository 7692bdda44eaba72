//! An event on its way: what a backend or a client asked for, and what the shards deliver.

pub(crate) mod length_prefixed;
mod room;

use std::{
    collections::HashSet,
    sync::Arc,
    time::{Duration, Instant},
};

use base64::{Engine as _, prelude::BASE64_STANDARD};
use bytes::{Buf, BufMut, Bytes};
use serde_json::{json, value::RawValue};
use tokio::sync::mpsc;

use crate::{
    cursor::{Cursor, slot::Offset},
    protocol::{
        frame::Frame,
        socket::{self, EventTemplate},
    },
};

use length_prefixed::{put_list, take_each, take_list, take_string};
pub use room::{InvalidRoomName, MAX_ROOM_NAME_BYTES, RoomName};

/// A namespace's number on this node.
pub type NamespaceId = u32;

/// The room of everybody in a namespace. Clients and backends cannot name it.
pub const BROADCAST_ROOM: &str = "";

/// How long an emit's id is known: a repeat within it is not sent again.
pub const IDEMPOTENCY_WINDOW: Duration = Duration::from_secs(120);

/// What the ids of emits begin with that are changes in a database.
pub const CHANGE_ID_PREFIX: &str = "change:";

/// Whether an emit's id says that it is a change, which may be emitted by two nodes.
pub(crate) fn is_change_id(id: &str) -> bool {
    id.starts_with(CHANGE_ID_PREFIX)
}

/// What a room promises to its members.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RoomClass {
    /// At most once, in order, while connected.
    Live,
    /// The newest value, at most one per interval.
    Conflated(Duration),
    /// Every event, also those missed while away for less than the window.
    Recoverable,
}

/// An event as it was asked for: name, arguments, attachments.
#[derive(Clone, Debug)]
pub struct Event {
    /// The event's name.
    pub name: String,
    /// Its arguments, each a JSON text.
    pub args: Vec<Box<RawValue>>,
    /// The bytes that placeholders in the arguments stand for.
    pub attachments: Vec<Bytes>,
}

/// An event and where it shall go.
#[derive(Clone, Debug)]
pub struct EmitRequest {
    /// The namespace's name.
    pub namespace: String,
    /// The rooms; empty means everybody in the namespace.
    pub rooms: Vec<String>,
    /// Members of these rooms are left out. A socket's id is a room, too.
    pub except: Vec<String>,
    /// The event.
    pub event: Event,
    /// Whether it may be dropped for a client that cannot take it now.
    pub volatile: bool,
    /// The caller's idempotency key.
    pub id: Option<String>,
    /// Whether it is for this node's clients only.
    pub local: bool,
}

/// How the shards treat an emit.
#[derive(Clone, Debug)]
pub(crate) enum Delivery {
    Live,
    Volatile,
    /// The newest per room; `stamp` orders the node's values of that room.
    Conflated {
        stamp: u64,
        interval: Duration,
        /// Names the value in an outbox, so that a newer one replaces it.
        key: u64,
    },
    /// A committed entry of a recoverable room.
    Recoverable {
        /// Where it stands in the history.
        offset: Offset,
        /// The emit's id if that went to many rooms: a socket gets one of their entries.
        copy_id: Option<Bytes>,
    },
    /// Each member's acknowledgement is collected.
    Acknowledged(Arc<AckRequest>),
}

/// An emit that waits for acknowledgements.
#[derive(Debug)]
pub(crate) struct AckRequest {
    /// The packet id, the same for all receivers.
    pub(crate) id: u64,
    /// Where shards report receivers and answers.
    pub(crate) reports: mpsc::UnboundedSender<AckReport>,
}

/// What a shard tells the collector of an [`AckCall`].
#[derive(Debug)]
pub(crate) enum AckReport {
    /// The shard has sent it to these sockets.
    Sent(Vec<Arc<str>>),
    /// A socket answered.
    Acked(ClientAck),
    /// A socket left without an answer.
    Disconnected(Arc<str>),
}

/// The id of a socket, the JSON array that it answered with, and its attachments.
pub type ClientAck = (Arc<str>, String, Vec<Bytes>);

/// An emit as shards get it.
#[derive(Debug)]
pub struct Emit {
    pub(crate) namespace: NamespaceId,
    /// At least one; [`EVERYBODY`] for a broadcast.
    pub(crate) rooms: Vec<Arc<str>>,
    pub(crate) except: Vec<Arc<str>>,
    pub(crate) body: EncodedEvent,
    pub(crate) delivery: Delivery,
}

/// An event encoded once for all its receivers.
#[derive(Debug)]
pub(crate) struct EncodedEvent {
    /// When this node began to send it.
    started_at: Instant,
    template: EventTemplate,
    plain_frames: Vec<Frame>,
    /// For clients with a `pid` when the event ends in a string: such a client takes any last
    /// string for its offset, so a `null` follows.
    pid_frames: Option<Vec<Frame>>,
    /// With the single-slot cursor of a recoverable entry.
    offset_frames: Option<Vec<Frame>>,
}

impl EncodedEvent {
    /// Encodes an event without acknowledgement.
    pub(crate) fn new(namespace: &str, event: &Event, offset: Option<Offset>) -> Self {
        let args: Vec<&str> = event.args.iter().map(|arg| arg.get()).collect();
        let template = EventTemplate::new(namespace, &event.name, &args, &event.attachments);
        let pid_frames = template
            .ends_in_string()
            .then(|| template.frames(Some("null")));
        let offset_frames =
            offset.map(|offset| template.frames(Some(&cursor_arg(&offset.encode()))));
        Self {
            started_at: Instant::now(),
            plain_frames: template.frames(None),
            pid_frames,
            offset_frames,
            template,
        }
    }

    /// Encodes an event that asks for an acknowledgement. Its last argument at the client is the
    /// function, so that no string can be taken for an offset.
    pub(crate) fn with_ack(namespace: &str, event: &Event, id: u64) -> Self {
        let args: Vec<&str> = event.args.iter().map(|arg| arg.get()).collect();
        let (name, attachments) = (&event.name, &event.attachments);
        let template = EventTemplate::with_id(namespace, Some(id), name, &args, attachments);
        Self {
            started_at: Instant::now(),
            plain_frames: template.frames(None),
            template,
            pid_frames: None,
            offset_frames: None,
        }
    }

    /// Whether this is what is sent for an event.
    pub(crate) fn encodes(&self, event: &Event) -> bool {
        self.event().to_bytes() == event.to_bytes()
    }

    /// The event itself again, for another node.
    pub(crate) fn event(&self) -> Event {
        let (name, args) = self.template.event();
        Event {
            name,
            args,
            attachments: self.template.attachments().collect(),
        }
    }

    /// When this node began to send it: a recoverable event once it is committed.
    pub(crate) fn started_at(&self) -> Instant {
        self.started_at
    }

    /// The frames for a client without a `pid`.
    pub(crate) fn plain_frames(&self) -> &[Frame] {
        &self.plain_frames
    }

    /// The frames of a live event for a client with a `pid`.
    pub(crate) fn pid_frames(&self) -> &[Frame] {
        self.pid_frames.as_deref().unwrap_or(&self.plain_frames)
    }

    /// Whether clients with a `pid` get other frames than those without.
    pub(crate) fn has_distinct_pid_frames(&self) -> bool {
        self.pid_frames.is_some()
    }

    /// The frames with the cursor of just this entry.
    pub(crate) fn offset_frames(&self) -> Option<&[Frame]> {
        self.offset_frames.as_deref()
    }

    /// The frames with any cursor.
    pub(crate) fn frames_with_cursor(&self, cursor: &Cursor) -> Vec<Frame> {
        self.template.frames(Some(&cursor_arg(&cursor.encode())))
    }
}

/// A cursor's text as a JSON argument; it needs no escapes.
fn cursor_arg(cursor: &str) -> String {
    format!("\"{cursor}\"")
}

/// Room names as shards get them.
pub(crate) fn room_names(rooms: &[String]) -> Vec<Arc<str>> {
    if rooms.is_empty() {
        return vec![Arc::from(BROADCAST_ROOM)];
    }
    /// So many are compared faster than hashed.
    const MAX_LINEAR_SEARCH: usize = 16;
    let mut names: Vec<Arc<str>> = Vec::with_capacity(rooms.len());
    let mut seen = HashSet::new();
    for room in rooms {
        let is_new = match rooms.len() <= MAX_LINEAR_SEARCH {
            true => !names.iter().any(|name| **name == **room),
            false => seen.insert(room),
        };
        if is_new {
            names.push(Arc::from(room.as_str()));
        }
    }
    names
}

#[cfg(test)]
impl Event {
    /// One with these arguments.
    pub(crate) fn for_test(name: &str, args: &[&str]) -> Self {
        let args = args.iter().map(|arg| (*arg).to_owned());
        Self {
            name: name.to_owned(),
            args: args
                .map(|arg| RawValue::from_string(arg).unwrap())
                .collect(),
            attachments: Vec::new(),
        }
    }
}

#[cfg(test)]
impl Emit {
    /// One to a room of the main namespace.
    pub(crate) fn for_test(event: &Event, room: &str, delivery: Delivery) -> Self {
        Self {
            namespace: 0,
            rooms: vec![room.into()],
            except: Vec::new(),
            body: EncodedEvent::new("/", event, None),
            delivery,
        }
    }
}

/// The version of the stored form of an event.
const STORED_VERSION: u8 = 1;

impl Event {
    /// The form in which history keeps an event: a version byte, then name, arguments and
    /// attachments, each list with its count and each item with its length (32 bits, big-endian).
    pub(crate) fn to_bytes(&self) -> Bytes {
        let mut bytes = Vec::with_capacity(self.stored_len());
        self.write_to(&mut bytes);
        bytes.into()
    }

    /// Bytes of that form.
    pub(crate) fn stored_len(&self) -> usize {
        let args = self.args.iter().map(|arg| arg.get().len());
        let parts = args.chain(self.attachments.iter().map(Bytes::len));
        // The version, three counts, and each part behind its length.
        1 + 3 * 4 + 4 + self.name.len() + parts.map(|len| 4 + len).sum::<usize>()
    }

    /// Writes that form behind what there is.
    pub(crate) fn write_to(&self, bytes: &mut impl BufMut) {
        bytes.put_u8(STORED_VERSION);
        put_list(bytes, std::iter::once(self.name.as_bytes()));
        put_list(bytes, self.args.iter().map(|arg| arg.get().as_bytes()));
        let attachments = self.attachments.iter();
        put_list(bytes, attachments.map(|attachment| &attachment[..]));
    }

    /// Reads what [`Event::to_bytes`] wrote; nothing if it is damaged or of another version.
    pub(crate) fn from_bytes(bytes: &Bytes) -> Option<Self> {
        let mut rest = bytes.clone();
        if rest.try_get_u8() != Ok(STORED_VERSION) {
            return None;
        }
        // The name is a list of one.
        rest.try_get_u32().ok().filter(|count| *count == 1)?;
        let arg = |rest: &mut Bytes| RawValue::from_string(take_string(rest)?).ok();
        Some(Self {
            name: take_string(&mut rest)?,
            args: take_each(&mut rest, arg)?,
            attachments: take_list(&mut rest)?,
        })
    }
}

/// Arguments as they were written, but for `{"base64": …}` in the place of binary values, which JSON
/// cannot carry. They are never parsed into values: those hold less than clients and backends write.
///
/// An attachment may be named more than once, but no client library does so: placeholders beyond a few times
/// all that is attached stay as they are, or a few bytes would become gigabytes.
pub fn inline_attachments(
    args: impl IntoIterator<Item = Box<RawValue>>,
    attachments: &[Bytes],
) -> Vec<Box<RawValue>> {
    const MAX_EXPANSION_FACTOR: usize = 4;
    let args = args.into_iter();
    if attachments.is_empty() {
        return args.collect();
    }
    let mut left = attachments.iter().map(Bytes::len).sum::<usize>() * MAX_EXPANSION_FACTOR;
    let mut encode_attachment = |bytes: &Bytes| {
        left = left.checked_sub(bytes.len())?;
        Some(json!({ "base64": BASE64_STANDARD.encode(bytes) }).to_string())
    };
    let args = args.map(|arg| {
        let text = socket::replace_placeholders(arg.get(), attachments, &mut encode_attachment);
        RawValue::from_string(text).expect("it is put together from JSON")
    });
    args.collect()
}

#[cfg(test)]
mod tests {
    use proptest::prelude::{Strategy, any, prop_assert_eq, proptest};
    use tidings_bounds::{assert_memory_bound, mutated};

    use super::*;

    #[test]
    fn room_names_are_deduplicated() {
        for count in [3, 300] {
            let rooms: Vec<String> = (0..count)
                .map(|n| format!("r{}", n % (count - 1)))
                .collect();
            let names = room_names(&rooms);
            assert!(
                names
                    .iter()
                    .map(|name| &**name)
                    .eq(rooms[..count - 1].iter().map(|it| &**it))
            );
        }
    }

    #[test]
    fn repeated_placeholder_is_inlined_up_to_a_limit() {
        let arg = || RawValue::from_string(r#"{"_placeholder":true,"num":0}"#.into()).unwrap();
        let args = inline_attachments([arg(), arg()], &[Bytes::from_static(b"one")]);
        assert!(args.iter().all(|arg| arg.get() == r#"{"base64":"b25l"}"#));
        let many = (0..9).map(|_| arg());
        let args = inline_attachments(many, &[Bytes::from_static(b"one")]);
        assert_eq!(args[8].get(), arg().get());
    }

    proptest! {
        #[test]
        fn stored_event_round_trips(
            name in ".{0,20}",
            args in proptest::collection::vec(any::<i64>(), 0..4),
            attachments in proptest::collection::vec(
                proptest::collection::vec(any::<u8>(), 0..20), 0..3),
        ) {
            let event = Event {
                name,
                args: args
                    .iter()
                    .map(|arg| RawValue::from_string(arg.to_string()).unwrap())
                    .collect(),
                attachments: attachments.into_iter().map(Bytes::from).collect(),
            };
            assert_eq!(event.to_bytes().len(), event.stored_len());
            let back = Event::from_bytes(&event.to_bytes()).unwrap();
            prop_assert_eq!(format!("{event:?}"), format!("{back:?}"));
        }

        #[test]
        fn event_is_recoverable_from_its_frames(
            name in "[a-z\"é]{1,9}",
            args in proptest::collection::vec(".{0,9}", 0..3),
            attachment in proptest::collection::vec(any::<u8>(), 0..9),
        ) {
            let args = args.iter().map(|arg| serde_json::value::to_raw_value(arg).unwrap());
            let mut args: Vec<_> = args.collect();
            args.push(RawValue::from_string(r#"{"_placeholder":true,"num":0}"#.into()).unwrap());
            let event = Event { name, args, attachments: vec![attachment.into()] };
            let body = EncodedEvent::new("/x", &event, None);
            prop_assert_eq!(format!("{:?}", body.event()), format!("{event:?}"));
        }

        /// Names of attachments that stand in their place again and again make no gigabytes.
        #[test]
        fn inlining_memory_is_bounded(
            text in tidings_bounds::json(&["_placeholder", "num"]),
            count in 0..3000_usize,
            attachment in proptest::collection::vec(any::<u8>(), 0..3000),
        ) {
            let text = match serde_json::from_str::<&RawValue>(&text) {
                Ok(json) => json.get(),
                Err(_) => "0",
            };
            let placeholder = r#"{"_placeholder":true,"num":0},"#;
            let args = format!("[{}{text}]", placeholder.repeat(count));
            let args: Vec<Box<RawValue>> = serde_json::from_str(&args).unwrap();
            let input = [text.as_bytes(), &[0].repeat(count * placeholder.len()), &attachment].concat();
            let attachments = [Bytes::from(attachment)];
            let inlined = assert_memory_bound(300, &input, || inline_attachments(args, &attachments));
            let length = inlined.iter().map(|arg| arg.get().len()).sum::<usize>();
            assert!(length <= 8 * input.len() + 100, "{length} of {}", input.len());
        }

        #[test]
        fn decode_memory_is_bounded(
            bytes in mutated(proptest::collection::vec(any::<i64>(), 0..9).prop_map(|args| {
                let args = args.iter().map(|arg| serde_json::value::to_raw_value(arg).unwrap());
                let attachments = vec![Bytes::new(); 3];
                let event = Event { name: "e".into(), args: args.collect(), attachments };
                event.to_bytes().into()
            })),
        ) {
            assert_memory_bound(60, &bytes, || Event::from_bytes(&Bytes::copy_from_slice(&bytes)).is_some());
        }

        #[test]
        fn damaged_events_never_panic(bytes in proptest::collection::vec(any::<u8>(), 0..64)) {
            let _ = Event::from_bytes(&bytes.into());
        }
    }
}
