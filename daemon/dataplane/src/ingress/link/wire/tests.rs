//! Tests of the encoding in both directions.

use std::sync::Arc;

use bytes::Bytes;
use proptest::prelude::{Just, any, prop_assert_eq, proptest};
use serde_json::json;
use tidings_test_support::{
    assert_memory_bound_with_base, msgpack_bytes_strategy, with_random_mutations,
};

use super::{inbound::MAX_NESTING_DEPTH, *};
use crate::linked_servers::message::{self, MessageToServer};

/// Encodes `value` as a server in another language would.
fn encode_as_msgpack(value: &serde_json::Value) -> Vec<u8> {
    rmp_serde::to_vec_named(value).unwrap()
}

#[test]
fn decodes_server_requests() {
    let bytes = encode_as_msgpack(&json!([
        { "ready": { "protocol": 1, "id": "a", "more": true } },
        { "packet": { "c": 65, "p": ["2[\"a\"]"] } },
        { "emit": { "nsp": "/", "p": ["2[\"b\"]"], "skip": ["n2"] } },
        { "done": { "n": 3 } },
        { "bye": {} },
    ]));
    let messages = decode_batch(&bytes).unwrap();
    let text = |text: &str| message::Packet {
        text: text.to_owned(),
        attachments: Vec::new(),
    };
    let expected = [
        LinkedServerRequest::Ready(ReadyMessage {
            protocol_version: 1,
            id: "a".into(),
            name: String::new(),
            application: String::new(),
            path: None,
            supports_failover: true,
            accepts_clients: true,
            delivers_events: false,
            wants_roster: false,
            idle_timeout_ms: 0,
            options: Box::default(),
        }),
        LinkedServerRequest::SendPacket {
            client: 65,
            packet: text("2[\"a\"]"),
            volatile: false,
        },
        LinkedServerRequest::Emit(EmitMessage {
            id: None,
            is_resent: false,
            nsp: "/".into(),
            rooms: Vec::new(),
            except: Vec::new(),
            volatile: false,
            packet: text("2[\"b\"]"),
            local_only: false,
            skip_nodes: vec!["n2".into()],
        }),
        LinkedServerRequest::AckMessages { count: 3 },
        LinkedServerRequest::Bye {},
    ];
    assert_eq!(messages, expected);
}

/// The input is from @msgpack/msgpack 3.1: `encode([{ join: { c: 1, nsp: "/", rooms:
/// ["a\ud83d", 42, undefined, new Date(0), [1], {}, 0.5] } }])`.
#[test]
fn any_javascript_value_decodes_as_a_room_name() {
    let bytes = b"\x91\x81\xa4join\x83\xa1c\x01\xa3nsp\xa1/\xa5rooms\x97\xa4a\xed\xa0\xbd\x2a\xc0\
                  \xd6\xff\0\0\0\0\x91\x01\x80\xcb\x3f\xe0\0\0\0\0\0\0";
    let messages = decode_batch(bytes).unwrap();
    let LinkedServerRequest::JoinRooms { rooms, .. } = &messages[0] else {
        panic!("expected a join");
    };
    let cut = "a\u{fffd}\u{fffd}\u{fffd}";
    assert_eq!(rooms, &[cut, "42", "null", "", "", "", "0.5"]);
}

#[test]
fn deep_nesting_does_not_overflow_the_stack() {
    let deep = |levels: usize| {
        let head = b"\x91\x81\xa3bye\x81\xa4more";
        let lists = std::iter::repeat_n(0x91, levels);
        [&head[..], &lists.collect::<Vec<u8>>(), b"\x01"].concat()
    };
    assert_eq!(
        decode_batch(&deep(MAX_NESTING_DEPTH / 2)).unwrap(),
        [LinkedServerRequest::Bye {}]
    );
    assert!(decode_batch(&deep(100_000)).is_err());
}

#[test]
fn messages_are_split_into_batches() {
    let message = || Arc::new(MessageToServer::ServerLost("x".repeat(40).into()));
    let all = [message(), message(), message()];
    let messages = encode_batches(&all, 60);
    let counts: Vec<u32> = messages
        .iter()
        .map(|bytes| u32::from_be_bytes(bytes[1..5].try_into().unwrap()))
        .collect();
    assert_eq!(counts, [2, 1]);
    let first: Vec<serde_json::Value> = rmp_serde::from_slice(&messages[1]).unwrap();
    assert_eq!(first, [json!({ "lost": { "id": "x".repeat(40) } })]);
}

proptest! {
    #[test]
    fn packet_round_trips(
        text in ".{0,20}",
        attachments in proptest::collection::vec(proptest::collection::vec(any::<u8>(), 0..9), 0..3),
    ) {
        let attachments = attachments.into_iter().map(Bytes::from).collect();
        let packet = message::Packet { text, attachments };
        let queued = [Arc::new(MessageToServer::ClientPacket(7, packet.clone()))];
        // `packet` has the same format in both directions.
        let read = decode_batch(&encode_batches(&queued, 100)[0]).unwrap();
        prop_assert_eq!(read, [LinkedServerRequest::SendPacket { client: 7, packet, volatile: false }]);
    }

    #[test]
    fn decode_memory_is_bounded(
        arbitrary in msgpack_bytes_strategy(),
        messages in with_random_mutations(Just(encode_as_msgpack(&json!([
            { "ready": { "protocol": 1, "id": "a", "more": [[{}]] } },
            { "packet": { "c": 65, "p": ["2[\"a\"]"], "volatile": true } },
            { "emit": { "nsp": "/", "rooms": ["r", "s"], "p": ["2[\"b\"]"], "skip": ["n2"] } },
            { "join": { "c": 65, "nsp": "/", "rooms": ["r"] } },
            { "ask": { "q": 1, "timeout": 5, "emit": { "nsp": "/", "p": ["2[\"b\"]"] } } },
            { "data": { "c": 65, "nsp": "/", "data": "x" } },
            { "configure": { "options": { "max_payload": 5, "transports": ["polling"], "cookie": { "name": "io" } } } },
            { "subscribe": { "nsp": "/", "rooms": ["r"] } },
            { "recipients": { "q": 1, "sids": ["s"] } },
            { "ack": { "q": 1, "sid": "s", "p": ["30[]"] } },
            { "done": { "n": 3 } },
            { "bye": {} },
        ])))),
    ) {
        /// Memory that serde preallocates for lists from their declared length.
        const SERDE_PREALLOC_BYTES: usize = 4 << 20;
        for bytes in [arbitrary, messages] {
            assert_memory_bound_with_base(SERDE_PREALLOC_BYTES, 60, &bytes, || decode_batch(&bytes).is_ok());
        }
    }

    #[test]
    fn never_panics(bytes in proptest::collection::vec(any::<u8>(), 0..80)) {
        let _ = decode_batch(&bytes);
    }
}
