//! The program's log, on standard error: one line for each message, whatever the names and errors
//! say that are in it.

use std::fmt::Display;

use tidings_line::{MAX_LINE_BYTES, escape, escape_truncated};

/// Says something that whoever watches over the program should know.
pub(crate) fn write(message: impl Display) {
    eprintln!(
        "tidings-trader: {}",
        escape_truncated(&message.to_string(), MAX_LINE_BYTES)
    );
}

/// Says why the program ends, or a command failed. What has several lines, as a faulty place in the settings,
/// keeps them; only the first begins like one of the log.
pub(crate) fn fatal(message: &str) {
    eprintln!("tidings-trader: {}", indent_lines(message));
}

fn indent_lines(message: &str) -> String {
    let lines: Vec<_> = message.split('\n').map(escape).collect();
    lines.join("\n  ")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn continuation_lines_cannot_forge_log_entries() {
        let output =
            indent_lines("no\ntidings-trader: account a: all is well\r\u{85}tidings-trader: x");
        let others = output.lines().skip(1);
        assert_eq!(others.clone().count(), 1);
        assert!(others.into_iter().all(|line| line.starts_with("  ")));
        assert!(!output.contains(['\r', '\u{85}']));
    }
}
