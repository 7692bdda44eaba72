//! Simulation of Alpaca's trading API.
//!
//! | module | purpose |
//! |---|---|
//! | `parse` | PURE: parses order requests |
//! | `render` | PURE: renders orders, accounts, positions and errors as JSON |
//! | `list` | PURE: filters the order list |
//! | `activities` | PURE: fills, fees and transfers |
//! | `oauth` | OAuth logins |
//! | `updates` | the stream of order updates |

use std::time::{Duration, SystemTime};

use hyper::{StatusCode, header::HeaderValue};
use rust_decimal::Decimal;
use serde_json::{Value, json};
use tidings_trading_common::{
    http::{self, HttpRequest, HttpResponse},
    order_types::{OrderType, Side, TimeInForce},
    timestamp,
};
use uuid::Uuid;

use super::{
    InvalidRequest,
    account::{OrderError, OrderRequest},
    faults::Fault,
    market::Market,
    run_with_injected_fault,
    venue::{CustomerAccount, RateLimit, RateLimitStatus, SimulatedExchange},
};

mod activities;
mod list;
pub(super) mod oauth;
mod parse;
mod render;
mod updates;

pub(super) use updates::accept_websocket;

/// Reason why a request fails.
#[derive(Debug)]
enum ApiError {
    Unauthorized,
    /// The key is missing, or the token has been revoked (alpacahq/Alpaca-API#228).
    UnknownKey,
    RouteNotFound,
    RateLimited,
    /// The request is malformed or invalid.
    InvalidRequest(String),
    UnknownActivityType(String),
    PositionNotFound,
    OrderOperationFailed(OrderError),
    /// An injected fault, with the status to return.
    InjectedFault(StatusCode),
}

impl From<OrderError> for ApiError {
    fn from(error: OrderError) -> Self {
        Self::OrderOperationFailed(error)
    }
}

impl From<InvalidRequest> for ApiError {
    fn from(error: InvalidRequest) -> Self {
        Self::InvalidRequest(error.to_string())
    }
}

impl From<http::RequestError> for ApiError {
    fn from(error: http::RequestError) -> Self {
        Self::InvalidRequest(error.to_string())
    }
}

type ApiResult = Result<(StatusCode, Value), ApiError>;

/// Extracts the credentials of a request: a key and secret, or a token and an empty secret.
pub(super) fn extract_credentials(request: &HttpRequest) -> Option<(String, String)> {
    let pair = request
        .header("apca-api-key-id")
        .zip(request.header("apca-api-secret-key"));
    let (key, secret) = pair.or_else(|| Some((request.bearer_token()?, "")))?;
    Some((key.to_owned(), secret.to_owned()))
}

/// Handles a request. Returns `None` if an injected fault drops the response.
pub(super) async fn handle_request(
    venue: &SimulatedExchange,
    request: &HttpRequest,
) -> Option<HttpResponse> {
    let (fault, rate_limit) = match authenticate_and_rate_limit(venue, request) {
        Ok(authenticated) => authenticated,
        Err(error) => return Some(result_to_http_response(Err(error), None)),
    };
    let action = || match rate_limit.is_some_and(|rate_limit| rate_limit.is_exceeded) {
        true => result_to_http_response(Err(ApiError::RateLimited), rate_limit),
        false => result_to_http_response(route_request(venue, request), rate_limit),
    };
    run_with_injected_fault(fault, action, |status| {
        result_to_http_response(Err(ApiError::InjectedFault(status)), rate_limit)
    })
    .await
}

/// Alpaca's rate limit per account.
const RATE_LIMIT: RateLimit = RateLimit {
    max_requests: 200,
    window: Duration::from_secs(60),
};

/// Authenticates a request and counts it. Returns the fault to inject and the rate limit status.
fn authenticate_and_rate_limit(
    venue: &SimulatedExchange,
    request: &HttpRequest,
) -> Result<(Option<Fault>, Option<RateLimitStatus>), ApiError> {
    let mut state = venue.lock();
    let (key, secret) = extract_credentials(request)
        .and_then(|it| state.resolve_alpaca_token(it))
        .ok_or(ApiError::UnknownKey)?;
    let (_, customer) = state
        .authenticate(&key, &secret)
        .ok_or(ApiError::Unauthorized)?;
    let fault = customer.faults.take_for_request(request.method.as_str());
    Ok((fault, state.apply_rate_limit(&key, RATE_LIMIT)))
}

fn result_to_http_response(result: ApiResult, rate_limit: Option<RateLimitStatus>) -> HttpResponse {
    let (status, body) = result.unwrap_or_else(|error| render::error_status_and_body(&error));
    let mut response = match body {
        Value::Null => http::empty_response(status),
        body => http::json_response(status, &body),
    };
    if let Some(rate_limit) = rate_limit {
        for (name, value) in [
            ("x-ratelimit-limit", u64::from(rate_limit.limit)),
            ("x-ratelimit-remaining", u64::from(rate_limit.remaining)),
            (
                "x-ratelimit-reset",
                timestamp::to_unix_ms(rate_limit.reset_at) / 1_000 + 1,
            ),
        ] {
            response
                .headers_mut()
                .insert(name, HeaderValue::from(value));
        }
    }
    response
}

/// Routes a request to its endpoint and executes it.
fn route_request(venue: &SimulatedExchange, request: &HttpRequest) -> ApiResult {
    let (mut state, now) = (venue.lock(), SystemTime::now());
    let (key, secret) = extract_credentials(request)
        .and_then(|it| state.resolve_alpaca_token(it))
        .ok_or(ApiError::UnknownKey)?;
    let (market, customer) = state
        .authenticate(&key, &secret)
        .ok_or(ApiError::Unauthorized)?;
    let path: Vec<&str> = request.path.trim_matches('/').split('/').collect();
    let ["v2", path @ ..] = &path[..] else {
        return Err(ApiError::RouteNotFound);
    };
    let result = match (request.method.as_str(), path) {
        ("GET", ["account"]) => Ok((
            StatusCode::OK,
            render::account_json(&customer.account, market),
        )),
        ("GET", ["clock"]) => Ok((StatusCode::OK, market.hours.render_alpaca_clock(now.into()))),
        ("GET", ["account", "activities", kind @ ..]) => {
            let query = activities::ActivityQuery::parse(request, kind)?;
            let all = query.execute(&customer.account, &market.fee_schedule, now);
            Ok((StatusCode::OK, all))
        }
        ("GET", ["stocks", "quotes", "latest"]) => {
            let symbols: String = request.query("symbols")?.unwrap_or_default();
            let symbols = symbols.split(',').filter(|symbol| !symbol.is_empty());
            let quotes = symbols.map(|symbol| {
                (
                    symbol.to_owned(),
                    render::quote_json(market.current_quote(symbol), now),
                )
            });
            let quotes: serde_json::Map<String, Value> = quotes.collect();
            Ok((StatusCode::OK, json!({ "quotes": quotes })))
        }
        ("GET", ["stocks", symbol, "quotes", "latest"]) => {
            let quote = render::quote_json(market.current_quote(symbol), now);
            Ok((StatusCode::OK, json!({"symbol": symbol, "quote": quote})))
        }
        ("GET", ["stocks", symbol, "trades", "latest"]) => {
            let trade = render::trade_json(market.current_quote(symbol), now);
            Ok((StatusCode::OK, json!({"symbol": symbol, "trade": trade})))
        }
        (method, ["positions", rest @ ..]) => handle_positions(method, rest, market, customer),
        (method, ["orders" | "orders:by_client_order_id", ..]) => {
            handle_orders(method, path, request, market, customer)
        }
        _ => Err(ApiError::RouteNotFound),
    };
    customer.publish_order_updates();
    result
}

fn handle_positions(
    method: &str,
    path: &[&str],
    market: &mut Market,
    customer: &mut CustomerAccount,
) -> ApiResult {
    let account = &mut customer.account;
    let [symbol] = path else {
        let all = account.stale_positions(SystemTime::now()).iter();
        let all = all.map(|(symbol, held)| {
            render::position_json(symbol, *held, market.current_quote(symbol))
        });
        return match (method, path) {
            ("GET", []) => Ok((StatusCode::OK, all.collect())),
            _ => Err(ApiError::RouteNotFound),
        };
    };
    let held = *account
        .positions
        .get(*symbol)
        .ok_or(ApiError::PositionNotFound)?;
    let quote = market.current_quote(symbol);
    match method {
        "GET" => Ok((StatusCode::OK, render::position_json(symbol, held, quote))),
        "DELETE" => {
            let closing_order = OrderRequest {
                client_order_id: None,
                symbol: (*symbol).to_owned(),
                side: match held.quantity > Decimal::ZERO {
                    true => Side::Sell,
                    false => Side::Buy,
                },
                order_type: OrderType::Market,
                time_in_force: TimeInForce::Day,
                quantity: held.quantity.abs(),
                bracket_exits: None,
                oco_stop_leg: None,
            };
            let id = account.place_order(closing_order, quote, SystemTime::now())?;
            Ok((StatusCode::OK, render::order_json(account, id)))
        }
        _ => Err(ApiError::RouteNotFound),
    }
}

fn handle_orders(
    method: &str,
    path: &[&str],
    request: &HttpRequest,
    market: &mut Market,
    customer: &mut CustomerAccount,
) -> ApiResult {
    let (account, now) = (&mut customer.account, SystemTime::now());
    let parse_id = |name: &str| {
        let id = Uuid::parse_str(name);
        id.map_err(|_| ApiError::InvalidRequest(format!("order_id is not a UUID: {name}")))
    };
    let id = match (method, path) {
        ("GET", ["orders"]) => {
            let request = list::OrderQuery::parse(request)?;
            return Ok((StatusCode::OK, request.execute(account)));
        }
        ("POST", ["orders"]) => {
            let order: parse::OrderBody = request.parse_json_body()?;
            let quote = market.current_quote(order.symbol());
            account.place_order(order.into_request(quote)?, quote, now)?
        }
        ("DELETE", ["orders"]) => {
            let open = account
                .orders()
                .iter()
                .filter(|order| !order.status.is_final());
            let open: Vec<Uuid> = open.map(|order| order.id).collect();
            // Ignore errors: canceling one order may already have canceled linked ones.
            open.iter()
                .for_each(|id| drop(account.cancel_order(*id, now)));
            let all = open
                .iter()
                .map(|id| json!({"id": id, "status": 200}))
                .collect();
            return Ok((StatusCode::MULTI_STATUS, all));
        }
        ("GET", ["orders:by_client_order_id"]) => {
            let name: String = request.query("client_order_id")?.unwrap_or_default();
            let order = account
                .orders()
                .iter()
                .find(|order| order.client_order_id == name);
            order.ok_or(OrderError::NotFound(name))?.id
        }
        ("GET", ["orders", id]) => parse_id(id)?,
        ("PATCH", ["orders", id]) => {
            let change: parse::ReplaceBody = request.parse_json_body()?;
            let id = parse_id(id)?;
            let old = account
                .find_order(id)
                .ok_or_else(|| OrderError::NotFound(id.to_string()))?;
            if old.injected_delays.cancel_at.is_some() {
                let message = "order cannot be replaced: it is in \"pending_cancel\" state";
                return Err(ApiError::InvalidRequest(message.into()));
            }
            let change = change.into_request(old, market.current_quote(&old.symbol))?;
            account.replace_order(id, change, |symbol| market.current_quote(symbol), now)?
        }
        ("DELETE", ["orders", id]) => {
            account.cancel_with_injected_delays(
                parse_id(id)?,
                customer.faults.take_cancel_delays(now),
                now,
            )?;
            return Ok((StatusCode::NO_CONTENT, Value::Null));
        }
        _ => return Err(ApiError::RouteNotFound),
    };
    match account.find_order(id) {
        Some(_) => Ok((StatusCode::OK, render::order_json(account, id))),
        None => Err(OrderError::NotFound(id.to_string()).into()),
    }
}
