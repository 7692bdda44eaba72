//! Alpaca's trading API.
//!
//! | module | what it is |
//! |---|---|
//! | `read` | PURE: orders, as they are asked for |
//! | `show` | PURE: orders, accounts, positions and refusals, as they are answered |
//! | `list` | PURE: which orders are listed |
//! | `activities` | PURE: what was traded and charged |
//! | `oauth` | logins of users |
//! | `updates` | the stream that says what becomes of orders |

use std::time::{Duration, SystemTime};

use hyper::{StatusCode, header::HeaderValue};
use rust_decimal::Decimal;
use serde_json::{Value, json};
use uuid::Uuid;

use super::{
    account::{ExchangeRefusal, Wish},
    carry_out,
    faults::Fault,
    market::Market,
    venue::{Floor, Member, Room},
};
use crate::{
    http::{self, HttpRequest, HttpResponse},
    order_types::{Kind, Side, TimeInForce},
    timestamp,
};

mod activities;
mod list;
pub(super) mod oauth;
mod parse;
mod render;
mod updates;

pub(super) use updates::stream;

/// Why a request fails.
#[derive(Debug)]
enum Failure {
    Login,
    NoRoute,
    Often,
    /// The request makes no sense.
    Wrong(String),
    /// There are no such activities.
    NoActivity(String),
    NoPosition,
    Refused(ExchangeRefusal),
    /// It was to fail.
    OnDemand(StatusCode),
}

impl From<ExchangeRefusal> for Failure {
    fn from(refusal: ExchangeRefusal) -> Self {
        Self::Refused(refusal)
    }
}

impl From<String> for Failure {
    fn from(message: String) -> Self {
        Self::Wrong(message)
    }
}

type Outcome = Result<(StatusCode, Value), Failure>;

/// Whose request it is: a key with its secret, or a token.
pub(super) fn login(asked: &HttpRequest) -> Option<(String, String)> {
    let pair = asked
        .header("apca-api-key-id")
        .zip(asked.header("apca-api-secret-key"));
    let (key, secret) = pair.or_else(|| Some((asked.token()?, "")))?;
    Some((key.to_owned(), secret.to_owned()))
}

/// Answers a request; none, if the answer is to be lost.
pub(super) async fn answer(floor: &Floor, asked: &HttpRequest) -> Option<HttpResponse> {
    let (fault, room) = match enter(floor, asked) {
        Ok(entered) => entered,
        Err(failure) => return Some(say(Err(failure), None)),
    };
    let act = || match room.is_some_and(|room| room.is_over) {
        true => say(Err(Failure::Often), room),
        false => say(act(floor, asked), room),
    };
    carry_out(fault, act, |status| {
        say(Err(Failure::OnDemand(status)), room)
    })
    .await
}

/// Requests that an account may make, and within which time.
const LIMIT: (u32, Duration) = (200, Duration::from_secs(60));

/// Who asks, what is to go wrong, and how much they may still ask.
fn enter(floor: &Floor, asked: &HttpRequest) -> Result<(Option<Fault>, Option<Room>), Failure> {
    let mut state = floor.lock();
    let (key, secret) = login(asked)
        .and_then(|it| state.resolve(it))
        .ok_or(Failure::Login)?;
    let (_, member) = state.enter(&key, &secret).ok_or(Failure::Login)?;
    let fault = member.faults.of_request(asked.method.as_str());
    Ok((fault, state.count(&key, LIMIT)))
}

fn say(outcome: Outcome, room: Option<Room>) -> HttpResponse {
    let (status, body) = outcome.unwrap_or_else(|failure| render::failure(&failure));
    let mut answer = match body {
        Value::Null => http::nothing(status),
        body => http::json(status, &body),
    };
    if let Some(room) = room {
        for (name, value) in [
            ("x-ratelimit-limit", u64::from(room.limit)),
            ("x-ratelimit-remaining", u64::from(room.left)),
            ("x-ratelimit-reset", timestamp::ms(room.more_at) / 1_000 + 1),
        ] {
            answer.headers_mut().insert(name, HeaderValue::from(value));
        }
    }
    answer
}

/// Does what is asked for.
fn act(floor: &Floor, asked: &HttpRequest) -> Outcome {
    let (mut state, now) = (floor.lock(), SystemTime::now());
    let (key, secret) = login(asked)
        .and_then(|it| state.resolve(it))
        .ok_or(Failure::Login)?;
    let (market, member) = state.enter(&key, &secret).ok_or(Failure::Login)?;
    let path: Vec<&str> = asked.path.trim_matches('/').split('/').collect();
    let ["v2", path @ ..] = &path[..] else {
        return Err(Failure::NoRoute);
    };
    let outcome = match (asked.method.as_str(), path) {
        ("GET", ["account"]) => Ok((StatusCode::OK, render::account(&member.account, market))),
        ("GET", ["clock"]) => Ok((StatusCode::OK, market.hours.clock(now.into()))),
        ("GET", ["account", "activities", kind @ ..]) => {
            let wanted = activities::ActivityQuery::read(asked, kind)?;
            let all = wanted.of(&member.account, &market.charging, now);
            Ok((StatusCode::OK, all))
        }
        ("GET", ["stocks", "quotes", "latest"]) => {
            let symbols: String = asked.query("symbols")?.unwrap_or_default();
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
        (method, ["positions", rest @ ..]) => positions(method, rest, market, member),
        (method, ["orders" | "orders:by_client_order_id", ..]) => {
            orders(method, path, asked, market, member)
        }
        _ => Err(Failure::NoRoute),
    };
    member.tell();
    outcome
}

fn positions(method: &str, path: &[&str], market: &mut Market, member: &mut Member) -> Outcome {
    let account = &mut member.account;
    let [symbol] = path else {
        let all = account.shown(SystemTime::now()).iter();
        let all = all.map(|(symbol, held)| render::position(symbol, *held, market.quote(symbol)));
        return match (method, path) {
            ("GET", []) => Ok((StatusCode::OK, all.collect())),
            _ => Err(Failure::NoRoute),
        };
    };
    let held = *account.positions.get(*symbol).ok_or(Failure::NoPosition)?;
    let quote = market.quote(symbol);
    match method {
        "GET" => Ok((StatusCode::OK, render::position(symbol, held, quote))),
        "DELETE" => {
            let closes = Wish {
                client_id: None,
                symbol: (*symbol).to_owned(),
                side: match held.quantity > Decimal::ZERO {
                    true => Side::Sell,
                    false => Side::Buy,
                },
                kind: Kind::Market,
                holds: TimeInForce::Day,
                quantity: held.quantity.abs(),
                exits: None,
                or_stop: None,
            };
            let id = account.place(closes, quote, SystemTime::now())?;
            Ok((StatusCode::OK, render::order(account, id)))
        }
        _ => Err(Failure::NoRoute),
    }
}

fn orders(
    method: &str,
    path: &[&str],
    asked: &HttpRequest,
    market: &mut Market,
    member: &mut Member,
) -> Outcome {
    let (account, now) = (&mut member.account, SystemTime::now());
    let named = |name: &str| {
        let id = Uuid::parse_str(name);
        id.map_err(|_| Failure::Wrong(format!("order_id is not a UUID: {name}")))
    };
    let id = match (method, path) {
        ("GET", ["orders"]) => {
            let asked = list::OrderQuery::read(asked)?;
            return Ok((StatusCode::OK, asked.of(account)));
        }
        ("POST", ["orders"]) => {
            let order: parse::Order = asked.json()?;
            let quote = market.quote(order.symbol());
            account.place(order.wish(quote)?, quote, now)?
        }
        ("DELETE", ["orders"]) => {
            let open = account
                .orders()
                .iter()
                .filter(|order| !order.status.is_final());
            let open: Vec<Uuid> = open.map(|order| order.id).collect();
            // One may take others with it.
            open.iter().for_each(|id| drop(account.cancel(*id, now)));
            let all = open
                .iter()
                .map(|id| json!({"id": id, "status": 200}))
                .collect();
            return Ok((StatusCode::MULTI_STATUS, all));
        }
        ("GET", ["orders:by_client_order_id"]) => {
            let name: String = asked.query("client_order_id")?.unwrap_or_default();
            let order = account
                .orders()
                .iter()
                .find(|order| order.client_id == name);
            order.ok_or(ExchangeRefusal::Unknown(name))?.id
        }
        ("GET", ["orders", id]) => named(id)?,
        ("PATCH", ["orders", id]) => {
            let change: parse::Change = asked.json()?;
            let id = named(id)?;
            if account
                .order(id)
                .is_some_and(|order| order.late.ends.is_some())
            {
                let why = "order cannot be replaced: it is in \"pending_cancel\" state";
                return Err(Failure::Wrong(why.into()));
            }
            account.replace(id, change.change()?, |symbol| market.quote(symbol), now)?
        }
        ("DELETE", ["orders", id]) => {
            account.cancel_late(named(id)?, member.faults.of_cancel(now), now)?;
            return Ok((StatusCode::NO_CONTENT, Value::Null));
        }
        _ => return Err(Failure::NoRoute),
    };
    match account.order(id) {
        Some(_) => Ok((StatusCode::OK, render::order(account, id))),
        None => Err(ExchangeRefusal::Unknown(id.to_string()).into()),
    }
}
