//! Settings of one account, from the settings file or the API.

use std::{num::NonZeroU32, path::PathBuf, time::Duration};

use serde::Deserialize;
use tidings_common::{secret::Secret, shell_syntax};

use super::{
    SettingsError, resolve_discord_url,
    secret::{SecretSource, resolve_optional_secret},
    validate_url,
};
use crate::limits::RiskLimits;

/// OAuth redirect URL for applications without their own.
const DEFAULT_REDIRECT_URL: &str = "https://127.0.0.1:8182";
const DEFAULT_PORTFOLIO_INTERVAL_SECS: u32 = 60;

/// An account as written in the settings file.
#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct AccountFileSection {
    user: Option<String>,
    broker: BrokerName,
    #[serde(default)]
    environment: TradingEnvironment,
    url: Option<String>,
    key: Option<SecretSource>,
    key_file: Option<PathBuf>,
    secret: Option<SecretSource>,
    secret_file: Option<PathBuf>,
    discord_url: Option<SecretSource>,
    discord_url_file: Option<PathBuf>,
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

/// An account as submitted to the API. Secrets are plain strings, so that callers cannot make the
/// trader read its files or environment.
#[derive(Deserialize)]
#[serde(deny_unknown_fields, rename_all = "camelCase")]
pub(crate) struct AccountRequest {
    user: Option<String>,
    broker: BrokerName,
    #[serde(default)]
    environment: TradingEnvironment,
    url: Option<String>,
    key: Option<String>,
    secret: Option<String>,
    discord_url: Option<String>,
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

/// Broker account number, written as a string or an integer.
#[derive(Debug, Deserialize)]
#[serde(
    untagged,
    expecting = "the broker's account number must be a string or an integer"
)]
enum AccountNumber {
    Text(String),
    Integer(u64),
}

impl AccountNumber {
    fn into_string(self) -> String {
        match self {
            Self::Text(text) => text.trim().to_owned(),
            Self::Integer(number) => number.to_string(),
        }
    }
}

/// Supported brokers.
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

    /// Returns the broker's default rate limit, in requests per minute.
    fn default_requests_per_minute(self) -> NonZeroU32 {
        let default_rate = match self {
            Self::Alpaca => 200,
            Self::Schwab => 120,
            // The Client Portal gateway allows ten per second.
            Self::Ibkr => 600,
        };
        NonZeroU32::new(default_rate).expect("the rate is not zero")
    }
}

/// Whether an account trades simulated or real money.
#[derive(Clone, Copy, Debug, Default, Deserialize, PartialEq, Eq)]
#[serde(rename_all = "snake_case")]
pub(crate) enum TradingEnvironment {
    /// Simulated money.
    #[default]
    Paper,
    /// Real money.
    Live,
}

impl TradingEnvironment {
    pub(crate) fn name(self) -> &'static str {
        match self {
            Self::Paper => "paper",
            Self::Live => "live",
        }
    }
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct AccountSettings {
    /// Gateway user who receives the account's notifications.
    pub(crate) gateway_user: String,
    pub(crate) broker: BrokerName,
    pub(crate) environment: TradingEnvironment,
    pub(crate) broker_api_url: Option<String>,
    pub(crate) broker_key: Secret,
    pub(crate) broker_secret: Secret,
    /// Whether the user logs in at Alpaca with OAuth.
    pub(crate) uses_alpaca_oauth: bool,
    /// Whether the account's key was deleted.
    pub(crate) is_disconnected: bool,
    /// Key id, username and source IP address for OAuth at Interactive Brokers.
    pub(crate) ibkr_key_id_user_and_ip: (String, String, String),
    /// OAuth redirect URL.
    pub(crate) oauth_redirect_url: String,
    /// Broker account number, for a login with several accounts.
    pub(crate) broker_account_number: Option<String>,
    /// Rate limit for requests to the broker.
    pub(crate) requests_per_minute: NonZeroU32,
    /// Interval between portfolio updates when nothing is traded.
    pub(crate) portfolio_update_interval: Duration,
    /// Pre-trade risk limits.
    pub(crate) risk_limits: RiskLimits,
    /// The user's own Discord webhook.
    pub(crate) discord_url: Option<Secret>,
    /// Whether the settings came through the API, which restricts the webhook's host.
    pub(crate) is_from_api: bool,
}

impl AccountSettings {
    /// Returns whether the user logs in with OAuth. If so, `broker_key` and `broker_secret` are the
    /// OAuth application's.
    pub(crate) fn uses_oauth(&self) -> bool {
        self.uses_alpaca_oauth || self.broker == BrokerName::Schwab
    }
}

impl AccountRequest {
    /// Validates the request. A disconnected account needs no key.
    pub(crate) fn into_account_settings(
        self,
        name: &str,
        is_disconnected: bool,
    ) -> Result<AccountSettings, SettingsError> {
        // Pasted secrets often include whitespace.
        let secret = |text: Option<String>| text.map(|it| SecretSource::Inline(it.trim().into()));
        let file = AccountFileSection {
            user: self.user,
            broker: self.broker,
            environment: self.environment,
            url: self.url,
            key: secret(self.key),
            key_file: None,
            secret: secret(self.secret),
            secret_file: None,
            discord_url: secret(self.discord_url),
            discord_url_file: None,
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
        Ok(AccountSettings {
            is_from_api: true,
            ..file.into_account_settings(name, is_disconnected)?
        })
    }
}

impl AccountFileSection {
    /// Reads the secrets and validates the account.
    pub(super) fn into_account_settings(
        self,
        name: &str,
        is_disconnected: bool,
    ) -> Result<AccountSettings, SettingsError> {
        let is_allowed = |c: char| c.is_ascii_alphanumeric() || c == '-' || c == '_';
        if !name.chars().all(is_allowed) {
            return Err(SettingsError::InvalidAccountName(name.to_owned()));
        }
        let field = |field| format!("accounts.{name}.{field}");
        if self.user.as_ref().is_some_and(String::is_empty) {
            return Err(SettingsError::EmptySetting(field("user")));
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
                .and_then(|it| shell_syntax::check_unexpanded_text(it, "write the value itself"));
            super::report_unexpanded_shell_syntax(&field(key), unexpanded)?;
        }
        if self.oauth && self.broker == BrokerName::Ibkr {
            return Err(SettingsError::OAuthUnsupported(field("oauth")));
        }
        if let Some(reason) = self.limits.validation_error() {
            let name = name.to_owned();
            return Err(SettingsError::InvalidRiskLimit { name, why: reason });
        }
        // Interactive Brokers needs no key when a person logs in at its gateway.
        let needs_key = self.broker != BrokerName::Ibkr && !is_disconnected;
        let secret = |name, text, path| match resolve_optional_secret(&field(name), text, path)? {
            None if needs_key => Err(SettingsError::MissingSetting { name: field(name) }),
            secret => Ok(secret.unwrap_or_default()),
        };
        let portfolio_seconds = self.portfolio_seconds.map(NonZeroU32::get);
        let portfolio_seconds = portfolio_seconds.unwrap_or(DEFAULT_PORTFOLIO_INTERVAL_SECS);
        Ok(AccountSettings {
            gateway_user: self.user.unwrap_or_else(|| name.to_owned()),
            broker: self.broker,
            environment: self.environment,
            broker_api_url: (self
                .url
                .map(|url| normalize_api_url(&url, self.broker, name)))
            .transpose()?,
            broker_key: secret("key", self.key, self.key_file)?,
            broker_secret: secret("secret", self.secret, self.secret_file)?,
            uses_alpaca_oauth: self.oauth,
            is_disconnected,
            ibkr_key_id_user_and_ip: (
                self.key_id.unwrap_or_default(),
                self.login.unwrap_or_default(),
                self.ip.unwrap_or_default(),
            ),
            oauth_redirect_url: self
                .redirect
                .unwrap_or_else(|| DEFAULT_REDIRECT_URL.to_owned()),
            broker_account_number: self.number.map(AccountNumber::into_string),
            requests_per_minute: (self.requests_per_minute)
                .unwrap_or_else(|| self.broker.default_requests_per_minute()),
            portfolio_update_interval: Duration::from_secs(portfolio_seconds.into()),
            risk_limits: self.limits,
            discord_url: resolve_discord_url(
                &field("discord_url"),
                self.discord_url,
                self.discord_url_file,
            )?,
            is_from_api: false,
        })
    }
}

/// Validates and normalizes a broker's base URL.
fn normalize_api_url(
    url: &str,
    broker: BrokerName,
    account: &str,
) -> Result<String, SettingsError> {
    validate_url(url, || format!("accounts.{account}"))?;
    let url = url.trim_end_matches('/');
    // Alpaca's documentation includes the version in the base URL.
    let version = if broker == BrokerName::Alpaca {
        "/v2"
    } else {
        ""
    };
    Ok(url.strip_suffix(version).unwrap_or(url).to_owned())
}
