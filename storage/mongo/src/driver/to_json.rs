//! PURE: converts BSON documents to plain JSON, for clients that know nothing of MongoDB.
//!
//! | BSON | JSON |
//! |---|---|
//! | string, boolean, null, object, array | unchanged; invalid UTF-8 becomes U+FFFD |
//! | int, long | a number, with all its digits |
//! | double | a number; `null` for NaN and the infinities |
//! | ObjectId | its 24 hexadecimal digits |
//! | date | RFC 3339 in UTC with milliseconds, as JavaScript's `toISOString` |
//! | decimal | a string, so that no digit is lost |
//! | UUID | a string with hyphens |
//! | other binary data | a string in base64 |
//! | timestamp | its seconds |
//! | regular expression, JavaScript, symbol | its source as a string |
//! | min key, max key, undefined, DB pointer | `null` |

use std::fmt::Write;
use std::ops::RangeInclusive;

use mongodb::bson::raw::RawElement;
use mongodb::bson::spec::BinarySubtype;
use mongodb::bson::{Binary, RawArray, RawBsonRef, RawDocument, error::Result};

/// Maximum nesting depth. MongoDB itself allows 100 levels.
const MAX_DEPTH: usize = 120;

/// The years 0 to 9999 in Unix milliseconds.
const RFC3339_RANGE_MS: RangeInclusive<i64> = -62_167_219_200_000..=253_402_300_799_999;

/// Appends a document to `out` as JSON.
pub(super) fn write_document(document: &RawDocument, out: &mut String) -> Result<()> {
    write_object(document, out, 0)
}

/// Appends the strings found at the dotted `path` to `out`, flattening arrays. Values that are
/// malformed or have no string form are skipped.
pub(super) fn collect_strings_at_path(value: RawBsonRef<'_>, path: &str, out: &mut Vec<String>) {
    if let RawBsonRef::Array(items) = value {
        let items = items.into_iter().flatten();
        return items.for_each(|item| collect_strings_at_path(item, path, out));
    }
    let (step, rest) = path.split_once('.').unwrap_or((path, ""));
    match value {
        _ if step.is_empty() => out.extend(scalar_to_string(value)),
        RawBsonRef::Document(document) => {
            if let Ok(Some(value)) = document.get(step) {
                collect_strings_at_path(value, rest, out);
            }
        }
        _ => {}
    }
}

/// Returns a value's string form for use in a room name, or `None` unless it is a string, integer,
/// id or boolean.
pub(super) fn scalar_to_string(value: RawBsonRef<'_>) -> Option<String> {
    match value {
        RawBsonRef::String(text) => Some(text.to_owned()),
        RawBsonRef::ObjectId(id) => Some(id.to_hex()),
        RawBsonRef::Int32(number) => Some(number.to_string()),
        RawBsonRef::Int64(number) => Some(number.to_string()),
        RawBsonRef::Boolean(flag) => Some(flag.to_string()),
        RawBsonRef::Double(number) if is_safe_integer(number) => Some(format!("{number:.0}")),
        RawBsonRef::Binary(binary) => {
            let binary = Binary {
                subtype: binary.subtype,
                bytes: binary.bytes.to_vec(),
            };
            binary.to_uuid().ok().map(|uuid| uuid.to_string())
        }
        _ => None,
    }
}

fn write_object(document: &RawDocument, out: &mut String, depth: usize) -> Result<()> {
    out.push('{');
    for (at, field) in document.iter_elements().enumerate() {
        let field = field?;
        if at > 0 {
            out.push(',');
        }
        write_string(field.key().as_str(), out);
        out.push(':');
        write_element(&field, out, depth + 1)?;
    }
    out.push('}');
    Ok(())
}

fn write_array(items: &RawArray, out: &mut String, depth: usize) -> Result<()> {
    out.push('[');
    for (at, item) in items.iter_elements().enumerate() {
        if at > 0 {
            out.push(',');
        }
        write_element(&item?, out, depth + 1)?;
    }
    out.push(']');
    Ok(())
}

/// Writes one element, replacing invalid UTF-8. MongoDB does not validate strings, and one bad
/// field should not suppress the others.
fn write_element(element: &RawElement<'_>, out: &mut String, depth: usize) -> Result<()> {
    match element.value() {
        Ok(value) => write_value(value, out, depth),
        Err(_) => write_value(element.value_utf8_lossy()?.as_raw_bson_ref(), out, depth),
    }
}

fn write_value(value: RawBsonRef<'_>, out: &mut String, depth: usize) -> Result<()> {
    match value {
        RawBsonRef::Document(_) | RawBsonRef::Array(_) if depth > MAX_DEPTH => out.push_str("null"),
        RawBsonRef::Document(document) => write_object(document, out, depth)?,
        RawBsonRef::Array(items) => write_array(items, out, depth)?,
        RawBsonRef::String(text) | RawBsonRef::Symbol(text) => write_string(text, out),
        RawBsonRef::JavaScriptCode(code) => write_string(code, out),
        RawBsonRef::JavaScriptCodeWithScope(code) => write_string(code.code, out),
        RawBsonRef::Boolean(flag) => write_display_value(out, flag),
        RawBsonRef::Int32(number) => write_display_value(out, number),
        RawBsonRef::Int64(number) => write_display_value(out, number),
        RawBsonRef::Double(number) if is_safe_integer(number) => {
            write_display_value(out, number as i64)
        }
        RawBsonRef::Double(number) => {
            // NaN and the infinities become null.
            out.push_str(&serde_json::Value::from(number).to_string());
        }
        RawBsonRef::ObjectId(id) => write_string(&id.to_hex(), out),
        // Dates outside this range have no RFC 3339 form; the driver would clamp them.
        RawBsonRef::DateTime(date) if !RFC3339_RANGE_MS.contains(&date.timestamp_millis()) => {
            out.push_str("null");
        }
        RawBsonRef::DateTime(date) => match date.try_to_rfc3339_string() {
            Ok(text) => write_string(&pad_to_milliseconds(&text), out),
            Err(_) => out.push_str("null"),
        },
        RawBsonRef::Decimal128(decimal) => write_string(&decimal.to_string(), out),
        RawBsonRef::Binary(binary) => match scalar_to_string(value) {
            Some(uuid) if binary.subtype == BinarySubtype::Uuid => write_string(&uuid, out),
            _ => write_string(&encode_base64(binary.bytes), out),
        },
        RawBsonRef::Timestamp(timestamp) => write_display_value(out, timestamp.time),
        RawBsonRef::RegularExpression(regex) => {
            write_string(&format!("/{}/{}", regex.pattern, regex.options), out);
        }
        RawBsonRef::Null
        | RawBsonRef::Undefined
        | RawBsonRef::MinKey
        | RawBsonRef::MaxKey
        | RawBsonRef::DbPointer(_) => out.push_str("null"),
    }
    Ok(())
}

/// Returns whether a double is an integer within the exactly representable range.
fn is_safe_integer(number: f64) -> bool {
    const MAX_SAFE_INTEGER: f64 = 9_007_199_254_740_992.0;
    number.fract() == 0.0 && number.abs() <= MAX_SAFE_INTEGER
}

/// Pads the fraction of an RFC 3339 time to milliseconds, as JavaScript writes it.
fn pad_to_milliseconds(text: &str) -> String {
    let text = text.trim_end_matches('Z');
    let (seconds, fraction) = text.split_once('.').unwrap_or((text, ""));
    format!("{seconds}.{fraction:0<3}Z")
}

fn write_display_value(out: &mut String, value: impl std::fmt::Display) {
    // Writing to a `String` cannot fail.
    let _ = write!(out, "{value}");
}

fn write_string(text: &str, out: &mut String) {
    out.push_str(&serde_json::Value::from(text).to_string());
}

fn encode_base64(bytes: &[u8]) -> String {
    use ::base64::{Engine as _, prelude::BASE64_STANDARD};
    BASE64_STANDARD.encode(bytes)
}

#[cfg(test)]
mod tests {
    use mongodb::bson::oid::ObjectId;
    use mongodb::bson::{Bson, DateTime, RawDocumentBuf, Timestamp, Uuid, doc};

    use super::*;

    fn to_json_string(document: mongodb::bson::Document) -> String {
        let raw = RawDocumentBuf::try_from(&document).unwrap();
        let mut out = String::new();
        write_document(&raw, &mut out).unwrap();
        out
    }

    #[test]
    fn converts_every_bson_type() {
        let id = ObjectId::parse_str("65f0c0ffee0123456789abcd").unwrap();
        let uuid = Uuid::parse_str("936da01f-9abd-4d9d-80c7-02af85c822a8").unwrap();
        let date = |ms| Bson::DateTime(DateTime::from_millis(ms));
        let binary = Binary {
            subtype: BinarySubtype::Generic,
            bytes: b"zero".to_vec(),
        };
        let timestamp = Timestamp {
            time: 9,
            increment: 2,
        };
        let decimal: mongodb::bson::Decimal128 = "12.50".parse().unwrap();
        for (value, expected) in [
            (Bson::from("a\"é\n"), r#""a\"é\n""#),
            (Bson::Int32(-7), "-7"),
            (Bson::Int64(i64::MAX), "9223372036854775807"),
            (Bson::Double(190.5), "190.5"),
            (Bson::Double(100.0), "100"),
            (Bson::Double(1e300), "1e+300"),
            (Bson::Double(f64::NAN), "null"),
            (Bson::ObjectId(id), r#""65f0c0ffee0123456789abcd""#),
            (date(1_700_000_000_500), r#""2023-11-14T22:13:20.500Z""#),
            (date(1_700_000_000_000), r#""2023-11-14T22:13:20.000Z""#),
            (
                date(*RFC3339_RANGE_MS.start()),
                r#""0000-01-01T00:00:00.000Z""#,
            ),
            (
                date(*RFC3339_RANGE_MS.end()),
                r#""9999-12-31T23:59:59.999Z""#,
            ),
            (date(*RFC3339_RANGE_MS.start() - 1), "null"),
            (date(*RFC3339_RANGE_MS.end() + 1), "null"),
            (date(i64::MAX), "null"),
            (Bson::Decimal128(decimal), r#""12.50""#),
            (
                Bson::from(uuid),
                r#""936da01f-9abd-4d9d-80c7-02af85c822a8""#,
            ),
            (Bson::Binary(binary), r#""emVybw==""#),
            (Bson::Timestamp(timestamp), "9"),
            (Bson::MinKey, "null"),
            (Bson::Null, "null"),
            (Bson::from(vec![1, 2]), "[1,2]"),
            (Bson::from(doc! {"a": {"b": true}}), r#"{"a":{"b":true}}"#),
        ] {
            let expected = format!(r#"{{"v":{expected}}}"#);
            let found = to_json_string(doc! { "v": value });
            assert_eq!(found, expected);
            serde_json::from_str::<serde_json::Value>(&found).unwrap();
        }
        assert_eq!(to_json_string(doc! {}), "{}");
    }

    #[test]
    fn only_scalar_values_convert_to_room_names() {
        let text_of = |value: Bson| {
            let raw = RawDocumentBuf::try_from(&doc! { "v": value }).unwrap();
            scalar_to_string(raw.get("v").unwrap().unwrap())
        };
        assert_eq!(text_of(Bson::from("alice")).as_deref(), Some("alice"));
        assert_eq!(text_of(Bson::Double(17.0)).as_deref(), Some("17"));
        assert_eq!(text_of(Bson::Int64(-3)).as_deref(), Some("-3"));
        for none in [Bson::Null, Bson::Double(0.5), Bson::from(vec![1])] {
            assert_eq!(text_of(none), None);
        }
    }

    #[test]
    fn collects_strings_through_documents_and_arrays() {
        let list = doc! {
            "symbols": ["A", 5, ["B"], { "C": 1 }, Bson::Null, 1.5],
            "one": "D",
            "items": [{ "of": { "symbol": "E" } }, { "of": "F" }, { "of": [{ "symbol": "G" }] }],
        };
        let list = RawDocumentBuf::try_from(&list).unwrap();
        for (path, expected) in [
            ("symbols", vec!["A", "5", "B"]),
            ("one", vec!["D"]),
            ("items.of.symbol", vec!["E", "G"]),
            ("items.of", vec!["F"]),
            ("one.more", vec![]),
            ("none", vec![]),
        ] {
            let mut found = Vec::new();
            collect_strings_at_path(RawBsonRef::Document(&list), path, &mut found);
            assert_eq!(found, expected, "{path}");
        }
    }
}
