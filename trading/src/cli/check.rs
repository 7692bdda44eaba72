//! The command that checks whether orders could be carried out.

use std::path::Path;

use futures_util::{StreamExt, stream};
use hyper::{Method, Uri};
use serde_json::Value;

use super::{Failed, api_client::ask};
use crate::{
    account_store::AccountStore,
    broker::Broker,
    client::Client,
    serve::broker,
    settings::{Account, Environment, Gateway, Settings, SettingsError},
};

/// Accounts that are checked at a time.
const CONCURRENT_CHECKS: usize = 32;

/// Asks all that have a part in it.
pub(super) async fn check(config: &Path) -> Result<(), Failed> {
    let settings = Settings::load(config)?;
    say!("settings: good");
    let client = Client::new();
    let mut is_good = true;
    let mut stored = AccountStore::new(&settings).load_all()?;
    if let Some(name) = settings.accounts.keys().find(|it| stored.contains_key(*it)) {
        return Err(SettingsError::AlsoStored(name.clone()).into());
    }
    stored.retain(|_, account| !account.is_disconnected);
    let checks = settings
        .accounts
        .iter()
        .chain(&stored)
        .map(|(name, account)| {
            let (folder, key) = (&*settings.data_dir, settings.token_key.as_ref());
            let (broker, oauth_account) = broker(&client, name, account, folder, key);
            async move {
                // A second program would renew the user's login, and end it for the first.
                let running = match oauth_account {
                    Some(_) => running(config, name).await,
                    None => None,
                };
                match running {
                    Some(shown) => (name, told(&shown)),
                    None => (name, asked(&*broker, account).await),
                }
            }
        });
    let mut results = stream::iter(checks).buffered(CONCURRENT_CHECKS);
    while let Some((name, found)) = results.next().await {
        // One subscriber's bad key must not stop a deployment.
        is_good &= found.is_ok() || stored.contains_key(name);
        say!(
            "account {name}: {}",
            found.unwrap_or_else(|why| format!("NOT GOOD: {why}"))
        );
    }
    let gateway = gateway(&client, &settings.gateway).await;
    is_good &= gateway.is_ok();
    say!(
        "gateway: {}",
        gateway.map_or_else(|why| format!("NOT GOOD: {why}"), |()| "good".into())
    );
    let running = ask(config, Method::GET, "accounts", None).await;
    let running = running.unwrap_or_default();
    let accounts = running.as_array().into_iter().flatten();
    let halted = accounts.filter(|it| it["state"] == "halted");
    let halted: Vec<&str> = halted.filter_map(|it| it["name"].as_str()).collect();
    if !halted.is_empty() {
        let names = halted.join(", ");
        say!("halted: nothing new is sent until `tidings-trader resume` for {names}");
    }
    match is_good {
        true => Ok(()),
        false => Err(Failed(
            1,
            "orders cannot be carried out, or nobody would be told".into(),
        )),
    }
}

/// What the executor that runs has of an account; none, if there is no such executor.
async fn running(config: &Path, name: &str) -> Option<Value> {
    // So the broker is asked; if it does not answer, the list says why.
    let fresh = ask(config, Method::GET, &format!("accounts/{name}"), None).await;
    if let Ok(shown) = fresh {
        return Some(shown);
    }
    let all = ask(config, Method::GET, "accounts", None).await.ok()?;
    let mut all = all.as_array()?.iter();
    all.find(|account| account["name"] == name).cloned()
}

/// What the broker says of an account.
async fn asked(broker: &dyn Broker, account: &Account) -> Result<String, String> {
    let funds = broker
        .funds()
        .await
        .map_err(|failure| failure.to_string())?;
    let set = account.environment.name();
    let other = match (funds.is_live, account.environment == Environment::Live) {
        (true, false) => Some("about real money"),
        (false, true) => Some("on paper"),
        _ => None,
    };
    if let Some(other) = other {
        let number = &funds.number;
        return Err(format!(
            "{number} is {other}, and its environment is {set:?}"
        ));
    }
    // Not all say it.
    let restriction = broker.restriction().await.ok().flatten();
    match restriction {
        Some(why) => Err(restricted(&funds.number, &why)),
        None => Ok(format!("{}, {set}, cash {}", funds.number, funds.cash)),
    }
}

fn restricted(number: &str, why: &str) -> String {
    format!("{number} is restricted, says the broker: {why}")
}

/// What the executor says of it, which runs.
fn told(account: &Value) -> Result<String, String> {
    let text = |name: &str| account[name].as_str();
    let number = text("number").unwrap_or_default();
    match (text("state"), text("restriction")) {
        (Some("ok" | "halted"), Some(why)) => Err(restricted(number, why)),
        (Some(state @ ("ok" | "halted")), None) => {
            Ok(format!("{number}, {state}, says the executor"))
        }
        _ => {
            let why = account["reason"].as_str();
            Err(why.unwrap_or("the broker has not answered yet").to_owned())
        }
    }
}

/// Asks the gateway for something that needs the key.
async fn gateway(client: &Client, gateway: &Gateway) -> Result<(), String> {
    let url = format!("{}/api/v1/rooms", gateway.url);
    let bearer = format!("Bearer {}", gateway.api_key.expose());
    let login = [("Authorization", &*bearer)];
    let answer = client.send(Method::GET, &url, &login, None).await;
    let answer = answer.map_err(|error| error.to_string())?;
    match answer.status.as_u16() {
        // A key that may only emit is enough.
        200..=299 | 403 => Ok(()),
        _ => {
            // The rest of its address may be a secret.
            let uri: Option<Uri> = gateway.url.parse().ok();
            let host = uri.as_ref().and_then(Uri::host).unwrap_or("it");
            Err(format!("{host} answers {}", answer.status))
        }
    }
}
