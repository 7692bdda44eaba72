//! The command that checks whether orders could be carried out.

use std::path::Path;

use futures_util::{StreamExt, stream};
use hyper::{Method, Uri};
use serde_json::Value;

use super::{CliError, api_client::api_request};
use crate::{
    account_store::AccountStore,
    broker::Broker,
    client::HttpClient,
    serve::build_broker,
    settings::{Account, Environment, Gateway, Settings, SettingsError},
};

/// Accounts that are checked at a time.
const CONCURRENT_CHECKS: usize = 32;

/// Asks all that have a part in it.
pub(super) async fn check(config: &Path) -> Result<(), CliError> {
    let settings = Settings::load(config)?;
    outln!("settings: good");
    let client = HttpClient::new();
    let mut is_ok = true;
    let mut stored = AccountStore::new(&settings).load_all()?;
    if let Some(name) = settings.accounts.keys().find(|it| stored.contains_key(*it)) {
        return Err(SettingsError::DuplicateAccount(name.clone()).into());
    }
    stored.retain(|_, account| !account.is_disconnected);
    let checks = settings
        .accounts
        .iter()
        .chain(&stored)
        .map(|(name, account)| {
            let (dir, key) = (&*settings.data_dir, settings.token_key.as_ref());
            let (broker, oauth_account) = build_broker(&client, name, account, dir, key);
            async move {
                // A second program would renew the user's login, and end it for the first.
                let running = match oauth_account {
                    Some(_) => status_from_trader(config, name).await,
                    None => None,
                };
                match running {
                    Some(status) => (name, check_trader_status(&status)),
                    None => (name, check_with_broker(&*broker, account).await),
                }
            }
        });
    let mut results = stream::iter(checks).buffered(CONCURRENT_CHECKS);
    while let Some((name, found)) = results.next().await {
        // One subscriber's bad key must not stop a deployment.
        is_ok &= found.is_ok() || stored.contains_key(name);
        outln!(
            "account {name}: {}",
            found.unwrap_or_else(|reason| format!("NOT GOOD: {reason}"))
        );
    }
    let gateway = check_gateway(&client, &settings.gateway).await;
    is_ok &= gateway.is_ok();
    outln!(
        "gateway: {}",
        gateway.map_or_else(|reason| format!("NOT GOOD: {reason}"), |()| "good".into())
    );
    let running = api_request(config, Method::GET, "accounts", None).await;
    let running = running.unwrap_or_default();
    let accounts = running.as_array().into_iter().flatten();
    let halted = accounts.filter(|it| it["state"] == "halted");
    let halted: Vec<&str> = halted.filter_map(|it| it["name"].as_str()).collect();
    if !halted.is_empty() {
        let names = halted.join(", ");
        outln!("halted: nothing new is sent until `tidings-trader resume` for {names}");
    }
    match is_ok {
        true => Ok(()),
        false => Err(CliError(
            1,
            "orders cannot be carried out, or nobody would be told".into(),
        )),
    }
}

/// What the executor that runs has of an account; none, if there is no such executor.
async fn status_from_trader(config: &Path, name: &str) -> Option<Value> {
    // So the broker is asked; if it does not answer, the list says why.
    let fresh = api_request(config, Method::GET, &format!("accounts/{name}"), None).await;
    if let Ok(status) = fresh {
        return Some(status);
    }
    let all = api_request(config, Method::GET, "accounts", None)
        .await
        .ok()?;
    let mut all = all.as_array()?.iter();
    all.find(|account| account["name"] == name).cloned()
}

/// What the broker says of an account.
async fn check_with_broker(broker: &dyn Broker, account: &Account) -> Result<String, String> {
    let funds = broker
        .account_snapshot()
        .await
        .map_err(|error| error.to_string())?;
    let configured = account.environment.name();
    let other = match (funds.is_live, account.environment == Environment::Live) {
        (true, false) => Some("about real money"),
        (false, true) => Some("on paper"),
        _ => None,
    };
    if let Some(other) = other {
        let number = &funds.account_number;
        return Err(format!(
            "{number} is {other}, and its environment is {configured:?}"
        ));
    }
    // Not all say it.
    let restriction = broker.restriction().await.ok().flatten();
    match restriction {
        Some(reason) => Err(restriction_message(&funds.account_number, &reason)),
        None => Ok(format!(
            "{}, {configured}, cash {}",
            funds.account_number, funds.cash
        )),
    }
}

fn restriction_message(number: &str, reason: &str) -> String {
    format!("{number} is restricted, says the broker: {reason}")
}

/// What the executor says of it, which runs.
fn check_trader_status(account: &Value) -> Result<String, String> {
    let text = |name: &str| account[name].as_str();
    let number = text("number").unwrap_or_default();
    match (text("state"), text("restriction")) {
        (Some("ok" | "halted"), Some(reason)) => Err(restriction_message(number, reason)),
        (Some(state @ ("ok" | "halted")), None) => {
            Ok(format!("{number}, {state}, says the executor"))
        }
        _ => {
            let reason = account["reason"].as_str();
            Err(reason
                .unwrap_or("the broker has not answered yet")
                .to_owned())
        }
    }
}

/// Asks the gateway for something that needs the key.
async fn check_gateway(client: &HttpClient, gateway: &Gateway) -> Result<(), String> {
    let url = format!("{}/api/v1/rooms", gateway.url);
    let bearer = format!("Bearer {}", gateway.api_key.expose());
    let login = [("Authorization", &*bearer)];
    let response = client.send(Method::GET, &url, &login, None).await;
    let response = response.map_err(|error| error.to_string())?;
    match response.status.as_u16() {
        // A key that may only emit is enough.
        200..=299 | 403 => Ok(()),
        _ => {
            // The rest of its address may be a secret.
            let uri: Option<Uri> = gateway.url.parse().ok();
            let host = uri.as_ref().and_then(Uri::host).unwrap_or("it");
            Err(format!("{host} answers {}", response.status))
        }
    }
}
