//! The commands `halt`, `resume` and `flatten`.

use std::{
    path::Path,
    time::{Duration, Instant},
};

use clap::Args;
use hyper::Method;
use serde_json::{Value, json};

use super::{
    Config, Failed,
    api_client::{ask, encoded, line},
};

/// From one look at what is left to the next.
const PAUSE: Duration = Duration::from_secs(1);

#[derive(Args)]
pub(super) struct Flatten {
    /// The account
    #[arg(long, value_name = "NAME")]
    account: String,
    /// Cancel the orders, and keep the positions
    #[arg(long, conflicts_with = "stop")]
    cancel_only: bool,
    /// Call it off: what was sent stays, and the other positions get their stops back
    #[arg(long)]
    stop: bool,
    /// Wait so long for the end of it, and fail if something is left; it goes on all the same
    #[arg(long, value_name = "SECONDS", default_value_t = 60)]
    wait: u64,
    #[command(flatten)]
    config: Config,
}

/// Leaves an account, and tells how that goes.
pub(super) async fn flatten(options: Flatten) -> Result<(), Failed> {
    let config = &options.config.config;
    let path = format!("accounts/{}/flatten", encoded(&options.account));
    if options.stop {
        let exit = ask(config, Method::DELETE, &path, None).await?;
        say!("{}", told(&exit));
        return Ok(());
    }
    let wanted = json!({ "cancelOnly": options.cancel_only });
    let mut exit = ask(config, Method::POST, &path, Some(wanted)).await?;
    let until = Instant::now() + Duration::from_secs(options.wait);
    let mut last = String::new();
    loop {
        let text = told(&exit);
        if text != last {
            say!("{text}");
            last = text;
        }
        if exit["state"] == "ended" || Instant::now() >= until {
            break;
        }
        tokio::time::sleep(PAUSE).await;
        exit = ask(config, Method::GET, &path, None).await?;
    }
    for order in exit["orders"].as_array().into_iter().flatten() {
        say!("{}", line(order));
    }
    match (exit["state"].as_str(), exit["reason"].as_str()) {
        (Some("ended"), None) => Ok(()),
        (Some("ended"), Some(left)) => Err(left.to_owned().into()),
        _ => {
            let account = &options.account;
            let why = format!(
                "it is not over, and goes on: ask again with the same command, or end it with `tidings-trader flatten \
                 --account {account} --stop`"
            );
            Err(why.into())
        }
    }
}

fn told(exit: &Value) -> String {
    let what = match exit["cancelOnly"].as_bool() {
        Some(true) => "all orders are canceled",
        _ => "all orders are canceled, all positions closed",
    };
    match (exit["state"].as_str(), exit["reason"].as_str()) {
        (Some("ended"), None) => what.to_owned(),
        (Some("ended"), Some(left)) => format!("over: {left}"),
        (_, Some(waits)) => format!("under way: {waits}"),
        _ => "under way".to_owned(),
    }
}

/// Sends nothing new from now on.
pub(super) async fn halt(
    config: &Path,
    account: Option<String>,
    cancel: bool,
) -> Result<(), Failed> {
    let (mut body, option) = scope(account);
    body["cancel"] = json!(cancel);
    ask(config, Method::POST, "halt", Some(body)).await?;
    say!(
        "nothing new is sent until `tidings-trader resume{option}`; orders that wait longer than they may have failed"
    );
    match cancel {
        true => say!("all open orders are being canceled; positions stay"),
        false => {
            say!("orders at the broker stay: `tidings-trader halt{option} --cancel` ends them")
        }
    }
    say!("`tidings-trader flatten --account NAME` closes positions, also while halted");
    Ok(())
}

/// Sends new orders again.
pub(super) async fn resume(config: &Path, account: Option<String>) -> Result<(), Failed> {
    let response = ask(config, Method::POST, "resume", Some(scope(account).0)).await?;
    say!("new orders are sent");
    let halted = response["haltedAccounts"].as_array().into_iter().flatten();
    for name in halted.filter_map(Value::as_str) {
        say!("{name} stays halted until `tidings-trader resume --account {name}`");
    }
    Ok(())
}

/// The request body and the command-line option that select an account, or all.
fn scope(account: Option<String>) -> (Value, String) {
    match account {
        Some(name) => (json!({ "account": name }), format!(" --account {name}")),
        None => (json!({}), String::new()),
    }
}
