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
use serde_json::{Value, json};

use super::{CliError, ConfigArg};
use crate::{
    client::{HttpClient, TransportError},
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
            let args = json!({"quantity": quantity, "limitPrice": limit, "stopPrice": stop});
            send_order_command(&config, Method::PATCH, &order.api_path(), Some(args)).await
        }
        OrderCommand::Settle {
            order,
            broker_id,
            config,
        } => {
            let path = format!("{}/settle", order.api_path());
            let settled = json!({ "brokerId": broker_id });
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
            let orders = send_api_request(&config.config, Method::GET, &path, None).await?;
            let orders = orders.as_array().map(Vec::as_slice).unwrap_or_default();
            orders
                .iter()
                .for_each(|order| outln!("{}", format_order(order)));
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
    let body = json!({
        "id": args.id,
        "symbol": args.symbol,
        "side": side,
        "type": kind,
        "quantity": args.quantity,
        "limitPrice": args.limit,
        "stopPrice": args.stop,
        "trailAmount": args.trail,
        "trailPercent": args.trail_percent,
        "orStop": args.or_stop.map(|price| json!({ "stopPrice": price })),
        "closeOnly": args.may_open.then_some(false),
        "timeInForce": args.time,
        "takeProfit": args.take_profit.map(|price| json!({ "limitPrice": price })),
        "stopLoss": args.stop_loss.map(|price| json!({ "stopPrice": price })),
        "validFor": args.valid_for,
    });
    let path = format!("accounts/{}/orders", encode_path_segment(&args.account));
    let config = &args.config.config;
    let mut order = send_api_request(config, Method::POST, &path, Some(body)).await?;
    let path = format!(
        "{path}/{}",
        encode_path_segment(order["id"].as_str().unwrap_or_default())
    );
    let until = Instant::now() + Duration::from_secs(args.wait.unwrap_or_default());
    let is = |order: &Value, states: &[&str]| states.iter().any(|state| order["state"] == *state);
    while is(&order, &["queued", "unknown", "working"]) && Instant::now() < until {
        tokio::time::sleep(ORDER_POLL_INTERVAL).await;
        order = send_api_request(config, Method::GET, &path, None).await?;
    }
    outln!("{}", format_order(&order));
    match args.wait.is_some() && !is(&order, &["filled"]) {
        true => Err("the order is not filled".to_owned().into()),
        false => Ok(()),
    }
}

/// Prints the broker's login URL, and completes the login with the redirect URL that the user
/// pastes.
pub(super) async fn run_login_command(config: &Path, account: &str) -> Result<(), CliError> {
    let path = format!("accounts/{}/login", encode_path_segment(account));
    let started = send_api_request(config, Method::POST, &path, None).await?;
    outln!(
        "Log in here:\n\n  {}\n",
        started["url"].as_str().unwrap_or_default()
    );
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
    let callback = json!({
        "state": state,
        "code": parts.get("code"),
        "error": parts.get("error"),
    });
    let account = send_api_request(config, Method::POST, "login", Some(callback)).await?;
    let name = format_json_value(&account["name"]);
    match account["loginEnds"].as_str() {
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
    let response = send_api_request(
        config,
        Method::GET,
        &format!("{}/story", order.api_path()),
        None,
    )
    .await?;
    outln!("{}", format_order(&response["order"]));
    for event in response["story"].as_array().into_iter().flatten() {
        let text = |name: &str| event[name].as_str().unwrap_or_default().to_owned();
        outln!(
            "  {:<24}  {:<10}  {}",
            text("time"),
            text("event"),
            text("proof")
        );
    }
    Ok(())
}

/// Makes the running trader reload its settings.
pub(super) async fn run_reload_command(config: &Path) -> Result<(), CliError> {
    let response = send_api_request(config, Method::POST, "reload", None).await?;
    let list = |name: &str| {
        let keys = response[name].as_array().into_iter().flatten();
        let keys: Vec<&str> = keys.filter_map(Value::as_str).collect();
        keys.join(", ")
    };
    match list("applied") {
        none if none.is_empty() => outln!("no reloadable setting has changed"),
        keys => outln!("applied: {keys}"),
    }
    match list("restart") {
        none if none.is_empty() => {}
        keys => outln!("changed, but requires a restart: {keys}"),
    }
    Ok(())
}

/// Formats a JSON value for display.
pub(super) fn format_json_value(value: &Value) -> String {
    match value {
        Value::String(display_text) => display_text.clone(),
        Value::Null => String::new(),
        other => other.to_string().trim_end_matches(".0").to_owned(),
    }
}

/// Formats an order as one line.
pub(super) fn format_order(order: &Value) -> String {
    let text = |name: &str| format_json_value(&order[name]);
    let mut order_line = format!(
        "{}  {} {} {} {}",
        text("id"),
        text("side"),
        text("quantity"),
        text("symbol"),
        text("type")
    );
    for (name, word) in [
        ("stopPrice", "from"),
        ("limitPrice", "at"),
        ("price", "filled at"),
        ("money", "for"),
    ] {
        if !order[name].is_null() {
            order_line += &format!(", {word} {}", text(name));
        }
    }
    let state = match text("state").as_str() {
        "unknown" => "sent, not confirmed yet".to_owned(),
        state @ ("queued" | "working") if order["cancelWanted"] == true => {
            format!("{state}, to be canceled")
        }
        state if order["replaceWanted"] == true => format!("{state}, to be replaced"),
        state if order["elsewhere"] == true => format!("{state}, placed externally"),
        state => state.replace('_', " "),
    };
    order_line += &format!(": {state}, {} filled", text("filled"));
    if !order["reason"].is_null() {
        order_line += &format!(" ({})", text("reason"));
    }
    order_line
}

/// Percent-encodes a URL path segment.
pub(super) fn encode_path_segment(id: &str) -> String {
    utf8_percent_encode(id, NON_ALPHANUMERIC).to_string()
}

pub(super) async fn send_api_request(
    config: &Path,
    method: Method,
    path: &str,
    body: Option<Value>,
) -> Result<Value, CliError> {
    let (listen, key) = Settings::load_api_address_and_key(config)?;
    let url = format!("http://{listen}/api/v1/{path}");
    let login = [("Authorization", &*format!("Bearer {}", key.expose()))];
    let client = HttpClient::direct();
    let response = client.send_json(method, &url, &login, body.as_ref()).await;
    let response = response.map_err(|error| connection_error_message(listen, &error))?;
    match response.status.is_success() {
        true => Ok(response.json()),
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
    let body: Value = serde_json::from_slice(body).unwrap_or_default();
    let message = body["error"]["message"].as_str();
    message.unwrap_or("the request failed").to_owned().into()
}
