//! PURE: log format of an event, together with its exclusions and options.

use bytes::{Buf, Bytes};
use tidings_codec::{Decode, Encode};

use crate::event::{
    Emit, EmitOptions, Event, EventView, Exclusions, RESERVED_ROOM_PREFIX, markers,
};

/// An event as stored in the log.
#[derive(Clone, Debug)]
pub struct LoggedEvent<E = Event> {
    pub(crate) exclusions: Exclusions,
    pub(crate) options: EmitOptions,
    /// The event to deliver.
    pub event: E,
}

/// A log entry is corrupt or has an unknown version.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("an event in the history is corrupt or has an unknown version")]
pub struct EventDecodeError;

impl LoggedEvent {
    /// Encodes an emit.
    pub(crate) fn encode_emit(emit: &Emit) -> Bytes {
        let options = markers::encode_options(&emit.options);
        let list = emit.request.excluded_rooms.iter().chain(&options);
        let list = Vec::from_iter(list.map(String::as_str));
        Self::encode(list.iter().copied(), &emit.request.event)
    }

    /// Encodes the exclusions as a length-prefixed list (32 bits, big-endian), followed by the
    /// event, which starts with its version byte.
    pub(crate) fn encode<'a>(
        except: impl ExactSizeIterator<Item = &'a str> + Clone,
        event: &Event,
    ) -> Bytes {
        let list_len = 4 + except.clone().map(|room| 4 + room.len()).sum::<usize>();
        let mut bytes = Vec::with_capacity(list_len + event.serialized_len());
        bytes.put_list(except);
        event.write_to(&mut bytes);
        bytes.into()
    }

    /// Decodes the output of `encode`. Attachments share the input's buffer.
    pub fn decode(bytes: &Bytes) -> Result<Self, EventDecodeError> {
        let view = LoggedEvent::view(bytes)?;
        Ok(Self {
            exclusions: view.exclusions,
            options: view.options,
            event: view.event.to_event().ok_or(EventDecodeError)?,
        })
    }

    /// Returns the rooms and socket ids whose members the entry skips, without reserved rooms.
    pub fn excluded_rooms(&self) -> Vec<String> {
        self.exclusions
            .iter()
            .filter(|room| !room.starts_with(RESERVED_ROOM_PREFIX))
            .map(|room| room.to_string())
            .collect()
    }
}

impl<'a> LoggedEvent<EventView<'a>> {
    /// Decodes an entry without parsing its JSON again. The node that accepted the emit has done
    /// that, and both peer links and the journal detect damage.
    pub(crate) fn view(bytes: &'a Bytes) -> Result<Self, EventDecodeError> {
        let mut list = markers::ListDecoder::default();
        let event = read_entry(bytes, |name| list.push(name)).ok_or(EventDecodeError)?;
        let (exclusions, options) = list.finish();
        Ok(Self {
            exclusions,
            options,
            event,
        })
    }
}

/// Like `LoggedEvent::view`, for the event alone.
pub(crate) fn view_event(bytes: &Bytes) -> Result<EventView<'_>, EventDecodeError> {
    read_entry(bytes, |_| ()).ok_or(EventDecodeError)
}

/// Returns whether two entries have the same name, arguments and attachments. Their exclusions and
/// options may differ, because the accepting node adds to those by its own state and version.
pub fn is_same_event(one: &[u8], other: &[u8]) -> bool {
    read_exclusions(one, |_| ()) == read_exclusions(other, |_| ())
}

fn read_entry(bytes: &Bytes, on_name: impl FnMut(&str)) -> Option<EventView<'_>> {
    EventView::read(bytes, bytes.len() - read_exclusions(bytes, on_name)?.len())
}

/// Returns the serialized event that follows the exclusions.
fn read_exclusions(mut rest: &[u8], mut on_name: impl FnMut(&str)) -> Option<&[u8]> {
    for _ in 0..rest.try_get_u32().ok()? {
        on_name(str::from_utf8(rest.take_length_prefixed::<u32>()?).ok()?);
    }
    Some(rest)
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
        fn event_round_trips(except in vec("\\PC{0,9}", 0..4), name in "\\PC{1,9}") {
            let event = Event { name, args: Vec::new(), attachments: vec![Bytes::from_static(b"x")] };
            let bytes = LoggedEvent::encode(except.iter().map(String::as_str), &event);
            let back = LoggedEvent::decode(&bytes).unwrap();
            prop_assert_eq!(back.excluded_rooms(), except);
            prop_assert_eq!(format!("{:?}", back.event), format!("{event:?}"));
            for len in 0..bytes.len() {
                prop_assert_eq!(LoggedEvent::decode(&bytes.slice(..len)).err(), Some(EventDecodeError));
            }
        }

        #[test]
        fn decode_memory_is_bounded(
            bytes in with_random_mutations(vec("[a-z]{0,3}", 0..9).prop_map(|except| {
                let event = Event { name: "e".into(), args: Vec::new(), attachments: Vec::new() };
                LoggedEvent::encode(except.iter().map(String::as_str), &event).into()
            })),
        ) {
            assert_memory_bound(60, &bytes, || LoggedEvent::decode(&Bytes::copy_from_slice(&bytes)).is_ok());
        }

        #[test]
        fn decode_never_panics(bytes in vec(any::<u8>(), 0..80)) {
            let _ = LoggedEvent::decode(&bytes.into());
        }
    }

    #[test]
    fn entries_are_compared_by_their_events_alone() {
        let entry = |except: &[&str], name, arg| {
            LoggedEvent::encode(except.iter().copied(), &Event::for_test(name, &[arg]))
        };
        let first = entry(&[], "e", "1");
        assert!(is_same_event(&first, &entry(&["a", "b"], "e", "1")));
        assert!(!is_same_event(&first, &entry(&[], "f", "1")));
        assert!(!is_same_event(&first, &entry(&[], "e", "2")));
    }

    #[test]
    fn stored_format_is_unchanged() {
        let mut event = Event::for_test("e", &["[]", "{}"]);
        event.attachments.push(Bytes::from_static(b"xyz"));
        let expected: [&[u8]; 4] = [
            b"\0\0\0\x01\0\0\0\x02no",
            b"\x01\0\0\0\x01\0\0\0\x01e",
            b"\0\0\0\x02\0\0\0\x02[]\0\0\0\x02{}",
            b"\0\0\0\x01\0\0\0\x03xyz",
        ];
        assert_eq!(
            LoggedEvent::encode(["no"].into_iter(), &event),
            expected.concat()
        );
    }
}
