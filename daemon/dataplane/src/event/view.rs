//! PURE: reads a serialized event in place.

use bytes::{Buf, Bytes};
use serde_json::value::RawValue;
use tidings_codec::Decode;

use super::{Event, STORED_FORMAT_VERSION};

/// The parts from which an event's frames are built, whether it owns or borrows them.
pub(crate) trait EventContent {
    fn name(&self) -> &str;
    /// Iterates over the arguments as JSON.
    fn args(&self) -> impl Iterator<Item = &str> + Clone;
    fn attachments(&self) -> &[Bytes];
}

/// An event that borrows its text. Its arguments are not parsed.
#[derive(Debug)]
pub(crate) struct EventView<'a> {
    pub(crate) name: &'a str,
    args: Vec<&'a str>,
    attachments: Vec<Bytes>,
}

impl<'a> EventView<'a> {
    /// Reads the output of [`Event::to_bytes`] at `offset`, checking version, lengths and UTF-8.
    pub(crate) fn read(bytes: &'a Bytes, offset: usize) -> Option<Self> {
        let mut rest = bytes.get(offset..)?;
        // The name is a list of one.
        if rest.try_get_u8() != Ok(STORED_FORMAT_VERSION) || rest.try_get_u32() != Ok(1) {
            return None;
        }
        Some(Self {
            name: take_str(&mut rest)?,
            args: rest.take_list(take_str)?,
            attachments: rest
                .take_list(|rest| Some(bytes.slice_ref(rest.take_length_prefixed::<u32>()?)))?,
        })
    }

    /// Copies the event. Returns `None` if an argument is not JSON.
    pub(crate) fn to_event(&self) -> Option<Event> {
        let parse = |arg: &&str| RawValue::from_string((*arg).to_owned()).ok();
        Some(Event {
            name: self.name.to_owned(),
            args: self.args.iter().map(parse).collect::<Option<_>>()?,
            attachments: self.attachments.clone(),
        })
    }
}

impl EventContent for EventView<'_> {
    fn name(&self) -> &str {
        self.name
    }

    fn args(&self) -> impl Iterator<Item = &str> + Clone {
        self.args.iter().copied()
    }

    fn attachments(&self) -> &[Bytes] {
        &self.attachments
    }
}

impl EventContent for Event {
    fn name(&self) -> &str {
        &self.name
    }

    fn args(&self) -> impl Iterator<Item = &str> + Clone {
        self.args.iter().map(|arg| arg.get())
    }

    fn attachments(&self) -> &[Bytes] {
        &self.attachments
    }
}

fn take_str<'a>(rest: &mut &'a [u8]) -> Option<&'a str> {
    str::from_utf8(rest.take_length_prefixed::<u32>()?).ok()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::event::EncodedEvent;

    #[test]
    fn view_yields_the_frames_of_its_event() {
        let mut event = Event::for_test("é\"", &["1.50", r#"{"_placeholder":true,"num":0}"#]);
        event.attachments = vec![Bytes::from_static(b"xyz"), Bytes::new()];
        let bytes = event.to_bytes();
        let view = EventView::read(&bytes, 0).unwrap();
        assert_eq!(
            EncodedEvent::for_test("/x", &view).frames_without_recovery(),
            EncodedEvent::for_test("/x", &event).frames_without_recovery()
        );
    }

    #[test]
    fn damaged_argument_never_becomes_an_event() {
        let with_arg = |byte| -> Bytes {
            let bytes = Event::for_test("e", &["7"]).to_bytes().into_iter();
            bytes.map(|it| if it == b'7' { byte } else { it }).collect()
        };
        assert!(EventView::read(&with_arg(0xff), 0).is_none());
        let bytes = with_arg(b'{');
        let view = EventView::read(&bytes, 0).unwrap();
        assert!(view.to_event().is_none());
        assert!(EncodedEvent::for_test("/", &view).to_event().is_none());
    }
}
