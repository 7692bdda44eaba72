//! PURE: rewrites a connection's packets as Server-Sent Events, and keeps the stream's id.

use std::{io::Write, time::Duration};

use serde_json::{Value, json};
use tidings_protocol::{frame::OutgoingFrame, reason::Reason};

use super::{
    EventId,
    format::{DataCursor, SseFormat},
};
use crate::{event::SseFields, transport::outbox::Outbox};

/// Output that is encoded at a time. It bounds the copy that a blocked client holds.
const STEP_BYTES: usize = 16 << 10;

/// The reason that a client is given after a logout or a backend's disconnect.
pub const SERVER_DISCONNECT_REASON: &str = "server_disconnect";

/// A DISCONNECT that names a logout as its cause. Only streams get it, so no client sees it.
pub(crate) const LOGOUT_PACKET: &str = "41logout";

/// The state of one stream's output.
pub struct SseEncoder {
    format: SseFormat,
    id: EventId,
    /// Names of the events that end the stream, as JSON.
    final_event_names: Box<[String]>,
    /// Time for which the client waits before it reconnects.
    retry: Duration,
    /// The rest of the front event's data; `None` between events.
    data_cursor: Option<DataCursor>,
    /// The reason to report once the outbox is empty.
    close_reason: Option<Reason>,
    /// Whether `disconnect` was encoded, after which packets are ignored.
    is_disconnected: bool,
}

impl SseEncoder {
    /// Creates an encoder that continues from `id`, and ends after any event in `until`.
    pub fn new(format: SseFormat, id: EventId, until: &[String], retry: Duration) -> Self {
        let to_json = |name: &String| Value::from(name.as_str()).to_string();
        Self {
            format,
            id,
            final_event_names: until.iter().map(to_json).collect(),
            retry,
            data_cursor: None,
            close_reason: None,
            is_disconnected: false,
        }
    }

    /// Encodes a stream's first events. The argument of `connect` is the JSON `details`.
    pub(super) fn write_connect(&self, details: &str, needs_reload: bool, out: &mut Vec<u8>) {
        write_retry(self.retry, out);
        if needs_reload && self.format == SseFormat::Raw {
            // First, because a client that has the id of `connect` would resume without a reload.
            self.format.write_status(None, "reload", "", out);
        }
        self.format
            .write_status(Some(&self.id), "connect", details, out);
    }

    /// Makes the stream end after the packets that are queued.
    pub(super) fn close(&mut self, reason: Reason) {
        self.close_reason = Some(reason);
    }

    /// Returns whether the last event has been encoded.
    pub(super) fn is_finished(&self) -> bool {
        self.is_disconnected
    }

    /// Returns whether `encode_step` has anything to do.
    pub(super) fn has_work(&self, outbox: &Outbox) -> bool {
        !self.is_finished() && (!outbox.is_empty() || self.close_reason.is_some())
    }

    /// Takes packets from `outbox` until `out` has enough for one write.
    pub(super) fn encode_step(&mut self, outbox: &mut Outbox, out: &mut Vec<u8>) {
        while out.len() < STEP_BYTES && self.has_work(outbox) {
            if !outbox.is_empty() {
                outbox.rewrite_front(|frame| {
                    self.encode_packet(frame, out);
                    self.data_cursor.is_none()
                });
            } else if let Some(reason) = self.close_reason {
                if reason == Reason::Replaced {
                    // Two streams with one id would otherwise evict each other forever.
                    self.id.restart(None);
                }
                self.disconnect(close_reason_name(reason), out);
            }
        }
    }

    fn encode_packet(&mut self, frame: &OutgoingFrame, out: &mut Vec<u8>) {
        match frame.payload_parts()[0] {
            _ if frame.is_binary() => {}
            b"2" => {
                if self.format == SseFormat::Json {
                    out.extend_from_slice(b"event: ping\n");
                }
                self.format.write_status(Some(&self.id), "ping", "", out);
            }
            packet @ [b'4', b'1', ..] => {
                match packet == LOGOUT_PACKET.as_bytes() {
                    true => self.id.mark_logged_out(),
                    false => self.id.finish(),
                }
                self.disconnect(SERVER_DISCONNECT_REASON, out);
            }
            [b'4', b'2' | b'5', ..] => match SseFields::read(frame) {
                Some(event) if self.format.omits(&event) => {}
                Some(event) => self.encode_event(&event, out),
                None => debug_assert!(false, "a stream's events come from `sse_frame`"),
            },
            // The first event stands for the handshake and the CONNECT reply.
            _ => {}
        }
    }

    /// Encodes the next step of an event.
    fn encode_event(&mut self, event: &SseFields<'_>, out: &mut Vec<u8>) {
        // Rule *void*. The connection closes next, and its last event carries the id.
        if let Some([pid @ .., b'"']) = event.name.strip_prefix(b"\"void ")
            && self.id.pid().is_some_and(|own| own.as_bytes() == pid)
        {
            return self.id.restart(None);
        }
        let cursor = self
            .data_cursor
            .unwrap_or_else(|| self.start_event(event, out));
        self.data_cursor = cursor.write_step(event.args, STEP_BYTES, out);
        if self.data_cursor.is_none() {
            self.format.end_event(Some(&self.id), event.rooms, out);
            if self.id.is_final() {
                self.disconnect("until", out);
            }
        }
    }

    fn start_event(&mut self, event: &SseFields<'_>, out: &mut Vec<u8>) -> DataCursor {
        let mut final_names = self.final_event_names.iter();
        if final_names.any(|it| it.as_bytes() == event.name) {
            self.id.finish();
        } else if let Some(offset) = event.offset {
            self.id.set_offset(offset);
        }
        self.format.start_event(event, out)
    }

    fn disconnect(&mut self, reason: &str, out: &mut Vec<u8>) {
        self.is_disconnected = true;
        out.extend(encode_disconnect(
            self.format,
            Some(&self.id),
            reason,
            self.retry,
        ));
    }
}

/// Encodes a stream's last event. The client is to reconnect unless `id` marks an end.
pub fn encode_disconnect(
    format: SseFormat,
    id: Option<&EventId>,
    reason: &str,
    retry: Duration,
) -> Vec<u8> {
    let has_ended = id.is_some_and(|it| it.is_final() || it.is_logged_out());
    let details = json!({ "reason": reason, "reconnect": !has_ended });
    let mut out = Vec::new();
    write_retry(retry, &mut out);
    format.write_status(id, "disconnect", &details.to_string(), &mut out);
    out
}

/// Returns the reason that a client is given for a close after which it reconnects.
pub fn close_reason_name(reason: Reason) -> &'static str {
    match reason.is_transient() || reason == Reason::Replaced {
        true => reason.close_code_and_reason().1,
        false => "unavailable",
    }
}

fn write_retry(retry: Duration, out: &mut Vec<u8>) {
    writeln!(out, "retry: {}", retry.as_millis()).expect("writing to a Vec cannot fail");
}

#[cfg(test)]
mod tests {
    use tidings_protocol::engine::ping_frame;

    use super::*;
    use crate::{
        event::{EncodedEvent, Event, ExtraArgs},
        transport::outbox::DropPolicy,
    };

    #[test]
    fn large_event_stays_queued_and_whole_until_its_last_step() {
        let frame = |arg: &str| {
            EncodedEvent::for_test("/", &Event::for_test("e", &[arg]))
                .sse_frame(&ExtraArgs::default())
        };
        let arg = json!("é".repeat(2 * STEP_BYTES)).to_string();
        for policy in [DropPolicy::WhenFull, DropPolicy::ReplaceByKey(1)] {
            let mut encoder = SseEncoder::new(
                SseFormat::Json,
                EventId::for_stream(""),
                &[],
                Duration::ZERO,
            );
            let (mut outbox, mut text) = (Outbox::default(), Vec::new());
            outbox.push(frame(&arg), policy, 0);
            while encoder.has_work(&outbox) {
                assert!(outbox.queued_bytes() > arg.len());
                let mut step = Vec::new();
                encoder.encode_step(&mut outbox, &mut step);
                assert!(step.len() < 2 * STEP_BYTES);
                text.append(&mut step);
                outbox.push(frame("0"), DropPolicy::Never, outbox.queued_bytes());
                outbox.push_front(ping_frame());
                for key in (1..9).rev() {
                    outbox.push(frame("0"), DropPolicy::ReplaceByKey(key), 0);
                }
                outbox.discard_unstarted_entries();
            }
            let data = format!(r#"data: {{"event":"e","args":[{arg}],"rooms":[]}}"#);
            assert_eq!(str::from_utf8(&text).unwrap().lines().next(), Some(&*data));
        }
    }
}
