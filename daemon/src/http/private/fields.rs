//! Field-by-field parsing of a JSON request body, so that each error names its field. Values stay
//! unparsed until they are read. Pure.

use std::borrow::Cow;

use serde::Deserialize;
use serde_json::value::RawValue;
use tidings_common::{
    id,
    json_object::{RawJsonObject, describe_json_type},
};

use super::error::ApiError;

/// Fields that accept an integer in place of a string.
const STRING_OR_INTEGER_FIELDS: [&str; 8] = [
    "except",
    "id",
    "room",
    "rooms",
    "sessionID",
    "user",
    "userId",
    "users",
];

/// The fields of a JSON object, with unparsed values.
#[derive(Debug)]
pub(super) struct JsonBodyFields<'a>(Vec<(Cow<'a, str>, &'a RawValue)>);

impl<'a> JsonBodyFields<'a> {
    /// Parses an object, rejecting duplicate fields and fields that are not in `allowed`. Unknown
    /// fields that are `null` are ignored, since a client's type may have more fields than a route
    /// takes.
    pub(super) fn parse(body: &'a [u8], allowed: &[&str]) -> Result<Self, ApiError> {
        let fields = Self::parse_allowing_unknown_fields(body)?;
        let is_unknown = |name: &str| !allowed.contains(&name) && fields.has_non_null_field(name);
        match fields.0.iter().find(|(name, _)| is_unknown(name)) {
            None => Ok(fields),
            Some((name, _)) => Err(ApiError::invalid_params(format!(
                "unknown field `{}`; allowed fields: {}",
                name.escape_debug(),
                format_backticked_list(allowed)
            ))),
        }
    }

    /// Like [`JsonBodyFields::parse`], but treats an empty body as an empty object.
    pub(super) fn parse_or_empty(body: &'a [u8], allowed: &[&str]) -> Result<Self, ApiError> {
        if body.is_empty() {
            Ok(Self(Vec::new()))
        } else {
            Self::parse(body, allowed)
        }
    }

    /// Parses an object with arbitrary fields.
    pub(super) fn parse_allowing_unknown_fields(body: &'a [u8]) -> Result<Self, ApiError> {
        let text = body_as_str(body)?;
        if !text.trim_ascii_start().starts_with('{') {
            let value: &RawValue =
                serde_json::from_str(text).map_err(|error| invalid_json_error(&error))?;
            return Err(ApiError::invalid_params(format!(
                "the body is {}; it must be an object",
                describe_json_type(value)
            )));
        }
        RawJsonObject::parse(text)
            .map(|object| Self(object.0))
            .map_err(|error| match error.is_data() {
                true => ApiError::invalid_params(format!("the body {error}")),
                false => invalid_json_error(&error),
            })
    }

    /// Iterates over all fields in source order.
    pub(super) fn iter(&self) -> impl Iterator<Item = (&str, &'a RawValue)> {
        self.0.iter().map(|(name, value)| (&**name, *value))
    }

    /// Returns a field's raw value, even if it is `null`.
    pub(super) fn raw_value(&self, name: &str) -> Option<&'a RawValue> {
        self.0
            .iter()
            .find(|(key, _)| key == name)
            .map(|(_, value)| *value)
    }

    /// Returns a field's raw value, treating `null` as absent.
    fn non_null_value(&self, name: &str) -> Option<&'a RawValue> {
        self.raw_value(name).filter(|value| value.get() != "null")
    }

    /// Returns whether a field is present and not `null`.
    pub(super) fn has_non_null_field(&self, name: &str) -> bool {
        self.non_null_value(name).is_some()
    }

    /// Deserializes a field. `allowed` describes the expected type for the error message.
    pub(super) fn deserialize_field<T: Deserialize<'a>>(
        &self,
        name: &str,
        allowed: &str,
    ) -> Result<Option<T>, ApiError> {
        let Some(value) = self.non_null_value(name) else {
            return Ok(None);
        };
        let read = serde_json::from_str(value.get());
        read.map(Some)
            .map_err(|_| ApiError::wrong_type(name, value, allowed))
    }

    /// Reads an optional string field.
    pub(super) fn optional_string(&self, name: &str) -> Result<Option<String>, ApiError> {
        let Some(value) = self.non_null_value(name) else {
            return Ok(None);
        };
        // A JSON string without escapes is just the text between its quotes.
        let json = value.get();
        let inner = json.strip_prefix('"').and_then(|it| it.strip_suffix('"'));
        match inner.filter(|inner| !inner.contains('\\')) {
            Some(inner) => Ok(Some(inner.to_owned())),
            None => match STRING_OR_INTEGER_FIELDS
                .contains(&name)
                .then_some(value)
                .and_then(id::from_json)
            {
                Some(id) => Ok(Some(id)),
                None => self.deserialize_field(name, "a string"),
            },
        }
    }

    /// Reads a required string field.
    pub(super) fn required_string(&self, name: &str) -> Result<String, ApiError> {
        let missing =
            || ApiError::invalid_params(format!("`{name}` is missing; it must be a string"));
        self.optional_string(name)?.ok_or_else(missing)
    }

    /// Reads a boolean field, which defaults to `false`.
    pub(super) fn bool_or_false(&self, name: &str) -> Result<bool, ApiError> {
        Ok(self
            .deserialize_field(name, "true or false")?
            .unwrap_or_default())
    }

    /// Reads a list of strings of any length.
    pub(super) fn string_list(
        &self,
        name: &str,
        allowed: &str,
    ) -> Result<Option<Vec<String>>, ApiError> {
        let items = self
            .deserialize_field::<Vec<&RawValue>>(name, allowed)?
            .filter(|_| STRING_OR_INTEGER_FIELDS.contains(&name));
        match items.and_then(|items| items.into_iter().map(id::from_json).collect()) {
            Some(ids) => Ok(Some(ids)),
            None => self.deserialize_field(name, allowed),
        }
    }

    /// Reads a list of 1 to `max` strings.
    pub(super) fn bounded_string_list(
        &self,
        name: &str,
        max: usize,
    ) -> Result<Option<Vec<String>>, ApiError> {
        let Some(strings) = self.string_list(name, "a list of strings")? else {
            return Ok(None);
        };
        if (1..=max).contains(&strings.len()) {
            return Ok(Some(strings));
        }
        let len = strings.len();
        Err(ApiError::invalid_params(format!(
            "`{name}` has {len} items; it must have 1 to {max}"
        )))
    }
}

/// Returns a non-empty body as UTF-8, without any byte-order mark.
pub(super) fn body_as_str(body: &[u8]) -> Result<&str, ApiError> {
    let body = body.strip_prefix(b"\xEF\xBB\xBF").unwrap_or(body);
    if body.is_empty() {
        return Err(ApiError::invalid_json("the body is empty; it must be JSON"));
    }
    std::str::from_utf8(body).map_err(|_| ApiError::invalid_json("the body is not UTF-8"))
}

/// Returns the error for invalid JSON. It gives the position, but not the content.
pub(super) fn invalid_json_error(error: &serde_json::Error) -> ApiError {
    ApiError::invalid_json(format!("invalid JSON: {error}"))
}

/// Formats names in backticks, separated by commas.
pub(super) fn format_backticked_list(names: &[&str]) -> String {
    let quoted: Vec<String> = names.iter().map(|name| format!("`{name}`")).collect();
    quoted.join(", ")
}
