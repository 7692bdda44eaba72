//! PURE: parts that Schwab's responses share: errors, symbols, instruments and times.

use std::time::Duration;

use hyper::{StatusCode, header::RETRY_AFTER};
use rust_decimal::Decimal;
use serde::{Deserialize, Deserializer, de::DeserializeOwned};
use serde_json::Value;
use tidings_trading_common::{
    instrument::{AssetClass, Instrument},
    timestamp,
};

use crate::{
    broker::{
        BrokerError,
        response::{ParseError, id, lenient, parse_body, price, required},
    },
    client::ClientResponse,
};

/// Pause after a 429 response without `Retry-After`.
const DEFAULT_RETRY_AFTER: Duration = Duration::from_secs(60);
/// Longest `Retry-After` that is honored.
const MAX_RETRY_AFTER: Duration = Duration::from_secs(3_600);

#[derive(Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub(super) struct SchwabInstrument {
    #[serde(deserialize_with = "id")]
    pub(super) symbol: Option<String>,
    #[serde(deserialize_with = "lenient")]
    pub(super) asset_type: Option<String>,
    #[serde(deserialize_with = "id")]
    cusip: Option<String>,
    #[serde(deserialize_with = "price")]
    option_multiplier: Option<Decimal>,
    #[serde(deserialize_with = "price")]
    option_premium_multiplier: Option<Decimal>,
}

/// Body of an error. Each of its `errors` is a string or an `ErrorDetail`.
#[derive(Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
struct ErrorBody {
    #[serde(deserialize_with = "lenient")]
    message: Option<String>,
    #[serde(deserialize_with = "lenient")]
    errors: Vec<Value>,
}

#[derive(Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
struct ErrorDetail {
    #[serde(deserialize_with = "lenient")]
    detail: Option<String>,
    #[serde(deserialize_with = "lenient")]
    title: Option<String>,
}

impl SchwabInstrument {
    /// Returns the symbol in our form.
    pub(super) fn our_symbol(&self) -> Result<String, ParseError> {
        required(self.symbol.as_deref(), "symbol").map(from_schwab_symbol)
    }

    pub(super) fn to_instrument(&self) -> Instrument {
        let asset_class = match self.asset_type.as_deref() {
            // Exchange-traded funds are collective investments.
            None | Some("EQUITY" | "COLLECTIVE_INVESTMENT") => AssetClass::Stock,
            Some("OPTION") => AssetClass::Option,
            Some(_) => AssetClass::Other,
        };
        Instrument {
            id: self.cusip.clone(),
            asset_class,
            contract_multiplier: self.option_multiplier.or(self.option_premium_multiplier),
            ..Instrument::default()
        }
    }
}

/// Converts Schwab's symbol (`BRK/B`) to ours (`BRK.B`).
pub(super) fn from_schwab_symbol(symbol: &str) -> String {
    match symbol.split_once('/') {
        // A leading slash marks a future.
        Some((name, class)) if !name.is_empty() => format!("{name}.{class}"),
        _ => symbol.to_owned(),
    }
}

/// Maps an unsuccessful response to an error.
pub(super) fn parse_error(response: &ClientResponse) -> BrokerError {
    let message = error_message(response);
    let text = message
        .clone()
        .unwrap_or_else(|| response.status.to_string());
    match response.status {
        StatusCode::TOO_MANY_REQUESTS => {
            let delay = response.headers.get(RETRY_AFTER);
            let delay = delay.and_then(|value| value.to_str().ok()?.parse().ok());
            BrokerError::RateLimited(
                delay
                    .map_or(DEFAULT_RETRY_AFTER, Duration::from_secs)
                    .min(MAX_RETRY_AFTER),
            )
        }
        StatusCode::UNAUTHORIZED => BrokerError::Unauthorized(text),
        StatusCode::FORBIDDEN if message.is_some() => BrokerError::Unauthorized(text),
        // The request never reached the account, so the error says nothing about an order.
        _ if is_unknown_account(response) => BrokerError::RequestNotSent(text),
        // Without Schwab's own message, the response may be from a proxy.
        StatusCode::BAD_REQUEST | StatusCode::NOT_FOUND | StatusCode::UNPROCESSABLE_ENTITY
            if message.is_some() =>
        {
            BrokerError::Rejected(text)
        }
        _ => BrokerError::OutcomeUnknown(text),
    }
}

/// Returns whether Schwab refuses the account hash in the request's path (schwab-py#118).
pub(super) fn is_unknown_account(response: &ClientResponse) -> bool {
    is_refusal_with(response, "invalid account") || is_refusal_with(response, "account not found")
}

/// Returns whether the response to a request for one order may mean that there is no such order.
pub(super) fn may_be_unknown_order(response: &ClientResponse) -> bool {
    let is_not_found =
        response.status == StatusCode::NOT_FOUND || is_refusal_with(response, "order not found");
    is_not_found && matches!(parse_error(response), BrokerError::Rejected(_))
}

fn is_refusal_with(response: &ClientResponse, words: &str) -> bool {
    response.status.is_client_error()
        && error_message(response).is_some_and(|text| text.to_lowercase().contains(words))
}

fn error_message(response: &ClientResponse) -> Option<String> {
    let body: ErrorBody = parse_body(&response.body).ok()?;
    body.message
        .or_else(|| match body.errors.into_iter().next()? {
            Value::String(text) => Some(text),
            other => {
                let error = ErrorDetail::deserialize(other).ok()?;
                error.detail.or(error.title)
            }
        })
}

/// Deserializes a timestamp such as `2024-09-16T15:12:14+0000` into Unix ms.
pub(super) fn time_ms<'de, D: Deserializer<'de>>(field: D) -> Result<Option<u64>, D::Error> {
    let mut text: String = lenient(field)?;
    if let [.., b'+' | b'-', _, _, b'0'..=b'9', b'0'..=b'9'] = text.as_bytes() {
        text.insert(text.len() - 2, ':');
    }
    Ok(timestamp::parse_rfc3339(&text).map(timestamp::to_unix_ms))
}

/// Deserializes a list. Anything malformed becomes an item without fields, so that it is noticed by
/// the code that needs those fields.
pub(super) fn list<'de, D: Deserializer<'de>, T: DeserializeOwned + Default>(
    field: D,
) -> Result<Vec<T>, D::Error> {
    Ok(match Value::deserialize(field)? {
        Value::Null => Vec::new(),
        Value::Array(items) => items.into_iter().map(parse_or_blank).collect(),
        _ => vec![T::default()],
    })
}

/// Parses an object. Anything else gives a struct without fields.
pub(super) fn parse_or_blank<T: DeserializeOwned + Default>(item: Value) -> T {
    T::deserialize(item).unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::{super::tickets::to_schwab_symbol, *};

    #[test]
    fn only_explicit_broker_errors_are_rejections() {
        let rejected = ClientResponse::new(400, &[], r#"{"message": "no", "errors": ["no"]}"#);
        assert_eq!(parse_error(&rejected), BrokerError::Rejected("no".into()));
        for (status, body) in [
            (400, "<html>"),
            (500, r#"{"message": "internal"}"#),
            (404, ""),
            (504, ""),
        ] {
            let error = parse_error(&ClientResponse::new(status, &[], body));
            assert!(
                matches!(error, BrokerError::OutcomeUnknown(_)),
                "{status} {body}"
            );
        }
        assert_eq!(
            parse_error(&ClientResponse::new(429, &[], "")),
            BrokerError::RateLimited(DEFAULT_RETRY_AFTER)
        );
    }

    #[test]
    fn share_class_symbols_round_trip() {
        for (symbol, schwab_symbol) in [("BRK.B", "BRK/B"), ("AAPL", "AAPL"), ("BF.B", "BF/B")] {
            assert_eq!(to_schwab_symbol(symbol), schwab_symbol);
            assert_eq!(from_schwab_symbol(schwab_symbol), symbol);
        }
        assert_eq!(from_schwab_symbol("/ES"), "/ES");
    }

    #[test]
    fn timestamp_offset_needs_no_colon() {
        let parse = |text| time_ms(json!(text)).unwrap();
        assert_eq!(parse("2024-09-16T15:12:14+0000"), Some(1_726_499_534_000));
        assert_eq!(parse("2024-09-16T11:12:14-04:00"), Some(1_726_499_534_000));
        assert_eq!(parse("2024-09-16T15:12:14+0é0"), None);
    }
}
