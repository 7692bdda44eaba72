//! PURE: extracts selected members from JSON written by other programs.
//!
//! JavaScript can write values that Rust's strings and numbers cannot hold: lone surrogates
//! (`"\ud83d"`, from a truncated string), `1e999`, or arbitrarily deep arrays. Members that are not
//! requested only have to be syntactically valid.

use std::fmt;

use serde::de::{DeserializeSeed, Deserializer, Error, IgnoredAny, MapAccess, Visitor};
use serde_json::value::RawValue;

/// Returns the raw values of the members with these names. Of duplicate names the last one wins, as
/// in JavaScript.
///
/// A non-object has no members. Invalid JSON is an error.
pub fn extract_object_members<'a, const N: usize>(
    text: &'a str,
    names: [&str; N],
) -> Result<[Option<&'a RawValue>; N], serde_json::Error> {
    if !text.trim_ascii_start().starts_with('{') {
        return serde_json::from_str::<IgnoredAny>(text).map(|_| [None; N]);
    }
    let mut json = serde_json::Deserializer::from_str(text);
    let found = json.deserialize_map(MembersVisitor(names))?;
    json.end().map(|()| found)
}

struct MembersVisitor<'n, const N: usize>([&'n str; N]);

impl<'de, const N: usize> Visitor<'de> for MembersVisitor<'_, N> {
    type Value = [Option<&'de RawValue>; N];

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("an object")
    }

    fn visit_map<A: MapAccess<'de>>(self, mut map: A) -> Result<Self::Value, A::Error> {
        let mut found = [None; N];
        while let Some(index) = map.next_key_seed(KeyIndexSeed(&self.0))? {
            match index {
                Some(index) => found[index] = Some(map.next_value()?),
                None => _ = map.next_value::<IgnoredAny>()?,
            }
        }
        Ok(found)
    }
}

/// Deserializes a key to its index in the requested names, if any. It compares bytes, as keys may
/// contain lone surrogates too.
struct KeyIndexSeed<'n>(&'n [&'n str]);

impl<'de> DeserializeSeed<'de> for KeyIndexSeed<'_> {
    type Value = Option<usize>;

    fn deserialize<D: Deserializer<'de>>(self, key: D) -> Result<Self::Value, D::Error> {
        key.deserialize_bytes(self)
    }
}

impl Visitor<'_> for KeyIndexSeed<'_> {
    type Value = Option<usize>;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("a key")
    }

    fn visit_bytes<E: Error>(self, key: &[u8]) -> Result<Self::Value, E> {
        Ok(self.0.iter().position(|name| name.as_bytes() == key))
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::{prop_assert_eq, proptest};
    use serde_json::Value;

    use super::*;

    fn extract_object_member<'a>(text: &'a str, name: &str) -> Option<&'a str> {
        let [found] = extract_object_members(text, [name]).unwrap();
        found.map(RawValue::get)
    }

    #[test]
    fn unrepresentable_values_in_other_members_are_ignored() {
        let deep = "[".repeat(10_000) + &"]".repeat(10_000);
        for other_value in [
            r#""half an emoji \ud83d""#,
            r#"{"\udc00": 1}"#,
            "1e999",
            &deep,
        ] {
            let text = format!(
                r#" {{"a": {other_value}, "b" : {{"c": 1.50}} , "\ud83d": {other_value}}} "#
            );
            assert_eq!(
                extract_object_member(&text, "b"),
                Some(r#"{"c": 1.50}"#),
                "{other_value:.20}"
            );
            assert_eq!(
                extract_object_member(&text, "a"),
                Some(other_value),
                "{other_value:.20}"
            );
            assert_eq!(extract_object_member(&text, "c"), None);
        }
        assert_eq!(
            extract_object_member(r#"{"a":1,"\u0061":2}"#, "a"),
            Some("2")
        );
        for other in ["7", "null", r#"["a"]"#, r#""a""#, r#" "\ud83d""#] {
            assert_eq!(extract_object_member(other, "a"), None, "{other}");
        }
    }

    #[test]
    fn invalid_json_is_an_error() {
        for text in ["", "{", "{}x", r#"{"a":}"#, "[1,]", r#"{"a":1}{"#, "{a:1}"] {
            assert!(extract_object_members(text, ["a"]).is_err(), "{text}");
        }
    }

    proptest! {
        #[test]
        fn agrees_with_a_full_parse(text in r#"\{("[ab]":([0-9]|"a"|\{\}|x),?){0,3}\}"#) {
            let parsed = serde_json::from_str::<Value>(&text);
            let found = extract_object_members(&text, ["a", "b"]);
            prop_assert_eq!(parsed.is_ok(), found.is_ok());
            if let (Ok(parsed), Ok([a, b])) = (parsed, found) {
                for (name, found) in [("a", a), ("b", b)] {
                    let found = found.map(|it| serde_json::from_str::<Value>(it.get()).unwrap());
                    prop_assert_eq!(parsed.get(name), found.as_ref());
                }
            }
        }

        #[test]
        fn arbitrary_input_never_panics(text: String) {
            let _ = extract_object_members(&text, ["a"]);
        }
    }
}
