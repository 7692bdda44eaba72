//! The `halt`, `resume` and `flatten` commands.

use std::{
    path::Path,
    time::{Duration, Instant},
};

use clap::Args;
use hyper::Method;
use serde::de::IgnoredAny;

use super::{
    CliError, ConfigArg,
    api_client::{encode_path_segment, format_order, send_api_request},
};
use crate::{
    api::{FlattenRequest, HaltRequest},
    responses::{FlattenJobBody, FlattenState, HaltBody, to_json},
};

const STATUS_POLL_INTERVAL: Duration = Duration::from_secs(1);

#[derive(Args)]
pub(super) struct FlattenArgs {
    /// Account name
    #[arg(long, value_name = "NAME")]
    account: String,
    /// Cancel the orders but keep the positions
    #[arg(long, conflicts_with = "stop")]
    cancel_only: bool,
    /// Abort flattening: orders already sent stay, and the remaining positions get their stops back
    #[arg(long)]
    stop: bool,
    /// Wait this long for completion, and fail if anything is left; flattening continues regardless
    #[arg(long, value_name = "SECONDS", default_value_t = 60)]
    wait: u64,
    #[command(flatten)]
    config: ConfigArg,
}

/// Flattens an account and prints the progress.
pub(super) async fn run_flatten_command(options: FlattenArgs) -> Result<(), CliError> {
    let config = &options.config.config;
    let path = format!("accounts/{}/flatten", encode_path_segment(&options.account));
    if options.stop {
        let status = send_api_request(config, Method::DELETE, &path, None).await?;
        outln!("{}", format_flatten_status(&status));
        return Ok(());
    }
    let body = to_json(FlattenRequest {
        id: None,
        cancel_only: options.cancel_only,
    });
    let mut status: FlattenJobBody =
        send_api_request(config, Method::POST, &path, Some(body)).await?;
    let until = Instant::now() + Duration::from_secs(options.wait);
    let mut last = String::new();
    loop {
        let text = format_flatten_status(&status);
        if text != last {
            outln!("{text}");
            last = text;
        }
        if status.state == FlattenState::Ended || Instant::now() >= until {
            break;
        }
        tokio::time::sleep(STATUS_POLL_INTERVAL).await;
        status = send_api_request(config, Method::GET, &path, None).await?;
    }
    for order in &status.orders {
        outln!("{}", format_order(order));
    }
    match (status.state, &status.reason) {
        (FlattenState::Ended, None) => Ok(()),
        (FlattenState::Ended, Some(left)) => Err(left.to_owned().into()),
        _ => {
            let account = &options.account;
            let reason = format!(
                "flattening is still in progress: run the same command to check again, or abort \
                 it with `tidings-trader flatten --account {account} --stop`"
            );
            Err(reason.into())
        }
    }
}

fn format_flatten_status(status: &FlattenJobBody) -> String {
    let what = match status.cancel_only {
        true => "all orders canceled",
        false => "all orders canceled, all positions closed",
    };
    match (status.state, &status.reason) {
        (FlattenState::Ended, None) => what.to_owned(),
        (FlattenState::Ended, Some(left)) => format!("ended: {left}"),
        (_, Some(waits)) => format!("in progress: {waits}"),
        _ => "in progress".to_owned(),
    }
}

/// Halts the sending of new orders.
pub(super) async fn run_halt_command(
    config: &Path,
    account: Option<String>,
    cancel: bool,
) -> Result<(), CliError> {
    let option = account
        .as_ref()
        .map_or_else(String::new, |name| format!(" --account {name}"));
    let body = to_json(HaltRequest {
        account,
        cancel_open_orders: cancel,
    });
    send_api_request::<IgnoredAny>(config, Method::POST, "halt", Some(body)).await?;
    outln!(
        "no new orders are sent until `tidings-trader resume{option}`; queued orders fail when \
         their deadline passes"
    );
    match cancel {
        true => outln!("all open orders are being canceled; positions stay open"),
        false => {
            outln!(
                "orders at the broker stay open; `tidings-trader halt{option} --cancel` cancels \
                 them"
            )
        }
    }
    outln!("`tidings-trader flatten --account NAME` closes positions, also while halted");
    Ok(())
}

/// Lifts a halt.
pub(super) async fn run_resume_command(
    config: &Path,
    account: Option<String>,
) -> Result<(), CliError> {
    let body = to_json(HaltRequest {
        account,
        cancel_open_orders: false,
    });
    let response: HaltBody = send_api_request(config, Method::POST, "resume", Some(body)).await?;
    outln!("resumed: new orders are sent");
    for name in response.halted_accounts {
        outln!("{name} stays halted until `tidings-trader resume --account {name}`");
    }
    Ok(())
}
