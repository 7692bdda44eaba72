//! The `check` command, which verifies that orders can be executed.

use std::{collections::BTreeSet, path::Path};

use futures_util::{StreamExt, stream};
use hyper::{Method, StatusCode, Uri};
use tidings_common::service::data_dir::check_service_access;

use super::{CliError, api_client::send_api_request};
use crate::{
    account_owners::{AccountOwners, OwnershipError},
    account_store::AccountStore,
    broker::{Broker, BrokerError, logins::SharedLogins},
    client::{HttpClient, TransportError},
    responses::{AccountBody, AccountState, state_name},
    serve::build_broker,
    settings::{AccountSettings, GatewaySettings, Settings, SettingsError, TradingEnvironment},
};

/// Maximum number of accounts checked concurrently.
const MAX_CONCURRENT_ACCOUNT_CHECKS: usize = 32;

/// Reason why an account or the gateway fails the check.
#[derive(Debug, thiserror::Error)]
enum CheckError {
    #[error(transparent)]
    Broker(#[from] BrokerError),
    #[error(transparent)]
    Ownership(#[from] OwnershipError),
    #[error("{number} is {actual}, but its environment is {configured:?}")]
    WrongEnvironment {
        number: String,
        actual: &'static str,
        configured: &'static str,
    },
    #[error("{0} is restricted by the broker: {1}")]
    Restricted(String, String),
    #[error("{0}")]
    NotReady(String),
    #[error(transparent)]
    GatewayUnreachable(#[from] TransportError),
    #[error("{0} responded with {1}")]
    GatewayRefused(String, StatusCode),
}

/// Checks the settings, each account's broker, and the gateway.
pub(super) async fn run_check_command(config: &Path) -> Result<(), CliError> {
    let settings = Settings::load(config)?;
    let dir = &settings.data_dir;
    check_service_access(dir).map_err(|error| SettingsError::InvalidSetting {
        name: "data_dir".into(),
        why: format!("{} cannot be used: {error}", dir.display()),
    })?;
    outln!("settings: good");
    let client = HttpClient::new();
    let mut is_ok = true;
    let mut stored = AccountStore::new(&settings).load_all()?;
    if let Some(name) = settings.accounts.keys().find(|it| stored.contains_key(*it)) {
        return Err(SettingsError::DuplicateAccount(name.clone()).into());
    }
    let owners = &load_owners(dir, settings.accounts.iter().chain(&stored));
    stored.retain(|_, account| !account.is_disconnected);
    // A trader that responds is running, even if its response cannot be read.
    let running = send_api_request(config, Method::GET, "accounts", None).await;
    let running =
        running.map(|list| serde_json::from_value::<Vec<AccountBody>>(list).unwrap_or_default());
    let mut shared_logins = SharedLogins::default();
    let checks = settings
        .accounts
        .iter()
        .chain(&stored)
        .map(|(name, account)| {
            let (dir, key) = (&*settings.data_dir, settings.token_encryption_key.as_ref());
            let (broker, oauth_account) = build_broker(&client, name, account, dir, key);
            let mut listed = running.iter().flatten();
            let listed = listed.find(|status| status.name == *name);
            // Joining may write login files, which a running trader owns.
            if let (Some(oauth), Err(_)) = (&oauth_account, &running) {
                shared_logins.join(account, &oauth.login);
            }
            async move {
                // Prefer the running trader: refreshing the token here would invalidate its token.
                let running = match oauth_account {
                    Some(_) => fetch_account_status_from_trader(config, name).await,
                    None => None,
                };
                let found = match &running {
                    Some(status) => check_reported_account_status(status),
                    None => check_account_at_broker(&*broker, name, account, owners).await,
                };
                (
                    name,
                    found,
                    list_unreadable_rows(&*broker, running.as_ref().or(listed)),
                )
            }
        });
    // All accounts join before the first token is refreshed.
    let checks: Vec<_> = checks.collect();
    let mut results = stream::iter(checks).buffered(MAX_CONCURRENT_ACCOUNT_CHECKS);
    while let Some((name, found, unreadable_rows)) = results.next().await {
        // A bad key in an account added through the API must not block a deployment.
        is_ok &= found.is_ok() || stored.contains_key(name);
        outln!(
            "account {name}: {}",
            found.unwrap_or_else(|reason| format!("NOT GOOD: {reason}"))
        );
        for row in unreadable_rows {
            outln!("account {name}: warning: {row}");
        }
    }
    let gateway = check_gateway(&HttpClient::direct(), &settings.gateway).await;
    is_ok &= gateway.is_ok();
    outln!(
        "gateway: {}",
        gateway.map_or_else(|reason| format!("NOT GOOD: {reason}"), |()| "good".into())
    );
    let accounts = running.iter().flatten();
    let halted = accounts.filter(|it| it.state == AccountState::Halted);
    let halted: Vec<&str> = halted.map(|it| it.name.as_str()).collect();
    if !halted.is_empty() {
        let names = halted.join(", ");
        outln!("halted: no new orders are sent for {names} until `tidings-trader resume`");
    }
    match is_ok {
        true => Ok(()),
        false => Err(CliError(
            1,
            "check failed: orders cannot be executed, or users cannot be notified".into(),
        )),
    }
}

/// Loads the accounts' owners. Only warns on failure, since a service's directory may be private.
pub(super) fn load_owners<'a>(
    dir: &Path,
    accounts: impl IntoIterator<Item = (&'a String, &'a AccountSettings)>,
) -> AccountOwners {
    AccountOwners::load(dir, accounts).unwrap_or_else(|error| {
        outln!("warning: failed to read the owners of the accounts: {error}");
        AccountOwners::default()
    })
}

/// Lists the rows that this check or, according to `status`, the running trader could not read.
fn list_unreadable_rows(broker: &dyn Broker, status: Option<&AccountBody>) -> BTreeSet<String> {
    let reported = status.into_iter().flat_map(|it| it.unreadable_rows.clone());
    broker
        .unreadable_rows()
        .iter()
        .map(ToString::to_string)
        .chain(reported)
        .collect()
}

/// Returns an account's status from the running trader, or `None` if none is running.
async fn fetch_account_status_from_trader(config: &Path, name: &str) -> Option<AccountBody> {
    // This route queries the broker. If that fails, the account list has the reason.
    let fresh = send_api_request(config, Method::GET, &format!("accounts/{name}"), None).await;
    if let Ok(status) = fresh {
        return Some(serde_json::from_value(status).unwrap_or_default());
    }
    let all = send_api_request(config, Method::GET, "accounts", None)
        .await
        .ok()?;
    match serde_json::from_value::<Vec<AccountBody>>(all) {
        Ok(all) => all.into_iter().find(|account| account.name == name),
        // The trader is running, so its token must not be refreshed here.
        Err(_) => Some(AccountBody::default()),
    }
}

/// Checks an account by querying its broker directly.
async fn check_account_at_broker(
    broker: &dyn Broker,
    name: &str,
    account: &AccountSettings,
    owners: &AccountOwners,
) -> Result<String, CheckError> {
    let funds = broker.fetch_account_snapshot().await?;
    let configured = account.environment.name();
    let other = match (
        funds.is_live,
        account.environment == TradingEnvironment::Live,
    ) {
        (true, false) => Some("a live account"),
        (false, true) => Some("a paper account"),
        _ => None,
    };
    if let Some(other) = other {
        return Err(CheckError::WrongEnvironment {
            number: funds.account_number,
            actual: other,
            configured,
        });
    }
    if let Some(warning) = owners.claim(name, account, &funds.account_number)? {
        outln!("account {name}: warning: {warning}");
    }
    // Not all brokers report restrictions.
    let restriction = broker.fetch_trading_restriction().await.ok().flatten();
    match restriction {
        Some(reason) => Err(CheckError::Restricted(funds.account_number, reason)),
        None => Ok(format!(
            "{}, {configured}, cash {}",
            funds.account_number,
            funds
                .cash
                .map_or_else(|| "unknown".to_owned(), |cash| cash.to_string())
        )),
    }
}

/// Checks an account's status as reported by the running trader.
fn check_reported_account_status(account: &AccountBody) -> Result<String, CheckError> {
    let number = account.number.as_deref().unwrap_or_default();
    let state = state_name(account.state);
    match (account.state, &account.restriction) {
        (AccountState::Ok | AccountState::Halted, Some(reason)) => {
            Err(CheckError::Restricted(number.into(), reason.into()))
        }
        (AccountState::Ok | AccountState::Halted, None) => Ok(format!(
            "{number}, {state} (reported by the running trader)"
        )),
        _ => {
            let reason = account.reason.as_deref();
            Err(CheckError::NotReady(
                reason.unwrap_or("the broker has not responded yet").into(),
            ))
        }
    }
}

/// Makes an authenticated request to the gateway to check its URL and key.
async fn check_gateway(client: &HttpClient, gateway: &GatewaySettings) -> Result<(), CheckError> {
    let url = format!("{}/api/v1/rooms", gateway.url);
    let bearer = format!("Bearer {}", gateway.api_key.expose());
    let login = [("Authorization", &*bearer)];
    let response = client.send_json(Method::GET, &url, &login, None).await?;
    match response.status.as_u16() {
        // 403 is fine: a key with only the `emit` scope is sufficient.
        200..=299 | 403 => Ok(()),
        _ => {
            // Show only the host, since the rest of the URL may be secret.
            let uri: Option<Uri> = gateway.url.parse().ok();
            let host = uri.as_ref().and_then(Uri::host).unwrap_or("it");
            Err(CheckError::GatewayRefused(host.into(), response.status))
        }
    }
}
