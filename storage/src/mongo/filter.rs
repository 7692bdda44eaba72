//! PURE: the values of a filter, for MongoDB and for matching a document here.

use mongodb::bson::oid::ObjectId;
use mongodb::bson::{Bson, RawBsonRef};

use super::FindValue;

impl FindValue {
    /// The values of which a field must equal one. Empty if no document can match.
    pub(super) fn alternatives(&self) -> Vec<Bson> {
        match self {
            FindValue::Text(text) => vec![text.into()],
            FindValue::Untyped(text) => {
                // Only the text that the value itself is written as: `007` is not user 7.
                let id = ObjectId::parse_str(text).ok();
                let id = id.filter(|id| id.to_hex() == *text).map(Bson::from);
                let number = text.parse::<i64>().ok();
                let number = number.filter(|it| it.to_string() == *text).map(Bson::from);
                [Some(text.into()), id, number]
                    .into_iter()
                    .flatten()
                    .collect()
            }
            FindValue::ObjectId(text) => Vec::from_iter(ObjectId::parse_str(text).map(Bson::from)),
            FindValue::Int(number) => vec![number.into()],
            FindValue::Bool(truth) => vec![truth.into()],
        }
    }
}

/// Whether `value` has `wanted` at a path, as MongoDB's equality has it: an array matches by any
/// item, a step may be an index, and numbers are compared whatever their types.
pub(super) fn matches(value: RawBsonRef<'_>, path: Option<&str>, wanted: &Bson) -> bool {
    let Some(path) = path else {
        return match value {
            RawBsonRef::Array(items) => items.into_iter().flatten().any(|it| equals(it, wanted)),
            value => equals(value, wanted),
        };
    };
    let (step, rest) = match path.split_once('.') {
        Some((step, rest)) => (step, Some(rest)),
        None => (path, None),
    };
    match value {
        RawBsonRef::Document(document) => {
            let field = document.get(step).ok().flatten();
            field.is_some_and(|field| matches(field, rest, wanted))
        }
        RawBsonRef::Array(items) => items
            .into_iter()
            .flatten()
            .enumerate()
            .any(|(index, item)| {
                let is_indexed = step == index.to_string()
                    && rest.map_or_else(|| equals(item, wanted), |_| matches(item, rest, wanted));
                is_indexed || item.as_document().is_some() && matches(item, Some(path), wanted)
            }),
        _ => false,
    }
}

fn equals(value: RawBsonRef<'_>, wanted: &Bson) -> bool {
    match (value, wanted) {
        (RawBsonRef::String(text) | RawBsonRef::Symbol(text), Bson::String(wanted)) => {
            text == wanted
        }
        (RawBsonRef::ObjectId(id), Bson::ObjectId(wanted)) => id == *wanted,
        (RawBsonRef::Boolean(truth), Bson::Boolean(wanted)) => truth == *wanted,
        (RawBsonRef::Int32(number), Bson::Int64(wanted)) => i64::from(number) == *wanted,
        (RawBsonRef::Int64(number), Bson::Int64(wanted)) => number == *wanted,
        (RawBsonRef::Double(number), Bson::Int64(wanted)) => {
            number.fract() == 0.0 && number as i128 == i128::from(*wanted)
        }
        (RawBsonRef::Decimal128(number), Bson::Int64(wanted)) => {
            let text = number.to_string();
            let (whole, fraction) = text.split_once('.').unwrap_or((&text, ""));
            whole.parse() == Ok(*wanted) && fraction.bytes().all(|digit| digit == b'0')
        }
        _ => false,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_untyped_value_is_also_the_id_or_number_that_it_spells() {
        let count = |text: &str| FindValue::Untyped(text.into()).alternatives().len();
        assert_eq!(["alice", "42", "042", "+42"].map(count), [1, 2, 1, 1]);
        let ids = ["65f0c0ffee65f0c0ffee65f0", "65F0C0FFEE65F0C0FFEE65F0"];
        assert_eq!(ids.map(count), [2, 1]);
    }
}
