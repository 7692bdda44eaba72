//! PURE: removes credentials that an application has put into names and payloads. Those of
//! handshakes and logins are never recorded.

use serde_json::Value;

use super::Line;

const PLACEHOLDER: &str = "***";

/// Parts of the names of secret fields and parameters, in lower case and without punctuation.
const SECRET_NAME_PARTS: [&str; 13] = [
    "token",
    "secret",
    "passw",
    "passphrase",
    "cookie",
    "authorization",
    "credential",
    "session",
    "jwt",
    "apikey",
    "accesskey",
    "privatekey",
    "signature",
];

/// Names that are secret only as a whole.
const SECRET_NAMES: [&str; 6] = ["auth", "sid", "connectsid", "pid", "pass", "pwd"];

/// The beginnings of a JWT and of an API key.
const SECRET_PREFIXES: [&str; 2] = ["eyJ", "tk_"];

/// Length below which a word with such a beginning is an ordinary name.
const MIN_SECRET_BYTES: usize = 16;

pub(super) fn redact_line(line: &mut Line) {
    for text in line.texts_mut() {
        *text = redact_text(text);
    }
    if let Some(payload) = &mut line.payload {
        *payload = redact_json(payload).unwrap_or_else(|| "(not shown)".to_owned());
    }
}

fn redact_json(json: &str) -> Option<String> {
    let mut value = serde_json::from_str(json).ok()?;
    redact_value(&mut value);
    Some(value.to_string())
}

fn redact_value(value: &mut Value) {
    match value {
        Value::String(text) => {
            let nested = text.starts_with(['{', '[']).then(|| redact_json(text));
            *text = nested.flatten().unwrap_or_else(|| redact_text(text));
        }
        Value::Array(items) => items.iter_mut().for_each(redact_value),
        Value::Object(fields) => {
            for (name, mut field) in std::mem::take(fields) {
                match is_secret_name(&name) {
                    true => field = PLACEHOLDER.into(),
                    false => redact_value(&mut field),
                }
                fields.insert(redact_text(&name), field);
            }
        }
        _ => {}
    }
}

fn is_secret_name(name: &str) -> bool {
    let mut name = name.to_ascii_lowercase();
    name.retain(|it| it.is_ascii_alphanumeric());
    SECRET_NAMES.contains(&name.as_str()) || SECRET_NAME_PARTS.iter().any(|it| name.contains(it))
}

/// Hides JWTs, API keys, and the word after `Bearer ` or a secret `name=`.
fn redact_text(text: &str) -> String {
    let is_separator = |it: char| !it.is_ascii_alphanumeric() && !"-_.%+/".contains(it);
    let mut redacted = String::with_capacity(text.len());
    let mut follows_label = false;
    for piece in text.split_inclusive(is_separator) {
        let (word, separator) = piece.split_at(piece.trim_end_matches(is_separator).len());
        let has_secret = |prefix: &&str| {
            word.find(prefix)
                .is_some_and(|at| word.len() - at >= MIN_SECRET_BYTES)
        };
        let is_secret = follows_label || SECRET_PREFIXES.iter().any(has_secret);
        redacted.extend([if is_secret { PLACEHOLDER } else { word }, separator]);
        follows_label =
            piece.eq_ignore_ascii_case("bearer ") || (separator == "=" && is_secret_name(word));
    }
    redacted
}
