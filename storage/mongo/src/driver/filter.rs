//! PURE: filter values, both for MongoDB queries and for matching documents locally.

use mongodb::bson::oid::ObjectId;
use mongodb::bson::{Bson, RawBsonRef};

use super::FieldValue;

impl FieldValue {
    /// Returns the BSON values of which a field must equal one. Empty if no document can match.
    pub(super) fn matching_bson_values(&self) -> Vec<Bson> {
        match self {
            FieldValue::String(text) => vec![text.into()],
            FieldValue::StringOrObjectIdOrInt(text) => {
                // Only the canonical spelling matches: `007` is not user 7.
                let id = ObjectId::parse_str(text).ok();
                let id = id.filter(|id| id.to_hex() == *text).map(Bson::from);
                let number = text.parse::<i64>().ok();
                let number = number.filter(|it| it.to_string() == *text).map(Bson::from);
                [Some(text.into()), id, number]
                    .into_iter()
                    .flatten()
                    .collect()
            }
            FieldValue::ObjectId(text) => Vec::from_iter(ObjectId::parse_str(text).map(Bson::from)),
            FieldValue::Int(number) => vec![number.into()],
            FieldValue::Bool(flag) => vec![flag.into()],
        }
    }
}

/// Returns whether `value` has `expected` at `path`, by MongoDB's equality rules: an array matches
/// if any item does, a path segment may be an index, and numbers compare across types.
pub(super) fn matches_at_path(value: RawBsonRef<'_>, path: Option<&str>, expected: &Bson) -> bool {
    let Some(path) = path else {
        return match value {
            RawBsonRef::Array(items) => items
                .into_iter()
                .flatten()
                .any(|it| bson_equals(it, expected)),
            value => bson_equals(value, expected),
        };
    };
    let (step, rest) = match path.split_once('.') {
        Some((step, rest)) => (step, Some(rest)),
        None => (path, None),
    };
    match value {
        RawBsonRef::Document(document) => {
            let field = document.get(step).ok().flatten();
            field.is_some_and(|field| matches_at_path(field, rest, expected))
        }
        RawBsonRef::Array(items) => items
            .into_iter()
            .flatten()
            .enumerate()
            .any(|(index, item)| {
                let is_indexed = step == index.to_string()
                    && rest.map_or_else(
                        || bson_equals(item, expected),
                        |_| matches_at_path(item, rest, expected),
                    );
                is_indexed
                    || item.as_document().is_some() && matches_at_path(item, Some(path), expected)
            }),
        _ => false,
    }
}

fn bson_equals(value: RawBsonRef<'_>, expected: &Bson) -> bool {
    match (value, expected) {
        (RawBsonRef::String(text) | RawBsonRef::Symbol(text), Bson::String(expected)) => {
            text == expected
        }
        (RawBsonRef::ObjectId(id), Bson::ObjectId(expected)) => id == *expected,
        (RawBsonRef::Boolean(flag), Bson::Boolean(expected)) => flag == *expected,
        (RawBsonRef::Int32(number), Bson::Int64(expected)) => i64::from(number) == *expected,
        (RawBsonRef::Int64(number), Bson::Int64(expected)) => number == *expected,
        (RawBsonRef::Double(number), Bson::Int64(expected)) => {
            number.fract() == 0.0 && number as i128 == i128::from(*expected)
        }
        (RawBsonRef::Decimal128(number), Bson::Int64(expected)) => {
            let text = number.to_string();
            let (whole, fraction) = text.split_once('.').unwrap_or((&text, ""));
            whole.parse() == Ok(*expected) && fraction.bytes().all(|digit| digit == b'0')
        }
        _ => false,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn untyped_filter_string_also_matches_object_id_and_integer() {
        let count = |text: &str| {
            FieldValue::StringOrObjectIdOrInt(text.into())
                .matching_bson_values()
                .len()
        };
        assert_eq!(["alice", "42", "042", "+42"].map(count), [1, 2, 1, 1]);
        let ids = ["65f0c0ffee65f0c0ffee65f0", "65F0C0FFEE65F0C0FFEE65F0"];
        assert_eq!(ids.map(count), [2, 1]);
    }
}
