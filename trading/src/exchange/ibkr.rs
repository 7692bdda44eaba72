//! Simulation of Interactive Brokers' Web API, both through its gateway and with direct OAuth access.
//!
//! | module | purpose |
//! |---|---|
//! | `sessions` | logins, per-session state, and pending confirmations |
//! | `parse` | PURE: parses order requests |
//! | `render` | PURE: renders orders, accounts and quotes as JSON |
//! | `trades` | PURE: fills and their commissions |
//! | `streamer` | the stream of order updates |

use std::time::{Duration, SystemTime};

use hyper::StatusCode;
use serde_json::{Value, json};
use uuid::Uuid;

use super::{
    account::{Account, OrderError, OrderRequest},
    faults::FaultKind,
    market::Market,
    order::{Order, OrderLink},
    run_with_fault,
    venue::{Customer, RateLimit, Venue, VenueState},
};
use crate::{
    http::{self, HttpRequest, HttpResponse},
    json_fields,
};

mod parse;
mod render;
mod sessions;
mod streamer;
mod trades;

pub(super) use sessions::Sessions;
pub(super) use streamer::stream;

/// Rate limit for direct access.
const DIRECT_RATE_LIMIT: RateLimit = RateLimit {
    requests: 50,
    window: Duration::from_secs(1),
};
/// Rate limit for access through IBKR's gateway.
const GATEWAY_RATE_LIMIT: RateLimit = RateLimit {
    requests: 10,
    window: Duration::from_secs(1),
};
const POSITIONS_PER_PAGE: usize = 100;

/// An account's key and secret.
type Credentials = (String, String);

type ApiResult = Result<Value, (StatusCode, String)>;

fn bad_request(message: impl Into<String>) -> (StatusCode, String) {
    (StatusCode::BAD_REQUEST, message.into())
}

fn to_response(result: ApiResult) -> HttpResponse {
    match result {
        Ok(body) => http::json(StatusCode::OK, &body),
        Err((status, message)) => {
            let body = json!({"error": message, "statusCode": status.as_u16()});
            http::json(status, &body)
        }
    }
}

/// Handles a request. Returns `None` if an injected fault drops the response.
pub(super) async fn handle_request(venue: &Venue, request: &HttpRequest) -> Option<HttpResponse> {
    match request.path.as_str() {
        "/oauth2/api/v1/token" => return Some(sessions::token(request)),
        "/gw/api/v1/sso-sessions" => return Some(sessions::open_sso_session(venue, request)),
        _ => {}
    }
    let authenticated = {
        let mut state = venue.lock();
        let login = state.ibkr.credentials_for_request(request);
        login.and_then(|login| {
            let (_, customer) = state.authenticate(&login.0, &login.1)?;
            let has_competing_session = customer.faults.take(FaultKind::LoggedInElsewhere);
            let fault = customer.faults.take_for_request(request.method.as_str());
            if customer.faults.take(FaultKind::NewSession) {
                let orders = customer.account.orders().len();
                state.ibkr.renew(&login.0, orders);
            }
            let limit = if request.bearer_token().is_some() {
                DIRECT_RATE_LIMIT
            } else {
                GATEWAY_RATE_LIMIT
            };
            let rate_limit = state.count_request(&login.0, limit);
            let is_rate_limited = rate_limit.is_some_and(|rate_limit| rate_limit.is_exceeded);
            Some((fault, is_rate_limited, has_competing_session, login))
        })
    };
    let unauthorized = || Err((StatusCode::UNAUTHORIZED, "not authenticated".into()));
    let Some((fault, is_rate_limited, has_competing_session, login)) = authenticated else {
        return Some(to_response(unauthorized()));
    };
    if has_competing_session {
        // Only the status endpoints still succeed, with status 200.
        let is_status = request.path.contains("/iserver/auth/");
        return Some(to_response(if is_status {
            Ok(render::auth_status(true))
        } else {
            unauthorized()
        }));
    }
    if is_rate_limited {
        let message = "Too many requests";
        return Some(to_response(Err((
            StatusCode::TOO_MANY_REQUESTS,
            message.into(),
        ))));
    }
    let action = || to_response(route(&mut venue.lock(), &login, request));
    let fail = |status| to_response(Err((status, "Service Unavailable".into())));
    run_with_fault(fault, action, fail).await
}

fn route(state: &mut VenueState, login: &Credentials, request: &HttpRequest) -> ApiResult {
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
        | ("GET", ["iserver", "auth", "status"]) => return Ok(render::auth_status(false)),
        ("POST" | "GET", ["tickle"]) => return Ok(render::tickle(login)),
        ("POST", ["logout"]) => {
            let authenticated = state.authenticate(&login.0, &login.1);
            let orders = authenticated.map_or(0, |(_, customer)| customer.account.orders().len());
            state.ibkr.renew(&login.0, orders);
            return Ok(json!({"status": true}));
        }
        ("GET", ["iserver", "accounts"]) => {
            state.ibkr.mark_initialized(&login.0);
            return Ok(render::accounts(&number));
        }
        ("POST", ["iserver", "questions", "suppress"]) => {
            let body: Value = request.json().map_err(bad_request)?;
            state.ibkr.suppress(&login.0, &body["messageIds"]);
            return Ok(json!({"status": "submitted"}));
        }
        (_, ["iserver", ..]) if !state.ibkr.is_initialized(&login.0) => {
            return Err(bad_request("Bad Request: Please query /accounts first"));
        }
        ("POST", ["iserver", "reply", id]) => {
            let body: Value = request.json().map_err(bad_request)?;
            let held = state.ibkr.take_confirmation(&login.0, id);
            let held = held.ok_or_else(|| bad_request(format!("reply id not found: '{id}'")))?;
            return match body["confirmed"] == true {
                true => Ok(submit(state, login, held)),
                false => Ok(json!({"error": "the order was not confirmed"})),
            };
        }
        ("POST", ["iserver", "account", account_id, "orders"]) => {
            check_account(account_id)?;
            let orders: parse::OrdersBody = request.json().map_err(bad_request)?;
            let placed = parse::Submission::New(orders.into_request().map_err(bad_request)?);
            return Ok(confirm_or_submit(state, login, placed));
        }
        ("POST", ["iserver", "account", account_id, "order", id]) => {
            check_account(account_id)?;
            let change: parse::ModifyBody = request.json().map_err(bad_request)?;
            return Ok(confirm_or_submit(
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
            let held = render::positions(&customer.account, market);
            let mut pages = state
                .ibkr
                .position_cache(&login.0, || held)
                .chunks(POSITIONS_PER_PAGE);
            let rows = pages.nth(page);
            return Ok(rows.unwrap_or_default().iter().cloned().collect());
        }
        ("POST", ["portfolio", _, "positions", "invalidate"]) => {
            state.ibkr.invalidate_positions(&login.0);
            return Ok(json!({"message": "success"}));
        }
        // These lists are limited to one request every five seconds.
        ("GET", ["iserver", "account", "orders" | "trades"] | ["portfolio", "accounts"])
            if !state.ibkr.try_acquire_list(&login.0, &request.path) =>
        {
            return Err((StatusCode::TOO_MANY_REQUESTS, "Too many requests".into()));
        }
        // A session's first request returns an empty list, as does a forced refresh. The data comes
        // with the next one.
        ("GET", ["iserver", "account", list @ ("orders" | "trades")]) => {
            let force: Option<String> = request.query("force").map_err(bad_request)?;
            let is_forced = force.is_some_and(|force| force.eq_ignore_ascii_case("true"));
            let is_primed = state.ibkr.prime_list(&login.0, list);
            let authenticated = state.authenticate(&login.0, &login.1);
            let is_blank = authenticated
                .is_some_and(|(_, customer)| customer.faults.take(FaultKind::BlankList));
            if !is_primed || is_forced || is_blank {
                let blank = json!({"orders": [], "snapshot": false});
                return Ok(if *list == "orders" { blank } else { json!([]) });
            }
        }
        ("GET", ["iserver", "account", "order", "status", id]) => {
            let before = state.ibkr.prior_order_count(&login.0);
            if render::order_index(id).is_some_and(|at| at < before) {
                let message = "Service Unavailable";
                return Err((StatusCode::SERVICE_UNAVAILABLE, message.into()));
            }
        }
        _ => {}
    }
    let authenticated = state.authenticate(&login.0, &login.1);
    let (market, customer) = authenticated.ok_or_else(|| bad_request("no bridge"))?;
    let result = route_account(market, customer, request, &path);
    customer.publish_updates();
    result
}

/// Handles the endpoints that need only the account and no session state.
fn route_account(
    market: &mut Market,
    customer: &mut Customer,
    request: &HttpRequest,
    path: &[&str],
) -> ApiResult {
    let (account, now) = (&mut customer.account, SystemTime::now());
    let number = render::account_number(account);
    match (request.method.as_str(), path) {
        ("GET", ["iserver", "account", "orders"]) => {
            let orders = account.orders().iter().rev();
            let orders = orders.map(|order| render::live_order(account, order));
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
            Ok(render::order_status(account, order.ok_or_else(missing)?))
        }
        ("GET", ["iserver", "account", "trades"]) => {
            let days = request.query("days").map_err(bad_request)?;
            Ok(trades::list(account, &market.fee_schedule, days, now))
        }
        ("DELETE", ["iserver", "account", account_id, "order", id]) if *account_id == number => {
            let order = render::find_order(account, id).map(|order| order.id);
            let Some(order) = order else {
                return Ok(json!({"error": format!("OrderID {id} doesn't exist")}));
            };
            Ok(match account.cancel(order, now) {
                Ok(()) => {
                    let id: u64 = id.parse().unwrap_or_default();
                    json!({"msg": "Request was submitted", "order_id": id, "conid": -1, "account": null})
                }
                Err(error) => json!({"error": render::order_error(&error)}),
            })
        }
        ("GET", ["trsrv", "secdef", "schedule"]) => Ok(market.hours.ibkr_schedule(now.into())),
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
                .map(|symbol| (symbol.to_owned(), render::stock_contracts(symbol)));
            Ok(Value::Object(found.collect()))
        }
        ("GET", ["iserver", "marketdata", "snapshot"]) => {
            let conids: String = request
                .query("conids")
                .map_err(bad_request)?
                .unwrap_or_default();
            let conids = conids.split(',').filter_map(|conid| conid.parse().ok());
            Ok(conids.map(|conid| render::quote(conid, market)).collect())
        }
        ("GET", ["portfolio", "accounts"]) => Ok(json!([render::portfolio_account(&number)])),
        ("GET", ["portfolio", account_id, "ledger"]) if *account_id == number => {
            Ok(render::ledger(account, market))
        }
        ("GET", ["portfolio2", account_id, "positions"]) if *account_id == number => {
            Ok(render::realtime_positions(account, market))
        }
        _ => Err((StatusCode::NOT_FOUND, "Not found".into())),
    }
}

/// Returns a confirmation prompt if the order needs one, and otherwise submits it. A new order
/// voids a pending prompt.
fn confirm_or_submit(
    state: &mut VenueState,
    login: &Credentials,
    submission: parse::Submission,
) -> Value {
    match state.ibkr.request_confirmation(&login.0, &submission) {
        Some(question) => question,
        None => submit(state, login, submission),
    }
}

fn submit(state: &mut VenueState, login: &Credentials, submission: parse::Submission) -> Value {
    let Some((market, customer)) = state.authenticate(&login.0, &login.1) else {
        return json!({"error": "no bridge"});
    };
    let response = match submission {
        parse::Submission::New(order_request) => place_order(market, customer, order_request),
        parse::Submission::Modify(id, order_request) => {
            modify_order(market, customer, &id, &order_request)
        }
    };
    customer.publish_updates();
    response
}

/// Modifies an order, which keeps its id and its group.
fn modify_order(
    market: &mut Market,
    customer: &mut Customer,
    id: &str,
    order_request: &OrderRequest,
) -> Value {
    let account = &mut customer.account;
    let Some(old) = render::find_order(account, id).cloned() else {
        return json!({"error": format!("OrderID {id} doesn't exist")});
    };
    let is_same = (&old.symbol, old.side, old.kind.name())
        == (
            &order_request.symbol,
            order_request.side,
            order_request.kind.name(),
        );
    if !is_same {
        return json!({"error": "only the price, quantity and time in force can be changed"});
    }
    let (quote, now) = (market.quote(&order_request.symbol), SystemTime::now());
    match account.modify(
        old.id,
        order_request.kind,
        order_request.quantity,
        quote,
        now,
    ) {
        Ok(()) => json!([{"order_id": id, "order_status": "PreSubmitted", "encrypt_message": "1"}]),
        Err(error) => json!({"error": render::order_error(&error)}),
    }
}

/// Places an order. Like the real API, reports errors in the body of a 200 response.
fn place_order(
    market: &mut Market,
    customer: &mut Customer,
    mut order_request: OrderRequest,
) -> Value {
    let (quote, now) = (market.quote(&order_request.symbol), SystemTime::now());
    let name = order_request.client_id.clone();
    let mut rejected_exits = 0;
    if order_request.exits.is_some() && customer.faults.take(FaultKind::RefuseExits) {
        order_request.exits = None;
        rejected_exits = 2;
    }
    let placed = match customer.faults.take(FaultKind::RefuseLater) {
        true => {
            let message = "The margin requirement is not met.";
            Ok(customer.account.reject(&order_request, message.into(), now))
        }
        false => customer.account.place(order_request, quote, now),
    };
    match placed {
        Ok(id) => placement_response(&customer.account, id, rejected_exits),
        Err(OrderError::DuplicateClientId) => {
            let name = name.unwrap_or_default();
            json!({"error": format!("Order couldn't be submitted: Local order ID={name} is already registered")})
        }
        Err(error) => json!({"error": render::order_error(&error)}),
    }
}

/// Builds the placement response for an OCO group. Each row has the client order id that was sent
/// (recorded on a paper account in 2026).
fn oco_response(account: &Account, id: Uuid) -> Value {
    let both = account.oco_legs(id).into_iter().flatten().rev();
    let both = both.filter_map(|id| account.order(id));
    let row = |order: &Order| {
        let number = render::order_number(account, order.id).to_string();
        json!({"order_id": number, "order_status": "Submitted", "encrypt_message": "1",
               "local_order_id": order.client_id, "oca_group_id": format!("oco-{number}")})
    };
    both.map(row).collect()
}

/// Builds the placement response, with one row per ticket and the exits first, as in recorded
/// responses. `rejected_exits` rows report failures.
fn placement_response(account: &Account, id: Uuid, rejected_exits: usize) -> Value {
    let entry = account.order(id);
    let exits = match entry.map(|entry| entry.link) {
        Some(OrderLink::Entry { profit, loss }) => vec![loss, profit],
        Some(OrderLink::Exit { .. }) => return oco_response(account, id),
        _ => vec![],
    };
    let parent = render::order_number(account, id).to_string();
    let row = |number: &str, name: &str, value: Value| json!({"order_id": number, "order_status": "PreSubmitted", "encrypt_message": "1", name: value});
    let refused = json!({"order_id": "-1", "order_status": "Failed", "text": "Invalid price", "encrypt_message": "1"});
    let mut rows = vec![refused; rejected_exits];
    rows.extend(exits.iter().map(|exit| {
        let number = render::order_number(account, *exit).to_string();
        row(&number, "parent_order_id", json!(parent))
    }));
    let name = entry.map(|entry| &entry.client_id);
    rows.push(row(&parent, "local_order_id", json!(name)));
    Value::Array(rows)
}
