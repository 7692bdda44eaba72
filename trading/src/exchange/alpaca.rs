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
use uuid::Uuid;

use super::{
    account::{OrderError, OrderRequest},
    faults::Fault,
    market::Market,
    run_with_fault,
    venue::{Customer, RateLimit, RateLimitStatus, Venue},
};
use crate::{
    http::{self, HttpRequest, HttpResponse},
    order_types::{OrderType, Side, TimeInForce},
    timestamp,
};

mod activities;
mod list;
pub(super) mod oauth;
mod parse;
mod render;
mod updates;

pub(super) use updates::stream;

/// Reason why a request fails.
#[derive(Debug)]
enum ApiError {
    Unauthorized,
    NoRoute,
    RateLimited,
    /// The request is malformed or invalid.
    InvalidRequest(String),
    UnknownActivityType(String),
    NoPosition,
    Order(OrderError),
    /// An injected fault, with the status to return.
    Injected(StatusCode),
}

impl From<OrderError> for ApiError {
    fn from(error: OrderError) -> Self {
        Self::Order(error)
    }
}

impl From<String> for ApiError {
    fn from(message: String) -> Self {
        Self::InvalidRequest(message)
    }
}

type ApiResult = Result<(StatusCode, Value), ApiError>;

/// Extracts the credentials of a request: a key and secret, or a token and an empty secret.
pub(super) fn credentials(request: &HttpRequest) -> Option<(String, String)> {
    let pair = request
        .header("apca-api-key-id")
        .zip(request.header("apca-api-secret-key"));
    let (key, secret) = pair.or_else(|| Some((request.bearer_token()?, "")))?;
    Some((key.to_owned(), secret.to_owned()))
}

/// Handles a request. Returns `None` if an injected fault drops the response.
pub(super) async fn handle_request(venue: &Venue, request: &HttpRequest) -> Option<HttpResponse> {
    let (fault, rate_limit) = match authenticate(venue, request) {
        Ok(authenticated) => authenticated,
        Err(error) => return Some(to_response(Err(error), None)),
    };
    let action = || match rate_limit.is_some_and(|rate_limit| rate_limit.is_exceeded) {
        true => to_response(Err(ApiError::RateLimited), rate_limit),
        false => to_response(route(venue, request), rate_limit),
    };
    run_with_fault(fault, action, |status| {
        to_response(Err(ApiError::Injected(status)), rate_limit)
    })
    .await
}

/// Alpaca's rate limit per account.
const RATE_LIMIT: RateLimit = RateLimit {
    requests: 200,
    window: Duration::from_secs(60),
};

/// Authenticates a request and counts it. Returns the fault to inject and the rate limit status.
fn authenticate(
    venue: &Venue,
    request: &HttpRequest,
) -> Result<(Option<Fault>, Option<RateLimitStatus>), ApiError> {
    let mut state = venue.lock();
    let (key, secret) = credentials(request)
        .and_then(|it| state.resolve_token(it))
        .ok_or(ApiError::Unauthorized)?;
    let (_, customer) = state
        .authenticate(&key, &secret)
        .ok_or(ApiError::Unauthorized)?;
    let fault = customer.faults.take_for_request(request.method.as_str());
    Ok((fault, state.count_request(&key, RATE_LIMIT)))
}

fn to_response(result: ApiResult, rate_limit: Option<RateLimitStatus>) -> HttpResponse {
    let (status, body) = result.unwrap_or_else(|error| render::api_error(&error));
    let mut response = match body {
        Value::Null => http::empty(status),
        body => http::json(status, &body),
    };
    if let Some(rate_limit) = rate_limit {
        for (name, value) in [
            ("x-ratelimit-limit", u64::from(rate_limit.limit)),
            ("x-ratelimit-remaining", u64::from(rate_limit.remaining)),
            (
                "x-ratelimit-reset",
                timestamp::to_ms(rate_limit.reset_at) / 1_000 + 1,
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
fn route(venue: &Venue, request: &HttpRequest) -> ApiResult {
    let (mut state, now) = (venue.lock(), SystemTime::now());
    let (key, secret) = credentials(request)
        .and_then(|it| state.resolve_token(it))
        .ok_or(ApiError::Unauthorized)?;
    let (market, customer) = state
        .authenticate(&key, &secret)
        .ok_or(ApiError::Unauthorized)?;
    let path: Vec<&str> = request.path.trim_matches('/').split('/').collect();
    let ["v2", path @ ..] = &path[..] else {
        return Err(ApiError::NoRoute);
    };
    let result = match (request.method.as_str(), path) {
        ("GET", ["account"]) => Ok((StatusCode::OK, render::account(&customer.account, market))),
        ("GET", ["clock"]) => Ok((StatusCode::OK, market.hours.alpaca_clock(now.into()))),
        ("GET", ["account", "activities", kind @ ..]) => {
            let query = activities::ActivityQuery::parse(request, kind)?;
            let all = query.execute(&customer.account, &market.fee_schedule, now);
            Ok((StatusCode::OK, all))
        }
        ("GET", ["stocks", "quotes", "latest"]) => {
            let symbols: String = request.query("symbols")?.unwrap_or_default();
            let symbols = symbols.split(',').filter(|symbol| !symbol.is_empty());
            let quotes =
                symbols.map(|symbol| (symbol.to_owned(), render::quote(market.quote(symbol), now)));
            let quotes: serde_json::Map<String, Value> = quotes.collect();
            Ok((StatusCode::OK, json!({ "quotes": quotes })))
        }
        ("GET", ["stocks", symbol, "quotes", "latest"]) => {
            let quote = render::quote(market.quote(symbol), now);
            Ok((StatusCode::OK, json!({"symbol": symbol, "quote": quote})))
        }
        (method, ["positions", rest @ ..]) => handle_positions(method, rest, market, customer),
        (method, ["orders" | "orders:by_client_order_id", ..]) => {
            handle_orders(method, path, request, market, customer)
        }
        _ => Err(ApiError::NoRoute),
    };
    customer.publish_updates();
    result
}

fn handle_positions(
    method: &str,
    path: &[&str],
    market: &mut Market,
    customer: &mut Customer,
) -> ApiResult {
    let account = &mut customer.account;
    let [symbol] = path else {
        let all = account.stale_positions(SystemTime::now()).iter();
        let all = all.map(|(symbol, held)| render::position(symbol, *held, market.quote(symbol)));
        return match (method, path) {
            ("GET", []) => Ok((StatusCode::OK, all.collect())),
            _ => Err(ApiError::NoRoute),
        };
    };
    let held = *account.positions.get(*symbol).ok_or(ApiError::NoPosition)?;
    let quote = market.quote(symbol);
    match method {
        "GET" => Ok((StatusCode::OK, render::position(symbol, held, quote))),
        "DELETE" => {
            let closing_order = OrderRequest {
                client_id: None,
                symbol: (*symbol).to_owned(),
                side: match held.quantity > Decimal::ZERO {
                    true => Side::Sell,
                    false => Side::Buy,
                },
                kind: OrderType::Market,
                time_in_force: TimeInForce::Day,
                quantity: held.quantity.abs(),
                exits: None,
                oco_stop: None,
            };
            let id = account.place(closing_order, quote, SystemTime::now())?;
            Ok((StatusCode::OK, render::order(account, id)))
        }
        _ => Err(ApiError::NoRoute),
    }
}

fn handle_orders(
    method: &str,
    path: &[&str],
    request: &HttpRequest,
    market: &mut Market,
    customer: &mut Customer,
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
            let order: parse::OrderBody = request.json()?;
            let quote = market.quote(order.symbol());
            account.place(order.into_request(quote)?, quote, now)?
        }
        ("DELETE", ["orders"]) => {
            let open = account
                .orders()
                .iter()
                .filter(|order| !order.status.is_final());
            let open: Vec<Uuid> = open.map(|order| order.id).collect();
            // Ignore errors: canceling one order may already have canceled linked ones.
            open.iter().for_each(|id| drop(account.cancel(*id, now)));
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
                .find(|order| order.client_id == name);
            order.ok_or(OrderError::NotFound(name))?.id
        }
        ("GET", ["orders", id]) => parse_id(id)?,
        ("PATCH", ["orders", id]) => {
            let change: parse::ReplaceBody = request.json()?;
            let id = parse_id(id)?;
            if account
                .order(id)
                .is_some_and(|order| order.delays.cancel_at.is_some())
            {
                let message = "order cannot be replaced: it is in \"pending_cancel\" state";
                return Err(ApiError::InvalidRequest(message.into()));
            }
            account.replace(
                id,
                change.into_request()?,
                |symbol| market.quote(symbol),
                now,
            )?
        }
        ("DELETE", ["orders", id]) => {
            account.cancel_with_delays(
                parse_id(id)?,
                customer.faults.take_cancel_delays(now),
                now,
            )?;
            return Ok((StatusCode::NO_CONTENT, Value::Null));
        }
        _ => return Err(ApiError::NoRoute),
    };
    match account.order(id) {
        Some(_) => Ok((StatusCode::OK, render::order(account, id))),
        None => Err(OrderError::NotFound(id.to_string()).into()),
    }
}
