//! Formats tables for the terminal. Control and bidirectional override characters are escaped.

use std::fmt::Write;

use tidings_common::log_line::escape;

/// Escapes each line of `text`, which may include untrusted names and server messages.
pub(super) fn escape_lines(text: &str) -> String {
    text.split('\n').map(escape).collect::<Vec<_>>().join("\n")
}

/// Formats a table in which each column is as wide as its widest cell.
pub(super) fn format_table<const N: usize>(heading: [&str; N], rows: &[[String; N]]) -> String {
    let escaped = |row: &[String; N]| row.each_ref().map(|cell| escape(cell).into_owned());
    let rows: Vec<[String; N]> = rows.iter().map(escaped).collect();
    let width = |column: usize| {
        let cells = rows.iter().map(|row| row[column].chars().count());
        cells
            .chain([heading[column].chars().count()])
            .max()
            .unwrap_or_default()
    };
    let widths: [usize; N] = std::array::from_fn(width);
    let mut text = String::new();
    for row in [heading.map(str::to_owned)].iter().chain(&rows) {
        let mut line = String::new();
        for (cell, width) in row.iter().zip(widths) {
            write!(line, "{cell:width$}  ").expect("writing to a String cannot fail");
        }
        text.push_str(line.trim_end());
        text.push('\n');
    }
    text
}

/// Formats aligned key-value pairs, one per line.
pub(super) fn format_key_value_lines(pairs: &[(&str, &str)]) -> String {
    let width = pairs
        .iter()
        .map(|(name, _)| name.len())
        .max()
        .unwrap_or_default();
    pairs
        .iter()
        .map(|(name, value)| format!("{name:width$}  {}\n", escape(value)))
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn columns_fit_widest_cell() {
        let rows = [
            ["alice".to_owned(), "now".to_owned()],
            ["ö".to_owned(), String::new()],
        ];
        assert_eq!(
            format_table(["NAME", "SINCE"], &rows),
            "NAME   SINCE\nalice  now\nö\n"
        );
        assert_eq!(format_table(["NAME"], &[]), "NAME\n");
        let bidi_override = "a\u{202e}b";
        assert_eq!(
            format_table(["N"], &[[bidi_override.to_owned()]]),
            "N\na\\u202eb\n"
        );
        assert_eq!(
            format_key_value_lines(&[("n", bidi_override)]),
            "n  a\\u202eb\n"
        );
        assert_eq!(
            format_key_value_lines(&[("id", "1"), ("key", "2")]),
            "id   1\nkey  2\n"
        );
    }
}
