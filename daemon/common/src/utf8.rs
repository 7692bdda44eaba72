//! PURE: string truncation that respects UTF-8.

/// Truncates `text` to at most `max` bytes, at a character boundary.
pub fn truncate_utf8(text: &str, max: usize) -> &str {
    &text[..text.floor_char_boundary(max)]
}
