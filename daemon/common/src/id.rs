//! PURE: ids in JSON, which applications write either as strings or as integers.

use serde::{Deserialize, Deserializer, de::Error as _};
use serde_json::value::RawValue;

/// Returns the id as a string if `value` is a JSON string or an integer of any size.
pub fn from_json(value: &RawValue) -> Option<String> {
    let json = value.get();
    let digits = json.strip_prefix('-').unwrap_or(json);
    match digits.bytes().all(|byte| byte.is_ascii_digit()) {
        true => Some(json.to_owned()),
        false => serde_json::from_str(json).ok(),
    }
}

/// Adapter of [`from_json`] for serde's `deserialize_with`.
pub fn deserialize<'de, D: Deserializer<'de>>(deserializer: D) -> Result<String, D::Error> {
    let value = Box::<RawValue>::deserialize(deserializer)?;
    from_json(&value).ok_or_else(|| D::Error::custom("expected a string or an integer"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn accepts_strings_and_integers_only() {
        let id = |json: &str| from_json(serde_json::from_str(json).unwrap());
        for json in ["42", "-1", "18446744073709551617"] {
            assert_eq!(id(json).as_deref(), Some(json));
        }
        assert_eq!(id(r#""a\u0062""#).as_deref(), Some("ab"));
        for json in ["4.2", "4e2", "true", "null", "[4]"] {
            assert_eq!(id(json), None, "{json}");
        }
    }
}
