//! Splits the payloads of events and acknowledgements into their top-level items.

use std::borrow::Cow;

use serde_json::value::RawValue;

use super::super::DecodeError;
use super::super::json::{self, Token, Tokenizer};
use super::RESERVED_EVENT_NAMES;

/// An event's name and its unparsed arguments.
#[derive(Clone, Debug)]
pub struct Event<'a> {
    /// Event name: an unescaped string, or a number as the client wrote it.
    pub name: Cow<'a, str>,
    /// Arguments, as raw JSON.
    pub args: Vec<&'a RawValue>,
}

/// Splits the payload of an EVENT, `["name", arg, …]`, without parsing the arguments.
///
/// # Errors
///
/// [`DecodeError::InvalidJson`], [`DecodeError::NestingTooDeep`], [`DecodeError::InvalidEventPayload`] or
/// [`DecodeError::ReservedEventName`]. Never fails on data that [`decode`](super::decode()) accepted.
pub fn parse_event(data: &str) -> Result<Event<'_>, DecodeError> {
    let mut args = json::split_array_items(data, DecodeError::InvalidEventPayload)?;
    if args.is_empty() {
        return Err(DecodeError::InvalidEventPayload);
    }
    let name = parse_event_name(Tokenizer::new(args.remove(0).get()).next())?;
    Ok(Event { name, args })
}

/// Splits the payload of an ACK into its unparsed arguments.
///
/// # Errors
///
/// [`DecodeError::InvalidJson`], [`DecodeError::NestingTooDeep`] or [`DecodeError::InvalidAckPayload`]. Never fails on data
/// that [`decode`](super::decode()) accepted.
pub fn parse_ack_args(data: &str) -> Result<Vec<&RawValue>, DecodeError> {
    json::split_array_items(data, DecodeError::InvalidAckPayload)
}

/// Validates the first item of an event and returns it as the event name.
pub(super) fn parse_event_name(item: Option<Token<'_>>) -> Result<Cow<'_, str>, DecodeError> {
    let name = match item {
        Some(Token::StringLiteral(quoted)) => {
            json::unquote(quoted).ok_or(DecodeError::InvalidEventPayload)?
        }
        Some(Token::Scalar(scalar)) if scalar.starts_with(is_number_start) => Cow::Borrowed(scalar),
        _ => return Err(DecodeError::InvalidEventPayload),
    };
    if RESERVED_EVENT_NAMES.contains(&&*name) {
        return Err(DecodeError::ReservedEventName);
    }
    Ok(name)
}

fn is_number_start(char: char) -> bool {
    char == '-' || char.is_ascii_digit()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn arguments_preserve_source_text() {
        let event =
            parse_event(r#"[ "a b", 1.0e+2,{"b":1 ,"a":"\ud800\u0041"},12345678901234567890123 ]"#);
        let Event { name, args } = event.unwrap();
        let args: Vec<&str> = args.into_iter().map(RawValue::get).collect();
        assert_eq!(name, "a b");
        assert_eq!(
            args,
            [
                "1.0e+2",
                r#"{"b":1 ,"a":"\ud800\u0041"}"#,
                "12345678901234567890123"
            ]
        );
    }

    #[test]
    fn event_name_is_unescaped_if_string_and_verbatim_if_number() {
        assert_eq!(
            parse_event(r#"["sub\u003aquote"]"#).unwrap().name,
            "sub:quote"
        );
        assert_eq!(parse_event("[42]").unwrap().name, "42");
        assert_eq!(
            parse_event("[]").err(),
            Some(DecodeError::InvalidEventPayload)
        );
        assert_eq!(
            parse_event("{}").err(),
            Some(DecodeError::InvalidEventPayload)
        );
        assert_eq!(
            parse_event(r#"["connect"]"#).err(),
            Some(DecodeError::ReservedEventName)
        );
        assert_eq!(
            parse_ack_args("{}").err(),
            Some(DecodeError::InvalidAckPayload)
        );
    }
}
