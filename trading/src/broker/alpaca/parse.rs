//! PURE: Alpaca's errors, and the fields that several of its responses share.

use std::time::Duration;

use bytes::Bytes;
use hyper::StatusCode;
use serde::{Deserialize, Deserializer};
use tidings_trading_common::{
    instrument::{AssetClass, Instrument, SHARES_PER_US_OPTION_CONTRACT},
    timestamp::{self, now_ms},
};
use time::OffsetDateTime;

use crate::{
    broker::{
        BrokerError,
        response::{id, lenient, parse_body},
    },
    client::ClientResponse,
    clock::parse_date_header_ms,
};

/// Text that identifies Alpaca's error for a duplicate client id. The error code alone is shared
/// with other errors.
const DUPLICATE_CLIENT_ID_ERROR_TEXT: &str = "must be unique";
/// Text that identifies Alpaca's error for shares that are, or just were, reserved for other
/// orders.
const SHARES_RESERVED_ERROR_TEXT: &str = "insufficient qty available";
/// Alpaca's error code for a missing resource, and also for an unknown route.
const NOT_FOUND_ERROR_CODE: &str = "40410000";
/// Alpaca's error code for a key that fails verification.
const INVALID_KEY_ERROR_CODE: &str = "40110000";

/// The body of an error response.
#[derive(Default, Deserialize)]
#[serde(default)]
struct ErrorBody {
    #[serde(deserialize_with = "id")]
    code: Option<String>,
    #[serde(deserialize_with = "lenient")]
    message: Option<String>,
}

/// Maps a response to its body or an error. Returns `None` for a missing resource.
pub(super) fn parse_response(response: &ClientResponse) -> Result<Option<Bytes>, BrokerError> {
    let status = response.status;
    if status.is_success() {
        return Ok(Some(response.body.clone()));
    }
    if status == StatusCode::TOO_MANY_REQUESTS {
        return Err(BrokerError::RateLimited(time_until_rate_limit_reset(
            response,
        )));
    }
    let Ok(ErrorBody { code, message }) = parse_body(&response.body) else {
        return Err(match status {
            StatusCode::UNAUTHORIZED => BrokerError::Unauthorized(status.to_string()),
            _ => BrokerError::OutcomeUnknown(format!("the broker responded with {status}")),
        });
    };
    let text = message.unwrap_or_else(|| status.to_string());
    Err(match (status.as_u16(), code.as_deref()) {
        (404, Some(NOT_FOUND_ERROR_CODE)) if !text.contains("endpoint") => return Ok(None),
        (401, _) | (403, Some(INVALID_KEY_ERROR_CODE)) => BrokerError::Unauthorized(text),
        // A 403 for an order names its reason.
        (403, _) if text.trim_end_matches('.').eq_ignore_ascii_case("forbidden") => {
            BrokerError::Unauthorized(text)
        }
        (403 | 422, _) if text.contains(SHARES_RESERVED_ERROR_TEXT) => {
            BrokerError::SharesHeldForOtherOrders(text)
        }
        (400 | 403 | 422, _) if !text.contains(DUPLICATE_CLIENT_ID_ERROR_TEXT) => {
            BrokerError::Rejected(text)
        }
        _ => BrokerError::OutcomeUnknown(text),
    })
}

/// Returns the body of a resource that has to exist.
pub(super) fn require_found(body: Option<Bytes>) -> Result<Bytes, BrokerError> {
    body.ok_or_else(|| {
        BrokerError::OutcomeUnknown("the broker responded with 404 Not Found; check `url`".into())
    })
}

/// Returns the time until the rate limit resets.
fn time_until_rate_limit_reset(response: &ClientResponse) -> Duration {
    let reset = response.headers.get("x-ratelimit-reset");
    let reset = reset.and_then(|value| value.to_str().ok()?.parse().ok());
    // Compare two of the broker's times, since the local clock may be wrong.
    let now = parse_date_header_ms(&response.headers).and_then(|now| u64::try_from(now).ok());
    let now = Duration::from_millis(now.unwrap_or_else(now_ms));
    let wait = reset.map(|reset| Duration::from_secs(reset).saturating_sub(now));
    wait.unwrap_or(Duration::from_secs(10))
        .clamp(Duration::from_secs(1), Duration::from_secs(60))
}

/// Deserializes an RFC 3339 time between 1970 and 2999. Anything else is `None`.
pub(super) fn date_time<'de, D: Deserializer<'de>>(
    field: D,
) -> Result<Option<OffsetDateTime>, D::Error> {
    let text: String = lenient(field)?;
    Ok(timestamp::parse_rfc3339(&text).filter(|at| (1970..3000).contains(&at.year())))
}

/// Parses the instrument of an order or position. A multi-leg order has an empty asset class.
pub(super) fn parse_instrument(id: Option<String>, asset_class: Option<&str>) -> Instrument {
    let asset_class = match asset_class {
        None | Some("us_equity") => AssetClass::Stock,
        Some("us_option") => AssetClass::Option,
        Some("crypto") => AssetClass::Crypto,
        Some(_) => AssetClass::Other,
    };
    Instrument {
        id,
        asset_class,
        contract_multiplier: (asset_class == AssetClass::Option)
            .then(|| SHARES_PER_US_OPTION_CONTRACT.into()),
        ..Instrument::default()
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn parse_status_and_body(status: u16, body: &str) -> Result<Option<Bytes>, BrokerError> {
        parse_response(&ClientResponse::new(status, &[], body))
    }

    #[test]
    fn only_explicit_broker_errors_are_rejections() {
        for (status, reason) in [
            (403, "insufficient buying power"),
            (422, "not allowed for account"),
        ] {
            let text = json!({"code": 40_010_001, "message": reason}).to_string();
            assert_eq!(
                parse_status_and_body(status, &text),
                Err(BrokerError::Rejected(reason.into()))
            );
        }
        let login = parse_status_and_body(401, r#"{"message": "no"}"#);
        assert!(matches!(login, Err(BrokerError::Unauthorized(_))));
        assert!(matches!(
            parse_status_and_body(429, ""),
            Err(BrokerError::RateLimited(_))
        ));
        for (status, body) in [
            // The broker already has the order, so it must be polled.
            (422, r#"{"message": "client_order_id must be unique"}"#),
            (500, r#"{"message": "internal"}"#),
            (
                404,
                r#"{"code": 40410000, "message": "endpoint not found"}"#,
            ),
            (504, "<html>"),
            (403, "<html>a proxy</html>"),
            (404, r#"{"message": "no such page"}"#),
        ] {
            assert!(
                matches!(
                    parse_status_and_body(status, body),
                    Err(BrokerError::OutcomeUnknown(_))
                ),
                "{status} {body}"
            );
        }
        let missing = r#"{"code": 40410000, "message": "order not found for 1"}"#;
        assert_eq!(parse_status_and_body(404, missing), Ok(None));
    }

    #[test]
    fn retry_after_uses_broker_clock() {
        let headers = [
            ("date", "Mon, 21 Dec 2026 10:28:39 GMT"),
            ("x-ratelimit-reset", "1797848949"),
        ];
        let response = ClientResponse::new(429, &headers, "");
        assert_eq!(
            time_until_rate_limit_reset(&response),
            Duration::from_secs(30)
        );
    }

    /// Sources: alpacahq/Alpaca-API#228 and #118.
    #[test]
    fn refused_key_is_unauthorized() {
        for (status, body) in [
            (403, r#"{"message": "forbidden."}"#),
            (
                403,
                r#"{"code": 40110000, "message": "verification failed"}"#,
            ),
            (401, "<html>"),
        ] {
            let parsed = parse_status_and_body(status, body);
            assert!(
                matches!(parsed, Err(BrokerError::Unauthorized(_))),
                "{body}"
            );
        }
        let order = parse_status_and_body(403, r#"{"message": "short sales are forbidden."}"#);
        assert!(matches!(order, Err(BrokerError::Rejected(_))));
    }
}
