//! Interactive Brokers' Web API, as its gateway speaks it and as programs with a login of their own reach it.
//!
//! | module | what it is |
//! |---|---|
//! | `sessions` | who is logged in, and what was asked before |
//! | `read` | PURE: orders, as they are asked for |
//! | `show` | PURE: orders, accounts and prices, as they are answered |
//! | `trades` | PURE: what was traded, with its commissions |
//! | `streamer` | the stream that says what becomes of orders |

use std::time::{Duration, SystemTime};

use hyper::StatusCode;
use serde_json::{Value, json};
use uuid::Uuid;

use super::{
    account::{Account, ExchangeRefusal, Wish},
    carry_out,
    faults::FaultKind,
    market::Market,
    order::{Order, Part},
    venue::{Floor, Member, State},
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

/// Requests that programs with a login of their own may make, and those that come through the gateway.
const DIRECT: (u32, Duration) = (50, Duration::from_secs(1));
const GATEWAY: (u32, Duration) = (10, Duration::from_secs(1));
/// Positions that a page has.
const PAGE: usize = 100;

/// The account's key, and its secret.
type Login = (String, String);

type Outcome = Result<Value, (StatusCode, String)>;

fn wrong(message: impl Into<String>) -> (StatusCode, String) {
    (StatusCode::BAD_REQUEST, message.into())
}

fn say(outcome: Outcome) -> HttpResponse {
    match outcome {
        Ok(body) => http::json(StatusCode::OK, &body),
        Err((status, message)) => {
            let body = json!({"error": message, "statusCode": status.as_u16()});
            http::json(status, &body)
        }
    }
}

/// Answers a request; none, if the answer is to be lost.
pub(super) async fn answer(floor: &Floor, asked: &HttpRequest) -> Option<HttpResponse> {
    match asked.path.as_str() {
        "/oauth2/api/v1/token" => return Some(sessions::token(asked)),
        "/gw/api/v1/sso-sessions" => return Some(sessions::sso(floor, asked)),
        _ => {}
    }
    let entered = {
        let mut state = floor.lock();
        let login = state.ibkr.of_request(asked);
        login.and_then(|login| {
            let (_, member) = state.enter(&login.0, &login.1)?;
            let is_elsewhere = member.faults.has(FaultKind::LoggedInElsewhere);
            let fault = member.faults.of_request(asked.method.as_str());
            if member.faults.has(FaultKind::NewSession) {
                let orders = member.account.orders().len();
                state.ibkr.renew(&login.0, orders);
            }
            let limit = if asked.token().is_some() {
                DIRECT
            } else {
                GATEWAY
            };
            let room = state.count(&login.0, limit);
            let is_over = room.is_some_and(|room| room.is_over);
            Some((fault, is_over, is_elsewhere, login))
        })
    };
    let nobody = || Err((StatusCode::UNAUTHORIZED, "not authenticated".into()));
    let Some((fault, is_over, is_elsewhere, login)) = entered else {
        return Some(say(nobody()));
    };
    if is_elsewhere {
        // That alone is answered, and with status 200.
        let is_status = asked.path.contains("/iserver/auth/");
        return Some(say(if is_status {
            Ok(render::status(true))
        } else {
            nobody()
        }));
    }
    if is_over {
        let many = "Too many requests";
        return Some(say(Err((StatusCode::TOO_MANY_REQUESTS, many.into()))));
    }
    let act = || say(act(&mut floor.lock(), &login, asked));
    let fail = |status| say(Err((status, "Service Unavailable".into())));
    carry_out(fault, act, fail).await
}

fn act(state: &mut State, login: &Login, asked: &HttpRequest) -> Outcome {
    let path = asked.path.strip_prefix("/v1/api/").unwrap_or_default();
    let path: Vec<&str> = path.trim_matches('/').split('/').collect();
    let method = asked.method.as_str();
    let number = {
        let (_, member) = state
            .enter(&login.0, &login.1)
            .ok_or_else(|| wrong("no bridge"))?;
        render::number(&member.account)
    };
    let is_mine = |named: &str| match named == number {
        true => Ok(()),
        false => Err(wrong(format!("Account {named} is not available"))),
    };
    match (method, &path[..]) {
        ("POST", ["iserver", "auth", "ssodh", "init"] | ["iserver", "auth", "status"])
        | ("GET", ["iserver", "auth", "status"]) => return Ok(render::status(false)),
        ("POST" | "GET", ["tickle"]) => return Ok(render::tickle(login)),
        ("POST", ["logout"]) => {
            let entered = state.enter(&login.0, &login.1);
            let orders = entered.map_or(0, |(_, member)| member.account.orders().len());
            state.ibkr.renew(&login.0, orders);
            return Ok(json!({"status": true}));
        }
        ("GET", ["iserver", "accounts"]) => {
            state.ibkr.has_asked(&login.0);
            return Ok(render::accounts(&number));
        }
        ("POST", ["iserver", "questions", "suppress"]) => {
            let said: Value = asked.json().map_err(wrong)?;
            state.ibkr.suppress(&login.0, &said["messageIds"]);
            return Ok(json!({"status": "submitted"}));
        }
        (_, ["iserver", ..]) if !state.ibkr.may_ask(&login.0) => {
            return Err(wrong("Bad Request: Please query /accounts first"));
        }
        ("POST", ["iserver", "reply", id]) => {
            let said: Value = asked.json().map_err(wrong)?;
            let held = state.ibkr.answered(&login.0, id);
            let held = held.ok_or_else(|| wrong(format!("reply id not found: '{id}'")))?;
            return match said["confirmed"] == true {
                true => Ok(obey(state, login, held)),
                false => Ok(json!({"error": "the order was not confirmed"})),
            };
        }
        ("POST", ["iserver", "account", named, "orders"]) => {
            is_mine(named)?;
            let orders: parse::Orders = asked.json().map_err(wrong)?;
            let placed = parse::Submission::New(orders.placed().map_err(wrong)?);
            return Ok(ask_back(state, login, placed));
        }
        ("POST", ["iserver", "account", named, "order", id]) => {
            is_mine(named)?;
            let change: parse::Change = asked.json().map_err(wrong)?;
            return Ok(ask_back(state, login, change.of(id).map_err(wrong)?));
        }
        ("GET", ["portfolio", named, "positions", page]) => {
            is_mine(named)?;
            let page: usize = page.parse().map_err(|_| wrong("no page"))?;
            let (market, member) = state
                .enter(&login.0, &login.1)
                .ok_or_else(|| wrong("no bridge"))?;
            let held = render::positions(&member.account, market);
            let mut pages = state.ibkr.held(&login.0, || held).chunks(PAGE);
            let rows = pages.nth(page);
            return Ok(rows.unwrap_or_default().iter().cloned().collect());
        }
        ("POST", ["portfolio", _, "positions", "invalidate"]) => {
            state.ibkr.forget_held(&login.0);
            return Ok(json!({"message": "success"}));
        }
        // These lists can be had once in five seconds.
        ("GET", ["iserver", "account", "orders" | "trades"] | ["portfolio", "accounts"])
            if !state.ibkr.has_waited(&login.0, &asked.path) =>
        {
            return Err((StatusCode::TOO_MANY_REQUESTS, "Too many requests".into()));
        }
        // A session that asks for the first time learns nothing; whoever wants it fresh waits for the next answer.
        ("GET", ["iserver", "account", list @ ("orders" | "trades")]) => {
            let force: Option<String> = asked.query("force").map_err(wrong)?;
            let is_forced = force.is_some_and(|force| force.eq_ignore_ascii_case("true"));
            let is_primed = state.ibkr.is_primed(&login.0, list);
            let entered = state.enter(&login.0, &login.1);
            let is_blank =
                entered.is_some_and(|(_, member)| member.faults.has(FaultKind::BlankList));
            if !is_primed || is_forced || is_blank {
                let blank = json!({"orders": [], "snapshot": false});
                return Ok(if *list == "orders" { blank } else { json!([]) });
            }
        }
        ("GET", ["iserver", "account", "order", "status", id]) => {
            let before = state.ibkr.before(&login.0);
            if render::index(id).is_some_and(|at| at < before) {
                let why = "Service Unavailable";
                return Err((StatusCode::SERVICE_UNAVAILABLE, why.into()));
            }
        }
        _ => {}
    }
    let entered = state.enter(&login.0, &login.1);
    let (market, member) = entered.ok_or_else(|| wrong("no bridge"))?;
    let outcome = look(market, member, asked, &path);
    member.tell();
    outcome
}

/// Requests that need the account alone.
fn look(market: &mut Market, member: &mut Member, asked: &HttpRequest, path: &[&str]) -> Outcome {
    let (account, now) = (&mut member.account, SystemTime::now());
    let number = render::number(account);
    match (asked.method.as_str(), path) {
        ("GET", ["iserver", "account", "orders"]) => {
            let orders = account.orders().iter().rev();
            let orders = orders.map(|order| render::live(account, order));
            Ok(json!({"orders": orders.collect::<Vec<_>>(), "snapshot": true}))
        }
        ("GET", ["iserver", "account", "order", "status", id]) => {
            let order = render::found(account, id);
            let missing = || {
                (
                    StatusCode::SERVICE_UNAVAILABLE,
                    "Order not found".to_owned(),
                )
            };
            Ok(render::standing(account, order.ok_or_else(missing)?))
        }
        ("GET", ["iserver", "account", "trades"]) => {
            let days = asked.query("days").map_err(wrong)?;
            Ok(trades::list(account, &market.charging, days, now))
        }
        ("DELETE", ["iserver", "account", named, "order", id]) if *named == number => {
            let order = render::found(account, id).map(|order| order.id);
            let Some(order) = order else {
                return Ok(json!({"error": format!("OrderID {id} doesn't exist")}));
            };
            Ok(match account.cancel(order, now) {
                Ok(()) => {
                    let id: u64 = id.parse().unwrap_or_default();
                    json!({"msg": "Request was submitted", "order_id": id, "conid": -1, "account": null})
                }
                Err(refusal) => json!({"error": render::refusal(&refusal)}),
            })
        }
        ("GET", ["trsrv", "secdef", "schedule"]) => Ok(market.hours.schedule(now.into())),
        ("GET", ["portfolio", named, "summary"]) if *named == number => {
            let power = json_fields::shown(account.buying_power());
            Ok(json!({"buyingpower": {"amount": power, "currency": "USD", "isNull": false}}))
        }
        ("GET", ["trsrv", "stocks"]) => {
            let symbols: String = asked.query("symbols").map_err(wrong)?.unwrap_or_default();
            let found = symbols
                .split(',')
                .map(|symbol| (symbol.to_owned(), render::stock(symbol)));
            Ok(Value::Object(found.collect()))
        }
        ("GET", ["iserver", "marketdata", "snapshot"]) => {
            let conids: String = asked.query("conids").map_err(wrong)?.unwrap_or_default();
            let conids = conids.split(',').filter_map(|conid| conid.parse().ok());
            Ok(conids.map(|conid| render::quote(conid, market)).collect())
        }
        ("GET", ["portfolio", "accounts"]) => Ok(json!([render::portfolio_account(&number)])),
        ("GET", ["portfolio", named, "ledger"]) if *named == number => {
            Ok(render::ledger(account, market))
        }
        ("GET", ["portfolio2", named, "positions"]) if *named == number => {
            Ok(render::fresh_positions(account, market))
        }
        _ => Err((StatusCode::NOT_FOUND, "Not found".into())),
    }
}

/// Asks back before it obeys, if there is something to ask. Another order makes an open question void.
fn ask_back(state: &mut State, login: &Login, wanted: parse::Submission) -> Value {
    match state.ibkr.question(&login.0, &wanted) {
        Some(question) => question,
        None => obey(state, login, wanted),
    }
}

fn obey(state: &mut State, login: &Login, wanted: parse::Submission) -> Value {
    let Some((market, member)) = state.enter(&login.0, &login.1) else {
        return json!({"error": "no bridge"});
    };
    let done = match wanted {
        parse::Submission::New(wish) => place(market, member, wish),
        parse::Submission::Changed(id, wish) => change(market, member, &id, &wish),
    };
    member.tell();
    done
}

/// Changes an order: it keeps its number, and its place in a group.
fn change(market: &mut Market, member: &mut Member, id: &str, wish: &Wish) -> Value {
    let account = &mut member.account;
    let Some(old) = render::found(account, id).cloned() else {
        return json!({"error": format!("OrderID {id} doesn't exist")});
    };
    let is_same =
        (&old.symbol, old.side, old.kind.name()) == (&wish.symbol, wish.side, wish.kind.name());
    if !is_same {
        return json!({"error": "only the price, the quantity and the time in force can be changed here"});
    }
    let (quote, now) = (market.quote(&wish.symbol), SystemTime::now());
    match account.change(old.id, wish.kind, wish.quantity, quote, now) {
        Ok(()) => json!([{"order_id": id, "order_status": "PreSubmitted", "encrypt_message": "1"}]),
        Err(refusal) => json!({"error": render::refusal(&refusal)}),
    }
}

/// Takes an order, and says it as the broker does: with status 200, whatever came of it.
fn place(market: &mut Market, member: &mut Member, mut wish: Wish) -> Value {
    let (quote, now) = (market.quote(&wish.symbol), SystemTime::now());
    let name = wish.client_id.clone();
    let mut lost = 0;
    if wish.exits.is_some() && member.faults.has(FaultKind::RefuseExits) {
        wish.exits = None;
        lost = 2;
    }
    let placed = match member.faults.has(FaultKind::RefuseLater) {
        true => {
            let why = "The margin requirement is not met.";
            Ok(member.account.reject(&wish, why.into(), now))
        }
        false => member.account.place(wish, quote, now),
    };
    match placed {
        Ok(id) => answers(&member.account, id, lost),
        Err(ExchangeRefusal::Twice) => {
            let name = name.unwrap_or_default();
            json!({"error": format!("Order couldn't be submitted: Local order ID={name} is already registered")})
        }
        Err(refusal) => json!({"error": render::refusal(&refusal)}),
    }
}

/// The same of a group without an entry: each row has the name that was sent (recorded on a paper account in 2026).
fn group(account: &Account, id: Uuid) -> Value {
    let both = account.exits_with(id).into_iter().flatten().rev();
    let both = both.filter_map(|id| account.order(id));
    let row = |order: &Order| {
        let number = render::order_number(account, order.id).to_string();
        json!({"order_id": number, "order_status": "Submitted", "encrypt_message": "1",
               "local_order_id": order.client_id, "oca_group_id": format!("oco-{number}")})
    };
    both.map(row).collect()
}

/// One for each ticket: recorded answers have the exits first. So many exits were refused.
fn answers(account: &Account, id: Uuid, lost: usize) -> Value {
    let entry = account.order(id);
    let exits = match entry.map(|entry| entry.part) {
        Some(Part::Entry { profit, loss }) => vec![loss, profit],
        Some(Part::Exit { .. }) => return group(account, id),
        _ => vec![],
    };
    let parent = render::order_number(account, id).to_string();
    let row = |number: &str, name: &str, value: Value| json!({"order_id": number, "order_status": "PreSubmitted", "encrypt_message": "1", name: value});
    let refused = json!({"order_id": "-1", "order_status": "Failed", "text": "Invalid price", "encrypt_message": "1"});
    let mut rows = vec![refused; lost];
    rows.extend(exits.iter().map(|exit| {
        let number = render::order_number(account, *exit).to_string();
        row(&number, "parent_order_id", json!(parent))
    }));
    let name = entry.map(|entry| &entry.client_id);
    rows.push(row(&parent, "local_order_id", json!(name)));
    Value::Array(rows)
}
