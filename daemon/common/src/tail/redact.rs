//! PURE: removes credentials that an application has put into names and payloads. Those of
//! handshakes and logins are never recorded.

use base64::{Engine, engine::general_purpose::URL_SAFE_NO_PAD};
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

/// Length below which a JWT, or the secret part of an API key, is taken for an ordinary name.
const MIN_SECRET_BYTES: usize = 16;

/// Length of the id in an API key.
const KEY_ID_BYTES: usize = 10;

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
        let is_secret = follows_label || contains_jwt(word) || contains_api_key(word);
        redacted.extend([if is_secret { PLACEHOLDER } else { word }, separator]);
        follows_label =
            piece.eq_ignore_ascii_case("bearer ") || (separator == "=" && is_secret_name(word));
    }
    redacted
}

/// Returns whether `word` contains base64 that decodes to the start of a JSON object. A name such as
/// `surveyJobs` has the same first letters, but does not decode to text.
fn contains_jwt(word: &str) -> bool {
    word.match_indices("eyJ").any(|(at, _)| {
        let Some(start) = word[at..].get(..MIN_SECRET_BYTES) else {
            return false;
        };
        let start = start.replace('+', "-").replace('/', "_");
        let length = start.find(['.', '%']).unwrap_or(start.len()) / 4 * 4;
        let decoded = URL_SAFE_NO_PAD.decode(&start[..length]).unwrap_or_default();
        // The last character may be cut off.
        let error = std::str::from_utf8(&decoded).err();
        decoded.len() > 3 && error.is_none_or(|it| it.error_len().is_none())
    })
}

/// Returns whether `word` contains `tk_<id>_<secret>`.
fn contains_api_key(word: &str) -> bool {
    word.match_indices("tk_").any(|(at, _)| {
        let parts = word[at..].split(|it: char| !it.is_ascii_alphanumeric());
        let mut lengths = parts.skip(1).map(str::len);
        lengths.next() == Some(KEY_ID_BYTES) && lengths.next() >= Some(MIN_SECRET_BYTES)
    })
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn names_that_resemble_secrets_are_shown() {
        for name in [
            "repo:gtk_widgets_and_more",
            "gtk_components_library",
            "tk_widgets_and_more_of_them",
            "surveyJobsCompletedToday",
            "surveyJobs.completed.today",
            "honeyJar_collection_2024",
        ] {
            assert_eq!(redact_text(name), name);
        }
    }

    proptest! {
        #[test]
        fn jwt_is_hidden_anywhere_in_a_word(before in "[a-z0-9_%.]{0,8}", field in r"\pL\PC{0,9}") {
            let header = serde_json::json!({ format!("a{field}"): 1 }).to_string();
            let header = URL_SAFE_NO_PAD.encode(header);
            prop_assert_eq!(redact_text(&format!("{before}{header}.e30.c2lnbmF0dXJl")), "***");
        }

        #[test]
        fn api_key_is_hidden_anywhere_in_a_word(
            key in "[a-z0-9_%.]{0,8}tk_[0-9A-Za-z]{10}_[0-9A-Za-z]{32}[a-z_.]{0,8}",
        ) {
            prop_assert_eq!(redact_text(&key), "***");
        }

        #[test]
        fn any_text_is_accepted(text in r"(eyJ|tk_|[a-z.%]{1,9}|\PC){0,12}") {
            prop_assert_eq!(redact_text(&text).is_empty(), text.is_empty());
        }
    }
}
