//! The settings file.

use std::{
    collections::BTreeMap,
    fs, io,
    net::{IpAddr, Ipv4Addr, SocketAddr},
    num::NonZeroU32,
    path::{Path, PathBuf},
    time::Duration,
};

use serde::Deserialize;

mod keys;
mod secret;
#[cfg(test)]
mod tests;

use crate::limits::Limits;
pub(crate) use keys::{Admission, Keys, Scope};
use keys::{KeyFile, SHORTEST};
pub(crate) use secret::Secret;
use secret::{SecretSource, one, perhaps};

/// Where brokers send people back to whose program has no address of its own.
const REDIRECT: &str = "https://127.0.0.1:8182";

/// Where a node listens for backends.
const GATEWAY: &str = "http://127.0.0.1:8081";

/// The shortest secret that a node takes for a hook.
const MIN_HOOK_SECRET: usize = 16;

/// Why the settings cannot be used.
#[derive(Debug, thiserror::Error)]
pub(crate) enum SettingsError {
    #[error("{path}: {error}")]
    File { path: PathBuf, error: io::Error },
    #[error("{path}, line {line}: {message}")]
    Toml {
        path: PathBuf,
        line: usize,
        message: String,
    },
    #[error("{name}: the environment has no {variable}")]
    Variable { name: String, variable: String },
    #[error("{name} is missing: set it, or {name}_file")]
    Missing { name: String },
    #[error("both {name} and {name}_file are set")]
    Both { name: String },
    #[error(
        "listen = {0}: programs on this machine alone may place orders, so it must be a loopback address"
    )]
    Open(SocketAddr),
    #[error("{0} has fewer than 32 characters")]
    Short(String),
    #[error("{0} is empty")]
    Empty(String),
    #[error("hook_secret has fewer than {MIN_HOOK_SECRET} characters, which the node refuses too")]
    ShortHookSecret,
    #[error("there is no account: [accounts.NAME] describes one")]
    NoAccount,
    #[error("{0}.url must begin with http:// or https://")]
    Url(String),
    #[error("accounts.{0:?}: a name has letters, digits, - and _")]
    Name(String),
    #[error("accounts.{name}.limits.{why}")]
    Limit { name: String, why: String },
}

/// What can be written as it is, or stand in a file of its own.
#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
struct File {
    #[serde(default = "listen")]
    listen: SocketAddr,
    #[serde(default = "data_dir")]
    data_dir: PathBuf,
    api_key: Option<SecretSource>,
    api_key_file: Option<PathBuf>,
    #[serde(default)]
    api_keys: BTreeMap<String, KeyFile>,
    hook_secret: Option<SecretSource>,
    hook_secret_file: Option<PathBuf>,
    token_key: Option<SecretSource>,
    token_key_file: Option<PathBuf>,
    discord_url: Option<SecretSource>,
    discord_url_file: Option<PathBuf>,
    #[serde(default)]
    gateway: GatewayFile,
    #[serde(default)]
    accounts: BTreeMap<String, AccountFile>,
}

#[derive(Debug, Default, Deserialize)]
#[serde(deny_unknown_fields)]
struct GatewayFile {
    url: Option<String>,
    api_key: Option<SecretSource>,
    api_key_file: Option<PathBuf>,
}

#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
struct AccountFile {
    user: Option<String>,
    broker: Name,
    #[serde(default)]
    environment: Environment,
    url: Option<String>,
    key: Option<SecretSource>,
    key_file: Option<PathBuf>,
    secret: Option<SecretSource>,
    secret_file: Option<PathBuf>,
    redirect: Option<String>,
    key_id: Option<String>,
    login: Option<String>,
    ip: Option<String>,
    number: Option<Number>,
    requests_per_minute: Option<NonZeroU32>,
    #[serde(default = "portfolio_seconds")]
    portfolio_seconds: NonZeroU32,
    #[serde(default)]
    limits: Limits,
}

/// The number of an account, with or without quotes.
#[derive(Debug, Deserialize)]
#[serde(untagged, expecting = "the broker's number for an account is a text")]
enum Number {
    Text(String),
    Digits(u64),
}

impl Number {
    fn text(self) -> String {
        match self {
            Self::Text(text) => text.trim().to_owned(),
            Self::Digits(number) => number.to_string(),
        }
    }
}

/// Which broker.
#[derive(Clone, Copy, Debug, Deserialize, PartialEq, Eq)]
#[serde(rename_all = "snake_case")]
pub(crate) enum Name {
    Alpaca,
    Schwab,
    Ibkr,
}

impl Name {
    pub(crate) fn name(self) -> &'static str {
        match self {
            Self::Alpaca => "alpaca",
            Self::Schwab => "schwab",
            Self::Ibkr => "ibkr",
        }
    }

    /// How many requests it takes in a minute.
    fn rate(self) -> NonZeroU32 {
        let rate = match self {
            Self::Alpaca => 200,
            Self::Schwab => 120,
            // What its gateway takes: ten a second.
            Self::Ibkr => 600,
        };
        NonZeroU32::new(rate).expect("it is above 0")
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

#[derive(Debug)]
pub(crate) struct Settings {
    pub(crate) listen: SocketAddr,
    pub(crate) data_dir: PathBuf,
    /// Of those that ask this program.
    pub(crate) keys: Keys,
    /// With it, users' own clients may place orders.
    pub(crate) hook_secret: Option<Secret>,
    /// Encrypts users' logins.
    pub(crate) token_key: Option<Secret>,
    /// Where notices go, if anywhere.
    pub(crate) discord_url: Option<Secret>,
    pub(crate) gateway: Gateway,
    pub(crate) accounts: BTreeMap<String, Account>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Gateway {
    pub(crate) url: String,
    pub(crate) api_key: Secret,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Account {
    /// Whom the gateway tells.
    pub(crate) user: String,
    pub(crate) broker: Name,
    pub(crate) environment: Environment,
    pub(crate) url: Option<String>,
    pub(crate) key: Secret,
    pub(crate) secret: Secret,
    /// For a login of the program's own at Interactive Brokers: the name of the key, the user's name there, and
    /// the address that requests come from.
    pub(crate) proof: (String, String, String),
    /// Where the broker sends a user back to who has logged in.
    pub(crate) redirect: String,
    /// The broker's number for the account, where a login has several.
    pub(crate) number: Option<String>,
    /// What the broker allows the account.
    pub(crate) rate: NonZeroU32,
    /// How often its user is shown what it holds, though nothing was traded.
    pub(crate) shown_every: Duration,
    /// What it forbids its own orders.
    pub(crate) limits: Limits,
}

fn portfolio_seconds() -> NonZeroU32 {
    NonZeroU32::new(60).expect("it is above 0")
}

fn listen() -> SocketAddr {
    SocketAddr::new(IpAddr::V4(Ipv4Addr::LOCALHOST), 8082)
}

fn data_dir() -> PathBuf {
    "/var/lib/tidings-trader".into()
}

impl Settings {
    pub(crate) fn load(path: &Path) -> Result<Self, SettingsError> {
        Self::parse(path, &read(path)?)
    }

    /// Where the executor listens and its key: all that whoever asks it has to know.
    pub(crate) fn address_and_key(path: &Path) -> Result<(SocketAddr, Secret), SettingsError> {
        let file = File::parse(path, &read(path)?)?;
        let key = one("api_key", file.api_key, file.api_key_file)?;
        Ok((file.listen, key))
    }

    fn parse(path: &Path, text: &str) -> Result<Self, SettingsError> {
        let file = File::parse(path, text)?;
        let api_key = one("api_key", file.api_key, file.api_key_file)?;
        let hook_secret = perhaps("hook_secret", file.hook_secret, file.hook_secret_file)?;
        let discord_url = perhaps("discord_url", file.discord_url, file.discord_url_file)?;
        let token_key = perhaps("token_key", file.token_key, file.token_key_file)?;
        let url = file.gateway.url.unwrap_or_else(|| GATEWAY.to_owned());
        has_scheme(&url, || "gateway".to_owned())?;
        let key = one(
            "gateway.api_key",
            file.gateway.api_key,
            file.gateway.api_key_file,
        )?;
        let accounts = file.accounts.into_iter().map(|(name, account)| {
            let field = |field| format!("accounts.{name}.{field}");
            // At the gateway of Interactive Brokers, a person has logged in.
            let part = |name, text, path| match (account.broker, perhaps(&field(name), text, path)?)
            {
                (Name::Ibkr, None) => Ok(Secret::default()),
                (_, None) => Err(SettingsError::Missing { name: field(name) }),
                (_, Some(secret)) => Ok(secret),
            };
            let account = Account {
                user: account.user.unwrap_or_else(|| name.clone()),
                broker: account.broker,
                environment: account.environment,
                url: match account.url {
                    Some(url) => Some(address(url, account.broker, &name)?),
                    None => None,
                },
                key: part("key", account.key, account.key_file)?,
                secret: part("secret", account.secret, account.secret_file)?,
                proof: (
                    account.key_id.unwrap_or_default(),
                    account.login.unwrap_or_default(),
                    account.ip.unwrap_or_default(),
                ),
                redirect: account.redirect.unwrap_or_else(|| REDIRECT.to_owned()),
                number: account.number.map(Number::text),
                rate: account
                    .requests_per_minute
                    .unwrap_or_else(|| account.broker.rate()),
                shown_every: Duration::from_secs(account.portfolio_seconds.get().into()),
                limits: account.limits,
            };
            if let Some(why) = account.limits.wrong() {
                return Err(SettingsError::Limit { name, why });
            }
            Ok((name, account))
        });
        let accounts = accounts.collect::<Result<BTreeMap<_, _>, SettingsError>>()?;
        let is_good = |c: char| c.is_ascii_alphanumeric() || c == '-' || c == '_';
        if let Some(name) = accounts.keys().find(|name| !name.chars().all(is_good)) {
            return Err(SettingsError::Name(name.clone()));
        }
        let wrong = match () {
            () if !file.listen.ip().is_loopback() => SettingsError::Open(file.listen),
            () if api_key.expose().len() < SHORTEST => SettingsError::Short("api_key".into()),
            () if token_key.is_none() && accounts.values().any(|it| it.broker == Name::Schwab) => {
                // It encrypts their logins.
                SettingsError::Missing {
                    name: "token_key".into(),
                }
            }
            () if token_key
                .as_ref()
                .is_some_and(|key| key.expose().len() < SHORTEST) =>
            {
                SettingsError::Short("token_key".into())
            }
            () if (hook_secret.as_ref()).is_some_and(|it| it.expose().len() < MIN_HOOK_SECRET) => {
                SettingsError::ShortHookSecret
            }
            () if accounts.is_empty() => SettingsError::NoAccount,
            () => {
                return Ok(Self {
                    listen: file.listen,
                    data_dir: file.data_dir,
                    keys: Keys::new(api_key, file.api_keys)?,
                    hook_secret,
                    token_key,
                    discord_url,
                    gateway: Gateway {
                        url: url.trim_end_matches('/').to_owned(),
                        api_key: key,
                    },
                    accounts,
                });
            }
        };
        Err(wrong)
    }
}

/// Where the API of a broker begins.
fn address(url: String, broker: Name, account: &str) -> Result<String, SettingsError> {
    has_scheme(&url, || format!("accounts.{account}"))?;
    let url = url.trim_end_matches('/');
    // Its own documentation has the version in it.
    let version = if broker == Name::Alpaca { "/v2" } else { "" };
    Ok(url.strip_suffix(version).unwrap_or(url).to_owned())
}

fn has_scheme(url: &str, of: impl Fn() -> String) -> Result<(), SettingsError> {
    let starts = ["http://", "https://"];
    match starts.iter().any(|start| url.starts_with(start)) {
        true => Ok(()),
        false => Err(SettingsError::Url(of())),
    }
}

fn read(path: &Path) -> Result<String, SettingsError> {
    fs::read_to_string(path).map_err(|error| SettingsError::File {
        path: path.to_owned(),
        error,
    })
}

impl File {
    fn parse(path: &Path, text: &str) -> Result<Self, SettingsError> {
        toml::from_str(text).map_err(|error| SettingsError::Toml {
            path: path.to_owned(),
            line: 1 + text[..error.span().unwrap_or_default().start]
                .matches('\n')
                .count(),
            // The error itself quotes the line, which may hold a secret.
            message: error.message().to_owned(),
        })
    }
}
