//! PURE: the fast path of [`RawJsonObject::parse`].
//!
//! serde_json validates a raw value while it looks for its end, and again when it builds the
//! `RawValue`. Here a scan finds the end, so only the second pass remains. Whatever is unusual or
//! invalid is left to serde_json, which also words the errors.

use std::{borrow::Cow, iter};

use serde::{
    Deserialize, Deserializer,
    de::{
        Error as _, Visitor,
        value::{BorrowedStrDeserializer, Error, MapDeserializer},
    },
    forward_to_deserialize_any,
};
use serde_json::value::RawValue;

use super::{MAX_FIELDS, RawJsonObject};

/// The bytes that decide where a string, an array or an object ends.
static IS_DELIMITER: [bool; 256] = {
    let (mut table, mut byte) = ([false; 256], 0);
    while byte < 128 {
        table[byte as usize] = matches!(byte, b'"' | b'\\' | b'{' | b'}' | b'[' | b']');
        byte += 1;
    }
    table
};

/// Splits a valid object that has fields, and no escapes in their names.
pub(super) fn split_object(text: &str) -> Option<RawJsonObject<'_>> {
    let mut fields: Vec<(Cow<'_, str>, &RawValue)> = Vec::new();
    let mut rest = skip_past(text, b'{')?;
    loop {
        rest = skip_past(rest, b'"')?;
        let is_special = |byte: u8| matches!(byte, b'"' | b'\\' | ..b' ');
        let (name, after_name) = rest.split_at(rest.bytes().position(is_special)?);
        rest = skip_whitespace(skip_past(after_name.strip_prefix('"')?, b':')?);
        let (value, after_value) = rest.split_at_checked(value_len(rest.as_bytes())?)?;
        if fields.len() == MAX_FIELDS || fields.iter().any(|(other, _)| other == name) {
            return None;
        }
        let value = <&RawValue>::deserialize(UncheckedJson(value)).ok()?;
        fields.push((name.into(), value));
        match skip_past(after_value, b',') {
            Some(next_field) => rest = next_field,
            None => {
                let is_at_end = skip_whitespace(skip_past(after_value, b'}')?).is_empty();
                return is_at_end.then_some(RawJsonObject(fields));
            }
        }
    }
}

fn is_whitespace(byte: u8) -> bool {
    matches!(byte, b' ' | b'\t' | b'\n' | b'\r')
}

fn skip_whitespace(text: &str) -> &str {
    &text[text.bytes().take_while(|it| is_whitespace(*it)).count()..]
}

/// Returns the text after `punctuation`, if only whitespace precedes that.
fn skip_past(text: &str, punctuation: u8) -> Option<&str> {
    skip_whitespace(text).strip_prefix(char::from(punctuation))
}

/// Returns the length of the value at the start of `text`, assuming that it is valid.
fn value_len(text: &[u8]) -> Option<usize> {
    if !matches!(text.first()?, b'"' | b'{' | b'[') {
        let ends_scalar = |byte: &u8| matches!(byte, b',' | b'}') || is_whitespace(*byte);
        return text.iter().position(ends_scalar);
    }
    let (mut rest, mut depth, mut is_in_string) = (text.iter(), 0_usize, false);
    loop {
        match rest.find(|it| IS_DELIMITER[usize::from(**it)])? {
            b'"' => is_in_string = !is_in_string,
            b'\\' => _ = rest.next(),
            _ if is_in_string => {}
            b'{' | b'[' => depth += 1,
            _ => depth -= 1,
        }
        if depth == 0 && !is_in_string {
            return Some(text.len() - rest.len());
        }
    }
}

/// Text for a `RawValue` to validate. It deserializes from a map with one entry: the name that it
/// asks for, and its text.
struct UncheckedJson<'a>(&'a str);

impl<'de> Deserializer<'de> for UncheckedJson<'de> {
    type Error = Error;

    fn deserialize_newtype_struct<V: Visitor<'de>>(
        self,
        name: &'static str,
        visitor: V,
    ) -> Result<V::Value, Error> {
        let entry = (name, BorrowedStrDeserializer::new(self.0));
        visitor.visit_map(MapDeserializer::new(iter::once(entry)))
    }

    fn deserialize_any<V: Visitor<'de>>(self, _: V) -> Result<V::Value, Error> {
        Err(Error::custom("only a raw value can be read"))
    }

    forward_to_deserialize_any! {
        bool i8 i16 i32 i64 u8 u16 u32 u64 f32 f64 char str string bytes byte_buf option unit
        unit_struct seq tuple tuple_struct map struct enum identifier ignored_any
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::{prop_assert_eq, proptest};

    use super::*;

    const EMIT: &str = " {\"room\" : \"a\\\\\",\n\"data\":{\"}\":[1,\"\\\"]é\",{}]} ,\"n\":-1.5e3,\"é\":null }\r\n";

    fn texts(object: RawJsonObject<'_>) -> Vec<(Cow<'_, str>, &str)> {
        let fields = object.0.into_iter();
        fields.map(|(name, value)| (name, value.get())).collect()
    }

    fn split_by_serde_json(text: &str) -> Option<Vec<(Cow<'_, str>, &str)>> {
        serde_json::from_str(text).ok().map(texts)
    }

    #[test]
    fn ordinary_object_takes_the_fast_path() {
        let fields = texts(split_object(EMIT).unwrap());
        assert_eq!(Some(fields), split_by_serde_json(EMIT));
    }

    /// Relies on `RawValue::from_borrowed`, which validates since serde_json 1.0.158 (`src/raw.rs`).
    #[test]
    fn values_are_validated() {
        let nested = r#"{"$serde_json::private::RawValue":"1"}"#;
        for value in [
            "", "01", "nul", "[1,]", "[}", "{a}", r#""\x""#, "\"\n\"", nested,
        ] {
            let text = format!(r#"{{"data":{value}}}"#);
            assert!(RawJsonObject::parse(&text).is_err(), "{text}");
        }
    }

    proptest! {
        #[test]
        fn edited_object_is_parsed_as_by_serde_json(
            start in 0..EMIT.chars().count(),
            removed in 0..3_usize,
            inserted in r#"([\]\[{}",:\\ \x0c\n1né]|,"n":1){0,2}"#,
        ) {
            let (head, tail) = (EMIT.chars().take(start), EMIT.chars().skip(start + removed));
            let text = String::from_iter(head.chain(inserted.chars()).chain(tail));
            prop_assert_eq!(RawJsonObject::parse(&text).ok().map(texts), split_by_serde_json(&text));
        }
    }
}
