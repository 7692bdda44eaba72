//! PURE: a JSON object taken apart by name. Values stay raw text until somebody asks for them.

use std::{borrow::Cow, fmt};

use serde::{
    Deserialize, Deserializer,
    de::{Error as _, MapAccess, Visitor},
};
use serde_json::value::RawValue;

/// Fields of one object; each is compared with those before it.
const MAX_FIELDS: usize = 1000;

/// The fields of an object, in their order; none comes twice.
#[derive(Debug, Default)]
pub struct RawObject<'a>(pub Vec<(Cow<'a, str>, &'a RawValue)>);

/// A key that borrows from the text if it has no escapes.
#[derive(Deserialize)]
struct Key<'a>(#[serde(borrow)] Cow<'a, str>);

impl<'de> Deserialize<'de> for RawObject<'de> {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        deserializer.deserialize_map(ObjectVisitor)
    }
}

struct ObjectVisitor;

impl<'de> Visitor<'de> for ObjectVisitor {
    type Value = RawObject<'de>;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("a JSON object")
    }

    fn visit_map<A: MapAccess<'de>>(self, mut map: A) -> Result<RawObject<'de>, A::Error> {
        let mut fields: Vec<(Cow<'de, str>, &'de RawValue)> = Vec::new();
        while let Some((Key(name), value)) = map.next_entry()? {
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
        Ok(RawObject(fields))
    }
}

/// What kind of value a JSON text is.
pub fn describe_type(value: &RawValue) -> &'static str {
    match value.get().as_bytes().first() {
        // As JavaScript writes the end of a text that was cut.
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
