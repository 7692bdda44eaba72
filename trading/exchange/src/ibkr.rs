//! Simulation of Interactive Brokers' Web API, both through its gateway and with direct OAuth access.
//!
//! | module | purpose |
//! |---|---|
//! | `sessions` | logins, per-session state, and pending confirmations |
//! | `parse` | PURE: parses order requests |
//! | `render` | renders orders, accounts and quotes as JSON |
//! | `trades` | PURE: fills and their commissions |
//! | `streamer` | the stream of order updates |

use std::time::{Duration, SystemTime};

use hyper::StatusCode;
use serde_json::{Value, json};
use tidings_trading_common::{
    http::{self, HttpRequest, HttpResponse},
    json_fields,
};
use uuid::Uuid;

use super::{
    account::{Account, OrderError, OrderRequest},
    faults::FaultKind,
    market::Market,
    order::{Order, OrderGroupRole},
    run_with_injected_fault,
    venue::{CustomerAccount, ExchangeState, RateLimit, SimulatedExchange},
};

mod parse;
mod render;
mod sessions;
mod streamer;
mod trades;

pub(super) use sessions::Sessions;
pub(super) use streamer::accept_websocket;

/// Rate limit for direct access.
const DIRECT_ACCESS_RATE_LIMIT: RateLimit = RateLimit {
    max_requests: 50,
    window: Duration::from_secs(1),
};
/// Rate limit for access through IBKR's gateway.
const GATEWAY_RATE_LIMIT: RateLimit = RateLimit {
    max_requests: 10,
    window: Duration::from_secs(1),
};
const POSITIONS_PER_PAGE: usize = 100;

/// An account's key and secret.
type Credentials = (String, String);

type ApiResult = Result<Value, (StatusCode, String)>;

fn bad_request(message: impl ToString) -> (StatusCode, String) {
    (StatusCode::BAD_REQUEST, message.to_string())
}

fn result_to_http_response(result: ApiResult) -> HttpResponse {
    match result {
        Ok(body) => http::json_response(StatusCode::OK, &body),
        Err((status, message)) => {
            let body = json!({"error": message, "statusCode": status.as_u16()});
            http::json_response(status, &body)
        }
    }
}

/// Returns the response to a request without a `User-Agent` (cquillen/ibkr-conduit, commits 07dd001
/// and dbbc63b).
fn access_denied_response() -> HttpResponse {
    result_to_http_response(Err((StatusCode::FORBIDDEN, "Access Denied".into())))
}

/// Handles a request. Returns `None` if an injected fault drops the response.
pub(super) async fn handle_request(
    venue: &SimulatedExchange,
    request: &HttpRequest,
) -> Option<HttpResponse> {
    if request.header("user-agent").is_none_or(str::is_empty) {
        return Some(access_denied_response());
    }
    match request.path.as_str() {
        "/oauth2/api/v1/token" => return Some(sessions::issue_access_token(request)),
        "/gw/api/v1/sso-sessions" => return Some(sessions::open_sso_session(venue, request)),
        _ => {}
    }
    let authenticated = {
        let mut state = venue.lock();
        let login = state.ibkr_sessions.credentials_for_request(request);
        login.and_then(|login| {
            let (_, customer) = state.authenticate(&login.0, &login.1)?;
            let has_competing_session = customer
                .faults
                .take_fault_of_kind(FaultKind::LoggedInElsewhere);
            let fault = customer.faults.take_for_request(request.method.as_str());
            if customer
                .faults
                .take_fault_of_kind(FaultKind::RestartSession)
            {
                let orders = customer.account.orders().len();
                state.ibkr_sessions.start_new_session(&login.0, orders);
            }
            let limit = if request.bearer_token().is_some() {
                DIRECT_ACCESS_RATE_LIMIT
            } else {
                GATEWAY_RATE_LIMIT
            };
            let rate_limit = state.apply_rate_limit(&login.0, limit);
            let is_rate_limited = rate_limit.is_some_and(|rate_limit| rate_limit.is_exceeded);
            Some((fault, is_rate_limited, has_competing_session, login))
        })
    };
    let unauthorized = || Err((StatusCode::UNAUTHORIZED, "not authenticated".into()));
    let Some((fault, is_rate_limited, has_competing_session, login)) = authenticated else {
        return Some(result_to_http_response(unauthorized()));
    };
    if has_competing_session {
        // Only the status endpoints still succeed, with status 200.
        let is_status = request.path.contains("/iserver/auth/");
        return Some(result_to_http_response(if is_status {
            Ok(render::auth_status_json(true))
        } else {
            unauthorized()
        }));
    }
    if is_rate_limited {
        let message = "Too many requests";
        return Some(result_to_http_response(Err((
            StatusCode::TOO_MANY_REQUESTS,
            message.into(),
        ))));
    }
    let action = || result_to_http_response(route_request(&mut venue.lock(), &login, request));
    let fail = |status| result_to_http_response(Err((status, "Service Unavailable".into())));
    run_with_injected_fault(fault, action, fail).await
}

fn route_request(
    state: &mut ExchangeState,
    login: &Credentials,
    request: &HttpRequest,
) -> ApiResult {
    let path = request.path.strip_prefix("/v1/api/").unwrap_or_default();
    let path: Vec<&str> = path.trim_matches('/').split('/').collect();
    let method = request.method.as_str();
    let number = {
        let (_, customer) = state
            .authenticate(&login.0, &login.1)
            .ok_or_else(|| bad_request("no bridge"))?;
        render::account_number(&customer.account)
    };
    let check_account = |account_id: &str| match account_id == number {
        true => Ok(()),
        false => Err(bad_request(format!(
            "Account {account_id} is not available"
        ))),
    };
    match (method, &path[..]) {
        ("POST", ["iserver", "auth", "ssodh", "init"] | ["iserver", "auth", "status"])
        | ("GET", ["iserver", "auth", "status"]) => return Ok(render::auth_status_json(false)),
        ("POST" | "GET", ["tickle"]) => return Ok(render::keepalive_response_json(login)),
        ("POST", ["logout"]) => {
            let authenticated = state.authenticate(&login.0, &login.1);
            let orders = authenticated.map_or(0, |(_, customer)| customer.account.orders().len());
            state.ibkr_sessions.start_new_session(&login.0, orders);
            return Ok(json!({"status": true}));
        }
        ("GET", ["iserver", "accounts"]) => {
            state.ibkr_sessions.mark_initialized(&login.0);
            return Ok(render::accounts_json(&number));
        }
        ("POST", ["iserver", "questions", "suppress"]) => {
            let body: Value = request.parse_json_body().map_err(bad_request)?;
            state
                .ibkr_sessions
                .suppress_prompts(&login.0, &body["messageIds"]);
            return Ok(json!({"status": "submitted"}));
        }
        (_, ["iserver", ..]) if !state.ibkr_sessions.is_initialized(&login.0) => {
            return Err(bad_request("Bad Request: Please query /accounts first"));
        }
        ("POST", ["iserver", "reply", id]) => {
            let body: Value = request.parse_json_body().map_err(bad_request)?;
            let held = state.ibkr_sessions.take_unconfirmed_order(&login.0, id);
            let held = held.ok_or_else(|| bad_request(format!("reply id not found: '{id}'")))?;
            return match body["confirmed"] == true {
                true => Ok(submit_order(state, login, held)),
                false => Ok(json!({"error": "the order was not confirmed"})),
            };
        }
        ("POST", ["iserver", "account", account_id, "orders"]) => {
            check_account(account_id)?;
            let orders: parse::PlaceOrdersBody = request.parse_json_body().map_err(bad_request)?;
            let placed = parse::OrderSubmission::New(orders.into_request().map_err(bad_request)?);
            return Ok(submit_or_request_confirmation(state, login, placed));
        }
        ("POST", ["iserver", "account", account_id, "order", id]) => {
            check_account(account_id)?;
            let change: parse::ModifyOrderBody = request.parse_json_body().map_err(bad_request)?;
            return Ok(submit_or_request_confirmation(
                state,
                login,
                change.into_submission(id).map_err(bad_request)?,
            ));
        }
        ("GET", ["portfolio", account_id, "positions", page]) => {
            check_account(account_id)?;
            let page: usize = page.parse().map_err(|_| bad_request("no page"))?;
            let (market, customer) = state
                .authenticate(&login.0, &login.1)
                .ok_or_else(|| bad_request("no bridge"))?;
            let held = render::position_rows_json(&customer.account, market);
            let mut pages = state
                .ibkr_sessions
                .position_cache(&login.0, || held)
                .chunks(POSITIONS_PER_PAGE);
            let rows = pages.nth(page);
            return Ok(rows.unwrap_or_default().iter().cloned().collect());
        }
        ("POST", ["portfolio", _, "positions", "invalidate"]) => {
            state.ibkr_sessions.invalidate_position_cache(&login.0);
            return Ok(json!({"message": "success"}));
        }
        // These lists are limited to one request every five seconds.
        ("GET", ["iserver", "account", "orders" | "trades"] | ["portfolio", "accounts"])
            if !state
                .ibkr_sessions
                .try_acquire_list_request_permit(&login.0, &request.path) =>
        {
            return Err((StatusCode::TOO_MANY_REQUESTS, "Too many requests".into()));
        }
        // A session's first request returns an empty list, as does a forced refresh. The data comes
        // with the next one.
        ("GET", ["iserver", "account", list @ ("orders" | "trades")]) => {
            let force: Option<String> = request.query("force").map_err(bad_request)?;
            let is_forced = force.is_some_and(|force| force.eq_ignore_ascii_case("true"));
            let is_primed = state.ibkr_sessions.mark_list_requested(&login.0, list);
            let authenticated = state.authenticate(&login.0, &login.1);
            let is_blank = authenticated.is_some_and(|(_, customer)| {
                customer
                    .faults
                    .take_fault_of_kind(FaultKind::EmptyOrderList)
            });
            if !is_primed || is_forced || is_blank {
                let blank = json!({"orders": [], "snapshot": false});
                return Ok(if *list == "orders" { blank } else { json!([]) });
            }
        }
        ("GET", ["iserver", "account", "order", "status", id]) => {
            let before = state.ibkr_sessions.earlier_session_order_count(&login.0);
            if render::order_index_from_ibkr_id(id).is_some_and(|at| at < before) {
                let message = "Service Unavailable";
                return Err((StatusCode::SERVICE_UNAVAILABLE, message.into()));
            }
        }
        _ => {}
    }
    let authenticated = state.authenticate(&login.0, &login.1);
    let (market, customer) = authenticated.ok_or_else(|| bad_request("no bridge"))?;
    let result = route_account_request(market, customer, request, &path);
    customer.publish_order_updates();
    result
}

/// Handles the endpoints that need only the account and no session state.
fn route_account_request(
    market: &mut Market,
    customer: &mut CustomerAccount,
    request: &HttpRequest,
    path: &[&str],
) -> ApiResult {
    let (account, now) = (&mut customer.account, SystemTime::now());
    let number = render::account_number(account);
    match (request.method.as_str(), path) {
        ("GET", ["iserver", "account", "orders"]) => {
            let orders = account.orders().iter().rev();
            let orders = orders.map(|order| render::live_order_json(account, order));
            Ok(json!({"orders": orders.collect::<Vec<_>>(), "snapshot": true}))
        }
        ("GET", ["iserver", "account", "order", "status", id]) => {
            let order = render::find_order(account, id);
            let missing = || {
                (
                    StatusCode::SERVICE_UNAVAILABLE,
                    "Order not found".to_owned(),
                )
            };
            Ok(render::order_status_json(
                account,
                order.ok_or_else(missing)?,
            ))
        }
        ("GET", ["iserver", "account", "trades"]) => {
            let days = request.query("days").map_err(bad_request)?;
            Ok(trades::render_recent_trades(
                account,
                &market.fee_schedule,
                days,
                now,
            ))
        }
        ("DELETE", ["iserver", "account", account_id, "order", id]) if *account_id == number => {
            let order = render::find_order(account, id).map(|order| order.id);
            let Some(order) = order else {
                return Ok(json!({"error": format!("OrderID {id} doesn't exist")}));
            };
            Ok(match account.cancel_order(order, now) {
                Ok(()) => {
                    let id: u64 = id.parse().unwrap_or_default();
                    json!({"msg": "Request was submitted", "order_id": id, "conid": -1, "account": null})
                }
                Err(error) => json!({"error": render::order_error_message(&error)}),
            })
        }
        ("GET", ["trsrv", "secdef", "schedule"]) => {
            Ok(market.hours.render_ibkr_schedule(now.into()))
        }
        ("GET", ["portfolio", account_id, "summary"]) if *account_id == number => {
            let power = json_fields::decimal_to_json(account.buying_power());
            Ok(json!({"buyingpower": {"amount": power, "currency": "USD", "isNull": false}}))
        }
        ("GET", ["trsrv", "stocks"]) => {
            let symbols: String = request
                .query("symbols")
                .map_err(bad_request)?
                .unwrap_or_default();
            let found = symbols
                .split(',')
                .map(|symbol| (symbol.to_owned(), render::stock_contracts_json(symbol)));
            Ok(Value::Object(found.collect()))
        }
        ("GET", ["iserver", "marketdata", "snapshot"]) => {
            let conids: String = request
                .query("conids")
                .map_err(bad_request)?
                .unwrap_or_default();
            let conids = conids.split(',').filter_map(|conid| conid.parse().ok());
            Ok(conids
                .map(|conid| render::quote_json(conid, market))
                .collect())
        }
        ("GET", ["portfolio", "accounts"]) => Ok(json!([render::portfolio_account_json(&number)])),
        ("GET", ["portfolio", account_id, "ledger"]) if *account_id == number => {
            Ok(render::account_balances_json(account, market))
        }
        ("GET", ["portfolio2", account_id, "positions"]) if *account_id == number => {
            Ok(render::realtime_positions_json(account, market))
        }
        _ => Err((StatusCode::NOT_FOUND, "Not found".into())),
    }
}

/// Returns a confirmation prompt if the order needs one, and otherwise submits it. A new order
/// voids a pending prompt.
fn submit_or_request_confirmation(
    state: &mut ExchangeState,
    login: &Credentials,
    submission: parse::OrderSubmission,
) -> Value {
    match state
        .ibkr_sessions
        .request_confirmation(&login.0, &submission)
    {
        Some(question) => question,
        None => submit_order(state, login, submission),
    }
}

fn submit_order(
    state: &mut ExchangeState,
    login: &Credentials,
    submission: parse::OrderSubmission,
) -> Value {
    let Some((market, customer)) = state.authenticate(&login.0, &login.1) else {
        return json!({"error": "no bridge"});
    };
    let response = match submission {
        parse::OrderSubmission::New(order_request) => place_order(market, customer, order_request),
        parse::OrderSubmission::Modify(id, order_request) => {
            modify_order(market, customer, &id, &order_request)
        }
    };
    customer.publish_order_updates();
    response
}

/// Modifies an order, which keeps its id and its group.
fn modify_order(
    market: &mut Market,
    customer: &mut CustomerAccount,
    id: &str,
    order_request: &OrderRequest,
) -> Value {
    let account = &mut customer.account;
    let Some(old) = render::find_order(account, id).cloned() else {
        return json!({"error": format!("OrderID {id} doesn't exist")});
    };
    let is_same = (&old.symbol, old.side, old.order_type.name())
        == (
            &order_request.symbol,
            order_request.side,
            order_request.order_type.name(),
        );
    if !is_same {
        return json!({"error": "only the price, quantity and time in force can be changed"});
    }
    let (quote, now) = (
        market.current_quote(&order_request.symbol),
        SystemTime::now(),
    );
    match account.modify_order(
        old.id,
        order_request.order_type,
        order_request.quantity,
        quote,
        now,
    ) {
        Ok(()) => json!([{"order_id": id, "order_status": "PreSubmitted", "encrypt_message": "1"}]),
        Err(error) => json!({"error": render::order_error_message(&error)}),
    }
}

/// Places an order. Like the real API, reports errors in the body of a 200 response.
fn place_order(
    market: &mut Market,
    customer: &mut CustomerAccount,
    mut order_request: OrderRequest,
) -> Value {
    let (quote, now) = (
        market.current_quote(&order_request.symbol),
        SystemTime::now(),
    );
    let name = order_request.client_order_id.clone();
    let mut rejected_exits = 0;
    if order_request.bracket_exits.is_some()
        && customer
            .faults
            .take_fault_of_kind(FaultKind::RejectBracketExits)
    {
        order_request.bracket_exits = None;
        rejected_exits = 2;
    }
    let placed = match customer
        .faults
        .take_fault_of_kind(FaultKind::RejectAfterAccepting)
    {
        true => {
            let message = "The margin requirement is not met.";
            Ok(customer
                .account
                .record_rejected_order(&order_request, message.into(), now))
        }
        false => customer.account.place_order(order_request, quote, now),
    };
    match placed {
        Ok(id) => build_order_placed_response(&customer.account, id, rejected_exits),
        Err(OrderError::DuplicateClientId) => {
            let name = name.unwrap_or_default();
            json!({"error": format!("Order couldn't be submitted: Local order ID={name} is already registered")})
        }
        Err(error) => json!({"error": render::order_error_message(&error)}),
    }
}

/// Builds the placement response for an OCO group. Each row has the client order id that was sent
/// (recorded on a paper account in 2026).
fn build_oco_placed_response(account: &Account, id: Uuid) -> Value {
    let both = account.oco_leg_ids(id).into_iter().flatten().rev();
    let both = both.filter_map(|id| account.find_order(id));
    let row = |order: &Order| {
        let number = render::ibkr_order_id(account, order.id).to_string();
        json!({"order_id": number, "order_status": "Submitted", "encrypt_message": "1",
               "local_order_id": order.client_order_id, "oca_group_id": format!("oco-{number}")})
    };
    both.map(row).collect()
}

/// Builds the response to an order placement: one row per order, with a bracket's exits first, as
/// recorded from the real API. `rejected_exits` is the number of additional rows that report a
/// failed exit.
fn build_order_placed_response(account: &Account, id: Uuid, rejected_exits: usize) -> Value {
    let entry = account.find_order(id);
    let exits = match entry.map(|entry| entry.group_role) {
        Some(OrderGroupRole::Entry {
            take_profit_id,
            stop_loss_id,
        }) => vec![stop_loss_id, take_profit_id],
        Some(OrderGroupRole::Exit { .. }) => return build_oco_placed_response(account, id),
        _ => vec![],
    };
    let parent = render::ibkr_order_id(account, id).to_string();
    let row = |number: &str, name: &str, value: Value| json!({"order_id": number, "order_status": "PreSubmitted", "encrypt_message": "1", name: value});
    let refused = json!({"order_id": "-1", "order_status": "Failed", "text": "Invalid price", "encrypt_message": "1"});
    let mut rows = vec![refused; rejected_exits];
    rows.extend(exits.iter().map(|exit| {
        let number = render::ibkr_order_id(account, *exit).to_string();
        row(&number, "parent_order_id", json!(parent))
    }));
    let name = entry.map(|entry| &entry.client_order_id);
    rows.push(row(&parent, "local_order_id", json!(name)));
    Value::Array(rows)
}
