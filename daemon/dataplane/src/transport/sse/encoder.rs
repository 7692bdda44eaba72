//! PURE: rewrites a connection's packets as Server-Sent Events (WHATWG HTML, section 9.2).
//!
//! Events are unnamed: their names could otherwise break a line, or run a page's `onerror`.

use std::{io::Write, time::Duration};

use serde_json::{Value, json};
use tidings_protocol::{frame::OutgoingFrame, reason::Reason};

use super::EventId;
use crate::{event::SseFields, transport::outbox::Outbox};

/// Output that is encoded at a time. It bounds the copy that a blocked client holds.
const STEP_BYTES: usize = 16 << 10;

/// The reason that a client is given after a logout or a backend's disconnect.
pub const SERVER_DISCONNECT_REASON: &str = "server_disconnect";

/// A DISCONNECT that names a logout as its cause. Only streams get it, so no client sees it.
pub(crate) const LOGOUT_PACKET: &str = "41logout";

/// The state of one stream's output.
pub struct SseEncoder {
    id: EventId,
    /// Names of the events that end the stream, as JSON.
    final_event_names: Box<[String]>,
    /// Time for which the client waits before it reconnects.
    retry: Duration,
    /// Length of the encoded part of the front event's arguments; 0 between events.
    encoded_args_len: usize,
    /// The reason to report once the outbox is empty.
    close_reason: Option<Reason>,
    /// Whether `disconnect` was encoded, after which packets are ignored.
    is_disconnected: bool,
}

impl SseEncoder {
    /// Creates an encoder that continues from `id`, and ends after any event in `until`.
    pub fn new(id: EventId, until: &[String], retry: Duration) -> Self {
        let to_json = |name: &String| Value::from(name.as_str()).to_string();
        Self {
            id,
            final_event_names: until.iter().map(to_json).collect(),
            retry,
            encoded_args_len: 0,
            close_reason: None,
            is_disconnected: false,
        }
    }

    /// Encodes a stream's first event, whose argument is the JSON `details`.
    pub(super) fn write_connect(&self, details: &str, out: &mut Vec<u8>) {
        write_retry(self.retry, out);
        write_status(Some(&self.id), "connect", details, out);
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
                    self.encoded_args_len == 0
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
                out.extend_from_slice(b"event: ping\n");
                write_status(Some(&self.id), "ping", "", out);
            }
            packet @ [b'4', b'1', ..] => {
                match packet == LOGOUT_PACKET.as_bytes() {
                    true => self.id.mark_logged_out(),
                    false => self.id.finish(),
                }
                self.disconnect(SERVER_DISCONNECT_REASON, out);
            }
            [b'4', b'2' | b'5', ..] => match SseFields::read(frame) {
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
        let (args, start) = (event.args, self.encoded_args_len);
        if start == 0 {
            self.start_event(event, out);
        }
        let starts_character = |at: &usize| args[*at] & 0xc0 != 0x80;
        let end = (start + STEP_BYTES..args.len()).find(starts_character);
        write_on_one_line(&args[start..end.unwrap_or(args.len())], out);
        self.encoded_args_len = end.unwrap_or(0);
        if end.is_none() {
            write_event_end(Some(&self.id), event.rooms, out);
            if self.id.is_final() {
                self.disconnect("until", out);
            }
        }
    }

    fn start_event(&mut self, event: &SseFields<'_>, out: &mut Vec<u8>) {
        let mut final_names = self.final_event_names.iter();
        if final_names.any(|it| it.as_bytes() == event.name) {
            self.id.finish();
        } else if let Some(offset) = event.offset {
            self.id.set_offset(offset);
        }
        write_event_start(event.name, out);
    }

    fn disconnect(&mut self, reason: &str, out: &mut Vec<u8>) {
        self.is_disconnected = true;
        out.extend(encode_disconnect(Some(&self.id), reason, self.retry));
    }
}

/// Encodes a stream's last event. The client is to reconnect unless `id` marks an end.
pub fn encode_disconnect(id: Option<&EventId>, reason: &str, retry: Duration) -> Vec<u8> {
    let has_ended = id.is_some_and(|it| it.is_final() || it.is_logged_out());
    let details = json!({ "reason": reason, "reconnect": !has_ended });
    let mut out = Vec::new();
    write_retry(retry, &mut out);
    write_status(id, "disconnect", &details.to_string(), &mut out);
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

fn write_status(id: Option<&EventId>, name: &str, args: &str, out: &mut Vec<u8>) {
    write_event_start(format!("\"{name}\"").as_bytes(), out);
    write_on_one_line(args.as_bytes(), out);
    write_event_end(id, b"[]", out);
}

fn write_event_start(name: &[u8], out: &mut Vec<u8>) {
    out.extend_from_slice(br#"data: {"event":"#);
    write_on_one_line(name, out);
    out.extend_from_slice(br#","args":["#);
}

/// Writes the id last, because some clients adopt it before the event is complete. Repeats an
/// unchanged id too, because some do not carry it over to the next event.
fn write_event_end(id: Option<&EventId>, rooms: &[u8], out: &mut Vec<u8>) {
    out.extend_from_slice(br#"],"rooms":"#);
    write_on_one_line(rooms, out);
    out.push(b'}');
    if let Some(id) = id {
        out.extend_from_slice(b"\nid: ");
        out.extend_from_slice(id.as_str().as_bytes());
    }
    out.extend_from_slice(b"\n\n");
}

/// Copies JSON without the characters at which Python's `str.splitlines` ends a line. CR and LF
/// can only be between tokens, the others only in strings, and control characters are escaped.
fn write_on_one_line(mut json: &[u8], out: &mut Vec<u8>) {
    let may_start_break = |byte: u8| (byte < b' ') | (byte == 0xc2) | (byte == 0xe2);
    // Without an early exit, this loop is vectorized.
    if json
        .iter()
        .fold(0, |found, it| found | u8::from(may_start_break(*it)))
        != 0
    {
        while let Some(at) = json.iter().position(|it| may_start_break(*it)) {
            let (replacement, len): (&[u8], _) = match json[at..] {
                [b'\r' | b'\n', ..] => (b" ", 1),
                [0xc2, 0x85, ..] => (br"\u0085", 2),
                [0xe2, 0x80, 0xa8, ..] => (br"\u2028", 3),
                [0xe2, 0x80, 0xa9, ..] => (br"\u2029", 3),
                _ => (&json[at..=at], 1),
            };
            out.extend_from_slice(&json[..at]);
            out.extend_from_slice(replacement);
            json = &json[at + len..];
        }
    }
    out.extend_from_slice(json);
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
            let mut encoder = SseEncoder::new(EventId::for_stream(""), &[], Duration::ZERO);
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
