//! Validation and replacement of the placeholders that mark binary attachments in a packet's JSON.

use bytes::Bytes;

use super::super::DecodeError;
use super::super::json::{self, ContainerKind, Token, Tokenizer};

/// Checks that every placeholder in `data`, at any depth, refers to an attachment of the packet:
/// `{"_placeholder":true,"num":n}` with an integer `0 ≤ n < attachments`.
///
/// Follows the reference implementation's `reconstructPacket`: an attachment may be referenced
/// twice or never, extra keys are ignored, and in a packet without attachments anything that looks
/// like a placeholder is plain data. It is stricter in three ways:
///
/// - `num` must be plain digits. JavaScript also accepts `1.0`, and treats `0.5` as a hole.
/// - Placeholders nested in other placeholders are checked too.
/// - If a key is repeated, all its values must be valid, since parsers disagree on which one wins.
///
/// # Errors
///
/// [`DecodeError::InvalidAttachmentPlaceholder`], or [`DecodeError::InvalidJson`] or [`DecodeError::NestingTooDeep`] for data that
/// [`decode`](super::decode()) would have rejected.
pub fn check_attachment_placeholders(data: &str, attachments: usize) -> Result<(), DecodeError> {
    json::validate(data)?;
    if attachments == 0 {
        return Ok(());
    }
    let mut scanner = PlaceholderScanner::new(attachments);
    let mut closed = Tokenizer::new(data).filter_map(|token| scanner.consume_token(token));
    match closed.any(|level| level.is_invalid_placeholder()) {
        true => Err(DecodeError::InvalidAttachmentPlaceholder),
        false => Ok(()),
    }
}

/// Replaces each placeholder in the JSON `data` with the JSON that `render` returns for its
/// attachment. Everything else is copied verbatim, including placeholders for which `render`
/// returns `None`.
pub fn replace_placeholders(
    data: &str,
    attachments: &[Bytes],
    mut render: impl FnMut(&Bytes) -> Option<String>,
) -> String {
    let mut filled = String::with_capacity(data.len());
    // Offset in `filled` at which each open object or array starts.
    let mut open_offsets = Vec::new();
    let mut scanner = PlaceholderScanner::new(attachments.len());
    let (mut tokens, mut copied) = (Tokenizer::new(data), 0);
    while let Some(token) = tokens.next() {
        let end = data.len() - tokens.remaining_input().len();
        filled.push_str(&data[copied..end]);
        copied = end;
        if let Token::ContainerStart(_) = token {
            open_offsets.push(filled.len() - 1);
        }
        if let Some(closed) = scanner.consume_token(token)
            && let Some(start) = open_offsets.pop()
            && let Some(attachment) = closed
                .attachment_index()
                .and_then(|num| attachments.get(num))
            && let Some(rendered) = render(attachment)
        {
            filled.truncate(start);
            filled.push_str(&rendered);
        }
    }
    filled.push_str(&data[copied..]);
    filled
}

/// Tracks the open objects and arrays while the tokens of valid JSON are scanned for placeholders.
struct PlaceholderScanner {
    attachment_count: usize,
    open_containers: Vec<UnclosedJsonContainer>,
}

impl PlaceholderScanner {
    fn new(attachment_count: usize) -> Self {
        let open_containers = Vec::new();
        Self {
            attachment_count,
            open_containers,
        }
    }

    /// Consumes one token, and returns the container that it closes, if any.
    fn consume_token(&mut self, token: Token<'_>) -> Option<UnclosedJsonContainer> {
        match (token, self.open_containers.last_mut()) {
            (Token::ContainerStart(container), parent) => {
                if let Some(parent) = parent {
                    parent.on_value(None, self.attachment_count);
                }
                self.open_containers
                    .push(UnclosedJsonContainer::new(container));
            }
            (Token::ContainerEnd, _) => return self.open_containers.pop(),
            (Token::StringLiteral(text), Some(level))
                if level.expected_token == ExpectedToken::Key =>
            {
                level.on_key(text)
            }
            (Token::StringLiteral(text) | Token::Scalar(text), Some(level)) => {
                level.on_value(Some(text), self.attachment_count);
            }
            (Token::Comma, Some(level)) => {
                level.expected_token = ExpectedToken::after_comma(level.kind)
            }
            _ => {}
        }
        None
    }
}

/// An object or array whose end has not been reached yet.
struct UnclosedJsonContainer {
    kind: ContainerKind,
    /// Role of the next string or value.
    expected_token: ExpectedToken,
    /// Whether `"_placeholder":true` was seen.
    is_placeholder: bool,
    /// Whether every `num` field of this object so far is a valid attachment index. `None` if it
    /// has no `num` field.
    are_attachment_indices_valid: Option<bool>,
    /// Value of the object's last `num` field, which wins if the key is repeated, as in JavaScript.
    last_attachment_index: Option<usize>,
}

#[derive(Clone, Copy, PartialEq)]
enum ExpectedToken {
    Key,
    PlaceholderFlag,
    AttachmentIndex,
    OtherValue,
}

impl ExpectedToken {
    fn after_comma(container: ContainerKind) -> Self {
        match container {
            ContainerKind::Object => Self::Key,
            ContainerKind::Array => Self::OtherValue,
        }
    }
}

impl UnclosedJsonContainer {
    fn new(kind: ContainerKind) -> Self {
        Self {
            kind,
            expected_token: ExpectedToken::after_comma(kind),
            is_placeholder: false,
            are_attachment_indices_valid: None,
            last_attachment_index: None,
        }
    }

    fn on_key(&mut self, quoted: &str) {
        self.expected_token = match json::unquote(quoted).as_deref() {
            Some("_placeholder") => ExpectedToken::PlaceholderFlag,
            Some("num") => ExpectedToken::AttachmentIndex,
            _ => ExpectedToken::OtherValue,
        };
    }

    /// Records a value. `text` is `None` for an object or array.
    fn on_value(&mut self, text: Option<&str>, attachments: usize) {
        match self.expected_token {
            ExpectedToken::PlaceholderFlag => self.is_placeholder |= text == Some("true"),
            ExpectedToken::AttachmentIndex => {
                self.last_attachment_index = text.and_then(|text| text.parse::<usize>().ok());
                let nums_valid = self
                    .last_attachment_index
                    .is_some_and(|num| num < attachments);
                self.are_attachment_indices_valid =
                    Some(nums_valid && self.are_attachment_indices_valid.unwrap_or(true));
            }
            ExpectedToken::Key | ExpectedToken::OtherValue => {}
        }
    }

    fn is_invalid_placeholder(&self) -> bool {
        self.is_placeholder && self.are_attachment_indices_valid != Some(true)
    }

    /// Returns the index of the referenced attachment, if this object is a placeholder.
    fn attachment_index(&self) -> Option<usize> {
        self.last_attachment_index.filter(|_| self.is_placeholder)
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;
    use serde_json::Value;

    use super::super::super::arbitrary;
    use super::*;

    const INVALID_PLACEHOLDER_ERROR: Result<(), DecodeError> =
        Err(DecodeError::InvalidAttachmentPlaceholder);

    #[test]
    fn accepts_indices_below_attachment_count() {
        let data = r#"["x",{"_placeholder":true,"num":0},{"_placeholder":true,"num":1}]"#;
        assert_eq!(check_attachment_placeholders(data, 2), Ok(()));
        assert_eq!(
            check_attachment_placeholders(data, 1),
            INVALID_PLACEHOLDER_ERROR
        );
    }

    #[test]
    fn attachments_may_be_referenced_twice_or_never() {
        let twice = r#"["x",{"_placeholder":true,"num":0},[{"num":0,"_placeholder":true}]]"#;
        assert_eq!(check_attachment_placeholders(twice, 2), Ok(()));
        assert_eq!(check_attachment_placeholders(r#"["x"]"#, 1), Ok(()));
    }

    #[test]
    fn ignores_placeholders_without_attachments() {
        assert_eq!(
            check_attachment_placeholders(r#"["x",{"_placeholder":true,"num":7}]"#, 0),
            Ok(())
        );
        assert_eq!(
            check_attachment_placeholders("[", 0),
            Err(DecodeError::InvalidJson)
        );
    }

    #[test]
    fn placeholder_index_must_be_a_plain_integer() {
        for num in [
            "-1", "0.5", "1.0", "1e0", "-0", "\"0\"", "null", "true", "{}", "[0]", "99",
        ] {
            let data = format!(r#"["x",{{"_placeholder":true,"num":{num}}}]"#);
            assert_eq!(
                check_attachment_placeholders(&data, 2),
                INVALID_PLACEHOLDER_ERROR,
                "{num}"
            );
        }
        assert_eq!(
            check_attachment_placeholders(r#"["x",{"_placeholder":true}]"#, 2),
            INVALID_PLACEHOLDER_ERROR
        );
    }

    #[test]
    fn placeholder_flag_must_be_true() {
        for flag in [
            "false",
            "1",
            "\"true\"",
            "null",
            "[true]",
            r#"{"_placeholder":false}"#,
        ] {
            let data = format!(r#"["x",{{"_placeholder":{flag},"num":99}}]"#);
            assert_eq!(check_attachment_placeholders(&data, 1), Ok(()), "{flag}");
        }
        let text = r#"["x","{\"_placeholder\":true,\"num\":99}"]"#;
        assert_eq!(check_attachment_placeholders(text, 1), Ok(()));
    }

    #[test]
    fn escapes_and_duplicate_keys_do_not_bypass_check() {
        for object in [
            r#"{"\u005fplaceholder":true,"n\u0075m":9}"#,
            "{ \"num\" : 9 ,\n\"_placeholder\"\t: true }",
            r#"{"_placeholder":true,"num":9,"num":0}"#,
            r#"{"_placeholder":true,"num":0,"num":9}"#,
            r#"{"_placeholder":true,"num":{},"num":0}"#,
            r#"{"_placeholder":false,"_placeholder":true,"num":9}"#,
            r#"{"_placeholder":true,"_placeholder":false,"num":9}"#,
            r#"{"a":{"_placeholder":true,"num":9}}"#,
            r#"{"_placeholder":true,"num":0,"a":[{"_placeholder":true,"num":9}]}"#,
        ] {
            assert_eq!(
                check_attachment_placeholders(&format!("[\"x\",{object}]"), 1),
                INVALID_PLACEHOLDER_ERROR,
                "{object}"
            );
        }
    }

    #[test]
    fn rejects_deep_nesting() {
        let deep = "[".repeat(1_000_000) + &"]".repeat(1_000_000);
        assert_eq!(
            check_attachment_placeholders(&deep, 1),
            Err(DecodeError::NestingTooDeep)
        );
    }

    fn replace_placeholders_with_lengths(data: &str, attachments: &[&'static [u8]]) -> String {
        let attachments: Vec<Bytes> = attachments
            .iter()
            .copied()
            .map(Bytes::from_static)
            .collect();
        replace_placeholders(data, &attachments, |bytes| {
            Some(format!("<{}>", bytes.len()))
        })
    }

    #[test]
    fn replaces_only_placeholders() {
        let deep = ("[".repeat(1_000), "]".repeat(1_000));
        for (data, expected) in [
            (r#"{"_placeholder":true,"num":1}"#, "<2>"),
            (r#" [ {"num":0, "_placeholder":true} ] "#, " [ <1> ] "),
            (
                r#"{"a" : {"_placeholder":true,"num":0},"b":["\ud83d",1e999, 0.10 ]}"#,
                r#"{"a" : <1>,"b":["\ud83d",1e999, 0.10 ]}"#,
            ),
            (
                r#"{"_placeholder":false,"num":0}"#,
                r#"{"_placeholder":false,"num":0}"#,
            ),
            (
                r#""{\"_placeholder\":true,\"num\":0}""#,
                r#""{\"_placeholder\":true,\"num\":0}""#,
            ),
            (
                r#"{"_placeholder":true,"num":0,"a":{"_placeholder":true,"num":1}}"#,
                "<1>",
            ),
            (
                &format!("{}{{}}{}", deep.0, deep.1),
                &format!("{}{{}}{}", deep.0, deep.1),
            ),
        ] {
            assert_eq!(
                replace_placeholders_with_lengths(data, &[b"a", b"bc"]),
                expected,
                "{data}"
            );
        }
    }

    /// Reference implementation of the placeholder check, on a parsed tree.
    fn has_only_valid_placeholders(value: &Value, attachments: u64) -> bool {
        match value {
            Value::Array(items) => items
                .iter()
                .all(|item| has_only_valid_placeholders(item, attachments)),
            Value::Object(map) => {
                let is_placeholder = map.get("_placeholder") == Some(&Value::Bool(true));
                let num = map.get("num").and_then(Value::as_u64);
                (!is_placeholder || num.is_some_and(|num| num < attachments))
                    && map
                        .values()
                        .all(|item| has_only_valid_placeholders(item, attachments))
            }
            _ => true,
        }
    }

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(2_000))]

        #[test]
        fn agrees_with_tree_based_check(
            value in arbitrary::placeholder_json_strategy(),
            attachments in 1..4_usize,
        ) {
            let found = check_attachment_placeholders(&value.to_string(), attachments);
            prop_assert_eq!(found.is_ok(), has_only_valid_placeholders(&value, attachments as u64), "{}", value);
        }

        #[test]
        fn json_without_placeholders_is_unchanged(value in arbitrary::json_value_strategy()) {
            let text = format!(" {value:#} ");
            prop_assert_eq!(replace_placeholders_with_lengths(&text, &[b"a"]), text);
        }

        #[test]
        fn never_panics(text in arbitrary::packet_like_text_strategy(), attachments in 0..3_usize) {
            let _ = check_attachment_placeholders(&text, attachments);
            let _ = replace_placeholders_with_lengths(&text, &[&b"a"[..]; 3][..attachments]);
        }
    }
}
