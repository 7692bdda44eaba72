//! PURE: shallow parsing of a JSON object into field names and unparsed values.

use std::{borrow::Cow, fmt};

use serde::{
    Deserialize, Deserializer,
    de::{Error as _, MapAccess, Visitor},
};
use serde_json::value::RawValue;

mod split;

/// Maximum number of fields in an object. Bounds the quadratic check for duplicates.
const MAX_FIELDS: usize = 1000;

/// The fields of a JSON object in source order, with unparsed values. Duplicate names are rejected.
#[derive(Debug, Default)]
pub struct RawJsonObject<'a>(pub Vec<(Cow<'a, str>, &'a RawValue)>);

impl<'a> RawJsonObject<'a> {
    /// Like `serde_json::from_str`, but validates each value of an ordinary object only once.
    pub fn parse(text: &'a str) -> Result<Self, serde_json::Error> {
        split::split_object(text).map_or_else(|| serde_json::from_str(text), Ok)
    }
}

/// A field name that borrows from the input unless it contains escapes.
#[derive(Deserialize)]
struct FieldName<'a>(#[serde(borrow)] Cow<'a, str>);

impl<'de> Deserialize<'de> for RawJsonObject<'de> {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        deserializer.deserialize_map(ObjectVisitor)
    }
}

struct ObjectVisitor;

impl<'de> Visitor<'de> for ObjectVisitor {
    type Value = RawJsonObject<'de>;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("a JSON object")
    }

    fn visit_map<A: MapAccess<'de>>(self, mut map: A) -> Result<RawJsonObject<'de>, A::Error> {
        let mut fields: Vec<(Cow<'de, str>, &'de RawValue)> = Vec::new();
        while let Some((FieldName(name), value)) = map.next_entry()? {
            if fields.iter().any(|(other, _)| *other == name) {
                return Err(A::Error::custom(format!("has the field {name:?} twice")));
            }
            if fields.len() == MAX_FIELDS {
                return Err(A::Error::custom(format!(
                    "has more than {MAX_FIELDS} fields"
                )));
            }
            fields.push((name, value));
        }
        Ok(RawJsonObject(fields))
    }
}

/// Describes the JSON type of `value` for an error message, such as "a string".
pub fn describe_json_type(value: &RawValue) -> &'static str {
    match value.get().as_bytes().first() {
        // JavaScript produces this when it truncates a string inside a surrogate pair.
        Some(b'"') if serde_json::from_str::<String>(value.get()).is_err() => {
            "a string with half a character (a lone surrogate)"
        }
        Some(b'"') => "a string",
        Some(b'{') => "an object",
        Some(b'[') => "a list",
        Some(b't' | b'f') => "true or false",
        Some(b'n') => "null",
        _ => "a number",
    }
}
