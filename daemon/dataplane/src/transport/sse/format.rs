//! PURE: the two formats of a stream's events (WHATWG HTML, section 9.2).
//!
//! **Invariant:** no name or argument can start another field or event.
//!
//! **Invariant:** JSON has no `<`, `>` or `&`, so a page cannot parse it as HTML.

use std::borrow::Cow;

use serde::de::IgnoredAny;

use super::EventId;
use crate::event::{EventAuthor, SseFields};

/// Start of the types of the node's own events in the raw format.
const NODE_TYPE_PREFIX: &str = "tidings:";

/// The type of an event that has no `event` line. htmx 4 inserts only events without that line.
const DEFAULT_TYPE: &str = "message";

/// The way in which a stream shows an event.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum SseFormat {
    /// One line of JSON with the name, the arguments and the rooms. Events have no type, which could
    /// run a page's `onerror`.
    #[default]
    Json,
    /// The name as the type, and the first argument as the data. Pages put that into their HTML.
    Raw,
}

/// The part of an event's arguments that is still to be written.
#[derive(Clone, Copy, Debug)]
pub(super) struct DataCursor {
    at: usize,
    content: Content,
}

#[derive(Clone, Copy, Debug)]
enum Content {
    /// The JSON up to `end`.
    Json { end: usize },
    /// The text of a string, which ends at its quote.
    Text,
}

impl SseFormat {
    /// Returns whether the format leaves an event out.
    pub(super) fn omits(self, event: &SseFields<'_>) -> bool {
        self == Self::Raw && event.author == EventAuthor::Client
    }

    /// Writes what precedes an event's data.
    pub(super) fn start_event(self, event: &SseFields<'_>, out: &mut Vec<u8>) -> DataCursor {
        let args = event.args;
        if self == Self::Json {
            out.extend_from_slice(br#"data: {"event":"#);
            write_json_without_markup(event.name, out);
            out.extend_from_slice(br#","args":["#);
            return DataCursor {
                at: 0,
                content: Content::Json { end: args.len() },
            };
        }
        write_type_line(event, out);
        out.extend_from_slice(b"data: ");
        let at = args.len() - args.trim_ascii_start().len();
        if args.get(at) == Some(&b'"') {
            return DataCursor {
                at: at + 1,
                content: Content::Text,
            };
        }
        let mut values = serde_json::Deserializer::from_slice(args).into_iter::<IgnoredAny>();
        let end = values
            .next()
            .and_then(Result::ok)
            .map_or(args.len(), |_| values.byte_offset());
        DataCursor {
            at,
            content: Content::Json { end },
        }
    }

    /// Writes the id last, because some clients adopt it before the event is complete. Repeats an
    /// unchanged id too, because some do not carry it over to the next event.
    pub(super) fn end_event(self, id: Option<&EventId>, rooms: &[u8], out: &mut Vec<u8>) {
        if self == Self::Json {
            out.extend_from_slice(br#"],"rooms":"#);
            write_json_without_markup(rooms, out);
            out.push(b'}');
        }
        if let Some(id) = id {
            out.extend_from_slice(b"\nid: ");
            out.extend_from_slice(id.as_str().as_bytes());
        }
        out.extend_from_slice(b"\n\n");
    }

    /// Writes an event about the stream itself. `args` is JSON, or empty.
    pub(super) fn write_status(
        self,
        id: Option<&EventId>,
        name: &str,
        args: &str,
        out: &mut Vec<u8>,
    ) {
        let name = format!("\"{name}\"");
        let event = SseFields {
            name: name.as_bytes(),
            args: args.as_bytes(),
            rooms: b"[]",
            offset: None,
            author: EventAuthor::Node,
        };
        self.start_event(&event, out)
            .write_step(event.args, args.len(), out);
        self.end_event(id, event.rooms, out);
    }
}

impl DataCursor {
    /// Writes about `step_bytes` of `args`. Returns the cursor for the rest, if there is any.
    pub(super) fn write_step(
        self,
        args: &[u8],
        step_bytes: usize,
        out: &mut Vec<u8>,
    ) -> Option<Self> {
        let end = match self.content {
            Content::Json { end } => end,
            Content::Text => args.len(),
        };
        let starts_character = |at: &usize| args[*at] & 0xc0 != 0x80;
        let stop = (self.at + step_bytes..end)
            .find(starts_character)
            .unwrap_or(end);
        let at = match self.content {
            Content::Json { .. } => {
                write_json_without_markup(&args[self.at..stop], out);
                stop
            }
            Content::Text => write_string_lines(args, self.at..stop, out)?,
        };
        (at < end).then_some(Self { at, ..self })
    }
}

/// Writes an event's name as its type. Percent-encodes what would end the line, or make an
/// application's event pass for the node's.
fn write_type_line(event: &SseFields<'_>, out: &mut Vec<u8>) {
    // A linked server's event may have a number for its name.
    let name = serde_json::from_slice::<String>(event.name);
    let name = name.map_or_else(|_| String::from_utf8_lossy(event.name), Cow::Owned);
    let name = match (event.author, name.strip_prefix(NODE_TYPE_PREFIX)) {
        (EventAuthor::Node, _) => format!("{NODE_TYPE_PREFIX}{name}").into(),
        (_, Some(rest)) => format!("tidings%3A{rest}").into(),
        (_, None) => name,
    };
    if name == DEFAULT_TYPE {
        return;
    }
    out.extend_from_slice(b"event: ");
    for byte in name.bytes() {
        match byte {
            b'\n' => out.extend_from_slice(b"%0A"),
            b'\r' => out.extend_from_slice(b"%0D"),
            _ => out.push(byte),
        }
    }
    out.push(b'\n');
}

/// Decodes a part of a JSON string, and starts a `data` field at each line break. Returns where it
/// has stopped, which an escape can put beyond the range, or `None` at the closing quote.
fn write_string_lines(
    json: &[u8],
    range: std::ops::Range<usize>,
    out: &mut Vec<u8>,
) -> Option<usize> {
    let mut at = range.start;
    while at < range.end {
        let rest = &json[at..range.end];
        let plain_len = rest
            .iter()
            .position(|it| matches!(it, b'"' | b'\\' | b'\r' | b'\n'));
        out.extend_from_slice(&rest[..plain_len.unwrap_or(rest.len())]);
        let Some(plain_len) = plain_len else {
            return Some(range.end);
        };
        at += plain_len;
        let (character, len) = decode_escape(&json[at..])?;
        at += len;
        if character == '\r'
            && let Some(('\n', len)) = decode_escape(&json[at..])
        {
            at += len;
        }
        match character {
            '\r' | '\n' => out.extend_from_slice(b"\ndata: "),
            _ => out.extend_from_slice(character.encode_utf8(&mut [0; 4]).as_bytes()),
        }
    }
    Some(at)
}

/// Returns the character and the length of the escape that `json` starts with, if it does.
fn decode_escape(json: &[u8]) -> Option<(char, usize)> {
    let code_unit = |at: usize| {
        let digits = json.get(at..at + 6)?.strip_prefix(br"\u")?;
        u16::from_str_radix(str::from_utf8(digits).ok()?, 16).ok()
    };
    let character = match *json.strip_prefix(b"\\")?.first()? {
        b'u' => {
            let units = [Some(code_unit(0)?), code_unit(6)];
            let decoded = char::decode_utf16(units.into_iter().flatten()).next()?;
            let character = decoded.unwrap_or(char::REPLACEMENT_CHARACTER);
            return Some((character, 6 * character.len_utf16()));
        }
        b'b' => '\u{8}',
        b'f' => '\u{c}',
        b'n' => '\n',
        b'r' => '\r',
        b't' => '\t',
        other => other.into(),
    };
    Some((character, 2))
}

/// Copies JSON on one line, with escapes for `<`, `>` and `&`. Those can only be in strings, so the
/// value stays the same.
pub fn write_json_without_markup(mut json: &[u8], out: &mut Vec<u8>) {
    while let Some(at) = memchr::memchr3(b'<', b'>', b'&', json) {
        write_on_one_line(&json[..at], out);
        out.extend_from_slice(match json[at] {
            b'<' => br"\u003c",
            b'>' => br"\u003e",
            _ => br"\u0026",
        });
        json = &json[at + 1..];
    }
    write_on_one_line(json, out);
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
    use proptest::prelude::*;
    use serde_json::json;

    use super::*;

    /// Encodes an event in steps, and parses it as WHATWG HTML, section 9.2.6, says.
    fn raw_round_trip(name: &str, args: &str, step_bytes: usize) -> (String, String) {
        let name = json!(name).to_string();
        let event = SseFields {
            name: name.as_bytes(),
            args: args.as_bytes(),
            rooms: b"[]",
            offset: None,
            author: EventAuthor::Application,
        };
        let mut out = Vec::new();
        let mut cursor = Some(SseFormat::Raw.start_event(&event, &mut out));
        while let Some(rest) = cursor {
            cursor = rest.write_step(event.args, step_bytes, &mut out);
        }
        let text = String::from_utf8(out).unwrap();
        let mut lines = text.split(['\r', '\n']).peekable();
        let type_line = lines.next_if(|it| it.starts_with("event: "));
        let kind = type_line.map_or("", |it| &it["event: ".len()..]);
        let data: Vec<_> = lines.map(|it| it.strip_prefix("data: ").unwrap()).collect();
        (kind.to_owned(), data.join("\n"))
    }

    #[test]
    fn raw_data_is_the_first_argument() {
        for (args, data) in [
            ("", ""),
            (r#""","b""#, ""),
            (
                r#" "a\/\ud83d\ude00\ud83d\u0041\u000d\u000a", 2"#,
                "a/😀\u{fffd}A\n",
            ),
            ("{\"a\":\n[1, \",\"]},2", r#"{"a": [1, ","]}"#),
            ("1e999,2", "1e999"),
            ("null,true", "null"),
        ] {
            assert_eq!(raw_round_trip("e", args, 1).1, data, "{args}");
        }
    }

    #[test]
    fn raw_message_has_no_type() {
        let (kind, data) = raw_round_trip("message", r#""<li>""#, 1);
        assert_eq!((&*kind, &*data), ("", "<li>"));
    }

    #[test]
    fn raw_type_is_one_line_and_never_the_nodes() {
        assert_eq!(raw_round_trip("a\r\nid: 7", "", 1).0, "a%0D%0Aid: 7");
        assert_eq!(
            raw_round_trip("tidings:reload", "", 1).0,
            "tidings%3Areload"
        );
    }

    proptest! {
        #[test]
        fn raw_json_keeps_its_value_without_markup(
            text in r#"[<>&"\\u\n\u{2028}é]{0,24}"#,
            step_bytes in 1..20_usize,
        ) {
            let value = json!({ text.as_str(): [text] });
            let (_, data) = raw_round_trip("e", &format!("{value},\"<\""), step_bytes);
            prop_assert!(!data.contains(['<', '>', '&', '\u{2028}']), "{}", data);
            prop_assert_eq!(serde_json::from_str::<serde_json::Value>(&data).unwrap(), value);
        }

        #[test]
        fn raw_string_survives_any_step_size(
            name in "(?s).{0,8}",
            text in r#"([\r\n"\\ u\x00é😀]|data: |id: 7){0,24}"#,
            step_bytes in 1..20_usize,
        ) {
            let args = format!("{},\"second\"", json!(text));
            let expected = text.replace("\r\n", "\n").replace('\r', "\n");
            prop_assert_eq!(raw_round_trip(&name, &args, step_bytes).1, expected);
        }
    }
}
