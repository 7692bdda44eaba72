//! The log on standard error: an event is a line, whatever the names and errors say that it tells of.

use std::{
    borrow::Cow,
    io::{self, Write},
};

use serde_json::Value;
use tidings_line::{LONGEST, one_line, short_line};

use crate::protocol::frame::cut;

/// Where one event is written.
pub(super) struct Line {
    /// Whether it is JSON.
    pub(super) is_json: bool,
}

impl Write for Line {
    /// An event comes as a whole.
    fn write(&mut self, event: &[u8]) -> io::Result<usize> {
        let text = String::from_utf8_lossy(event);
        let text = text.strip_suffix('\n').unwrap_or(&text);
        let line = match self.is_json {
            true => json(text),
            false => short_line(text, LONGEST),
        };
        io::stderr().write_all(format!("{line}\n").as_bytes())?;
        Ok(event.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        io::stderr().flush()
    }
}

/// A line of JSON stays such: if it is too long, the texts in it are cut.
fn json(text: &str) -> Cow<'_, str> {
    if text.len() > LONGEST
        && let Ok(mut event) = serde_json::from_str(text)
    {
        shorten(&mut event);
        return Cow::Owned(one_line(&event.to_string()).into_owned());
    }
    one_line(text)
}

fn shorten(value: &mut Value) {
    /// Bytes of a text; events have few.
    const TEXT: usize = 1000;
    match value {
        Value::String(text) if text.len() > TEXT => *text = format!("{}…", cut(text, TEXT)),
        Value::Object(members) => members.values_mut().for_each(shorten),
        _ => {}
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn json_stays_json_however_long_it_is() {
        let forged = "a\u{2028}b\n";
        let event = json!({"fields": {"message": "m", "name": forged}, "level": "INFO"});
        let text = event.to_string();
        let line = json(&text);
        assert!(!line.contains('\u{2028}'));
        assert_eq!(serde_json::from_str::<Value>(&line).unwrap(), event);
        let long = json!({"fields": {"message": "m", "name": "\n".repeat(LONGEST)}});
        let text = long.to_string();
        let line = json(&text);
        assert!(line.len() < LONGEST && line.lines().count() == 1);
        let event: Value = serde_json::from_str(&line).unwrap();
        assert_eq!(event["fields"]["message"], "m");
        assert!(event["fields"]["name"].as_str().unwrap().ends_with("\n…"));
    }
}
