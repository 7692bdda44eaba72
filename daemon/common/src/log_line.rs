//! PURE: escaping that prevents log injection.
//!
//! Names, reasons and errors in a log line come from outside. They must not be able to forge
//! another line, or to appear elsewhere in their own.

use std::{borrow::Cow, fmt::Write};

use crate::utf8::truncate_utf8;

/// Maximum length of a log line. journald splits longer ones, and the rest would look like a
/// separate entry.
pub const MAX_LINE_BYTES: usize = 16 << 10;

/// Escapes characters that end a line, move the terminal's cursor or change the text direction.
/// Uses JSON escapes, so a JSON log line stays valid.
pub fn escape(text: &str) -> Cow<'_, str> {
    if !text.contains(needs_escape) {
        return Cow::Borrowed(text);
    }
    let mut line = String::with_capacity(text.len() + 16);
    for ch in text.chars() {
        match ch {
            '\n' => line.push_str("\\n"),
            '\r' => line.push_str("\\r"),
            // All of these code points fit in four hex digits.
            _ if needs_escape(ch) => {
                let _ = write!(line, "\\u{:04x}", u32::from(ch));
            }
            _ => line.push(ch),
        }
    }
    Cow::Owned(line)
}

/// Like [`escape`], but truncates the result to `max_len` bytes, ending in an ellipsis.
pub fn escape_truncated(text: &str, max_len: usize) -> Cow<'_, str> {
    /// Marks a truncated line.
    const ELLIPSIS: &str = "…";
    let line = escape(text);
    if line.len() <= max_len {
        return line;
    }
    let kept = truncate_utf8(&line, max_len.saturating_sub(ELLIPSIS.len()));
    Cow::Owned(format!("{kept}{ELLIPSIS}"))
}

/// Returns whether `ch` is a control character other than tab, a Unicode line separator, or a
/// bidirectional control.
fn needs_escape(ch: char) -> bool {
    let is_control = ch.is_control() && ch != '\t';
    let ends_line = matches!(ch, '\u{2028}' | '\u{2029}');
    // https://www.unicode.org/reports/tr9/#Directional_Formatting_Characters
    let is_bidi_control = matches!(
        ch,
        '\u{061c}' | '\u{200e}' | '\u{200f}' | '\u{202a}'..='\u{202e}' | '\u{2066}'..='\u{2069}'
    );
    is_control || ends_line || is_bidi_control
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn escapes_only_unsafe_characters() {
        for text in [
            "",
            "a backend is linked backend=\"x\"",
            "Zürich\t日本 👋🏽",
            r"a\nb",
        ] {
            assert!(matches!(escape(text), Cow::Borrowed(same) if same == text));
        }
        let forged = "x\n2026-01-01 INFO y\r\u{85}\u{2028}\u{b}\u{1b}[2K\u{202e}";
        let line = r"x\n2026-01-01 INFO y\r\u0085\u2028\u000b\u001b[2K\u202e";
        assert_eq!(escape(forged), line);
        assert_eq!(escape_truncated("abcdefgh", 8), "abcdefgh");
        assert_eq!(escape_truncated("abcdefghi", 8), "abcde…");
    }

    proptest! {
        #[test]
        fn output_is_a_single_bounded_line(text: String, max_len in 3..60_usize) {
            let line = escape(&text);
            prop_assert!(line.chars().all(|ch| !needs_escape(ch)));
            prop_assert_eq!(escape(&line), &*line);
            let short = escape_truncated(&text, max_len);
            prop_assert!(short.len() <= max_len);
            prop_assert!(line.starts_with(short.trim_end_matches('…')));
        }
    }
}
