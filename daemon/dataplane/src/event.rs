//! Event types, from an emit request to the encoded frames that shards deliver.

mod exclusions;
mod extra_args;
pub(crate) mod markers;
mod options;
mod room;
mod sse_frame;
mod view;

use std::{
    collections::HashSet,
    sync::{Arc, OnceLock, atomic::AtomicUsize},
    time::{Duration, Instant},
};

use base64::{Engine as _, prelude::BASE64_STANDARD};
use bytes::{BufMut, Bytes};
use serde_json::{json, value::RawValue};
use tidings_codec::Encode;
use tidings_common::memory::shared_buffer_bytes;
use tidings_protocol::{
    frame::{Frame, OutgoingFrame},
    socket::{self, EventTemplate},
};
use tokio::sync::mpsc;

use crate::{
    compression::{CompressedEvent, PerMessageDeflate},
    cursor::slot::LogOffset,
};

pub(crate) use exclusions::{ExcludedRooms, Exclusions, SERVER_DELIVERY_ROOM};
pub(crate) use extra_args::ExtraArgs;
pub use options::Emit;
pub(crate) use options::{ApplicationScope, EmitOptions};
pub use room::{InvalidRoomName, MAX_ROOM_NAME_BYTES, RoomName};
pub(crate) use sse_frame::SseFields;
pub(crate) use view::{EventContent, EventView};

/// Node-local id of a namespace.
pub type NamespaceId = u32;

/// The implicit room of all sockets in a namespace. Its name is invalid for clients and backends.
pub const BROADCAST_ROOM: &str = "";

/// Starts the names of the rooms and markers that only nodes and the link protocol use.
pub const RESERVED_ROOM_PREFIX: &str = "\u{1}\u{1}";

/// The room of all sockets of named applications.
pub(crate) const NAMED_APPLICATIONS_ROOM: &str = "\u{1}";

/// How long an emit's id is remembered. A retry within this window is not delivered again.
pub const IDEMPOTENCY_WINDOW: Duration = Duration::from_secs(120);

/// Prefix of the ids of emits that come from database changes.
pub const DATABASE_CHANGE_ID_PREFIX: &str = "change:";

/// Returns whether an emit id denotes a database change, which two nodes may both emit.
pub(crate) fn is_database_change_emit_id(id: &str) -> bool {
    id.starts_with(DATABASE_CHANGE_ID_PREFIX)
}

/// The delivery guarantee of a room.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RoomClass {
    /// At most once, in order, while connected.
    Live,
    /// Only the newest value, at most one per interval.
    Conflated(Conflation),
    /// Every event, including those missed during a disconnect shorter than the recovery window.
    Recoverable,
}

/// The settings of a conflated room.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Conflation {
    /// Minimum time between a value and the one that replaces it.
    pub interval: Duration,
    /// Whether a value replaces only one with the same event name.
    pub is_per_event: bool,
}

/// Maximum number of event names for which a conflated room has a value. A further name replaces
/// the oldest value.
pub(crate) const MAX_VALUES_PER_ROOM: usize = 128;

/// A Socket.IO event before encoding.
#[derive(Clone, Debug)]
pub struct Event {
    /// Event name.
    pub name: String,
    /// Arguments, each as raw JSON.
    pub args: Vec<Box<RawValue>>,
    /// Binary attachments that placeholders in `args` refer to.
    pub attachments: Vec<Bytes>,
}

/// A request to emit an event to rooms.
#[derive(Clone, Debug)]
pub struct EmitRequest {
    /// Namespace name.
    pub namespace: String,
    /// Target rooms; empty for the whole namespace.
    pub rooms: Vec<String>,
    /// Rooms whose members are excluded. A socket id also counts as a room.
    pub excluded_rooms: Vec<String>,
    /// The event to emit.
    pub event: Event,
    /// Whether the event may be dropped for a client that is not writable.
    pub volatile: bool,
    /// The caller's idempotency key.
    pub idempotency_key: Option<String>,
    /// Whether to deliver only to this node's clients.
    pub local_only: bool,
}

/// Delivery mode of an emit.
#[derive(Clone, Debug)]
pub(crate) enum DeliveryMode {
    Live,
    /// Dropped for a client that is not writable, such as one between two polls.
    Volatile,
    /// Dropped only for a client whose outbox is full.
    BestEffort,
    /// Delivers only the newest value of each room. `version` is the cluster's time at which a node
    /// accepted the value.
    Conflated {
        version: u64,
        interval: Duration,
        /// Conflation key: in an outbox, a newer value replaces one with the same key.
        conflation_key: u64,
        /// The event's name, if the room has one value per name.
        series: Option<Arc<str>>,
    },
    /// A committed entry of a recoverable room.
    Recoverable {
        /// The entry's location in the log.
        offset: LogOffset,
        /// The emit's number, if it was copied to several rooms. A socket gets only one of the copies.
        multi_room_emit_number: Option<u64>,
        /// Whether this stands in for an entry that excludes the socket, and only moves its cursor.
        is_skipped: bool,
    },
    /// Requests an acknowledgement from each recipient.
    AckRequested(Arc<AckRequest>),
}

/// State shared by the shards that deliver an emit with acknowledgements.
#[derive(Debug)]
pub(crate) struct AckRequest {
    /// Packet id, identical for all recipients.
    pub(crate) packet_id: u64,
    /// Channel on which shards report recipients and acknowledgements.
    pub(crate) report_tx: mpsc::UnboundedSender<AckReport>,
}

/// A shard's report to the collector of an `AckRequest`.
#[derive(Debug)]
pub(crate) enum AckReport {
    /// The shard sent the emit to these sockets.
    SentToSockets(Vec<Arc<str>>),
    /// A socket acknowledged.
    SocketAcked(ClientAck),
    /// A socket disconnected without acknowledging.
    SocketDisconnected(Arc<str>),
}

/// A client's acknowledgement: socket id, JSON array of arguments, and attachments.
pub type ClientAck = (Arc<str>, String, Vec<Bytes>);

/// An encoded emit, ready for delivery by shards.
#[derive(Debug)]
pub struct EncodedEmit {
    pub(crate) namespace_id: NamespaceId,
    /// Never empty; `BROADCAST_ROOM` for a broadcast.
    pub(crate) rooms: Vec<Arc<str>>,
    pub(crate) exclusions: Exclusions,
    /// Empty, except in the result of `to_undecided`.
    pub(crate) deciding_rooms: Box<[Arc<str>]>,
    /// Shared by the values and copies of an emit to several rooms.
    pub(crate) encoded_event: Arc<EncodedEvent>,
    pub(crate) delivery_mode: DeliveryMode,
}

impl EncodedEmit {
    /// Returns whether the emit is a broadcast, which no guest gets.
    #[inline]
    pub(crate) fn is_broadcast(&self) -> bool {
        *self.rooms[0] == *BROADCAST_ROOM
    }

    /// Returns the emit for a socket that it skips only because of rooms whose snapshots may still
    /// refuse that socket.
    ///
    /// It waits in the `SnapshotBuffer`, and a grant of one of these rooms drops it. Otherwise the
    /// socket was never their member, and gets it. This applies to `except` too, because a peer
    /// forwards an emit's recoverable rooms in that form.
    pub(crate) fn to_undecided(&self, deciding_rooms: Box<[Arc<str>]>) -> Arc<Self> {
        Arc::new(Self {
            namespace_id: self.namespace_id,
            rooms: self.rooms.clone(),
            exclusions: Exclusions::default(),
            deciding_rooms,
            encoded_event: self.encoded_event.clone(),
            delivery_mode: self.delivery_mode.clone(),
        })
    }

    /// Returns an empty emit that moves a cursor past this one, if this one is a log entry.
    pub(crate) fn to_placeholder(&self) -> Option<Arc<Self>> {
        let DeliveryMode::Recoverable { offset, .. } = &self.delivery_mode else {
            return None;
        };
        let nothing = Event {
            name: String::new(),
            args: Vec::new(),
            attachments: Vec::new(),
        };
        Some(Arc::new(Self {
            namespace_id: self.namespace_id,
            rooms: self.rooms.clone(),
            exclusions: Exclusions::default(),
            deciding_rooms: Box::default(),
            encoded_event: EncodedEvent::new(
                "/",
                &nothing,
                EventKind::Logged,
                EncodingOptions::default(),
            )
            .into(),
            delivery_mode: DeliveryMode::Recoverable {
                offset: *offset,
                multi_room_emit_number: None,
                is_skipped: true,
            },
        }))
    }
}

/// The party that has written an event's arguments.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum EventAuthor {
    /// A backend, a hook or a linked server.
    #[default]
    Application,
    Node,
    /// Other clients, as in their events and in presence.
    Client,
}

/// Deviations from the usual encoding of an event.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct EncodingOptions {
    /// Whether clients get the event's name as a number.
    pub(crate) has_numeric_name: bool,
    /// Whether permessage-deflate leaves the event plain.
    pub(crate) is_uncompressed: bool,
    /// Decides how a raw event stream shows the event.
    pub(crate) author: EventAuthor,
}

impl EncodingOptions {
    /// Returns the first item of an event's JSON array.
    pub(crate) fn name_as_json(self, name: &str) -> String {
        match self.has_numeric_name && name.parse::<serde_json::Number>().is_ok() {
            true => name.to_owned(),
            false => serde_json::to_string(name).expect("a string serializes"),
        }
    }
}

/// The use of an event, which decides what follows its arguments.
#[derive(Clone, Copy, Debug)]
pub(crate) enum EventKind {
    /// An event without an offset or an acknowledgement.
    Plain,
    /// An event of a recoverable room, to which each client's cursor is appended.
    Logged,
    /// An event that requests an acknowledgement under this packet id.
    AckRequested(u64),
}

/// An event's frames, encoded once and shared by all recipients.
#[derive(Debug)]
pub(crate) struct EncodedEvent {
    /// When this node started delivering the event.
    delivery_started_at: Instant,
    frame_template: EventTemplate,
    /// Frames for clients that have a private session id (`pid`) for recovery. They add a trailing
    /// `null`, and exist only if the last argument is a string, which such a client would otherwise
    /// take for its offset.
    frames_for_recovery_clients: Option<Vec<Frame>>,
    /// Created for the first recipient that uses permessage-deflate.
    compressed: OnceLock<Box<CompressedEvent>>,
    /// A binary event with its attachments as base64. Created for the first event stream.
    inlined: OnceLock<Box<sse_frame::InlinedEvent>>,
    /// The size of all last values, if this event is one. `inlined` adds to it.
    pub(crate) last_value_bytes: OnceLock<Arc<AtomicUsize>>,
    options: EncodingOptions,
    /// Present if `tidings tail` was running when the event was emitted.
    pub(crate) trace: OnceLock<Box<EmitTrace>>,
}

/// The details with which shards report an emit's deliveries.
#[derive(Debug)]
pub(crate) struct EmitTrace {
    /// Id of the emit, which is equal on all nodes.
    pub(crate) emit_id: String,
    pub(crate) event_name: String,
}

impl EncodedEvent {
    /// Encodes an event.
    pub(crate) fn new(
        namespace: &str,
        event: &impl EventContent,
        kind: EventKind,
        options: EncodingOptions,
    ) -> Self {
        // A cursor or a callback as the last argument keeps a string from looking like an offset.
        let (ack_id, may_need_padding) = match kind {
            EventKind::Plain => (None, true),
            EventKind::Logged => (None, false),
            EventKind::AckRequested(id) => (Some(id), false),
        };
        let name = options.name_as_json(event.name());
        let template =
            EventTemplate::new(namespace, ack_id, &name, event.args(), event.attachments());
        Self {
            delivery_started_at: Instant::now(),
            frames_for_recovery_clients: (may_need_padding && template.last_arg_is_string())
                .then(|| template.build_frames(Some("null"))),
            frame_template: template,
            compressed: OnceLock::new(),
            inlined: OnceLock::new(),
            last_value_bytes: OnceLock::new(),
            trace: OnceLock::new(),
            options,
        }
    }

    pub(crate) fn options(&self) -> EncodingOptions {
        self.options
    }

    /// Returns whether both encode equal events for one namespace.
    pub(crate) fn has_frames_of(&self, other: &Self) -> bool {
        self.frame_template.frames() == other.frame_template.frames()
    }

    /// Reconstructs the event. Returns `None` if its JSON is corrupt.
    pub(crate) fn to_event(&self) -> Option<Event> {
        let (name, args) = self.frame_template.decode_name_and_args()?;
        Some(Event {
            name,
            args,
            attachments: self.frame_template.attachments().collect(),
        })
    }

    /// Returns when this node started delivering the event; for a recoverable event, that is after
    /// its commit.
    pub(crate) fn delivery_started_at(&self) -> Instant {
        self.delivery_started_at
    }

    /// Returns the frames for a client that has no private session id (`pid`) for recovery.
    pub(crate) fn frames_without_recovery(&self) -> &[Frame] {
        self.frame_template.frames()
    }

    /// Returns the frames of a live event for a client that has a private session id (`pid`) for
    /// recovery.
    pub(crate) fn frames_for_recovery_clients(&self) -> &[Frame] {
        self.frames_for_recovery_clients
            .as_deref()
            .unwrap_or(self.frame_template.frames())
    }

    /// Returns whether clients with a private session id (`pid`) need different frames than other
    /// clients.
    pub(crate) fn has_distinct_recovery_frames(&self) -> bool {
        self.frames_for_recovery_clients.is_some()
    }

    /// Returns the text frame that ends in `extra`, and the attachments. Only `extra` is not shared
    /// with other recipients.
    pub(crate) fn frames_with_extra_args(
        &self,
        extra: &ExtraArgs,
        deflate: Option<PerMessageDeflate>,
    ) -> (OutgoingFrame, Vec<Frame>) {
        let frames = self.frame_template.frames();
        let suffix = extra.as_suffix();
        let plain = frames[0].with_suffix(self.frame_template.prefix_len(), &suffix);
        let compressed = deflate
            .filter(|it| !self.options.is_uncompressed && it.applies_to_len(plain.payload_len()))
            .and_then(|_| {
                self.compressed()
                    .compress_with_suffix(&frames[0], &suffix.concat())
            });
        let encode = |frame| match deflate.is_some_and(|it| it.applies_to(frame)) {
            true => self.compress_frame(frame),
            false => frame.clone(),
        };
        (
            compressed.unwrap_or(plain),
            frames[1..].iter().map(encode).collect(),
        )
    }

    /// Compresses a frame that one of the methods above returned. The work is shared by all
    /// recipients.
    pub(crate) fn compress_frame(&self, frame: &Frame) -> Frame {
        match self.options.is_uncompressed {
            true => frame.clone(),
            false => self.compressed().compress(frame),
        }
    }

    /// Returns the memory of the uncompressed frames.
    pub(crate) fn frame_memory_bytes(&self) -> usize {
        self.distinct_frames()
            .map(|frame| shared_buffer_bytes(frame.websocket_len()))
            .sum()
    }

    fn distinct_frames(&self) -> impl Iterator<Item = &Frame> {
        // The variant has its own text frame, and the same attachments.
        let variant = self
            .frames_for_recovery_clients
            .iter()
            .map(|frames| &frames[0]);
        self.frame_template.frames().iter().chain(variant)
    }

    fn compressed(&self) -> &CompressedEvent {
        CompressedEvent::get_or_create(&self.compressed, || {
            CompressedEvent::new(
                self.frame_template.prefix_len(),
                self.distinct_frames().cloned(),
            )
        })
    }
}

/// Deduplicates room names. An empty list becomes `BROADCAST_ROOM`.
pub(crate) fn unique_rooms_or_broadcast(rooms: &[String]) -> Vec<Arc<str>> {
    if rooms.is_empty() {
        return vec![Arc::from(BROADCAST_ROOM)];
    }
    /// Up to this many rooms, a linear search is faster than hashing.
    const MAX_LINEAR_SEARCH_ROOMS: usize = 16;
    let mut names: Vec<Arc<str>> = Vec::with_capacity(rooms.len());
    let mut seen = HashSet::new();
    for room in rooms {
        let is_new = match rooms.len() <= MAX_LINEAR_SEARCH_ROOMS {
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
    /// Creates an event from raw JSON arguments.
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
impl EncodedEvent {
    pub(crate) fn for_test(namespace: &str, event: &impl EventContent) -> Self {
        Self::new(
            namespace,
            event,
            EventKind::Plain,
            EncodingOptions::default(),
        )
    }
}

#[cfg(test)]
impl EncodedEmit {
    /// Creates an emit to one room of the main namespace.
    pub(crate) fn for_test(event: &Event, room: &str, delivery_mode: DeliveryMode) -> Self {
        Self {
            namespace_id: 0,
            rooms: vec![room.into()],
            exclusions: Exclusions::default(),
            deciding_rooms: Box::default(),
            encoded_event: EncodedEvent::for_test("/", event).into(),
            delivery_mode,
        }
    }
}

/// Format version of a serialized event.
const STORED_FORMAT_VERSION: u8 = 1;

impl Event {
    /// Describes why the JavaScript client may be unable to read this event.
    pub(crate) fn exceeded_client_limit(&self) -> Option<&'static str> {
        socket::exceeded_client_limit(&self.args, self.attachments.len())
    }

    /// Serializes the event for the log: a version byte, then name, arguments and attachments as
    /// lists. Each list has a count and each item a length (32 bits, big-endian).
    pub(crate) fn to_bytes(&self) -> Bytes {
        let mut bytes = Vec::with_capacity(self.serialized_len());
        self.write_to(&mut bytes);
        bytes.into()
    }

    /// Returns the length of the output of `to_bytes`.
    pub(crate) fn serialized_len(&self) -> usize {
        let args = self.args.iter().map(|arg| arg.get().len());
        let parts = args.chain(self.attachments.iter().map(Bytes::len));
        // Version, three counts, and each item with its length prefix.
        1 + 3 * 4 + 4 + self.name.len() + parts.map(|len| 4 + len).sum::<usize>()
    }

    /// Appends the serialized event to `bytes`.
    pub(crate) fn write_to(&self, bytes: &mut impl BufMut) {
        bytes.put_u8(STORED_FORMAT_VERSION);
        bytes.put_list(std::iter::once(&self.name));
        bytes.put_list(self.args.iter().map(|arg| arg.get()));
        bytes.put_list(self.attachments.iter());
    }

    /// Decodes the output of [`Event::to_bytes`]. Returns `None` if it is corrupt or has another
    /// version.
    pub(crate) fn from_bytes(bytes: &Bytes) -> Option<Self> {
        EventView::read(bytes, 0)?.to_event()
    }
}

/// Replaces attachment placeholders in `args` with `{"base64": …}`, leaving the rest verbatim.
/// Arguments are not parsed into values, which cannot represent all the JSON that clients and
/// backends send.
///
/// An attachment may be referenced more than once, though no client library does so. To prevent
/// amplification, placeholders are left in place once the output reaches a few times the
/// attachments' total size.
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
        RawValue::from_string(text).expect("replacing placeholders keeps the JSON valid")
    });
    args.collect()
}

#[cfg(test)]
mod tests {
    use proptest::prelude::{Strategy, any, prop_assert_eq, proptest};
    use tidings_test_support::{assert_memory_bound, with_random_mutations};

    use super::*;

    #[test]
    fn room_names_are_deduplicated() {
        for count in [3, 300] {
            let rooms: Vec<String> = (0..count)
                .map(|n| format!("r{}", n % (count - 1)))
                .collect();
            let names = unique_rooms_or_broadcast(&rooms);
            assert!(
                names
                    .iter()
                    .map(|name| &**name)
                    .eq(rooms[..count - 1].iter().map(|it| &**it))
            );
        }
    }

    #[test]
    fn repeated_attachment_is_inlined_up_to_a_size_limit() {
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
            assert_eq!(event.to_bytes().len(), event.serialized_len());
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
            let body = EncodedEvent::for_test("/x", &event);
            prop_assert_eq!(format!("{:?}", body.to_event().unwrap()), format!("{event:?}"));
        }

        /// Repeated placeholders must not amplify a small input.
        #[test]
        fn inlining_memory_is_bounded(
            text in tidings_test_support::json_text_strategy(&["_placeholder", "num"]),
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
            bytes in with_random_mutations(proptest::collection::vec(any::<i64>(), 0..9).prop_map(|args| {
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
