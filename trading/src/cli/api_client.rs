//! The `order`, `login`, `why` and `reload` commands, and the client through which all commands
//! call the running trader's API.

use std::{
    collections::BTreeMap,
    io::{ErrorKind, Write},
    net::SocketAddr,
    path::Path,
    time::{Duration, Instant},
};

use clap::{Args, Subcommand};
use futures_util::StreamExt;
use http_body_util::BodyExt;
use hyper::Method;
use percent_encoding::{NON_ALPHANUMERIC, utf8_percent_encode};
use rust_decimal::Decimal;
use serde::de::DeserializeOwned;
use serde_json::Value;
use tidings_trading_common::{http::ErrorBody, json_fields::JsonDecimal};

use super::{CliError, ConfigArg};
use crate::{
    api::{
        CallerSuppliedId, ExitOrderPrices, ManualOrderMatchBody, NewOrderBody, OAuthCallbackParams,
        ReloadOutcome, ReplaceOrderBody,
    },
    client::{HttpClient, TransportError},
    order::OrderState,
    responses::{
        Amount, ListedOrderBody, LoginFinishedBody, LoginStartedBody, OrderBody, OrderEventBody,
        OrderHead, OrderHistoryBody, state_name, to_json,
    },
    settings::Settings,
};

/// Interval at which `--wait` polls a new order.
const ORDER_POLL_INTERVAL: Duration = Duration::from_millis(100);

#[derive(Subcommand)]
pub(super) enum OrderCommand {
    /// Buy shares
    Buy(OrderArgs),
    /// Sell shares
    Sell(OrderArgs),
    /// Change an order's quantity or prices; if needed, it is canceled and the remainder is sent
    /// again
    Replace {
        #[command(flatten)]
        order: OrderSelector,
        /// New total quantity, including shares already filled
        #[arg(long, value_name = "SHARES")]
        quantity: Option<Decimal>,
        /// New limit price
        #[arg(long, value_name = "PRICE")]
        limit: Option<Decimal>,
        /// New stop price
        #[arg(long, value_name = "PRICE")]
        stop: Option<Decimal>,
        #[command(flatten)]
        config: ConfigArg,
    },
    /// Match an order with a broker order manually, when the trader cannot tell which one it is
    Settle {
        #[command(flatten)]
        order: OrderSelector,
        /// The broker's id for the order; omit it if the broker does not have the order
        #[arg(long, value_name = "ID")]
        broker_id: Option<String>,
        #[command(flatten)]
        config: ConfigArg,
    },
    /// Cancel an order
    Cancel {
        #[command(flatten)]
        order: OrderSelector,
        #[command(flatten)]
        config: ConfigArg,
    },
    /// List orders, newest first
    List {
        /// Account name
        #[arg(long, value_name = "NAME")]
        account: String,
        /// Include finished orders
        #[arg(long)]
        all: bool,
        #[command(flatten)]
        config: ConfigArg,
    },
}

/// Arguments that identify an order.
#[derive(Args)]
pub(super) struct OrderSelector {
    /// Order id
    order: String,
    /// Account name; needed only if several accounts have an order with this id
    #[arg(long, value_name = "NAME")]
    account: Option<String>,
}

impl OrderSelector {
    fn api_path(&self) -> String {
        let id = encode_path_segment(&self.order);
        match &self.account {
            Some(account) => format!("accounts/{}/orders/{id}", encode_path_segment(account)),
            None => format!("orders/{id}"),
        }
    }
}

#[derive(Args)]
pub(super) struct OrderArgs {
    /// Number of shares
    quantity: Decimal,
    /// Stock symbol, such as AAPL
    symbol: String,
    /// Account name
    #[arg(long, value_name = "NAME")]
    account: String,
    /// Limit price (default: a market order)
    #[arg(long, value_name = "PRICE")]
    limit: Option<Decimal>,
    /// Stop price that triggers the order
    #[arg(long, value_name = "PRICE")]
    stop: Option<Decimal>,
    /// Attach a take-profit exit at this price; requires --stop-loss
    #[arg(long, value_name = "PRICE", requires = "stop_loss")]
    take_profit: Option<Decimal>,
    /// Attach a stop-loss exit at this price; requires --take-profit
    #[arg(long, value_name = "PRICE", requires = "take_profit")]
    stop_loss: Option<Decimal>,
    /// Trailing stop that triggers when the price moves this many dollars from its best
    #[arg(long, value_name = "DOLLARS", conflicts_with_all = ["limit", "stop", "trail_percent"])]
    trail: Option<Decimal>,
    /// Trailing stop that triggers when the price moves this percentage from its best
    #[arg(long, value_name = "PERCENT", conflicts_with_all = ["limit", "stop"])]
    trail_percent: Option<Decimal>,
    /// Pair this limit order with a stop at this price, one cancels the other (OCO)
    #[arg(long, value_name = "PRICE", requires = "limit")]
    or_stop: Option<Decimal>,
    /// Allow the order to open a position on the other side, such as a short sale
    #[arg(long)]
    may_open: bool,
    /// Time in force: day, gtc, ioc or fok
    #[arg(long, value_name = "HOW", default_value = "day")]
    time: String,
    /// Fail the order if it cannot be sent within this many seconds
    #[arg(long, value_name = "SECONDS")]
    valid_for: Option<u64>,
    /// Your own order id; repeating the command with the same id does not place a second order
    #[arg(long)]
    id: Option<String>,
    /// Wait this long for the order to fill, and fail otherwise; the order is not canceled
    #[arg(long, value_name = "SECONDS")]
    wait: Option<u64>,
    #[command(flatten)]
    config: ConfigArg,
}

pub(super) async fn run_order_command(order: OrderCommand) -> Result<(), CliError> {
    match order {
        OrderCommand::Buy(args) => place_order("buy", args).await,
        OrderCommand::Sell(args) => place_order("sell", args).await,
        OrderCommand::Cancel { order, config } => {
            send_order_command(&config, Method::DELETE, &order.api_path(), None).await
        }
        OrderCommand::Replace {
            order,
            quantity,
            limit,
            stop,
            config,
        } => {
            let args = to_json(ReplaceOrderBody {
                quantity: quantity.map(JsonDecimal),
                limit_price: limit.map(JsonDecimal),
                stop_price: stop.map(JsonDecimal),
                valid_for_secs: None,
            });
            send_order_command(&config, Method::PATCH, &order.api_path(), Some(args)).await
        }
        OrderCommand::Settle {
            order,
            broker_id,
            config,
        } => {
            let path = format!("{}/settle", order.api_path());
            let settled = to_json(ManualOrderMatchBody {
                broker_order_id: broker_id,
            });
            send_order_command(&config, Method::POST, &path, Some(settled)).await
        }
        OrderCommand::List {
            account,
            all,
            config,
        } => {
            let state = if all { "all" } else { "open" };
            let path = format!(
                "accounts/{}/orders?state={state}",
                encode_path_segment(&account)
            );
            let orders: Vec<ListedOrderBody> =
                send_api_request(&config.config, Method::GET, &path, None).await?;
            orders
                .iter()
                .for_each(|order| outln!("{}", format_listed_order(order)));
            if orders.is_empty() && !all {
                outln!("no open orders; use --all to include finished ones");
            }
            Ok(())
        }
    }
}

/// Sends a request that changes an order, and prints the resulting order.
async fn send_order_command(
    ConfigArg { config }: &ConfigArg,
    method: Method,
    path: &str,
    body: Option<Value>,
) -> Result<(), CliError> {
    let order = send_api_request(config, method, path, body).await?;
    outln!("{}", format_order(&order));
    Ok(())
}

async fn place_order(side: &str, args: OrderArgs) -> Result<(), CliError> {
    let trails = args.trail.or(args.trail_percent).is_some();
    let kind = match (&args.limit, &args.stop) {
        _ if trails => "trailing_stop",
        (None, None) => "market",
        (Some(_), None) => "limit",
        (None, Some(_)) => "stop",
        (Some(_), Some(_)) => "stop_limit",
    };
    let stop_at = |price| ExitOrderPrices {
        limit_price: None,
        stop_price: Some(JsonDecimal(price)),
    };
    let body = to_json(NewOrderBody {
        id: args.id.map(CallerSuppliedId),
        symbol: args.symbol,
        side: side.into(),
        order_type: kind.into(),
        quantity: JsonDecimal(args.quantity),
        limit_price: args.limit.map(JsonDecimal),
        stop_price: args.stop.map(JsonDecimal),
        trail_amount: args.trail.map(JsonDecimal),
        trail_percent: args.trail_percent.map(JsonDecimal),
        oco_stop: args.or_stop.map(stop_at),
        close_only: args.may_open.then_some(false),
        time_in_force: Some(args.time),
        take_profit: args.take_profit.map(|price| ExitOrderPrices {
            limit_price: Some(JsonDecimal(price)),
            stop_price: None,
        }),
        stop_loss: args.stop_loss.map(stop_at),
        valid_for_secs: args.valid_for,
    });
    let path = format!("accounts/{}/orders", encode_path_segment(&args.account));
    let config = &args.config.config;
    let mut order: OrderBody = send_api_request(config, Method::POST, &path, Some(body)).await?;
    let path = format!("{path}/{}", encode_path_segment(&order.head.id));
    let until = Instant::now() + Duration::from_secs(args.wait.unwrap_or_default());
    let pending = [
        OrderState::Queued,
        OrderState::SentUnconfirmed,
        OrderState::Working,
    ];
    while pending.contains(&order.state) && Instant::now() < until {
        tokio::time::sleep(ORDER_POLL_INTERVAL).await;
        order = send_api_request(config, Method::GET, &path, None).await?;
    }
    outln!("{}", format_order(&order));
    match args.wait.is_some() && order.state != OrderState::Filled {
        true => Err("the order is not filled".to_owned().into()),
        false => Ok(()),
    }
}

/// Prints the broker's login URL, and completes the login with the redirect URL that the user
/// pastes.
pub(super) async fn run_login_command(config: &Path, account: &str) -> Result<(), CliError> {
    let path = format!("accounts/{}/login", encode_path_segment(account));
    let started: LoginStartedBody = send_api_request(config, Method::POST, &path, None).await?;
    outln!("Log in here:\n\n  {}\n", started.url);
    outln!("Then paste the URL that you are redirected to, even if that page fails to load:");
    let mut line = String::new();
    std::io::stdin()
        .read_line(&mut line)
        .map_err(|error| error.to_string())?;
    let query = line
        .trim()
        .split_once('?')
        .map_or(line.trim(), |(_, query)| query);
    let parts = form_urlencoded::parse(query.as_bytes()).into_owned();
    let parts: BTreeMap<String, String> = parts.collect();
    let Some(state) = parts.get("state") else {
        let message = "that is not the redirect URL: it must contain `state=`";
        return Err(message.to_owned().into());
    };
    let callback = to_json(OAuthCallbackParams {
        state: state.clone(),
        authorization_code: parts.get("code").cloned(),
        error: parts.get("error").cloned(),
        account_number: None,
    });
    let LoginFinishedBody { account, .. } =
        send_api_request(config, Method::POST, "login", Some(callback)).await?;
    let name = account.name;
    match account.login_expires_at {
        Some(ends) => outln!("{name} is logged in until {ends}"),
        None => outln!("{name} is logged in"),
    }
    Ok(())
}

/// Prints an order's event history.
pub(super) async fn print_order_history(
    config: &Path,
    order: &OrderSelector,
) -> Result<(), CliError> {
    let response: OrderHistoryBody = send_api_request(
        config,
        Method::GET,
        &format!("{}/story", order.api_path()),
        None,
    )
    .await?;
    outln!("{}", format_order(&response.order));
    for OrderEventBody { time, event, proof } in response.events {
        outln!("  {time:<24}  {event:<10}  {proof}");
    }
    Ok(())
}

/// Makes the running trader reload its settings.
pub(super) async fn run_reload_command(config: &Path) -> Result<(), CliError> {
    let response: ReloadOutcome = send_api_request(config, Method::POST, "reload", None).await?;
    match response.applied_settings.join(", ") {
        none if none.is_empty() => outln!("no reloadable setting has changed"),
        keys => outln!("applied: {keys}"),
    }
    match response.settings_needing_restart.join(", ") {
        none if none.is_empty() => {}
        keys => outln!("changed, but requires a restart: {keys}"),
    }
    Ok(())
}

/// Formats an amount after `label`, or nothing if there is none.
pub(super) fn format_amount(label: &str, amount: Option<Amount>) -> String {
    amount.map_or_else(String::new, |amount| format!("{label}{amount}"))
}

/// Formats an order as one line.
pub(super) fn format_order(order: &OrderBody) -> String {
    let terms = format_order_terms(
        &order.head,
        order.stop_price,
        order.limit_price,
        order.price,
    );
    let name = state_name(order.state);
    let state = match order.state {
        OrderState::SentUnconfirmed => "sent, not confirmed yet".to_owned(),
        OrderState::Queued | OrderState::Working if order.is_cancel_requested => {
            format!("{name}, to be canceled")
        }
        _ if order.is_replace_requested => format!("{name}, to be replaced"),
        _ => name.replace('_', " "),
    };
    let line = format!("{terms}: {state}, {} filled", order.filled);
    match &order.reason {
        Some(reason) => format!("{line} ({reason})"),
        None => line,
    }
}

/// Formats an own or external order as one line.
pub(super) fn format_listed_order(order: &ListedOrderBody) -> String {
    match order {
        ListedOrderBody::Own(order) => format_order(order),
        ListedOrderBody::External(order) => format!(
            "{}{}: {}, placed externally, {} filled",
            format_order_terms(
                &order.head,
                order.stop_price,
                order.limit_price,
                order.price
            ),
            format_amount(", for ", order.notional_amount),
            state_name(order.state),
            order.filled
        ),
    }
}

fn format_order_terms(
    head: &OrderHead,
    stop_price: Option<Amount>,
    limit_price: Option<Amount>,
    fill_price: Option<Amount>,
) -> String {
    format!(
        "{}  {} {} {} {}{}{}{}",
        head.id,
        head.side,
        format_amount("", head.quantity),
        head.symbol,
        head.order_type,
        format_amount(", from ", stop_price),
        format_amount(", at ", limit_price),
        format_amount(", filled at ", fill_price)
    )
}

/// Percent-encodes a URL path segment.
pub(super) fn encode_path_segment(id: &str) -> String {
    utf8_percent_encode(id, NON_ALPHANUMERIC).to_string()
}

pub(super) async fn send_api_request<T: DeserializeOwned>(
    config: &Path,
    method: Method,
    path: &str,
    body: Option<Value>,
) -> Result<T, CliError> {
    let (listen, key) = Settings::load_api_address_and_key(config)?;
    let url = format!("http://{listen}/api/v1/{path}");
    let login = [("Authorization", &*format!("Bearer {}", key.expose()))];
    let client = HttpClient::direct();
    let response = client.send_json(method, &url, &login, body.as_ref()).await;
    let response = response.map_err(|error| connection_error_message(listen, &error))?;
    match response.status.is_success() {
        true => serde_json::from_value(response.json())
            .map_err(|error| format!("failed to read the trader's response: {error}").into()),
        false => Err(parse_api_error(&response.body)),
    }
}

/// Streams a response body to `out`.
pub(super) async fn download_response_body(
    config: &Path,
    path: &str,
    out: &mut impl Write,
) -> Result<(), CliError> {
    let (listen, key) = Settings::load_api_address_and_key(config)?;
    let url = format!("http://{listen}/api/v1/{path}");
    let login = [("Authorization", &*format!("Bearer {}", key.expose()))];
    let client = HttpClient::direct();
    let response = client.get_streaming(&url, &login).await;
    let response = response.map_err(|error| connection_error_message(listen, &error))?;
    let incomplete = |error| format!("the response is incomplete: {error}");
    if !response.status().is_success() {
        let body = response.into_body().collect().await.map_err(incomplete)?;
        return Err(parse_api_error(&body.to_bytes()));
    }
    let mut chunks = response.into_body().into_data_stream();
    while let Some(chunk) = chunks.next().await {
        match out.write_all(&chunk.map_err(incomplete)?) {
            // The reader, such as `head`, closed the pipe.
            Err(error) if error.kind() == ErrorKind::BrokenPipe => break,
            written => written.map_err(|error| format!("failed to write: {error}"))?,
        }
    }
    Ok(())
}

fn connection_error_message(listen: SocketAddr, error: &TransportError) -> String {
    format!("cannot reach the trader at {listen}: {error}. Is `tidings-trader serve` running?")
}

fn parse_api_error(body: &[u8]) -> CliError {
    let message = serde_json::from_slice(body).map(|body: ErrorBody| body.error.message);
    message
        .unwrap_or_else(|_| "the request failed".to_owned())
        .into()
}
