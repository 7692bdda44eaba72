//! PURE: decoding of a message's metadata: scalars, room names, and maps with known fields. Unknown
//! values are skipped without being stored.

use std::{fmt, marker::PhantomData};

use serde::{
    Deserialize, Deserializer,
    de::{Error, IgnoredAny, MapAccess, SeqAccess, Visitor},
};
use serde_json::json;

use super::ExtensionValue;

/// Maximum number of rooms in an event.
const MAX_ROOMS_PER_EVENT: usize = 100_000;

/// A MessagePack value other than a list or map.
#[derive(Debug, PartialEq)]
pub(in crate::redis) enum Scalar {
    Text(String),
    Number(String),
    Bool(bool),
    Null,
    /// JavaScript's `undefined`.
    Undefined,
    /// A value that was skipped, with a description of its type.
    Unsupported(&'static str),
}

impl Scalar {
    pub(in crate::redis) fn into_text(self) -> Option<String> {
        match self {
            Self::Text(text) => Some(text),
            _ => None,
        }
    }

    /// Converts the value to an object key, as JavaScript would.
    pub(super) fn into_object_key<E: Error>(self) -> Result<String, E> {
        match self {
            Self::Text(text) | Self::Number(text) => Ok(text),
            Self::Bool(value) => Ok(value.to_string()),
            Self::Null => Ok("null".into()),
            Self::Undefined => Ok("undefined".into()),
            Self::Unsupported(what) => Err(E::custom(format!("the key of a map is {what}"))),
        }
    }

    /// Converts the value to a room name.
    fn into_room_name<E: Error>(self) -> Result<String, E> {
        match self {
            Self::Text(text) | Self::Number(text) => Ok(text),
            // Skipping an invalid room could turn the emit into a broadcast.
            Self::Unsupported(what) => Err(E::custom(format!("a room name is {what}"))),
            other => Err(E::custom(format!("a room name is {other:?}"))),
        }
    }
}

impl<'de> Deserialize<'de> for Scalar {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        struct ScalarVisitor;

        impl<'de> Visitor<'de> for ScalarVisitor {
            type Value = Scalar;

            fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                f.write_str("a value")
            }

            fn visit_unit<E>(self) -> Result<Scalar, E> {
                Ok(Scalar::Null)
            }

            fn visit_bool<E>(self, value: bool) -> Result<Scalar, E> {
                Ok(Scalar::Bool(value))
            }

            fn visit_i64<E>(self, value: i64) -> Result<Scalar, E> {
                Ok(Scalar::Number(value.to_string()))
            }

            fn visit_u64<E>(self, value: u64) -> Result<Scalar, E> {
                Ok(Scalar::Number(value.to_string()))
            }

            fn visit_f64<E>(self, value: f64) -> Result<Scalar, E> {
                Ok(Scalar::Number(json!(value).to_string()))
            }

            fn visit_str<E>(self, value: &str) -> Result<Scalar, E> {
                Ok(Scalar::Text(value.to_owned()))
            }

            /// Old MessagePack encoders use the same type for strings and bytes.
            fn visit_bytes<E>(self, value: &[u8]) -> Result<Scalar, E> {
                Ok(match std::str::from_utf8(value) {
                    Ok(text) => Scalar::Text(text.to_owned()),
                    Err(_) => Scalar::Unsupported("bytes"),
                })
            }

            fn visit_seq<A: SeqAccess<'de>>(self, mut items: A) -> Result<Scalar, A::Error> {
                while items.next_element::<IgnoredAny>()?.is_some() {}
                Ok(Scalar::Unsupported("a list"))
            }

            fn visit_map<A: MapAccess<'de>>(self, mut pairs: A) -> Result<Scalar, A::Error> {
                while pairs.next_entry::<IgnoredAny, IgnoredAny>()?.is_some() {}
                Ok(Scalar::Unsupported("a map"))
            }

            fn visit_newtype_struct<D: Deserializer<'de>>(self, it: D) -> Result<Scalar, D::Error> {
                Ok(match ExtensionValue::deserialize(it)? {
                    ExtensionValue::Undefined => Scalar::Undefined,
                    ExtensionValue::Timestamp(text) => Scalar::Text(text),
                    ExtensionValue::Unknown => Scalar::Null,
                })
            }
        }

        deserializer.deserialize_any(ScalarVisitor)
    }
}

/// A list of room names, which may be numbers. Also accepts a single name, and the empty string
/// that some emitters write for no rooms.
#[derive(Debug, Default, PartialEq)]
pub(in crate::redis) struct RoomNames(pub(in crate::redis) Vec<String>);

impl<'de> Deserialize<'de> for RoomNames {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        struct RoomNamesVisitor;

        impl<'de> Visitor<'de> for RoomNamesVisitor {
            type Value = Vec<String>;

            fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                f.write_str("room names")
            }

            fn visit_unit<E>(self) -> Result<Vec<String>, E> {
                Ok(Vec::new())
            }

            fn visit_i64<E>(self, value: i64) -> Result<Vec<String>, E> {
                Ok(vec![value.to_string()])
            }

            fn visit_u64<E>(self, value: u64) -> Result<Vec<String>, E> {
                Ok(vec![value.to_string()])
            }

            fn visit_str<E>(self, value: &str) -> Result<Vec<String>, E> {
                Ok(match value {
                    "" => Vec::new(),
                    name => vec![name.to_owned()],
                })
            }

            fn visit_bytes<E: Error>(self, value: &[u8]) -> Result<Vec<String>, E> {
                let text = std::str::from_utf8(value);
                self.visit_str(text.map_err(|_| E::custom("a room name is not a string"))?)
            }

            fn visit_seq<A: SeqAccess<'de>>(self, mut items: A) -> Result<Vec<String>, A::Error> {
                let mut names = Vec::new();
                while let Some(scalar) = items.next_element::<Scalar>()? {
                    if names.len() == MAX_ROOMS_PER_EVENT {
                        let message =
                            format!("the event targets more than {MAX_ROOMS_PER_EVENT} rooms");
                        return Err(A::Error::custom(message));
                    }
                    names.push(scalar.into_room_name()?);
                }
                Ok(names)
            }

            fn visit_newtype_struct<D: Deserializer<'de>>(
                self,
                it: D,
            ) -> Result<Vec<String>, D::Error> {
                match ExtensionValue::deserialize(it)? {
                    ExtensionValue::Undefined => Ok(Vec::new()),
                    _ => Err(D::Error::custom("a room name is not a string")),
                }
            }
        }

        deserializer
            .deserialize_any(RoomNamesVisitor)
            .map(RoomNames)
    }
}

/// A struct that is filled from the known fields of a map.
pub(in crate::redis) trait FromMapFields: Default {
    /// Reads the value of the field `name`. Returns `false`, without consuming the value, if the
    /// field is unknown.
    fn read_field<'de, A: MapAccess<'de>>(
        &mut self,
        name: &str,
        map: &mut A,
    ) -> Result<bool, A::Error>;
}

/// Decodes a map into `T`. Any other value counts as an empty map, since PHP encodes those as
/// lists.
pub(in crate::redis) struct MapOrDefault<T>(pub(in crate::redis) T);

impl<'de, T: FromMapFields> Deserialize<'de> for MapOrDefault<T> {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        struct MapVisitor<T>(PhantomData<T>);

        macro_rules! visit_as_empty {
            ($($visit:ident: $value:ty),*) => {
                $(fn $visit<E>(self, _value: $value) -> Result<T, E> {
                    Ok(T::default())
                })*
            };
        }

        impl<'de, T: FromMapFields> Visitor<'de> for MapVisitor<T> {
            type Value = T;

            fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                f.write_str("a map")
            }

            fn visit_map<A: MapAccess<'de>>(self, mut map: A) -> Result<T, A::Error> {
                let mut fields = T::default();
                while let Some(name) = map.next_key::<Scalar>()? {
                    let name = name.into_object_key::<A::Error>()?;
                    if !fields.read_field(&name, &mut map)? {
                        map.next_value::<IgnoredAny>()?;
                    }
                }
                Ok(fields)
            }

            fn visit_seq<A: SeqAccess<'de>>(self, mut items: A) -> Result<T, A::Error> {
                while items.next_element::<IgnoredAny>()?.is_some() {}
                Ok(T::default())
            }

            fn visit_newtype_struct<D: Deserializer<'de>>(self, it: D) -> Result<T, D::Error> {
                ExtensionValue::deserialize(it).map(|_| T::default())
            }

            fn visit_unit<E>(self) -> Result<T, E> {
                Ok(T::default())
            }

            visit_as_empty! {
                visit_bool: bool, visit_i64: i64, visit_u64: u64, visit_f64: f64, visit_str: &str,
                visit_bytes: &[u8]
            }
        }

        deserializer
            .deserialize_any(MapVisitor(PhantomData))
            .map(Self)
    }
}
