//! Builds broker clients from an environment file, for `validate` and `stress`.

use std::{collections::BTreeMap, net::IpAddr, num::NonZeroU32, path::Path, sync::Arc};

use hyper::Uri;

use super::{CliError, USAGE_ERROR_EXIT_CODE};
use crate::{
    broker::{
        Broker, Credentials,
        alpaca::{AlpacaAuth, AlpacaBroker},
        ibkr::{IbkrBroker, IbkrCredentials},
        logins::BrokerLogin,
        schwab::SchwabBroker,
    },
    client::HttpClient,
};

/// A broker client, or the reason why it is not configured.
pub(super) type BrokerClientResult = Result<Box<dyn Broker>, VariableError>;

/// Variables of an OAuth login at IBKR.
const IBKR_OAUTH_VARIABLES: [&str; 5] = [
    "IBKR_CLIENT_ID",
    "IBKR_CLIENT_SECRET",
    "IBKR_KEY_ID",
    "IBKR_CREDENTIAL",
    "IBKR_IP",
];

/// Error that names the variables that keep a broker from being tested. It shows no values.
#[derive(Debug, thiserror::Error)]
pub(super) enum VariableError {
    #[error("{0} not set")]
    Missing(String),
    #[error("{0}")]
    Malformed(String),
}

/// Reads a file of `NAME=value` lines in shell or dotenv syntax.
pub(super) fn read_env_file(path: &Path) -> Result<BTreeMap<String, String>, CliError> {
    let text = tidings_common::text_file::read(path);
    let text = text.map_err(|error| {
        CliError(
            USAGE_ERROR_EXIT_CODE,
            format!("{}: {error}", path.display()),
        )
    })?;
    parse_env(&text).map_err(|line| {
        let path = path.display();
        CliError(
            USAGE_ERROR_EXIT_CODE,
            format!("{path}, line {line}: expected NAME=value, with \\n for a line break"),
        )
    })
}

/// Parses the `NAME=value` lines of an environment file. The error is the number of the first
/// invalid line.
fn parse_env(text: &str) -> Result<BTreeMap<String, String>, usize> {
    let mut variables = BTreeMap::new();
    // Some editors add a byte-order mark.
    let text = text.trim_start_matches('\u{feff}');
    for (at, line) in text.lines().enumerate() {
        let line = line.trim();
        if line.is_empty() || line.starts_with('#') {
            continue;
        }
        let line = line.strip_prefix("export ").unwrap_or(line);
        let (name, value) = line.split_once('=').ok_or(at + 1)?;
        let (name, value) = (name.trim(), value.trim());
        let is_name = |c: char| c.is_ascii_alphanumeric() || c == '_';
        if name.is_empty() || !name.chars().all(is_name) {
            return Err(at + 1);
        }
        let quoted = ['"', '\''].into_iter().find_map(|quote| {
            let value = value.strip_prefix(quote)?;
            Some(value.split_once(quote)?.0)
        });
        // A `#` starts a comment only after a space.
        let bare = || value.split(" #").next().unwrap_or_default().trim_end();
        // PEM keys span several lines.
        let value = quoted.unwrap_or_else(bare).replace("\\n", "\n");
        variables.insert(name.to_owned(), value);
    }
    Ok(variables)
}

/// Builds a client for each broker from environment variables. `is_limited` enables the client-side
/// rate limiter; disable it only for the simulated exchange.
pub(super) fn brokers_from_env(
    variables: &BTreeMap<String, String>,
    is_limited: bool,
) -> Vec<(&'static str, BrokerClientResult)> {
    let client = HttpClient::new();
    let text = |name: &str| {
        variables
            .get(name)
            .filter(|value| !value.is_empty())
            .cloned()
    };
    let effective_rate = |rate| if is_limited { rate } else { 10_000_000 };
    let rate = |rate| NonZeroU32::new(effective_rate(rate)).expect("the rate is not zero");
    let missing = |names: &[&str]| {
        let missing: Vec<&str> = names
            .iter()
            .copied()
            .filter(|name| text(name).is_none())
            .collect();
        Err(VariableError::Missing(missing.join(" and ")))
    };
    let credentials = |key: &str, secret: &str| {
        let credentials = text(key).zip(text(secret));
        credentials.map(|(key, secret)| Credentials { key, secret })
    };

    // The Client Portal gateway needs only its URL.
    let uses_gateway = text("IBKR_BASE_URL").is_some()
        && IBKR_OAUTH_VARIABLES.iter().all(|name| text(name).is_none());
    let ibkr: BrokerClientResult = match (
        credentials("IBKR_CLIENT_ID", "IBKR_CLIENT_SECRET")
            .filter(|_| text("IBKR_CREDENTIAL").is_some()),
        text("IBKR_BASE_URL"),
    ) {
        (None, _) if !uses_gateway => missing(&IBKR_OAUTH_VARIABLES),
        (credentials, url) => {
            let part = |name| text(name).unwrap_or_default();
            let credentials = credentials.map(|credentials| IbkrCredentials {
                client_id: credentials.key,
                private_key: credentials.secret,
                key_id: part("IBKR_KEY_ID"),
                username: part("IBKR_CREDENTIAL"),
                source_ip: part("IBKR_IP"),
            });
            // The Client Portal gateway has a lower rate limit than the direct API.
            let max_rate = if credentials.is_some() { 3_000 } else { 600 };
            let url = url.unwrap_or_else(|| "https://api.ibkr.com/v1/api".into());
            let mut ibkr = IbkrBroker::new(client.clone(), &url, credentials, rate(max_rate));
            ibkr.selected_account_number = text("IBKR_ACCOUNT");
            Ok(Box::new(ibkr))
        }
    };
    let schwab: BrokerClientResult = match (
        credentials("SCHWAB_CLIENT_ID", "SCHWAB_CLIENT_SECRET"),
        text("SCHWAB_REFRESH_TOKEN"),
    ) {
        (None, _) | (_, None) => missing(&[
            "SCHWAB_CLIENT_ID",
            "SCHWAB_CLIENT_SECRET",
            "SCHWAB_REFRESH_TOKEN",
        ]),
        (Some(credentials), Some(token)) => {
            let url = text("SCHWAB_BASE_URL").unwrap_or_else(|| "https://api.schwabapi.com".into());
            let login = Arc::new(BrokerLogin::from_token(&token));
            let mut schwab = SchwabBroker::new(client.clone(), &url, credentials, login, rate(120));
            schwab.configured_account_number = text("SCHWAB_ACCOUNT");
            Ok(Box::new(schwab))
        }
    };
    let alpaca: BrokerClientResult = match credentials("ALPACA_API_KEY", "ALPACA_SECRET_KEY") {
        None => missing(&["ALPACA_API_KEY", "ALPACA_SECRET_KEY"]),
        Some(login) => {
            let url = text("ALPACA_BASE_URL")
                .unwrap_or_else(|| "https://paper-api.alpaca.markets".into());
            // Alpaca's documentation includes the version in the base URL.
            let url = url.trim_end_matches('/').trim_end_matches("/v2");
            let alpaca = AlpacaBroker::new(client, url, AlpacaAuth::ApiKey(login), rate(200));
            Ok(Box::new(alpaca))
        }
    };
    [("ibkr", ibkr), ("schwab", schwab), ("alpaca", alpaca)]
        .map(|(name, broker)| {
            (
                name,
                broker.and_then(|it| check_formats(variables, name).map(|()| it)),
            )
        })
        .into()
}

/// Returns the names and values of a broker's variables that are not empty.
pub(super) fn broker_variables<'a>(
    variables: &'a BTreeMap<String, String>,
    broker: &str,
) -> Vec<(&'a String, &'a String)> {
    let prefix = format!("{}_", broker.to_uppercase());
    variables
        .iter()
        .filter(|(name, value)| name.starts_with(&prefix) && !value.is_empty())
        .collect()
}

fn check_formats(variables: &BTreeMap<String, String>, broker: &str) -> Result<(), VariableError> {
    let problems: Vec<_> = broker_variables(variables, broker)
        .into_iter()
        .filter_map(|(name, value)| Some(format!("{name} must be {}", unmet_format(name, value)?)))
        .collect();
    match problems.is_empty() {
        true => Ok(()),
        false => Err(VariableError::Malformed(problems.join("; "))),
    }
}

/// Describes the format that a variable needs, if its value has another.
fn unmet_format(name: &str, value: &str) -> Option<&'static str> {
    let is_http = |url: Uri| matches!(url.scheme_str(), Some("http" | "https"));
    let (is_valid, format) = match name.split_once('_')? {
        ("IBKR", "CLIENT_SECRET") => (
            IbkrCredentials::is_valid_private_key(value),
            "an RSA private key of 2048 to 8192 bits in PEM format",
        ),
        ("IBKR", "IP") => (value.parse::<IpAddr>().is_ok(), "an IP address"),
        (_, "BASE_URL") => (value.parse().is_ok_and(is_http), "an http or https URL"),
        (_, "API_KEY" | "SECRET_KEY" | "CLIENT_ID" | "CLIENT_SECRET" | "REFRESH_TOKEN") => (
            value.bytes().all(|byte| byte.is_ascii_graphic()),
            "ASCII text without spaces",
        ),
        _ => return None,
    };
    (!is_valid).then_some(format)
}

#[cfg(test)]
mod tests {
    use proptest::prelude::{any, prop_assert_eq, proptest};

    use super::*;

    #[test]
    fn parses_common_env_file_syntax() {
        let text = "\u{feff}# staging\r\nA=1\r\n\r\nexport B = \"two words\" # why\nC='x#y'\nD=x#y # z\nE=\nF=\"a\\nb\"";
        let found = parse_env(text).unwrap();
        let found: Vec<(&str, &str)> = found
            .iter()
            .map(|(name, value)| (&**name, &**value))
            .collect();
        let expected = [
            ("A", "1"),
            ("B", "two words"),
            ("C", "x#y"),
            ("D", "x#y"),
            ("E", ""),
            ("F", "a\nb"),
        ];
        assert_eq!(found, expected);
        assert_eq!(parse_env("A=1\nno\n"), Err(2));
    }

    proptest! {
        #[test]
        fn parser_never_panics(text in any::<String>()) {
            let _ = parse_env(&text);
        }

        #[test]
        fn unquoted_value_round_trips(value in "[!-&(-\\[\\]-~]{1,20}") {
            let value = value.replace('"', "_");
            prop_assert_eq!(&parse_env(&format!("A={value}")).unwrap()["A"], &value);
        }
    }
}
