//! PURE: converts the MessagePack of Socket.IO emitters to JSON for clients.
//!
//! Values are converted while they are read, without an intermediate tree, and map keys must be
//! scalars. Memory use is thus a small multiple of the input size, however deeply it is nested.

mod scalars;

use bytes::Bytes;
use serde::{
    Deserialize, Deserializer,
    de::{DeserializeSeed, Error, MapAccess, SeqAccess, Visitor},
};
use serde_json::{json, value::RawValue};
use tidings_util::timestamp::{MAX_TIMESTAMP_MS, format_rfc3339};

pub(super) use scalars::{FromMapFields, MapOrDefault, RoomNames, Scalar};

/// Maximum nesting depth of a message.
const MAX_NESTING_DEPTH: usize = 128;

/// Maximum number of arguments, and of attachments, in an event. Each can take far more memory than
/// its one byte of input.
const MAX_EVENT_ARGS: usize = 10_000;

/// Decodes a MessagePack message with `seed`.
pub(super) fn decode_with_seed<'de, S: DeserializeSeed<'de>>(
    message: &'de [u8],
    seed: S,
) -> Result<S::Value, String> {
    let mut reader = rmp_serde::Deserializer::from_read_ref(message);
    reader.set_max_depth(MAX_NESTING_DEPTH);
    let value = seed.deserialize(&mut reader);
    value.map_err(|error| error.to_string())
}

/// An event's name and its arguments as JSON. Binary values are extracted as attachments.
#[derive(Debug, Default)]
pub(super) struct EventData {
    pub(super) name: Option<String>,
    pub(super) args: Vec<Box<RawValue>>,
    pub(super) attachments: Vec<Bytes>,
}

impl<'de> Deserialize<'de> for EventData {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        struct EventVisitor;

        impl<'de> Visitor<'de> for EventVisitor {
            type Value = EventData;

            fn expecting(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
                f.write_str("a list of an event's name and its arguments")
            }

            fn visit_seq<A: SeqAccess<'de>>(self, mut items: A) -> Result<EventData, A::Error> {
                let mut data = EventData {
                    name: items.next_element::<Scalar>()?.and_then(Scalar::into_text),
                    ..EventData::default()
                };
                loop {
                    let mut text = Vec::new();
                    let json = JsonWriter {
                        json_output: &mut text,
                        attachments: &mut data.attachments,
                    };
                    let Some(is_defined) = items.next_element_seed(json)? else {
                        return Ok(data);
                    };
                    if data.args.len() == MAX_EVENT_ARGS {
                        let message = format!("the event has more than {MAX_EVENT_ARGS} arguments");
                        return Err(A::Error::custom(message));
                    }
                    data.args.push(match is_defined {
                        true => into_raw_value(text),
                        false => RawValue::NULL.to_owned(),
                    });
                }
            }
        }

        deserializer.deserialize_any(EventVisitor)
    }
}

fn into_raw_value(text: Vec<u8>) -> Box<RawValue> {
    let text = String::from_utf8(text).expect("JsonWriter writes UTF-8");
    RawValue::from_string(text).expect("JsonWriter writes valid JSON")
}

/// Appends a MessagePack value to a buffer as JSON. Yields `false` for `undefined`, for which
/// nothing is written.
struct JsonWriter<'a> {
    json_output: &'a mut Vec<u8>,
    attachments: &'a mut Vec<Bytes>,
}

impl JsonWriter<'_> {
    fn write_raw_json(self, text: &str) -> bool {
        self.json_output.extend_from_slice(text.as_bytes());
        true
    }

    fn write_json_string(text: &mut Vec<u8>, value: &str) {
        serde_json::to_writer(text, value).expect("writing a string to a Vec cannot fail");
    }

    /// Returns a writer to the same buffers, for a nested value.
    fn reborrow(&mut self) -> JsonWriter<'_> {
        JsonWriter {
            json_output: self.json_output,
            attachments: self.attachments,
        }
    }
}

impl<'de> DeserializeSeed<'de> for JsonWriter<'_> {
    type Value = bool;

    fn deserialize<D: Deserializer<'de>>(self, deserializer: D) -> Result<bool, D::Error> {
        deserializer.deserialize_any(self)
    }
}

impl<'de> Visitor<'de> for JsonWriter<'_> {
    type Value = bool;

    fn expecting(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("a value")
    }

    fn visit_unit<E>(self) -> Result<bool, E> {
        Ok(self.write_raw_json("null"))
    }

    fn visit_bool<E>(self, value: bool) -> Result<bool, E> {
        Ok(self.write_raw_json(if value { "true" } else { "false" }))
    }

    fn visit_i64<E>(self, value: i64) -> Result<bool, E> {
        Ok(self.write_raw_json(&value.to_string()))
    }

    fn visit_u64<E>(self, value: u64) -> Result<bool, E> {
        Ok(self.write_raw_json(&value.to_string()))
    }

    /// NaN and infinity become `null`, since JSON cannot represent them.
    fn visit_f64<E>(self, value: f64) -> Result<bool, E> {
        Ok(self.write_raw_json(&json!(value).to_string()))
    }

    fn visit_str<E>(self, value: &str) -> Result<bool, E> {
        Self::write_json_string(self.json_output, value);
        Ok(true)
    }

    fn visit_bytes<E: Error>(self, value: &[u8]) -> Result<bool, E> {
        let number = self.attachments.len();
        if number == MAX_EVENT_ARGS {
            return Err(E::custom(format!(
                "the event has more than {MAX_EVENT_ARGS} attachments"
            )));
        }
        self.attachments.push(Bytes::copy_from_slice(value));
        Ok(self.write_raw_json(&json!({ "_placeholder": true, "num": number }).to_string()))
    }

    fn visit_seq<A: SeqAccess<'de>>(mut self, mut items: A) -> Result<bool, A::Error> {
        self.json_output.push(b'[');
        let first = self.json_output.len();
        loop {
            let end = self.json_output.len();
            if end > first {
                self.json_output.push(b',');
            }
            match items.next_element_seed(self.reborrow())? {
                Some(true) => {}
                Some(false) => self.json_output.extend_from_slice(b"null"),
                None => {
                    self.json_output.truncate(end);
                    return Ok(self.write_raw_json("]"));
                }
            }
        }
    }

    fn visit_map<A: MapAccess<'de>>(mut self, mut pairs: A) -> Result<bool, A::Error> {
        self.json_output.push(b'{');
        let first = self.json_output.len();
        while let Some(key) = pairs.next_key::<Scalar>()? {
            let end = self.json_output.len();
            if end > first {
                self.json_output.push(b',');
            }
            Self::write_json_string(self.json_output, &key.into_object_key::<A::Error>()?);
            self.json_output.push(b':');
            if !pairs.next_value_seed(self.reborrow())? {
                self.json_output.truncate(end);
            }
        }
        Ok(self.write_raw_json("}"))
    }

    fn visit_newtype_struct<D: Deserializer<'de>>(self, it: D) -> Result<bool, D::Error> {
        match ExtensionValue::deserialize(it)? {
            ExtensionValue::Undefined => Ok(false),
            ExtensionValue::Timestamp(text) => self.visit_str(&text),
            ExtensionValue::Unknown => self.visit_unit(),
        }
    }
}

/// A MessagePack extension value: notepack's `undefined` or date, or a standard timestamp.
#[derive(Debug, PartialEq)]
enum ExtensionValue {
    Undefined,
    Timestamp(String),
    Unknown,
}

impl ExtensionValue {
    fn decode(kind: i8, data: &[u8]) -> Self {
        let millis = match (kind, data.len()) {
            (0, 8) => data.try_into().map(i64::from_be_bytes).ok(),
            (-1, 4) => data
                .try_into()
                .map(|it| i64::from(u32::from_be_bytes(it)) * 1000)
                .ok(),
            (-1, 8) => data.try_into().map(u64::from_be_bytes).ok().map(|it| {
                let (nanos, seconds) = (it >> 34, it & 0x3_ffff_ffff);
                (seconds * 1000 + nanos / 1_000_000) as i64
            }),
            (0, 1) => return Self::Undefined,
            _ => None,
        };
        let millis = millis.and_then(|millis| u64::try_from(millis).ok());
        let millis = millis.filter(|millis| *millis <= MAX_TIMESTAMP_MS);
        millis.map_or(Self::Unknown, |millis| {
            Self::Timestamp(format_rfc3339(millis))
        })
    }
}

impl<'de> Deserialize<'de> for ExtensionValue {
    /// Decodes the extension type, followed by its data.
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let (kind, data) = <(i8, &[u8])>::deserialize(deserializer)?;
        Ok(Self::decode(kind, data))
    }
}

#[cfg(test)]
mod tests {
    use std::marker::PhantomData;

    use proptest::prelude::proptest;
    use tidings_test_support::{assert_memory_bound, msgpack_bytes_strategy};

    use super::*;

    fn decode_as<'de, T: Deserialize<'de>>(message: &'de [u8]) -> Result<T, String> {
        decode_with_seed(message, PhantomData)
    }

    /// Converts a message to JSON and its attachments.
    fn convert_to_json(message: &[u8]) -> Result<(String, Vec<Bytes>), String> {
        let (mut text, mut attachments) = (Vec::new(), Vec::new());
        let into = JsonWriter {
            json_output: &mut text,
            attachments: &mut attachments,
        };
        decode_with_seed(message, into)?;
        Ok((String::from_utf8(text).unwrap(), attachments))
    }

    #[test]
    fn converts_msgpack_values_to_json() {
        let message =
            b"\x9a\xc0\xc3\xff\xcd\x01\x00\xcb\x3f\xf8\0\0\0\0\0\0\xa1\xc4\xc4\x02\x01\x02\
            \x82\xa1a\x01\xa1b\xd4\0\0\xd7\0\0\0\x01\x99\x1b\xbf\xd4\0\xcb\x7f\xf8\0\0\0\0\0\0";
        // A string that is not valid UTF-8 is treated as binary.
        let (text, attachments) = convert_to_json(message).unwrap();
        let expected = r#"[null,true,-1,256,1.5,{"_placeholder":true,"num":0},{"_placeholder":true,"num":1},{"a":1},"2025-09-05T21:19:40.544Z",null]"#;
        assert_eq!(text, expected);
        assert_eq!(attachments, [&b"\xc4"[..], &b"\x01\x02"[..]]);
    }

    #[test]
    fn map_keys_must_be_scalars() {
        let keys = b"\x85\x01\x01\xc0\x01\xc3\x01\xa1\"\x01\xcb\x3f\xf8\0\0\0\0\0\0\x01";
        let expected = r#"{"1":1,"null":1,"true":1,"\"":1,"1.5":1}"#;
        assert_eq!(convert_to_json(keys).unwrap().0, expected);
        for (other, what) in [
            (&b"\x81\x80\x01"[..], "a map"),
            (b"\x81\x91\x01\x01", "a list"),
        ] {
            let message = convert_to_json(other).unwrap_err();
            assert!(
                message.ends_with(&format!("the key of a map is {what}")),
                "{message}"
            );
        }
    }

    #[test]
    fn undefined_is_omitted_in_maps_and_null_in_arrays() {
        // { a: undefined, b: 1, c: undefined }, then [undefined].
        let map = b"\x83\xa1a\xd4\0\0\xa1b\x01\xa1c\xd4\0\0";
        assert_eq!(convert_to_json(map).unwrap().0, r#"{"b":1}"#);
        assert_eq!(convert_to_json(b"\x91\xd4\0\0").unwrap().0, "[null]");
    }

    #[test]
    fn out_of_range_timestamp_decodes_as_unknown_extension() {
        for data in [[0xff; 8], [0x7f; 8]] {
            assert_eq!(ExtensionValue::decode(0, &data), ExtensionValue::Unknown);
            ExtensionValue::decode(-1, &data);
        }
    }

    #[test]
    fn depth_and_argument_count_are_bounded() {
        assert!(convert_to_json(&[0x91; 100_000]).is_err());
        for (item, what) in [(&b"\x01"[..], "arguments"), (b"\xc4\0", "attachments")] {
            // [name, …], or [name, [ … ]].
            let (head, many) = (b"\xa1e", item.repeat(MAX_EVENT_ARGS + 1));
            let (mut message, count) = (vec![0xdd], MAX_EVENT_ARGS as u32 + 1);
            if what == "arguments" {
                message.extend((count + 1).to_be_bytes());
                message.extend(head);
            } else {
                message = [&b"\x92"[..], head, b"\xdd"].concat();
                message.extend(count.to_be_bytes());
            }
            message.extend(many);
            let message = decode_as::<EventData>(&message).unwrap_err();
            assert!(message.contains(what), "{message}");
        }
    }

    proptest! {
        #[test]
        fn memory_is_bounded_for_any_input(message in msgpack_bytes_strategy()) {
            // Empty attachments expand the most: two bytes of MessagePack become 30 of JSON.
            assert_memory_bound(100, &message, || drop(convert_to_json(&message)));
            assert_memory_bound(100, &message, || drop(decode_as::<EventData>(&message)));
            assert_memory_bound(100, &message, || drop(decode_as::<RoomNames>(&message)));
            assert_memory_bound(100, &message, || drop(decode_as::<Scalar>(&message)));
        }
    }
}
