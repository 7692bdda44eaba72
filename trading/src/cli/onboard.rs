//! The `onboard` command, which shows a user's progress towards a first trade.

use std::path::Path;

use hyper::Method;

use super::{CliError, api_client::send_api_request};
use crate::responses::{AccountBody, AccountState};

/// Prints a checklist of setup steps, with a hint for each incomplete one.
pub(super) async fn print_onboarding_checklist(config: &Path, user: &str) -> Result<(), CliError> {
    let accounts: Vec<AccountBody> =
        send_api_request(config, Method::GET, "accounts", None).await?;
    let user_accounts: Vec<&AccountBody> = accounts
        .iter()
        .filter(|account| account.user == user)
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
        let name = &account.name;
        outln!("{name} ({})", account.environment);
        let reason = account
            .reason
            .as_deref()
            .unwrap_or("the broker has not responded yet");
        let is_connected = matches!(account.state, AccountState::Ok | AccountState::Halted);
        step(is_connected, "connected to the broker", reason);
        let order = format!("tidings-trader order buy 1 AAPL --account {name}");
        step(account.has_traded, "first trade", &order);
        let wait = "it is sent within a minute, if the node accepts it";
        step(
            account.has_gateway_latest_portfolio,
            "portfolio in sync",
            wait,
        );
        let discord = &account.discord;
        let last_error = discord
            .last_error
            .as_deref()
            .unwrap_or("no message has been sent yet");
        match discord.is_configured {
            true => {
                let works = discord.sent > 0 && discord.last_error.is_none();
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
