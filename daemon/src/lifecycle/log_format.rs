//! Writes each log event to standard error as exactly one line, escaping untrusted content.

use std::{
    borrow::Cow,
    io::{self, Write},
};

use serde_json::Value;
use tidings_common::{
    log_line::{MAX_LINE_BYTES, escape, escape_truncated},
    stderr,
    utf8::truncate_utf8,
};
use tracing::{Level, Metadata};
use tracing_subscriber::fmt::MakeWriter;

/// Source of a [`LineWriter`] for each log event.
pub(super) struct LogOutput {
    /// Whether events are formatted as JSON.
    pub(super) is_json: bool,
}

/// Writer for a single log event.
pub(super) struct LineWriter {
    is_json: bool,
    level: Level,
}

impl MakeWriter<'_> for LogOutput {
    type Writer = LineWriter;

    fn make_writer(&self) -> LineWriter {
        LineWriter {
            is_json: self.is_json,
            level: Level::INFO,
        }
    }

    fn make_writer_for(&self, event: &Metadata<'_>) -> LineWriter {
        LineWriter {
            is_json: self.is_json,
            level: *event.level(),
        }
    }
}

impl Write for LineWriter {
    /// Writes `event` to standard error as one escaped line. Expects one complete log event per
    /// call.
    fn write(&mut self, event: &[u8]) -> io::Result<usize> {
        let text = String::from_utf8_lossy(event);
        let text = text.strip_suffix('\n').unwrap_or(&text);
        let line = match self.is_json {
            true => escape_json_line(text),
            false => escape_truncated(text, MAX_LINE_BYTES),
        };
        stderr::print_lines(self.level, &line);
        Ok(event.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        io::stderr().flush()
    }
}

/// Escapes a JSON event. If it is too long, its strings are truncated so that it stays valid JSON.
fn escape_json_line(text: &str) -> Cow<'_, str> {
    if text.len() > MAX_LINE_BYTES
        && let Ok(mut event) = serde_json::from_str(text)
    {
        truncate_strings(&mut event);
        return Cow::Owned(escape(&event.to_string()).into_owned());
    }
    escape(text)
}

fn truncate_strings(value: &mut Value) {
    /// Length to which each string is truncated. Events have few strings.
    const MAX_STRING_BYTES: usize = 1000;
    match value {
        Value::String(text) if text.len() > MAX_STRING_BYTES => {
            *text = format!("{}…", truncate_utf8(text, MAX_STRING_BYTES))
        }
        Value::Object(members) => members.values_mut().for_each(truncate_strings),
        _ => {}
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn truncated_json_remains_valid() {
        let forged = "a\u{2028}b\n";
        let event = json!({"fields": {"message": "m", "name": forged}, "level": "INFO"});
        let text = event.to_string();
        let line = escape_json_line(&text);
        assert!(!line.contains('\u{2028}'));
        assert_eq!(serde_json::from_str::<Value>(&line).unwrap(), event);
        let long = json!({"fields": {"message": "m", "name": "\n".repeat(MAX_LINE_BYTES)}});
        let text = long.to_string();
        let line = escape_json_line(&text);
        assert!(line.len() < MAX_LINE_BYTES && line.lines().count() == 1);
        let event: Value = serde_json::from_str(&line).unwrap();
        assert_eq!(event["fields"]["message"], "m");
        assert!(event["fields"]["name"].as_str().unwrap().ends_with("\n…"));
    }
}
