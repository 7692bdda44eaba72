//! Strict request parsing. Input that would be ignored is rejected, because the sender meant
//! something by it.

use hyper::Method;
use serde::de::DeserializeOwned;
use serde_json::Value;
use tidings_trading_common::http::HttpRequest;

use super::{ApiError, bad_request_error};

/// Error for a non-object body. Serde alone would also accept an array of the fields in order.
const EXPECTED_OBJECT_MESSAGE: &str = "a JSON object is expected";

/// Parses the JSON body. An empty body or `null` counts as an empty object.
pub(super) fn parse_body<T: DeserializeOwned>(request: &HttpRequest) -> Result<T, ApiError> {
    match request.body().trim_ascii() {
        [] | b"null" => deserialize_json_object(Value::Null),
        [b'{', ..] => request.parse_json_body().map_err(bad_request_error),
        _ => Err(bad_request_error(EXPECTED_OBJECT_MESSAGE)),
    }
}

/// Parses the argument of a hook event. `null` counts as an empty object.
pub(crate) fn deserialize_json_object<T: DeserializeOwned>(value: Value) -> Result<T, ApiError> {
    let object = match value {
        Value::Null => Value::Object(serde_json::Map::new()),
        Value::Object(_) => value,
        _ => return Err(bad_request_error(EXPECTED_OBJECT_MESSAGE)),
    };
    serde_json::from_value(object).map_err(bad_request_error)
}

/// Rejects a query string on a mutating request, and body fields on a `DELETE`. No route reads
/// either.
pub(super) fn reject_unused_query_or_body(request: &HttpRequest) -> Result<(), ApiError> {
    if request.method != Method::GET && request.has_query() {
        return Err(bad_request_error(
            "this route takes no query; send the fields as a JSON body",
        ));
    }
    if request.method == Method::DELETE
        && let Some(name) = parse_body::<serde_json::Map<_, _>>(request)?.keys().next()
    {
        return Err(bad_request_error(format!(
            "unknown field `{name}`: DELETE takes none"
        )));
    }
    Ok(())
}

/// Id of an order or a flatten job. A JSON integer is accepted as its decimal digits.
#[derive(Clone, Debug, serde::Deserialize, serde::Serialize)]
pub(crate) struct CallerSuppliedId(
    #[serde(deserialize_with = "tidings_common::id::deserialize")] pub(crate) String,
);
