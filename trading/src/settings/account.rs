//! The settings of one account, from the settings file or from the API.

use std::{num::NonZeroU32, path::PathBuf, time::Duration};

use serde::Deserialize;
use tidings_base::shell_syntax;

use super::{
    SettingsError,
    secret::{Secret, SecretSource, optional_secret},
    validate_url,
};
use crate::limits::RiskLimits;

/// Where brokers send people back to whose program has no address of its own.
const DEFAULT_REDIRECT_URL: &str = "https://127.0.0.1:8182";
const DEFAULT_PORTFOLIO_SECONDS: u32 = 60;

/// An account as the settings file has it.
#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct AccountFile {
    user: Option<String>,
    broker: BrokerName,
    #[serde(default)]
    environment: Environment,
    url: Option<String>,
    key: Option<SecretSource>,
    key_file: Option<PathBuf>,
    secret: Option<SecretSource>,
    secret_file: Option<PathBuf>,
    #[serde(default)]
    oauth: bool,
    redirect: Option<String>,
    key_id: Option<String>,
    login: Option<String>,
    ip: Option<String>,
    number: Option<AccountNumber>,
    requests_per_minute: Option<NonZeroU32>,
    portfolio_seconds: Option<NonZeroU32>,
    #[serde(default)]
    limits: RiskLimits,
}

/// An account as the API takes it. A caller must not make this program read its files or its
/// environment, so secrets are plain text.
#[derive(Deserialize)]
#[serde(deny_unknown_fields, rename_all = "camelCase")]
pub(crate) struct AccountRequest {
    user: Option<String>,
    broker: BrokerName,
    #[serde(default)]
    environment: Environment,
    url: Option<String>,
    key: Option<String>,
    secret: Option<String>,
    #[serde(default)]
    oauth: bool,
    redirect: Option<String>,
    key_id: Option<String>,
    login: Option<String>,
    ip: Option<String>,
    number: Option<AccountNumber>,
    requests_per_minute: Option<NonZeroU32>,
    portfolio_seconds: Option<NonZeroU32>,
    #[serde(default)]
    limits: RiskLimits,
}

/// The number of an account, with or without quotes.
#[derive(Debug, Deserialize)]
#[serde(untagged, expecting = "the broker's number for an account is a text")]
enum AccountNumber {
    Text(String),
    Digits(u64),
}

impl AccountNumber {
    fn into_string(self) -> String {
        match self {
            Self::Text(text) => text.trim().to_owned(),
            Self::Digits(number) => number.to_string(),
        }
    }
}

/// Which broker.
#[derive(Clone, Copy, Debug, Deserialize, PartialEq, Eq)]
#[serde(rename_all = "snake_case")]
pub(crate) enum BrokerName {
    Alpaca,
    Schwab,
    Ibkr,
}

impl BrokerName {
    pub(crate) fn name(self) -> &'static str {
        match self {
            Self::Alpaca => "alpaca",
            Self::Schwab => "schwab",
            Self::Ibkr => "ibkr",
        }
    }

    /// How many requests it takes in a minute.
    fn default_requests_per_minute(self) -> NonZeroU32 {
        let default_rate = match self {
            Self::Alpaca => 200,
            Self::Schwab => 120,
            // What its gateway takes: ten a second.
            Self::Ibkr => 600,
        };
        NonZeroU32::new(default_rate).expect("it is above 0")
    }
}

/// Whose money.
#[derive(Clone, Copy, Debug, Default, Deserialize, PartialEq, Eq)]
#[serde(rename_all = "snake_case")]
pub(crate) enum Environment {
    /// Nobody's.
    #[default]
    Paper,
    /// The user's.
    Live,
}

impl Environment {
    pub(crate) fn name(self) -> &'static str {
        match self {
            Self::Paper => "paper",
            Self::Live => "live",
        }
    }
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Account {
    /// Whom the gateway tells.
    pub(crate) user: String,
    pub(crate) broker: BrokerName,
    pub(crate) environment: Environment,
    pub(crate) url: Option<String>,
    pub(crate) key: Secret,
    pub(crate) secret: Secret,
    /// Whether its user logs in at Alpaca.
    pub(crate) oauth: bool,
    /// Whether its key was deleted.
    pub(crate) is_disconnected: bool,
    /// For a login of the program's own at Interactive Brokers: the name of the key, the user's name there, and
    /// the address that requests come from.
    pub(crate) ibkr_identity: (String, String, String),
    /// Where the broker sends a user back to who has logged in.
    pub(crate) redirect: String,
    /// The broker's number for the account, where a login has several.
    pub(crate) number: Option<String>,
    /// What the broker allows the account.
    pub(crate) requests_per_minute: NonZeroU32,
    /// How often its user is shown what it holds, though nothing was traded.
    pub(crate) portfolio_interval: Duration,
    /// What it forbids its own orders.
    pub(crate) limits: RiskLimits,
}

impl Account {
    /// Whether its user logs in at the broker. Then the key and the secret are the application's.
    pub(crate) fn uses_oauth(&self) -> bool {
        self.oauth || self.broker == BrokerName::Schwab
    }
}

impl AccountRequest {
    /// A disconnected account needs no key.
    pub(crate) fn resolve(
        self,
        name: &str,
        is_disconnected: bool,
    ) -> Result<Account, SettingsError> {
        // People paste them with white space.
        let secret = |text: Option<String>| text.map(|it| SecretSource::Text(it.trim().into()));
        let file = AccountFile {
            user: self.user,
            broker: self.broker,
            environment: self.environment,
            url: self.url,
            key: secret(self.key),
            key_file: None,
            secret: secret(self.secret),
            secret_file: None,
            oauth: self.oauth,
            redirect: self.redirect,
            key_id: self.key_id,
            login: self.login,
            ip: self.ip,
            number: self.number,
            requests_per_minute: self.requests_per_minute,
            portfolio_seconds: self.portfolio_seconds,
            limits: self.limits,
        };
        file.resolve(name, is_disconnected)
    }
}

impl AccountFile {
    /// Reads the secrets, and checks everything.
    pub(super) fn resolve(
        self,
        name: &str,
        is_disconnected: bool,
    ) -> Result<Account, SettingsError> {
        let is_allowed = |c: char| c.is_ascii_alphanumeric() || c == '-' || c == '_';
        if !name.chars().all(is_allowed) {
            return Err(SettingsError::InvalidAccountName(name.to_owned()));
        }
        let field = |field| format!("accounts.{name}.{field}");
        if self.user.as_ref().is_some_and(String::is_empty) {
            return Err(SettingsError::Empty(field("user")));
        }
        for (key, text) in [
            ("user", &self.user),
            ("redirect", &self.redirect),
            ("key_id", &self.key_id),
            ("login", &self.login),
            ("ip", &self.ip),
        ] {
            let unexpanded = text
                .as_deref()
                .and_then(|it| shell_syntax::check_text(it, "write the value itself"));
            super::check_shell_syntax(&field(key), unexpanded)?;
        }
        if self.oauth && self.broker == BrokerName::Ibkr {
            return Err(SettingsError::OAuthUnsupported(field("oauth")));
        }
        if let Some(reason) = self.limits.validation_error() {
            let name = name.to_owned();
            return Err(SettingsError::InvalidLimit { name, why: reason });
        }
        // At the gateway of Interactive Brokers, a person has logged in.
        let needs_key = self.broker != BrokerName::Ibkr && !is_disconnected;
        let secret = |name, text, path| match optional_secret(&field(name), text, path)? {
            None if needs_key => Err(SettingsError::Missing { name: field(name) }),
            secret => Ok(secret.unwrap_or_default()),
        };
        let portfolio_seconds = self.portfolio_seconds.map(NonZeroU32::get);
        let portfolio_seconds = portfolio_seconds.unwrap_or(DEFAULT_PORTFOLIO_SECONDS);
        Ok(Account {
            user: self.user.unwrap_or_else(|| name.to_owned()),
            broker: self.broker,
            environment: self.environment,
            url: (self
                .url
                .map(|url| normalize_api_url(&url, self.broker, name)))
            .transpose()?,
            key: secret("key", self.key, self.key_file)?,
            secret: secret("secret", self.secret, self.secret_file)?,
            oauth: self.oauth,
            is_disconnected,
            ibkr_identity: (
                self.key_id.unwrap_or_default(),
                self.login.unwrap_or_default(),
                self.ip.unwrap_or_default(),
            ),
            redirect: self
                .redirect
                .unwrap_or_else(|| DEFAULT_REDIRECT_URL.to_owned()),
            number: self.number.map(AccountNumber::into_string),
            requests_per_minute: (self.requests_per_minute)
                .unwrap_or_else(|| self.broker.default_requests_per_minute()),
            portfolio_interval: Duration::from_secs(portfolio_seconds.into()),
            limits: self.limits,
        })
    }
}

/// Where the API of a broker begins.
fn normalize_api_url(
    url: &str,
    broker: BrokerName,
    account: &str,
) -> Result<String, SettingsError> {
    validate_url(url, || format!("accounts.{account}"))?;
    let url = url.trim_end_matches('/');
    // Its own documentation has the version in it.
    let version = if broker == BrokerName::Alpaca {
        "/v2"
    } else {
        ""
    };
    Ok(url.strip_suffix(version).unwrap_or(url).to_owned())
}
