//! Simulation of Schwab's trader API.
//!
//! | module | purpose |
//! |---|---|
//! | `logins` | OAuth logins and their tokens |
//! | `quirks` | PURE: broker behaviours that only some logins encounter |
//! | `parse` | PURE: parses order requests |
//! | `error` | PURE: reasons for refusing a request |
//! | `render` | renders orders and accounts as JSON |
//! | `transactions` | PURE: fills and their fees |
//! | `streamer` | the stream of account activity notifications |

use std::{
    fmt::Display,
    time::{Duration, SystemTime},
};

use hyper::{
    StatusCode,
    header::{DATE, HeaderName, HeaderValue, LOCATION},
};
use rust_decimal::Decimal;
use serde_json::{Value, json};
use tidings_trading_common::{
    http::{self, HttpRequest, HttpResponse},
    order_types::Side,
};
use uuid::Uuid;

use super::{
    account::{Account, OrderError, OrderRequest},
    market::Market,
    order::{Order, OrderGroupRole},
    run_with_injected_fault,
    venue::{CustomerAccount, RateLimit, SimulatedExchange},
};

mod error;
mod logins;
mod parse;
mod quirks;
mod render;
mod streamer;
mod transactions;

use error::RequestError;
pub(super) use logins::OAuthLogins;
use quirks::LocationHeaderTarget;
pub(super) use quirks::LoginQuirks;
pub(super) use streamer::accept_websocket;

/// Base URL in `Location` headers. Always the real API's, because Schwab's client libraries match
/// on it.
const LOCATION_HEADER_BASE_URL: &str = "https://api.schwabapi.com/trader/v1";
/// An account's order ids count up from this value plus one.
const ORDER_ID_BASE: usize = 1_000_000_000;
/// Schwab's rate limit per account.
const RATE_LIMIT: RateLimit = RateLimit {
    max_requests: 120,
    window: Duration::from_secs(60),
};

/// Status, body and `Location` header of a response, or the status and message of an error.
type ApiResult = Result<(StatusCode, Value, Option<String>), (StatusCode, String)>;

fn bad_request(message: impl Display) -> (StatusCode, String) {
    (StatusCode::BAD_REQUEST, message.to_string())
}

fn not_found() -> (StatusCode, String) {
    (StatusCode::NOT_FOUND, "Not Found".into())
}

fn required_query(request: &HttpRequest, name: &'static str) -> Result<String, RequestError> {
    request
        .query(name)
        .map_err(RequestError::invalid)?
        .ok_or(RequestError::Missing(name))
}

fn required_query_time(
    request: &HttpRequest,
    name: &'static str,
) -> Result<SystemTime, RequestError> {
    super::parse_query_time(&required_query(request, name)?).map_err(RequestError::invalid)
}

fn ok_response(body: Value) -> ApiResult {
    Ok((StatusCode::OK, body, None))
}

/// Handles a request. Returns `None` if an injected fault drops the response.
pub(super) async fn handle_request(
    venue: &SimulatedExchange,
    request: &HttpRequest,
) -> Option<HttpResponse> {
    if let Some(endpoint) = request.path.strip_prefix("/v1/oauth/") {
        return Some(logins::handle_request(venue, request, endpoint));
    }
    // Reported by major/schwab-agent (05bf59b).
    if request.method == "GET" && request.header("content-type").is_some() {
        return Some(result_to_http_response(Err(bad_request(
            "a GET must not have a Content-Type",
        ))));
    }
    let authenticated = {
        let mut state = venue.lock();
        let login = state
            .schwab_logins
            .credentials_for_token(request.bearer_token().unwrap_or_default());
        login.and_then(|(key, secret)| {
            let (_, customer) = state.authenticate(&key, &secret)?;
            let fault = customer.faults.take_for_request(request.method.as_str());
            // Only requests that change orders count against the limit.
            let is_counted = request.method != "GET";
            let rate_limit = is_counted
                .then(|| state.apply_rate_limit(&key, RATE_LIMIT))
                .flatten();
            let is_rate_limited = rate_limit.is_some_and(|rate_limit| rate_limit.is_exceeded);
            Some((
                fault,
                is_rate_limited,
                state.schwab_logins.quirks(&key),
                (key, secret),
            ))
        })
    };
    let Some((fault, is_rate_limited, quirks, (key, secret))) = authenticated else {
        let detail = "Client not authorized".to_owned();
        return Some(result_to_http_response(Err((
            StatusCode::UNAUTHORIZED,
            detail,
        ))));
    };
    if is_rate_limited {
        return Some(result_to_http_response(Err((
            StatusCode::TOO_MANY_REQUESTS,
            String::new(),
        ))));
    }
    let action = || {
        let mut state = venue.lock();
        let mut all = Vec::new();
        let mut selected_key = key.clone();
        for one in quirks.account_keys(&key) {
            let Some((_, customer)) = state.authenticate(&one, &secret) else {
                return result_to_http_response(Err(not_found()));
            };
            let hash = render::account_hash(&customer.account);
            if request.path.split('/').any(|part| part == hash) {
                selected_key = one;
            }
            all.push(json!({"accountNumber": render::account_number(&customer.account), "hashValue": hash}));
        }
        let Some((market, customer)) = state.authenticate(&selected_key, &secret) else {
            return result_to_http_response(Err(not_found()));
        };
        if request.path == "/trader/v1/accounts/accountNumbers" && request.method == "GET" {
            return result_to_http_response(ok_response(json!(all)));
        }
        let result = route_request(market, customer, request, &quirks);
        customer.publish_order_updates();
        result_to_http_response(result)
    };
    let fail = |status| result_to_http_response(Err((status, "injected failure".into())));
    let mut response = run_with_injected_fault(fault, action, fail).await?;
    if quirks.clock_skew_secs != 0 {
        let date = render::format_http_date(quirks.to_broker_time(SystemTime::now()));
        if let Ok(date) = HeaderValue::try_from(date) {
            response.headers_mut().insert(DATE, date);
        }
    }
    Some(response)
}

fn result_to_http_response(result: ApiResult) -> HttpResponse {
    let (status, body, location) = match result {
        Ok(result) => result,
        Err((status, message)) => {
            let body = match status.as_u16() {
                401 | 404 => {
                    let title = status.canonical_reason();
                    let id = Uuid::from_u128(fastrand::u128(..));
                    let error = json!({"id": id, "status": status.as_u16(), "title": title, "detail": message});
                    json!({ "errors": [error] })
                }
                _ => json!({"message": message, "errors": [message]}),
            };
            (status, body, None)
        }
    };
    let mut response = match body {
        Value::Null => http::empty_response(status),
        body => http::json_response(status, &body),
    };
    let headers = response.headers_mut();
    let correlation = Uuid::from_u128(fastrand::u128(..)).to_string();
    for (name, value) in [
        (LOCATION, location),
        (
            HeaderName::from_static("schwab-client-correlid"),
            Some(correlation),
        ),
    ] {
        if let Some(value) = value.and_then(|value| HeaderValue::try_from(value).ok()) {
            headers.insert(name, value);
        }
    }
    response
}

fn route_request(
    market: &mut Market,
    customer: &mut CustomerAccount,
    request: &HttpRequest,
    quirks: &LoginQuirks,
) -> ApiResult {
    let path: Vec<&str> = request.path.trim_matches('/').split('/').collect();
    let account = &mut customer.account;
    // «live until one of the orders receives a partial or complete execution. When this occurs, a
    // request to cancel the other order is sent» (help of StreetSmart Central, Advanced Order
    // Types)
    account.cancels_oco_on_partial_fill = true;
    let hash = render::account_hash(account);
    match (request.method.as_str(), &path[..]) {
        ("GET", ["marketdata", "v1", "quotes"]) => {
            let symbols: String = request
                .query("symbols")
                .map_err(bad_request)?
                .unwrap_or_default();
            let symbols = symbols.split(',').filter(|symbol| !symbol.is_empty());
            ok_response(render_quotes(market, symbols))
        }
        ("GET", ["marketdata", "v1", symbol, "quotes"]) => {
            ok_response(render_quotes(market, [*symbol].into_iter()))
        }
        ("GET", ["marketdata", "v1", "markets"]) => {
            let day: Option<String> = request.query("date").map_err(bad_request)?;
            ok_response(
                market
                    .hours
                    .render_schwab_hours(day.as_deref(), SystemTime::now().into()),
            )
        }
        ("GET", ["trader", "v1", "userPreference"]) => {
            let host = request.header("host").unwrap_or_default();
            ok_response(render::user_preferences_json(account, host))
        }
        ("GET", ["trader", "v1", "accounts"]) => {
            ok_response(json!([render::account_json(account, market, quirks)]))
        }
        ("GET", ["trader", "v1", "accounts", account_hash]) if *account_hash == hash => {
            ok_response(render::account_json(account, market, quirks))
        }
        ("GET", ["trader", "v1", "accounts", account_hash, "transactions"])
            if *account_hash == hash =>
        {
            let now = SystemTime::now();
            let query = transactions::TransactionQuery::parse(request).map_err(bad_request)?;
            ok_response(query.execute(account, &market.fee_schedule, quirks, now))
        }
        (
            method,
            [
                "trader",
                "v1",
                "accounts",
                account_hash,
                "orders",
                rest @ ..,
            ],
        ) if *account_hash == hash => handle_orders(method, rest, request, market, account, quirks),
        // Status and message as in alexgolec/schwab-py#118.
        (_, ["trader", "v1", "accounts", account_hash, ..]) if *account_hash != hash => {
            Err(bad_request("Invalid account number"))
        }
        _ => Err(not_found()),
    }
}

fn render_quotes<'a>(market: &mut Market, symbols: impl Iterator<Item = &'a str>) -> Value {
    let quotes = symbols.map(|symbol| (symbol.to_owned(), render::quote_json(symbol, market)));
    Value::Object(quotes.collect())
}

fn handle_orders(
    method: &str,
    path: &[&str],
    request: &HttpRequest,
    market: &mut Market,
    account: &mut Account,
    quirks: &LoginQuirks,
) -> ApiResult {
    let now = SystemTime::now();
    let created_response = |account: &Account, id: Uuid| {
        let reported_id = account.oco_leg_ids(id).map_or(id, |[_, last]| last);
        let number = match quirks.location_header {
            LocationHeaderTarget::NewOrder => Some(render::schwab_order_id(account, reported_id)),
            LocationHeaderTarget::OtherOrder => Some(ORDER_ID_BASE + 1),
            LocationHeaderTarget::Missing => None,
        };
        let location = |number| {
            format!(
                "{LOCATION_HEADER_BASE_URL}/accounts/{}/orders/{number}",
                render::account_hash(account)
            )
        };
        Ok((StatusCode::CREATED, Value::Null, number.map(location)))
    };
    match (method, path) {
        ("POST", []) => {
            let body: parse::OrderBody = request.parse_json_body().map_err(bad_request)?;
            let is_buy_to_cover = body.is_buy_to_cover();
            let order_request = body.into_request().map_err(bad_request)?;
            let rejection = rejection_reason(account, &order_request, is_buy_to_cover, quirks);
            // Schwab accepts the request and reports a rejection later, in the order's status.
            let id = match rejection {
                Some(reason) => account.record_rejected_order(&order_request, reason.into(), now),
                None => {
                    let quote = market.current_quote(&order_request.symbol);
                    let placed = account.place_order(order_request.clone(), quote, now);
                    placed.unwrap_or_else(|error| {
                        account.record_rejected_order(
                            &order_request,
                            render::order_error_message(&error),
                            now,
                        )
                    })
                }
            };
            created_response(account, id)
        }
        ("GET", []) => {
            let from = required_query_time(request, "fromEnteredTime").map_err(bad_request)?;
            let to = required_query_time(request, "toEnteredTime").map_err(bad_request)?;
            let days = quirks.order_history_days.unwrap_or(366);
            if from < quirks.to_broker_time(now) - Duration::from_secs(u64::from(days) * 24 * 3_600)
            {
                return Err(bad_request(format!(
                    "fromEnteredTime must be within {days} days"
                )));
            }
            let max_results = request
                .query("maxResults")
                .map_err(bad_request)?
                .unwrap_or(3_000);
            let orders = account.orders().iter().rev();
            let entered_at = |order: &Order| quirks.to_broker_time(order.created_at);
            let orders = orders.filter(|order| (from..=to).contains(&entered_at(order)));
            // List exits under their entry, and an OCO pair as one order.
            let is_first = |order: &Order| match account.oco_leg_ids(order.id) {
                Some([first, _]) => order.is_oco_leg() && order.id == first,
                None => true,
            };
            let orders = orders.filter(|order| is_first(order)).take(max_results);
            ok_response(
                orders
                    .map(|order| match account.oco_leg_ids(order.id) {
                        Some(both) => render::oco_order_json(account, both, quirks),
                        None => render::order_json(account, order, quirks),
                    })
                    .collect(),
            )
        }
        (_, [number]) => {
            let at = number.parse::<usize>().ok();
            let at = at.and_then(|number| number.checked_sub(ORDER_ID_BASE + 1));
            let order = at.and_then(|at| account.orders().get(at));
            let order = order.ok_or_else(not_found)?.clone();
            match method {
                // The OCO container has the same id as its last leg.
                "GET" => ok_response(match account.oco_leg_ids(order.id) {
                    Some(both) if both[1] == order.id => {
                        render::oco_order_json(account, both, quirks)
                    }
                    _ => render::order_json(account, &order, quirks),
                }),
                "DELETE" => match account.cancel_order(order.id, now) {
                    Ok(()) => ok_response(Value::Null),
                    Err(error) => Err(bad_request(render::order_error_message(&error))),
                },
                "PUT" => {
                    let body: parse::OrderBody = request.parse_json_body().map_err(bad_request)?;
                    let is_buy_to_cover = body.is_buy_to_cover();
                    let new = body.into_request().map_err(bad_request)?;
                    if let Some(reason) = rejection_reason(account, &new, is_buy_to_cover, quirks) {
                        let id = account.record_rejected_order(&new, reason.into(), now);
                        return created_response(account, id);
                    }
                    if order.group_role != OrderGroupRole::Standalone {
                        let id = replace_order_group(account, &order, new, market)
                            .map_err(bad_request)?;
                        return created_response(account, id);
                    }
                    let change = parse::to_replace_request(&new);
                    let quote = |symbol: &str| market.current_quote(symbol);
                    let id = account.replace_order(order.id, change, quote, now);
                    created_response(
                        account,
                        id.map_err(|error: OrderError| {
                            bad_request(render::order_error_message(&error))
                        })?,
                    )
                }
                _ => Err(not_found()),
            }
        }
        _ => Err(not_found()),
    }
}

/// Replaces a whole bracket or OCO group. Replacing a single leg is rejected, because its effect on
/// the group is undocumented.
fn replace_order_group(
    account: &mut Account,
    order: &Order,
    order_request: OrderRequest,
    market: &mut Market,
) -> Result<Uuid, RequestError> {
    let old = match (order.group_role, account.oco_leg_ids(order.id)) {
        (
            OrderGroupRole::Entry {
                take_profit_id,
                stop_loss_id,
            },
            _,
        ) if order_request.bracket_exits.is_some() => {
            vec![order.id, take_profit_id, stop_loss_id]
        }
        (_, Some(both)) if order_request.oco_stop_leg.is_some() => both.to_vec(),
        _ => {
            return Err(RequestError::Rule(
                "an order in a group can only be replaced together with the group",
            ));
        }
    };
    let (quote, now) = (
        market.current_quote(&order_request.symbol),
        SystemTime::now(),
    );
    match account.replace_order_group(&old, order_request.clone(), quote, now) {
        Err(
            error @ (OrderError::InsufficientFunds { .. } | OrderError::InsufficientShares { .. }),
        ) => {
            // Rejections are reported later, in the new order's status; the old orders remain.
            Ok(account.record_rejected_order(
                &order_request,
                render::order_error_message(&error),
                now,
            ))
        }
        placed => {
            placed.map_err(|error| RequestError::Invalid(render::order_error_message(&error)))
        }
    }
}

/// Returns why the account may not have a new order or a replacement.
fn rejection_reason(
    account: &Account,
    request: &OrderRequest,
    is_buy_to_cover: bool,
    quirks: &LoginQuirks,
) -> Option<&'static str> {
    match reduces_position(account, request) {
        false if quirks.is_closing_only => Some("This account may only close positions."),
        false if is_buy_to_cover => Some("There is no short position to cover."),
        _ => None,
    }
}

/// Returns whether an order reduces a position.
fn reduces_position(account: &Account, order_request: &OrderRequest) -> bool {
    let held = account.positions.get(&order_request.symbol);
    let held = held.map_or(Decimal::ZERO, |held| held.quantity);
    match order_request.side {
        Side::Buy => held < Decimal::ZERO,
        Side::Sell => held > Decimal::ZERO,
    }
}
