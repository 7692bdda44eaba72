//! PURE: the frame in which an event waits in the outbox of an event stream.
//!
//! ```text
//! frame = packet rooms offset author name-start name-end rooms-length offset-length
//! ```
//!
//! All recipients share the packet, which has neither attachments nor its closing bracket. The four
//! numbers have 32 bits each. They give the boundaries of the fields, so no JSON is searched. The
//! author is one byte.

use std::sync::{
    Arc,
    atomic::{AtomicUsize, Ordering::Relaxed},
};

use tidings_common::memory::{MemoryTransfer, MemoryUse, shared_buffer_bytes};
use tidings_protocol::{frame::OutgoingFrame, socket::EventTemplate};

use super::{EncodedEvent, EventAuthor, ExtraArgs, inline_attachments};

const BOUNDARY_BYTES: usize = 4 * size_of::<u32>();

/// The fields of a frame from [`EncodedEvent::sse_frame`].
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct SseFields<'a> {
    /// The event's name as JSON.
    pub(crate) name: &'a [u8],
    /// The arguments as JSON, separated by commas.
    pub(crate) args: &'a [u8],
    /// A JSON array.
    pub(crate) rooms: &'a [u8],
    pub(crate) offset: Option<&'a str>,
    pub(crate) author: EventAuthor,
}

/// A binary event with its attachments as base64.
#[derive(Debug)]
pub(super) struct InlinedEvent {
    /// Counts the frame as a last value, since it then outlasts all queues. Declared first, so that
    /// it is dropped before the frame.
    charge: Option<(MemoryTransfer, Arc<AtomicUsize>)>,
    template: EventTemplate,
}

impl InlinedEvent {
    fn new(event: &EncodedEvent) -> Self {
        let template = event.inline();
        let bytes = shared_buffer_bytes(template.frames()[0].websocket_len());
        let charge = event.last_value_bytes.get().map(|total_bytes| {
            total_bytes.fetch_add(bytes, Relaxed);
            let transfer = MemoryUse::ClientQueues.transfer_to(MemoryUse::LastValues, bytes);
            (transfer, total_bytes.clone())
        });
        Self { charge, template }
    }
}

impl Drop for InlinedEvent {
    fn drop(&mut self) {
        if let Some((transfer, total_bytes)) = &self.charge {
            total_bytes.fetch_sub(transfer.bytes(), Relaxed);
        }
    }
}

impl EncodedEvent {
    /// Returns the event's only frame for an event stream.
    pub(crate) fn sse_frame(&self, extra: &ExtraArgs) -> OutgoingFrame {
        let inline = || Box::new(InlinedEvent::new(self));
        let template = match self.frame_template.frames() {
            [_] => &self.frame_template,
            _ => &self.inlined.get_or_init(inline).template,
        };
        let (name, [rooms, offset]) = (template.name_range(), extra.rooms_and_offset());
        let boundaries = [name.start, name.end, rooms.len(), offset.len()];
        let boundaries = boundaries.map(|it| (it as u32).to_be_bytes());
        let suffix = [
            rooms,
            offset,
            &[self.options.author as u8],
            boundaries.as_flattened(),
        ];
        template.frames()[0].with_suffix(template.prefix_len(), &suffix)
    }

    /// Encodes the event with its attachments as base64. Corrupt JSON keeps its placeholders.
    fn inline(&self) -> EventTemplate {
        let template = &self.frame_template;
        let Some(event) = self.to_event() else {
            return template.clone();
        };
        let name = &template.text()[template.name_range()];
        let args = inline_attachments(event.args, &event.attachments);
        EventTemplate::new("/", None, name, args.iter().map(|it| it.get()), &[])
    }
}

impl<'a> SseFields<'a> {
    /// Returns `None` if the frame is not from [`EncodedEvent::sse_frame`].
    pub(crate) fn read(frame: &'a OutgoingFrame) -> Option<Self> {
        let [shared, own] = frame.payload_parts();
        // `OutgoingFrame::to_frame` joins the two parts.
        let end = if own.is_empty() { shared } else { own };
        let (rest, boundaries) = end.split_last_chunk::<BOUNDARY_BYTES>()?;
        let [name_start, name_end, rooms_len, offset_len] =
            std::array::from_fn(|at| u32::from_be_bytes(boundaries.as_chunks().0[at]) as usize);
        let (author, rest) = rest.split_last()?;
        let authors = [
            EventAuthor::Application,
            EventAuthor::Node,
            EventAuthor::Client,
        ];
        let (rest, offset) = rest.split_at(rest.len().checked_sub(offset_len)?);
        let (rest, rooms) = rest.split_at(rest.len().checked_sub(rooms_len)?);
        let packet = if own.is_empty() { rest } else { shared };
        Some(Self {
            name: packet.get(name_start..name_end)?,
            args: packet.get(name_end + ",".len()..).unwrap_or_default(),
            rooms: if rooms.is_empty() { b"[]" } else { rooms },
            offset: str::from_utf8(offset).ok().filter(|it| !it.is_empty()),
            author: authors.into_iter().find(|it| *it as u8 == *author)?,
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{
        cursor::{Cursor, progress::CatchUpProgress},
        event::Event,
    };

    #[test]
    fn fields_may_contain_any_delimiter() {
        let mut extra = ExtraArgs::default();
        extra.push_rooms(["]},"]);
        extra.push_offset(&Cursor::new(), CatchUpProgress::finished(1));
        let event = Event::for_test("\",[", &["[1]", "2"]);
        let frame = EncodedEvent::for_test("/[", &event).sse_frame(&extra);
        let expected = Some(SseFields {
            name: br#""\",[""#,
            args: b"[1],2",
            rooms: br#"["]},"]"#,
            offset: Some("1*B"),
            author: EventAuthor::Application,
        });
        assert_eq!(SseFields::read(&frame), expected);
        assert_eq!(SseFields::read(&frame.to_frame().into()), expected);
    }

    #[test]
    fn streams_share_one_conversion_of_a_binary_event() {
        let mut event = Event::for_test("e", &[r#"{"_placeholder":true,"num":0}"#]);
        event.attachments.push("41".into());
        let event = EncodedEvent::for_test("/", &event);
        let frames = [(); 2].map(|()| event.sse_frame(&ExtraArgs::default()));
        let [a, b] = frames.each_ref().map(|it| SseFields::read(it).unwrap());
        assert_eq!(a.args, br#"{"base64":"NDE="}"#);
        assert!(std::ptr::eq(a.args, b.args));
    }
}
