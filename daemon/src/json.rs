//! PURE: serialization of the daemon's own bodies, which cannot fail.

use serde::Serialize;
use serde_json::Value;

/// Converts a body to a JSON value.
pub(crate) fn to_json(body: impl Serialize) -> Value {
    serde_json::to_value(body).expect("bodies have only string keys")
}

/// Converts a body to JSON text.
pub(crate) fn to_json_text(body: &impl Serialize) -> String {
    serde_json::to_string(body).expect("bodies have only string keys")
}
