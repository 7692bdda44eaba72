//! PURE: wire format of an emit forwarded between nodes. The receiver delivers it like a local
//! emit, but never forwards it again.

use std::time::Duration;

use bytes::{Buf, BufMut, Bytes};
use tidings_codec::{Decode, Encode};

use crate::event::{Emit, EmitRequest, Event, markers};

/// The first byte of each kind of forwarded frame.
pub(crate) mod tag {
    pub(crate) const EMIT: u8 = 1;
    pub(crate) const SERVER_MESSAGE: u8 = 2;
    pub(crate) const NAMESPACE_EVENT: u8 = 3;
    pub(crate) const FLUSH_REQUEST: u8 = 4;
    pub(crate) const FLUSH_RESPONSE: u8 = 5;
    pub(crate) const PUBSUB_MESSAGE: u8 = 6;
    pub(crate) const COMMITS: u8 = 7;
    pub(crate) const ACTION: u8 = 8;
    pub(crate) const LAGGING_ROOMS: u8 = 9;
}

const FLAG_VOLATILE: u8 = 1;
const FLAG_ACK_REQUESTED: u8 = 2;

/// An emit received from a peer.
#[derive(Debug)]
pub(crate) struct ForwardedEmit {
    pub(crate) emit: Emit,
    /// The request to collect acknowledgements from this node's clients, if the emitter wants them.
    pub(crate) ack_request: Option<RemoteAckRequest>,
    /// Earlier recoverable events that must be delivered first.
    pub(crate) dependencies: Vec<EmitDependency>,
    /// The emit's version, if one of its rooms is conflated on the node that accepted it.
    pub(crate) value_version: Option<u64>,
}

/// A recoverable event that must reach clients before a forwarded emit. The event itself arrives
/// separately, from its slot's owner.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct EmitDependency {
    /// The room's log key.
    pub(crate) room_key: Bytes,
    /// The event's sequence number in the room's slot.
    pub(crate) log_seq: u64,
}

/// Asks a peer to collect the acknowledgements of a forwarded emit.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct RemoteAckRequest {
    /// Id with which the emitting node later asks for the collected acknowledgements.
    pub(crate) ack_collection_id: u64,
    /// How long to wait for acknowledgements.
    pub(crate) timeout: Duration,
}

/// A forwarded emit is corrupt or has an unknown version.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("the forwarded emit is corrupt or has an unknown version")]
pub(crate) struct FrameDecodeError;

/// Encodes an emit: tag, flags, the optional ack request (id and milliseconds), then namespace,
/// id, rooms, exclusions and event, each with a length or count (32 bits, big-endian).
///
/// Dependencies follow as pairs of room and sequence number.
pub(crate) fn encode(
    emit: &Emit,
    id: &str,
    call: Option<RemoteAckRequest>,
    after: &[EmitDependency],
) -> Vec<u8> {
    /// Capacity reserved for the fields before the event.
    const TYPICAL_HEADER_BYTES: usize = 128;
    let request = &emit.request;
    let event_len = request.event.serialized_len();
    let mut bytes = Vec::with_capacity(TYPICAL_HEADER_BYTES + event_len);
    bytes.put_u8(tag::EMIT);
    let flags = if request.volatile { FLAG_VOLATILE } else { 0 };
    bytes.put_u8(
        flags
            | if call.is_some() {
                FLAG_ACK_REQUESTED
            } else {
                0
            },
    );
    if let Some(call) = call {
        bytes.put_u64(call.ack_collection_id);
        bytes.put_u64(call.timeout.as_millis() as u64);
    }
    bytes.put_length_prefixed::<u32>(&request.namespace);
    bytes.put_length_prefixed::<u32>(id);
    bytes.put_list(request.rooms.iter());
    let markers = markers::encode_options(&emit.options);
    let exclusions: Vec<_> = request.excluded_rooms.iter().chain(&markers).collect();
    bytes.put_list(exclusions.into_iter());
    bytes.put_u32(event_len as u32);
    request.event.write_to(&mut bytes);
    append_dependencies(&mut bytes, after);
    bytes
}

pub(crate) fn append_dependencies(bytes: &mut Vec<u8>, dependencies: &[EmitDependency]) {
    for dependency in dependencies {
        bytes.put_length_prefixed::<u32>(&dependency.room_key);
        bytes.put_u64(dependency.log_seq);
    }
}

/// Reads dependencies up to the end of a frame.
pub(crate) fn read_dependencies(rest: &mut Bytes) -> Option<Vec<EmitDependency>> {
    let mut dependencies = Vec::new();
    while rest.has_remaining() {
        let room_key = rest.take_length_prefixed::<u32>()?;
        let log_seq = rest.try_get_u64().ok()?;
        dependencies.push(EmitDependency { room_key, log_seq });
    }
    Some(dependencies)
}

/// Adds the version of a conflated value to an encoded emit. It has the form of a dependency without
/// a room.
pub(crate) fn append_value_version(bytes: &mut Vec<u8>, version: u64) {
    bytes.put_u32(0);
    bytes.put_u64(version);
}

/// Decodes the output of [`encode`].
pub(crate) fn decode(mut bytes: Bytes) -> Result<ForwardedEmit, FrameDecodeError> {
    read_forwarded_emit(&mut bytes).ok_or(FrameDecodeError)
}

fn read_forwarded_emit(rest: &mut Bytes) -> Option<ForwardedEmit> {
    if rest.try_get_u8() != Ok(tag::EMIT) {
        return None;
    }
    let flags = rest.try_get_u8().ok()?;
    let ack_request = match flags & FLAG_ACK_REQUESTED {
        0 => None,
        _ => Some(RemoteAckRequest {
            ack_collection_id: rest.try_get_u64().ok()?,
            timeout: Duration::from_millis(rest.try_get_u64().ok()?),
        }),
    };
    let request = EmitRequest {
        namespace: rest.take_string::<u32>()?,
        idempotency_key: Some(rest.take_string::<u32>()?),
        rooms: rest.take_list(Bytes::take_string::<u32>)?,
        excluded_rooms: rest.take_list(Bytes::take_string::<u32>)?,
        event: Event::from_bytes(&rest.take_length_prefixed::<u32>()?)?,
        volatile: flags & FLAG_VOLATILE != 0,
        local_only: true,
    };
    let mut dependencies = read_dependencies(rest)?;
    let version = dependencies.pop_if(|it| it.room_key.is_empty());
    Some(ForwardedEmit {
        emit: request.into(),
        ack_request,
        dependencies,
        value_version: version.map(|it| it.log_seq),
    })
}

#[cfg(test)]
mod tests {
    use proptest::{
        collection::vec,
        prelude::{Strategy, any, prop_assert_eq, proptest},
    };
    use tidings_test_support::{assert_memory_bound, with_random_mutations};

    use super::*;

    proptest! {
        #[test]
        fn emit_round_trips(
            rooms in vec(".{0,9}", 0..4),
            excluded_rooms in vec(".{0,9}", 0..3),
            attachment in vec(any::<u8>(), 0..20),
            volatile: bool,
            call in proptest::option::of((any::<u64>(), 0..100_000_u64)),
            after in vec((vec(any::<u8>(), 0..9), any::<u64>()), 0..3),
            version: u64,
        ) {
            let request = EmitRequest {
                namespace: "/".into(),
                rooms,
                excluded_rooms,
                event: Event { name: "e".into(), args: Vec::new(), attachments: vec![attachment.into()] },
                volatile,
                idempotency_key: Some("i 1".into()),
                local_only: true,
            };
            let call = call.map(|(ack_collection_id, ms)| RemoteAckRequest { ack_collection_id, timeout: Duration::from_millis(ms) });
            let after = after.into_iter().map(|(room, log_seq)| EmitDependency { room_key: room.into(), log_seq });
            let after: Vec<EmitDependency> = after.collect();
            let mut bytes = encode(&request.clone().into(), "i 1", call, &after);
            append_value_version(&mut bytes, version);
            let back = decode(bytes.into()).unwrap();
            prop_assert_eq!((back.ack_request, back.dependencies), (call, after));
            prop_assert_eq!(back.value_version, Some(version));
            let bytes = Bytes::from(encode(&request.clone().into(), "i 1", call, &[]));
            prop_assert_eq!(format!("{:?}", back.emit.request), format!("{request:?}"));
            for len in 0..bytes.len() {
                prop_assert_eq!(decode(bytes.slice(..len)).err(), Some(FrameDecodeError));
            }
        }

        #[test]
        fn decode_memory_is_bounded(
            bytes in with_random_mutations(vec(".{0,3}", 0..9).prop_map(|rooms| {
                let request = EmitRequest {
                    namespace: "/".into(),
                    excluded_rooms: rooms.clone(),
                    rooms,
                    event: Event { name: "e".into(), args: Vec::new(), attachments: Vec::new() },
                    volatile: false,
                    idempotency_key: None,
                    local_only: true,
                };
                encode(&request.clone().into(), "i", None, &[])
            })),
        ) {
            assert_memory_bound(60, &bytes, || decode(Bytes::copy_from_slice(&bytes)).is_ok());
        }

        #[test]
        fn arbitrary_bytes_never_panic(bytes in vec(any::<u8>(), 0..80)) {
            let _ = decode(bytes.into());
        }
    }

    #[test]
    fn wire_format_is_unchanged() {
        let request = EmitRequest {
            namespace: "/".into(),
            rooms: vec!["r".into(), "s".into()],
            excluded_rooms: vec!["x".into()],
            event: Event::for_test("e", &[]),
            volatile: true,
            idempotency_key: None,
            local_only: false,
        };
        let call = RemoteAckRequest {
            ack_collection_id: 5,
            timeout: Duration::from_millis(258),
        };
        let after = [EmitDependency {
            room_key: "k".into(),
            log_seq: 7,
        }];
        let expected: [&[u8]; 5] = [
            b"\x01\x03\0\0\0\0\0\0\0\x05\0\0\0\0\0\0\x01\x02",
            b"\0\0\0\x01/\0\0\0\x02id",
            b"\0\0\0\x02\0\0\0\x01r\0\0\0\x01s\0\0\0\x01\0\0\0\x01x",
            b"\0\0\0\x12\x01\0\0\0\x01\0\0\0\x01e\0\0\0\0\0\0\0\0",
            b"\0\0\0\x01k\0\0\0\0\0\0\0\x07",
        ];
        assert_eq!(
            encode(&request.clone().into(), "id", Some(call), &after),
            expected.concat()
        );
    }
}
