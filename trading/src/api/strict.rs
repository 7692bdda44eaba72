//! Strict request parsing. Input that would be ignored is rejected, because the sender meant
//! something by it.

use hyper::Method;
use serde::de::DeserializeOwned;
use serde_json::{Value, json};

use super::{ApiError, bad_request};
use crate::http::HttpRequest;

/// Error for a non-object body. Serde alone would also accept an array of the fields in order.
const EXPECTED_OBJECT: &str = "a JSON object is expected";

/// Parses the JSON body. An empty body or `null` counts as an empty object.
pub(super) fn parse_body<T: DeserializeOwned>(request: &HttpRequest) -> Result<T, ApiError> {
    match request.body().trim_ascii() {
        [] | b"null" => from_object(Value::Null),
        [b'{', ..] => request.json().map_err(bad_request),
        _ => Err(bad_request(EXPECTED_OBJECT.into())),
    }
}

/// Parses the argument of a hook event. `null` counts as an empty object.
pub(crate) fn from_object<T: DeserializeOwned>(value: Value) -> Result<T, ApiError> {
    let object = match value {
        Value::Null => json!({}),
        Value::Object(_) => value,
        _ => return Err(bad_request(EXPECTED_OBJECT.into())),
    };
    serde_json::from_value(object).map_err(|error| bad_request(error.to_string()))
}

/// Rejects a query string on a mutating request, and body fields on a `DELETE`. No route reads
/// either.
pub(super) fn reject_ignored_input(request: &HttpRequest) -> Result<(), ApiError> {
    if request.method != Method::GET && request.has_query() {
        return Err(bad_request(
            "this route takes no query; send the fields as a JSON body".into(),
        ));
    }
    if request.method == Method::DELETE
        && let Some(name) = parse_body::<serde_json::Map<_, _>>(request)?.keys().next()
    {
        return Err(bad_request(format!(
            "unknown field `{name}`: DELETE takes none"
        )));
    }
    Ok(())
}

/// Id of an order or a flatten job. A JSON integer is accepted as its decimal digits.
#[derive(Clone, Debug, serde::Deserialize)]
pub(crate) struct RequestId(
    #[serde(deserialize_with = "tidings_common::id::deserialize")] pub(crate) String,
);
