//! PURE: an emit on its way between nodes. The receiver does with it what it would do with one of
//! its own, but that it goes no further.

use std::time::Duration;

use bytes::{Buf, BufMut, Bytes};

use crate::{
    event::length_prefixed::{put, put_list, take, take_text, take_texts},
    event::{EmitRequest, Event},
};

/// The form of what follows.
const VERSION: u8 = 1;
const VOLATILE: u8 = 1;
const CALL: u8 = 2;

/// An emit from a peer.
#[derive(Debug)]
pub(crate) struct Forwarded {
    pub(crate) request: EmitRequest,
    /// Present if acknowledgements are collected.
    pub(crate) call: Option<Call>,
    /// What its emitter has said before.
    pub(crate) after: Vec<Place>,
}

/// An event of a recoverable room. Its listeners have it from the room's owner, and are to have it
/// before what follows.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Place {
    /// The room's key in the history.
    pub(crate) room: Bytes,
    /// The event's number in the room's slot.
    pub(crate) seq: u64,
}

/// The acknowledgements of one emit.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Call {
    /// Names it between two nodes.
    pub(crate) id: u64,
    /// How long they are waited for.
    pub(crate) patience: Duration,
}

/// A peer sent what cannot be read.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("a forwarded emit is damaged or of another version")]
pub(crate) struct Damaged;

/// Writes an emit down: version, flags, the call if any (id and milliseconds), then namespace, id,
/// rooms, exceptions and event, each with its length or count (32 bits, big-endian). What it comes
/// after stands behind that, if there is any: rooms and numbers, which earlier versions do not
/// read.
pub(crate) fn encode(
    request: &EmitRequest,
    id: &str,
    call: Option<Call>,
    after: &[Place],
) -> Vec<u8> {
    /// Room for what comes before the event, as a rule.
    const HEAD: usize = 128;
    let event_len = request.event.stored_len();
    let mut bytes = Vec::with_capacity(HEAD + event_len);
    bytes.put_u8(VERSION);
    let flags = if request.volatile { VOLATILE } else { 0 };
    bytes.put_u8(flags | if call.is_some() { CALL } else { 0 });
    if let Some(call) = call {
        bytes.put_u64(call.id);
        bytes.put_u64(call.patience.as_millis() as u64);
    }
    put(&mut bytes, request.namespace.as_bytes());
    put(&mut bytes, id.as_bytes());
    for list in [&request.rooms, &request.except] {
        put_list(&mut bytes, list.iter().map(String::as_bytes));
    }
    bytes.put_u32(event_len as u32);
    request.event.put(&mut bytes);
    for place in after {
        put(&mut bytes, &place.room);
        bytes.put_u64(place.seq);
    }
    bytes
}

/// Reads what [`encode`] wrote.
pub(crate) fn decode(mut bytes: Bytes) -> Result<Forwarded, Damaged> {
    read(&mut bytes).ok_or(Damaged)
}

fn read(rest: &mut Bytes) -> Option<Forwarded> {
    if rest.try_get_u8() != Ok(VERSION) {
        return None;
    }
    let flags = rest.try_get_u8().ok()?;
    let call = match flags & CALL {
        0 => None,
        _ => Some(Call {
            id: rest.try_get_u64().ok()?,
            patience: Duration::from_millis(rest.try_get_u64().ok()?),
        }),
    };
    let request = EmitRequest {
        namespace: take_text(rest)?,
        id: Some(take_text(rest)?),
        rooms: take_texts(rest)?,
        except: take_texts(rest)?,
        event: Event::from_bytes(&take(rest)?)?,
        volatile: flags & VOLATILE != 0,
        local: true,
    };
    let mut after = Vec::new();
    while rest.has_remaining() {
        let room = take(rest)?;
        let seq = rest.try_get_u64().ok()?;
        after.push(Place { room, seq });
    }
    Some(Forwarded {
        request,
        call,
        after,
    })
}

#[cfg(test)]
mod tests {
    use proptest::{
        collection::vec,
        prelude::{Strategy, any, prop_assert_eq, proptest},
    };
    use tidings_bounds::{spoilt, within};

    use super::*;

    proptest! {
        #[test]
        fn emits_come_back(
            rooms in vec(".{0,9}", 0..4),
            except in vec(".{0,9}", 0..3),
            attachment in vec(any::<u8>(), 0..20),
            volatile: bool,
            call in proptest::option::of((any::<u64>(), 0..100_000_u64)),
            after in vec((vec(any::<u8>(), 0..9), any::<u64>()), 0..3),
        ) {
            let request = EmitRequest {
                namespace: "/".into(),
                rooms,
                except,
                event: Event { name: "e".into(), args: Vec::new(), attachments: vec![attachment.into()] },
                volatile,
                id: Some("i 1".into()),
                local: true,
            };
            let call = call.map(|(id, ms)| Call { id, patience: Duration::from_millis(ms) });
            let after = after.into_iter().map(|(room, seq)| Place { room: room.into(), seq });
            let after: Vec<Place> = after.collect();
            let bytes = encode(&request, "i 1", call, &after);
            let back = decode(bytes.into()).unwrap();
            prop_assert_eq!((back.call, back.after), (call, after));
            let bytes = Bytes::from(encode(&request, "i 1", call, &[]));
            prop_assert_eq!(format!("{:?}", back.request), format!("{request:?}"));
            for len in 0..bytes.len() {
                prop_assert_eq!(decode(bytes.slice(..len)).err(), Some(Damaged));
            }
        }

        #[test]
        fn whatever_comes_takes_little_memory(
            bytes in spoilt(vec(".{0,3}", 0..9).prop_map(|rooms| {
                let request = EmitRequest {
                    namespace: "/".into(),
                    except: rooms.clone(),
                    rooms,
                    event: Event { name: "e".into(), args: Vec::new(), attachments: Vec::new() },
                    volatile: false,
                    id: None,
                    local: true,
                };
                encode(&request, "i", None, &[])
            })),
        ) {
            within(60, &bytes, || decode(Bytes::copy_from_slice(&bytes)).is_ok());
        }

        #[test]
        fn arbitrary_bytes_never_panic(bytes in vec(any::<u8>(), 0..80)) {
            let _ = decode(bytes.into());
        }
    }
}
