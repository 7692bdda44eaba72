//! Value types for claims and for the settings of tokens and forwarded logins.

use std::collections::BTreeMap;

use hyper::header::{HeaderName, HeaderValue};
use toml::{Table, Value};

use super::super::{RedactedUrl, RequiredClaims, source::RawSetting};
use super::{
    COOKIE_NAME_TYPE, HTTP_OR_HTTPS_URL_TYPE, InvalidValue, OrInvalidValue as _, ValueCategory,
    ValueType, list_to_toml, parse_each_item, unexpected_value_message,
};

/// Signature algorithms of tokens, by their names in RFC 7518 and RFC 8037.
const ALGORITHM_NAMES: [&str; 12] = [
    "HS256", "HS384", "HS512", "RS256", "RS384", "RS512", "PS256", "PS384", "PS512", "ES256",
    "ES384", "EdDSA",
];

pub(crate) const CLAIM_NAME_TYPE: ValueType<String> = ValueType::new_text(
    "the name of a claim, with dots to reach into objects",
    |raw| parse_text(raw.as_text().ok_or_invalid_value()?),
);

pub(crate) const CLAIM_NAME_LIST_TYPE: ValueType<Vec<String>> = list_value_type!(
    "a list of claim names such as [\"name\", \"picture\"]",
    |text| parse_text(text).map_err(|_| unexpected_value_message(text, "a claim name"))
);

pub(crate) const OPTIONAL_TEXT_TYPE: ValueType<Option<String>> = optional_value_type!(
    "text without control characters, or \"\" for none",
    parse_text
);

pub(crate) const PUBLIC_KEY_TYPE: ValueType<Option<String>> = ValueType {
    category: ValueCategory::Path,
    ..optional_value_type!(
        "a public key or certificate in PEM, the path of such a file, or \"\" for none",
        |text| Some(text.to_owned())
            .filter(|text| !text.contains("PRIVATE KEY"))
            .ok_or_invalid_value()
    )
};

pub(crate) const OPTIONAL_URL_TYPE: ValueType<Option<RedactedUrl>> = optional_value_type!(
    "a URL that begins with https:// or http:// and has no user name or password, or \"\" for none",
    |text| (HTTP_OR_HTTPS_URL_TYPE.parse_raw)(RawSetting::EnvString(text))
);

pub(crate) const OPTIONAL_COOKIE_NAME_TYPE: ValueType<Option<String>> =
    optional_value_type!("a cookie name, or \"\" for none", |text| {
        (COOKIE_NAME_TYPE.parse_raw)(RawSetting::EnvString(text))
    });

pub(crate) const COOKIE_NAME_LIST_TYPE: ValueType<Vec<String>> =
    list_value_type!("a list of cookie names such as [\"sessionid\"]", |text| {
        (COOKIE_NAME_TYPE.parse_raw)(RawSetting::EnvString(text))
            .map_err(|_| unexpected_value_message(text, "a cookie name"))
    });

pub(crate) const HEADER_NAME_LIST_TYPE: ValueType<Vec<HeaderName>> = list_value_type!(
    "a list of header names such as [\"cookie\", \"user-agent\"]",
    |text| text
        .parse()
        .map_err(|_| unexpected_value_message(text, "a header name"))
);

pub(crate) const TEXT_OR_LIST_TYPE: ValueType<Vec<String>> = ValueType {
    category: ValueCategory::Other,
    allowed_values: "a string, or a list of strings",
    parse_raw: |raw| match raw {
        RawSetting::TomlValue(Value::String(text)) => Ok(vec![parse_text(text)?]),
        _ => parse_each_item(raw, |text| {
            parse_text(text).map_err(|_| unexpected_value_message(text, "allowed"))
        }),
    },
    to_toml: |value| list_to_toml(value),
};

pub(crate) const ALGORITHM_LIST_TYPE: ValueType<Vec<String>> = list_value_type!(
    "a list of HS256, HS384, HS512, RS256, RS384, RS512, PS256, PS384, PS512, ES256, ES384 and EdDSA",
    |text| match ALGORITHM_NAMES.contains(&text) {
        true => Ok(text.to_owned()),
        false => Err(unexpected_value_message(text, "a supported algorithm")),
    }
);

pub(crate) const REQUIRED_CLAIMS_TYPE: ValueType<RequiredClaims> = ValueType {
    category: ValueCategory::Other,
    allowed_values: "a table of claims, each with a value or a list of alternatives, such as \
                     { role = [\"admin\", \"editor\"], verified = true }",
    parse_raw: |raw| {
        let mut claims = BTreeMap::new();
        collect_required_claims("", &parse_table(raw)?, &mut claims)?;
        Ok(RequiredClaims(claims))
    },
    to_toml: |claims| {
        let entries = claims.0.iter();
        let entries = entries.map(|(name, values)| (name.clone(), list_to_toml(values)));
        Value::Table(entries.collect())
    },
};

pub(crate) const HEADER_TABLE_TYPE: ValueType<Vec<(HeaderName, HeaderValue)>> = ValueType {
    category: ValueCategory::Other,
    allowed_values: "a table of headers such as { host = \"app.example\" }",
    parse_raw: |raw| {
        let parse = |(name, value): (String, Value)| {
            let mut value: HeaderValue = value.as_str()?.parse().ok()?;
            value.set_sensitive(true);
            Some((name.parse().ok()?, value))
        };
        let headers: Option<Vec<_>> = parse_table(raw)?.into_iter().map(parse).collect();
        headers.ok_or_invalid_value()
    },
    to_toml: |headers| {
        let names = headers.iter().map(|(name, _)| name.to_string());
        Value::Table(names.map(|name| (name, Value::from("***"))).collect())
    },
};

fn parse_text(text: &str) -> Result<String, InvalidValue> {
    let is_valid = !text.is_empty() && !text.chars().any(char::is_control);
    is_valid.then(|| text.to_owned()).ok_or_invalid_value()
}

/// Parses a table, which an environment variable gives as an inline table.
fn parse_table(raw: RawSetting<'_>) -> Result<Table, InvalidValue> {
    let value = match raw {
        RawSetting::TomlValue(value) => Some(value.clone()),
        RawSetting::EnvString(text) => text.parse().ok(),
    };
    match value {
        Some(Value::Table(table)) => Ok(table),
        _ => Err(InvalidValue::default()),
    }
}

/// Adds the entries of `table` to `claims`. TOML reads an unquoted `realm_access.roles` as nested
/// tables, so their names are joined again.
fn collect_required_claims(
    prefix: &str,
    table: &Table,
    claims: &mut BTreeMap<String, Vec<String>>,
) -> Result<(), InvalidValue> {
    let scalar = |value: &Value| match value {
        Value::String(text) => Some(text.clone()),
        Value::Integer(_) | Value::Boolean(_) => Some(value.to_string()),
        _ => None,
    };
    for (name, value) in table {
        let name = format!("{prefix}{name}");
        let values = match value {
            Value::Table(inner) if !inner.is_empty() => {
                collect_required_claims(&format!("{name}."), inner, claims)?;
                continue;
            }
            Value::Array(items) if !items.is_empty() => items.iter().map(scalar).collect(),
            _ => scalar(value).map(|value| vec![value]),
        };
        claims.insert(name, values.ok_or_invalid_value()?);
    }
    Ok(())
}
