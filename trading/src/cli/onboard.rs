//! The `onboard` command, which shows a user's progress towards a first trade.

use std::path::Path;

use hyper::Method;
use serde_json::Value;

use super::{CliError, api_client::send_api_request};

/// Prints a checklist of setup steps, with a hint for each incomplete one.
pub(super) async fn print_onboarding_checklist(config: &Path, user: &str) -> Result<(), CliError> {
    let accounts = send_api_request(config, Method::GET, "accounts", None).await?;
    let accounts = accounts.as_array().map(Vec::as_slice).unwrap_or_default();
    let user_accounts: Vec<&Value> = accounts
        .iter()
        .filter(|account| account["user"] == user)
        .collect();
    if user_accounts.is_empty() {
        return Err(format!(
            "{user} has no account: add one with `tidings-trader account add`, or as \
                 [accounts.{user}] in the settings"
        )
        .into());
    }
    let mut is_done = true;
    let mut step = |is_complete: bool, what: &str, next: &str| {
        is_done &= is_complete;
        match is_complete {
            true => outln!("  ✓ {what}"),
            false => outln!("  ✗ {what}: {next}"),
        }
    };
    for account in user_accounts {
        let name = account["name"].as_str().unwrap_or_default();
        outln!(
            "{name} ({})",
            account["environment"].as_str().unwrap_or_default()
        );
        let reason = account["reason"]
            .as_str()
            .unwrap_or("the broker has not responded yet");
        let is_connected = ["ok", "halted"]
            .iter()
            .any(|state| account["state"] == *state);
        step(is_connected, "connected to the broker", reason);
        let order = format!("tidings-trader order buy 1 AAPL --account {name}");
        step(account["hasTraded"] == true, "first trade", &order);
        let wait = "it is sent within a minute, if the node accepts it";
        step(account["isShown"] == true, "portfolio in sync", wait);
        let discord = &account["discord"];
        let last_error = discord["trouble"]
            .as_str()
            .unwrap_or("no message has been sent yet");
        match discord["configured"] == true {
            true => {
                let works = discord["sent"].as_u64() > Some(0) && discord["trouble"].is_null();
                step(works, "Discord", last_error);
            }
            false => outln!("  – Discord: discord_url is not set"),
        }
    }
    match is_done {
        true => Ok(()),
        false => Err("onboarding is incomplete".to_owned().into()),
    }
}
