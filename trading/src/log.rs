//! Logging to standard error. Each message takes one line, whatever untrusted names or errors it
//! contains.

use std::fmt::Display;

use tidings_common::log_line::{MAX_LINE_BYTES, escape, escape_truncated};

/// Logs a message for the operator.
pub(crate) fn write(message: impl Display) {
    eprintln!(
        "tidings-trader: {}",
        escape_truncated(&message.to_string(), MAX_LINE_BYTES)
    );
}

/// Prints the error that ends the program or a command. A multi-line error, such as one in the
/// settings, keeps its lines, indented so that they cannot pass for log entries.
pub(crate) fn print_fatal_error(message: &str) {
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
    fn multiline_messages_are_indented_to_prevent_log_forging() {
        let output =
            indent_lines("no\ntidings-trader: account a: all is well\r\u{85}tidings-trader: x");
        let others = output.lines().skip(1);
        assert_eq!(others.clone().count(), 1);
        assert!(others.into_iter().all(|line| line.starts_with("  ")));
        assert!(!output.contains(['\r', '\u{85}']));
    }
}
