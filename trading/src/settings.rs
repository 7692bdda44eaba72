//! Loading and validation of the trader's settings file.

use std::{
    collections::BTreeMap,
    io,
    net::{IpAddr, Ipv4Addr, SocketAddr},
    path::{Path, PathBuf},
};

use serde::Deserialize;
use tidings_common::{secret::Secret, shell_syntax, text_file};

mod account;
mod discord;
mod keys;
mod secret;
#[cfg(test)]
mod tests;

use account::AccountFileSection;
pub(crate) use account::{AccountRequest, AccountSettings, BrokerName, TradingEnvironment};
use discord::{DiscordHosts, resolve_discord_url};
pub(crate) use keys::{ApiKeyScope, ApiKeys, AuthorizationResult};
use keys::{MIN_KEY_LEN, ScopedKeyFileSection};
use secret::{
    SecretSource, report_unexpanded_shell_syntax, resolve_optional_secret, resolve_required_secret,
};

/// Default address of the gateway's HTTP API.
const DEFAULT_GATEWAY_URL: &str = "http://127.0.0.1:8081";

/// Minimum length of a hook secret, matching the gateway's.
const MIN_HOOK_SECRET_LEN: usize = 16;

/// Error from loading or validating the settings.
#[derive(Debug, thiserror::Error)]
pub(crate) enum SettingsError {
    #[error("{path}: {error}")]
    FileUnreadable { path: PathBuf, error: io::Error },
    #[error("{path}, line {line}: {message}")]
    InvalidToml {
        path: PathBuf,
        line: usize,
        message: String,
    },
    #[error("{name}: environment variable {variable} is not set")]
    UnsetEnvVariable { name: String, variable: String },
    #[error("{name} is missing: set it, or {name}_file")]
    MissingSetting { name: String },
    #[error("{name}: {why}")]
    InvalidSetting { name: String, why: String },
    #[error("both {name} and {name}_file are set")]
    ConflictingSecretSources { name: String },
    #[error(
        "listen = {0}: must be a loopback address, because only local programs may place orders"
    )]
    ListenAddressNotLoopback(SocketAddr),
    #[error("{0} has fewer than 32 characters")]
    KeyTooShort(String),
    #[error("{0} is empty")]
    EmptySetting(String),
    #[error(
        "hook_secret has fewer than {MIN_HOOK_SECRET_LEN} characters, the minimum that the node \
         accepts"
    )]
    HookSecretTooShort,
    #[error("{0}")]
    InvalidAccountRequest(String),
    #[error("{0} is for Alpaca; users of Interactive Brokers log in at its gateway")]
    OAuthUnsupported(String),
    #[error("accounts.{0} was also added through the API: remove one of the two")]
    DuplicateAccount(String),
    #[error("{0} cannot be decrypted: set the token_key that it was written with, or delete it")]
    UndecryptableFile(PathBuf),
    #[error("{0}.url must begin with http:// or https://")]
    InvalidUrl(String),
    #[error("accounts.{0:?}: a name may contain only letters, digits, - and _")]
    InvalidAccountName(String),
    #[error("accounts.{name}.limits.{why}")]
    InvalidRiskLimit { name: String, why: String },
}

/// The settings file as written. Each secret can be given inline or through a `_file` key.
#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
struct SettingsFile {
    #[serde(default = "listen")]
    listen: SocketAddr,
    #[serde(default = "data_dir")]
    data_dir: PathBuf,
    api_key: Option<SecretSource>,
    api_key_file: Option<PathBuf>,
    #[serde(default)]
    api_keys: BTreeMap<String, ScopedKeyFileSection>,
    hook_secret: Option<SecretSource>,
    hook_secret_file: Option<PathBuf>,
    previous_hook_secret: Option<SecretSource>,
    previous_hook_secret_file: Option<PathBuf>,
    token_key: Option<SecretSource>,
    token_key_file: Option<PathBuf>,
    discord_url: Option<SecretSource>,
    discord_url_file: Option<PathBuf>,
    #[serde(default)]
    discord_hosts: Vec<String>,
    #[serde(default)]
    gateway: GatewayFileSection,
    #[serde(default)]
    accounts: BTreeMap<String, AccountFileSection>,
}

#[derive(Debug, Default, Deserialize)]
#[serde(deny_unknown_fields)]
struct GatewayFileSection {
    url: Option<String>,
    api_key: Option<SecretSource>,
    api_key_file: Option<PathBuf>,
}

#[derive(Debug)]
pub(crate) struct Settings {
    pub(crate) listen_address: SocketAddr,
    pub(crate) data_dir: PathBuf,
    /// API keys accepted by the trader.
    pub(crate) api_keys: ApiKeys,
    /// Secrets for verifying the gateway's hook requests: the current one, and during a rotation the
    /// previous one. With one, users' clients can place orders.
    pub(crate) hook_secrets: Vec<Secret>,
    /// Key that encrypts broker logins and the accounts added through the API.
    pub(crate) token_encryption_key: Option<Secret>,
    /// Discord webhook for operator notifications.
    pub(crate) discord_url: Option<Secret>,
    pub(crate) discord_hosts: DiscordHosts,
    pub(crate) gateway: GatewaySettings,
    pub(crate) accounts: BTreeMap<String, AccountSettings>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct GatewaySettings {
    pub(crate) url: String,
    pub(crate) api_key: Secret,
}

fn listen() -> SocketAddr {
    SocketAddr::new(IpAddr::V4(Ipv4Addr::LOCALHOST), 8082)
}

fn data_dir() -> PathBuf {
    "/var/lib/tidings-trader".into()
}

impl Settings {
    pub(crate) fn load(path: &Path) -> Result<Self, SettingsError> {
        Self::parse(path, &read_settings_file(path)?)
    }

    /// Reads only the API address and key, which is all that CLI commands need.
    pub(crate) fn load_api_address_and_key(
        path: &Path,
    ) -> Result<(SocketAddr, Secret), SettingsError> {
        let file = SettingsFile::parse(path, &read_settings_file(path)?)?;
        let key = resolve_required_secret("api_key", file.api_key, file.api_key_file)?;
        Ok((file.listen, key))
    }

    /// Returns whether the account's webhook, if it has one, may be used.
    pub(crate) fn allows_webhook_of(&self, account: &AccountSettings) -> bool {
        let url = account.discord_url.as_ref();
        !account.is_from_api || url.is_none_or(|url| self.discord_hosts.allows(url))
    }

    fn parse(path: &Path, text: &str) -> Result<Self, SettingsError> {
        let file = SettingsFile::parse(path, text)?;
        report_unexpanded_shell_syntax(
            "data_dir",
            shell_syntax::check_unexpanded_path(&file.data_dir.to_string_lossy()),
        )?;
        let api_key = resolve_required_secret("api_key", file.api_key, file.api_key_file)?;
        let hook_secret =
            resolve_optional_secret("hook_secret", file.hook_secret, file.hook_secret_file)?;
        let previous_hook_secret = resolve_optional_secret(
            "previous_hook_secret",
            file.previous_hook_secret,
            file.previous_hook_secret_file,
        )?;
        if hook_secret.is_none() && previous_hook_secret.is_some() {
            let name = "hook_secret".into();
            return Err(SettingsError::MissingSetting { name });
        }
        let hook_secrets = Vec::from_iter(hook_secret.into_iter().chain(previous_hook_secret));
        let discord_url =
            resolve_discord_url("discord_url", file.discord_url, file.discord_url_file)?;
        let token_encryption_key =
            resolve_optional_secret("token_key", file.token_key, file.token_key_file)?;
        let url = file
            .gateway
            .url
            .unwrap_or_else(|| DEFAULT_GATEWAY_URL.to_owned());
        validate_url(&url, || "gateway".to_owned())?;
        let key = resolve_required_secret(
            "gateway.api_key",
            file.gateway.api_key,
            file.gateway.api_key_file,
        )?;
        let accounts = file.accounts.into_iter().map(|(name, account)| {
            let account = account.into_account_settings(&name, false)?;
            Ok((name, account))
        });
        let accounts = accounts.collect::<Result<BTreeMap<_, _>, SettingsError>>()?;
        let error = match () {
            () if !file.listen.ip().is_loopback() => {
                SettingsError::ListenAddressNotLoopback(file.listen)
            }
            () if api_key.expose().len() < MIN_KEY_LEN => {
                SettingsError::KeyTooShort("api_key".into())
            }
            () if token_encryption_key.is_none()
                && accounts.values().any(AccountSettings::uses_oauth) =>
            {
                // The key is needed to encrypt their logins.
                SettingsError::MissingSetting {
                    name: "token_key".into(),
                }
            }
            () if token_encryption_key
                .as_ref()
                .is_some_and(|key| key.expose().len() < MIN_KEY_LEN) =>
            {
                SettingsError::KeyTooShort("token_key".into())
            }
            () if (hook_secrets.iter()).any(|it| it.expose().len() < MIN_HOOK_SECRET_LEN) => {
                SettingsError::HookSecretTooShort
            }
            () => {
                return Ok(Self {
                    listen_address: file.listen,
                    data_dir: file.data_dir,
                    api_keys: ApiKeys::new(api_key, file.api_keys)?,
                    hook_secrets,
                    token_encryption_key,
                    discord_url,
                    discord_hosts: DiscordHosts::parse(file.discord_hosts)?,
                    gateway: GatewaySettings {
                        url: url.trim_end_matches('/').to_owned(),
                        api_key: key,
                    },
                    accounts,
                });
            }
        };
        Err(error)
    }
}

fn validate_url(url: &str, setting_name: impl Fn() -> String) -> Result<(), SettingsError> {
    let unexpanded = shell_syntax::check_unexpanded_text(url, "write the value itself");
    report_unexpanded_shell_syntax(&format!("{}.url", setting_name()), unexpanded)?;
    let starts = ["http://", "https://"];
    match starts.iter().any(|start| url.starts_with(start)) {
        true => Ok(()),
        false => Err(SettingsError::InvalidUrl(setting_name())),
    }
}

fn read_settings_file(path: &Path) -> Result<String, SettingsError> {
    text_file::read(path).map_err(|error| SettingsError::FileUnreadable {
        path: path.to_owned(),
        error,
    })
}

impl SettingsFile {
    fn parse(path: &Path, text: &str) -> Result<Self, SettingsError> {
        toml::from_str(text).map_err(|error| SettingsError::InvalidToml {
            path: path.to_owned(),
            line: 1 + text[..error.span().unwrap_or_default().start]
                .matches('\n')
                .count(),
            // Use only the message: the full error quotes the line, which may contain a secret.
            message: tidings_common::secret::redact_serde_error(error.message()),
        })
    }
}
