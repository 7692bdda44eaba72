//! Parses brokers' responses into typed structs, row by row.
//!
//! A struct has an `Option` for each field, and `#[serde(default)]`. The code that converts it says
//! which fields are [`required`], so nothing that is missing becomes zero.

use rust_decimal::Decimal;
use serde::{Deserialize, Deserializer, de::DeserializeOwned};
use serde_json::Value;

use super::{
    BrokerError, parse_decimal, parse_id,
    unreadable::{RowKind, UnreadableRow, UnreadableRows},
};
use crate::fill::UnreadableFill;

/// The reason why a response, or a row of it, cannot be read.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub(crate) enum ParseError {
    #[error("{0} is missing or invalid")]
    Field(&'static str),
    /// The JSON has another structure. Holds serde's message.
    #[error("{0}")]
    Structure(String),
}

/// The rows of a list. Every way to get them deals with those that are unreadable.
#[derive(Debug)]
#[must_use]
pub(super) struct Rows<T> {
    kind: RowKind,
    readable: Vec<T>,
    unreadable: Vec<UnreadableRow>,
}

impl<T> Rows<T> {
    /// Converts each row by itself. `convert` returns `None` for a row that is known to be irrelevant.
    /// `label` is a JSON pointer to what identifies a row: the symbol of a position, or else an id.
    pub(super) fn parse<'a, R: Deserialize<'a>>(
        kind: RowKind,
        label: &str,
        rows: impl IntoIterator<Item = &'a Value>,
        mut convert: impl FnMut(R) -> Result<Option<T>, ParseError>,
    ) -> Self {
        let (mut readable, mut unreadable) = (Vec::new(), Vec::new());
        for row in rows {
            match R::deserialize(row)
                .map_err(ParseError::from)
                .and_then(&mut convert)
            {
                Ok(item) => readable.extend(item),
                Err(error) => unreadable.push(UnreadableRow::new(
                    kind,
                    row.pointer(label).and_then(parse_id),
                    &error,
                )),
            }
        }
        Self {
            kind,
            readable,
            unreadable,
        }
    }

    /// Describes the unreadable rows of a list of fills.
    pub(super) fn unreadable_fills(&self) -> Vec<UnreadableFill> {
        let describe = |row: &UnreadableRow| UnreadableFill {
            id: row.label.clone(),
            description: row.to_string(),
        };
        self.unreadable.iter().map(describe).collect()
    }

    /// Returns the readable rows, and reports the others.
    pub(super) fn report_to(self, reports: &UnreadableRows) -> Vec<T> {
        reports.record(self.kind, self.unreadable);
        self.readable
    }

    /// Fails if any row is unreadable: for a sum, or a search whose empty result has consequences.
    pub(super) fn require_all(self) -> Result<Vec<T>, BrokerError> {
        match self.unreadable.first() {
            Some(row) => Err(BrokerError::OutcomeUnknown(row.to_string())),
            None => Ok(self.readable),
        }
    }
}

impl From<serde_json::Error> for ParseError {
    fn from(error: serde_json::Error) -> Self {
        Self::Structure(error.to_string())
    }
}

impl From<ParseError> for BrokerError {
    fn from(error: ParseError) -> Self {
        Self::OutcomeUnknown(format!("cannot read the broker's response: {error}"))
    }
}

/// Parses the body of a response. Parse a list as `Vec<Value>`, and pass it to [`Rows::parse`].
pub(super) fn parse_body<T: DeserializeOwned>(body: &[u8]) -> Result<T, ParseError> {
    Ok(serde_json::from_slice(body)?)
}

/// Returns the value of the field `name`, or an error that names it.
pub(super) fn required<T>(value: Option<T>, name: &'static str) -> Result<T, ParseError> {
    value.ok_or(ParseError::Field(name))
}

/// Deserializes a number that may be written as a string. Anything else is `None`.
pub(super) fn decimal<'de, D: Deserializer<'de>>(field: D) -> Result<Option<Decimal>, D::Error> {
    Ok(parse_decimal(&Value::deserialize(field)?))
}

/// Like [`decimal`], but 0 is `None`, which some brokers write for a missing price.
pub(super) fn price<'de, D: Deserializer<'de>>(field: D) -> Result<Option<Decimal>, D::Error> {
    Ok(decimal(field)?.filter(|price| !price.is_zero()))
}

/// Deserializes an id that is a string or a number. Anything else is `None`.
pub(super) fn id<'de, D: Deserializer<'de>>(field: D) -> Result<Option<String>, D::Error> {
    Ok(parse_id(&Value::deserialize(field)?))
}

/// Deserializes a field that must not spoil its row: `null` or another type gives the default.
pub(super) fn lenient<'de, D: Deserializer<'de>, T: DeserializeOwned + Default>(
    field: D,
) -> Result<T, D::Error> {
    Ok(T::deserialize(Value::deserialize(field)?).unwrap_or_default())
}
