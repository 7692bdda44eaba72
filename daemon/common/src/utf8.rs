//! PURE: string truncation that respects UTF-8.

/// Truncates `text` to at most `max` bytes, at a character boundary.
pub fn truncate_utf8(text: &str, max: usize) -> &str {
    let mut end = text.len().min(max);
    while !text.is_char_boundary(end) {
        end -= 1;
    }
    &text[..end]
}
