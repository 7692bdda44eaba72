//! PURE: rewrites a connection's packets as Server-Sent Events (WHATWG HTML, section 9.2).
//!
//! The packets are this node's own, so their JSON is cut at known places and not parsed. Events
//! are unnamed: their names could otherwise break a line, or run a page's `onerror`.

use std::{io::Write, time::Duration};

use bytes::{Buf, Bytes};
use serde_json::{Value, json, value::RawValue};
use tidings_common::memory::MemoryUse;
use tidings_protocol::{frame::OutgoingFrame, reason::Reason};

use super::EventId;
use crate::{event::inline_attachments, transport::outbox::Outbox};

/// Output that is encoded at a time. It bounds the copy that a blocked client holds.
const STEP_BYTES: usize = 16 << 10;

/// The reason that a client is given after a logout or a backend's disconnect.
pub const SERVER_DISCONNECT_REASON: &str = "server_disconnect";

/// The state of one stream's output.
pub struct SseEncoder {
    id: EventId,
    /// Names of the events that end the stream, as JSON.
    final_event_names: Box<[String]>,
    /// Time for which the client waits before it reconnects.
    retry: Duration,
    /// An event that is larger than a step.
    large_event: Option<Box<LargeEvent>>,
    /// An event that waits for its attachments.
    binary_event: Option<Box<BinaryEvent>>,
    /// The reason to report once the outbox is empty.
    close_reason: Option<Reason>,
    /// Whether `disconnect` was encoded, after which packets are ignored.
    is_disconnected: bool,
}

struct LargeEvent {
    /// The arguments that are still to be encoded, shared with other recipients.
    args: Bytes,
    /// The encoded text that follows them.
    tail: Vec<u8>,
}

struct BinaryEvent {
    packet: [Bytes; 2],
    attachment_count: usize,
    attachments: Vec<Bytes>,
}

impl SseEncoder {
    /// Creates an encoder that continues from `id`, and ends after any event in `until`.
    pub fn new(id: EventId, until: &[String], retry: Duration) -> Self {
        let to_json = |name: &String| Value::from(name.as_str()).to_string();
        Self {
            id,
            final_event_names: until.iter().map(to_json).collect(),
            retry,
            large_event: None,
            binary_event: None,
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
        self.is_disconnected && self.large_event.is_none()
    }

    /// Returns whether `encode_step` has anything to do.
    pub(super) fn has_work(&self, outbox: &Outbox) -> bool {
        !self.is_finished()
            && (!outbox.is_empty() || self.large_event.is_some() || self.close_reason.is_some())
    }

    /// Takes packets from `outbox` until `out` has enough for one write.
    pub(super) fn encode_step(&mut self, outbox: &mut Outbox, out: &mut Vec<u8>) {
        while out.len() < STEP_BYTES && self.has_work(outbox) {
            if let Some(event) = self.large_event.take() {
                self.continue_large_event(event, out);
            } else if let Some(frame) = outbox.take_packet() {
                self.encode_packet(frame, out);
            } else if let Some(reason) = self.close_reason {
                if reason == Reason::Replaced {
                    // Two streams with one id would otherwise evict each other forever.
                    self.id.restart(None);
                }
                self.disconnect(close_reason_name(reason), out);
            }
        }
    }

    fn encode_packet(&mut self, frame: OutgoingFrame, out: &mut Vec<u8>) {
        let is_attachment = frame.is_binary();
        let [payload, suffix] = frame.into_payload();
        match &payload[..] {
            _ if is_attachment => self.add_attachment(payload, out),
            b"2" => {
                out.extend_from_slice(b"event: ping\n");
                write_status(Some(&self.id), "ping", "", out);
            }
            [b'4', b'1', ..] => {
                self.id.finish();
                self.disconnect(SERVER_DISCONNECT_REASON, out);
            }
            [b'4', b'2', ..] => self.encode_event([payload, suffix], &[], out),
            [b'4', b'5', rest @ ..] => {
                let digits = rest.iter().take_while(|it| it.is_ascii_digit());
                self.binary_event = Some(Box::new(BinaryEvent {
                    attachment_count: digits.fold(0, |n, it| n * 10 + usize::from(it - b'0')),
                    packet: [payload, suffix],
                    attachments: Vec::new(),
                }));
            }
            // The first event stands for the handshake and the CONNECT reply.
            _ => {}
        }
    }

    fn add_attachment(&mut self, attachment: Bytes, out: &mut Vec<u8>) {
        let is_completed = |event: &mut Box<BinaryEvent>| {
            event.attachments.push(attachment);
            event.attachments.len() >= event.attachment_count
        };
        if let Some(event) = self.binary_event.take_if(is_completed) {
            self.encode_event(event.packet, &event.attachments, out);
        }
    }

    fn encode_event(&mut self, packet: [Bytes; 2], attachments: &[Bytes], out: &mut Vec<u8>) {
        let [mut items, suffix] = packet;
        if suffix.is_empty() {
            // The closing bracket.
            items.truncate(items.len() - 1);
        }
        items.advance(envelope_len(&items));
        if !attachments.is_empty() {
            items = with_inlined_attachments(&items, attachments);
        }
        let (name, args) = items.split_at(name_len(&items));
        let args = args.strip_prefix(b",").unwrap_or(args);
        // Rule *void*. The connection closes next, and its last event carries the id.
        if let Some([pid @ .., b'"']) = name.strip_prefix(b"\"void ")
            && self.id.pid().is_some_and(|own| own.as_bytes() == pid)
        {
            return self.id.restart(None);
        }
        let (rooms, offset) = split_extra_args(&suffix);
        if self
            .final_event_names
            .iter()
            .any(|it| it.as_bytes() == name)
        {
            self.id.finish();
        } else if let Some(offset) = offset {
            self.id.set_offset(offset);
        }
        write_event_start(Some(&self.id), name, out);
        if args.len() <= STEP_BYTES {
            write_on_one_line(args, out);
            return self.end_event(rooms, out);
        }
        let (args, mut tail) = (items.slice_ref(args), Vec::new());
        self.end_event(rooms, &mut tail);
        self.large_event = Some(Box::new(LargeEvent { args, tail }));
    }

    fn continue_large_event(&mut self, mut event: Box<LargeEvent>, out: &mut Vec<u8>) {
        let args = &mut event.args;
        let starts_character = |at: &usize| args[*at] & 0xc0 != 0x80;
        let end = (STEP_BYTES..args.len()).find(starts_character);
        write_on_one_line(&args.split_to(end.unwrap_or(args.len())), out);
        match end {
            Some(_) => self.large_event = Some(event),
            None => out.append(&mut event.tail),
        }
    }

    fn end_event(&mut self, rooms: &[u8], out: &mut Vec<u8>) {
        write_event_end(rooms, out);
        if self.id.is_final() {
            self.disconnect("until", out);
        }
    }

    fn disconnect(&mut self, reason: &str, out: &mut Vec<u8>) {
        self.is_disconnected = true;
        out.extend(encode_disconnect(Some(&self.id), reason, self.retry));
    }
}

/// Encodes a stream's last event. The client is to reconnect unless `id` is final.
pub fn encode_disconnect(id: Option<&EventId>, reason: &str, retry: Duration) -> Vec<u8> {
    let details = json!({ "reason": reason, "reconnect": !id.is_some_and(EventId::is_final) });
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
    write_event_start(id, format!("\"{name}\"").as_bytes(), out);
    write_on_one_line(args.as_bytes(), out);
    write_event_end(b"[]", out);
}

/// Repeats an unchanged id too, because some clients do not carry it over to the next event.
fn write_event_start(id: Option<&EventId>, name: &[u8], out: &mut Vec<u8>) {
    if let Some(id) = id {
        out.extend_from_slice(b"id: ");
        out.extend_from_slice(id.as_str().as_bytes());
        out.push(b'\n');
    }
    out.extend_from_slice(br#"data: {"event":"#);
    write_on_one_line(name, out);
    out.extend_from_slice(br#","args":["#);
}

fn write_event_end(rooms: &[u8], out: &mut Vec<u8>) {
    out.extend_from_slice(br#"],"rooms":"#);
    write_on_one_line(rooms, out);
    out.extend_from_slice(b"}\n\n");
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

/// Returns the length of an event's packet up to its name. A namespace may contain a bracket.
fn envelope_len(packet: &[u8]) -> usize {
    let mut is_in_namespace = false;
    let bracket = packet.iter().position(|byte| {
        is_in_namespace = *byte == b'/' || is_in_namespace && *byte != b',';
        *byte == b'[' && !is_in_namespace
    });
    bracket.map_or(packet.len(), |at| at + 1)
}

/// Returns the length of the string or number with which `items` start.
fn name_len(items: &[u8]) -> usize {
    let (mut is_in_string, mut is_escaped) = (false, false);
    let comma = items.iter().position(|byte| {
        is_in_string ^= *byte == b'"' && !is_escaped;
        is_escaped = *byte == b'\\' && !is_escaped;
        *byte == b',' && !is_in_string
    });
    comma.unwrap_or(items.len())
}

/// Splits the suffix that `ExtraArgs` gave a packet into the list of rooms and the offset.
fn split_extra_args(suffix: &[u8]) -> (&[u8], Option<&str>) {
    let mut rest = suffix.strip_suffix(b"]").unwrap_or_default();
    let mut offset = None;
    if let [text @ .., b'"'] = rest
        && let Some(comma) = text.iter().rposition(|byte| *byte == b',')
    {
        offset = std::str::from_utf8(&text[comma + 2..]).ok();
        rest = &text[..comma];
    }
    match rest.strip_prefix(br#",{"$rooms":"#) {
        Some([rooms @ .., b'}']) => (rooms, offset),
        _ => (b"[]", offset),
    }
}

fn with_inlined_attachments(items: &Bytes, attachments: &[Bytes]) -> Bytes {
    let array = RawValue::from_string(format!("[{}]", String::from_utf8_lossy(items)));
    let Some(array) = inline_attachments(array, attachments).pop() else {
        return items.clone();
    };
    let array = MemoryUse::ClientQueues.charge_buffer(array.get().into());
    array.slice(1..array.len() - 1)
}
