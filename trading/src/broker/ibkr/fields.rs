//! PURE: the fields that several of IBKR's responses share.

use rust_decimal::{Decimal, prelude::ToPrimitive};
use serde::{Deserialize, Deserializer, de::DeserializeOwned};
use serde_json::Value;
use tidings_trading_common::instrument::{AssetClass, Instrument};

use crate::broker::response::{ParseError, decimal, id, lenient, price};

/// The contract of a position, order or trade. Each endpoint has its own field names.
#[derive(Default, Deserialize)]
#[serde(default)]
pub(super) struct ContractFields {
    #[serde(deserialize_with = "id")]
    conid: Option<String>,
    #[serde(rename = "secType", deserialize_with = "text")]
    security_type: Option<String>,
    #[serde(rename = "assetClass", deserialize_with = "text")]
    asset_class: Option<String>,
    #[serde(deserialize_with = "text")]
    sec_type: Option<String>,
    #[serde(deserialize_with = "text")]
    currency: Option<String>,
    #[serde(rename = "cashCcy", deserialize_with = "text")]
    cash_currency: Option<String>,
    #[serde(deserialize_with = "price")]
    multiplier: Option<Decimal>,
}

#[derive(Default, Deserialize)]
#[serde(default)]
struct ErrorBody {
    #[serde(deserialize_with = "text")]
    error: Option<String>,
}

impl ContractFields {
    pub(super) fn security_type(&self) -> &str {
        first_text(&[&self.security_type, &self.asset_class, &self.sec_type]).unwrap_or("STK")
    }

    pub(super) fn is_stock(&self) -> bool {
        self.security_type() == "STK"
    }

    pub(super) fn to_instrument(&self) -> Instrument {
        Instrument {
            id: self.conid.clone(),
            asset_class: match self.security_type() {
                "STK" => AssetClass::Stock,
                "OPT" => AssetClass::Option,
                "CRYPTO" => AssetClass::Crypto,
                _ => AssetClass::Other,
            },
            currency: first_text(&[&self.currency, &self.cash_currency]).map(str::to_owned),
            contract_multiplier: self.multiplier,
            ..Instrument::default()
        }
    }
}

/// Parses a struct whose fields are all optional. Anything but an object has none of them.
pub(super) fn parse_fields<T: DeserializeOwned + Default>(value: &Value) -> T {
    match value {
        Value::Object(_) => T::deserialize(value).unwrap_or_default(),
        _ => T::default(),
    }
}

/// Returns a row without fields for each element that is not an object, and so could be any row.
pub(super) fn blank_rows<T: Default>(list: &[Value]) -> Vec<T> {
    list.iter()
        .filter(|row| !row.is_object())
        .map(|_| T::default())
        .collect()
}

/// Returns the rows of a response that must be a list. `name` describes the list in the error.
pub(super) fn expect_list<'a>(
    response: &'a Value,
    name: &'static str,
) -> Result<&'a [Value], ParseError> {
    Ok(response.as_array().ok_or(ParseError::Field(name))?)
}

/// Returns the elements of an array, or else the value as the only element.
pub(super) fn one_or_many(value: &Value) -> &[Value] {
    match value {
        Value::Array(several) => several,
        one => std::slice::from_ref(one),
    }
}

/// Returns a response's error message, which can come with any status, including 200.
pub(super) fn error_message(response: &Value) -> Option<String> {
    parse_fields::<ErrorBody>(response).error
}

/// Returns the first field that is present.
pub(super) fn first_text<'a>(fields: &[&'a Option<String>]) -> Option<&'a str> {
    fields.iter().find_map(|field| field.as_deref())
}

/// Deserializes a string that is not empty. Anything else is `None`.
pub(super) fn text<'de, D: Deserializer<'de>>(field: D) -> Result<Option<String>, D::Error> {
    Ok(Some(lenient(field)?).filter(|text: &String| !text.is_empty()))
}

/// Deserializes an unsigned integer that may be written as a string. Anything else is `None`.
pub(super) fn integer<'de, D: Deserializer<'de>>(field: D) -> Result<Option<u64>, D::Error> {
    Ok(decimal(field)?.and_then(|number| number.to_u64()))
}
