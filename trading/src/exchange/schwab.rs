//! Schwab's trader API.
//!
//! | module | what it is |
//! |---|---|
//! | `logins` | who has logged in, and the tokens that stand for that |
//! | `manners` | PURE: ways of the broker that not every login meets |
//! | `read` | PURE: orders, as they are asked for |
//! | `show` | PURE: orders and accounts, as they are answered |
//! | `transactions` | PURE: what was traded, with its fees |
//! | `streamer` | the stream that says that something has happened |

use std::time::{Duration, SystemTime};

use hyper::{
    StatusCode,
    header::{DATE, HeaderName, HeaderValue, LOCATION},
};
use rust_decimal::Decimal;
use serde_json::{Value, json};
use uuid::Uuid;

use super::{
    account::{Account, ExchangeRefusal, Wish},
    carry_out,
    market::Market,
    order::{Order, Part},
    venue::{Floor, Member},
};
use crate::{
    http::{self, HttpRequest, HttpResponse},
    order_types::Side,
};

mod logins;
mod parse;
mod quirks;
mod render;
mod streamer;
mod transactions;

pub(super) use logins::Logins;
pub(super) use quirks::Manners;
use quirks::Names;
pub(super) use streamer::stream;

/// Where the broker says that its orders are, wherever it is itself: its clients look for that.
const ORIGIN: &str = "https://api.schwabapi.com/trader/v1";
/// The first order of an account has the next number.
const FIRST: usize = 1_000_000_000;
/// Requests that an account may make, and within which time.
const LIMIT: (u32, Duration) = (120, Duration::from_secs(60));

/// A status, what is said, and where a new order is.
type Outcome = Result<(StatusCode, Value, Option<String>), (StatusCode, String)>;

fn wrong(message: String) -> (StatusCode, String) {
    (StatusCode::BAD_REQUEST, message)
}

fn missing() -> (StatusCode, String) {
    (StatusCode::NOT_FOUND, "Not Found".into())
}

fn good(body: Value) -> Outcome {
    Ok((StatusCode::OK, body, None))
}

/// Answers a request; none, if the answer is to be lost.
pub(super) async fn answer(floor: &Floor, asked: &HttpRequest) -> Option<HttpResponse> {
    if let Some(what) = asked.path.strip_prefix("/v1/oauth/") {
        return Some(logins::answer(floor, asked, what));
    }
    let entered = {
        let mut state = floor.lock();
        let login = state.schwab.of_token(asked.token().unwrap_or_default());
        login.and_then(|(key, secret)| {
            let (_, member) = state.enter(&key, &secret)?;
            let fault = member.faults.of_request(asked.method.as_str());
            // Only what changes orders is counted.
            let is_counted = asked.method != "GET";
            let room = is_counted.then(|| state.count(&key, LIMIT)).flatten();
            let is_over = room.is_some_and(|room| room.is_over);
            Some((fault, is_over, state.schwab.manners(&key), (key, secret)))
        })
    };
    let Some((fault, is_over, manners, (key, secret))) = entered else {
        let detail = "Client not authorized".to_owned();
        return Some(say(Err((StatusCode::UNAUTHORIZED, detail))));
    };
    if is_over {
        return Some(say(Err((StatusCode::TOO_MANY_REQUESTS, String::new()))));
    }
    let act = || {
        let mut state = floor.lock();
        let mut all = Vec::new();
        let mut its = key.clone();
        for one in manners.keys(&key) {
            let Some((_, member)) = state.enter(&one, &secret) else {
                return say(Err(missing()));
            };
            let hash = render::hash(&member.account);
            if asked.path.split('/').any(|part| part == hash) {
                its = one;
            }
            all.push(json!({"accountNumber": render::number(&member.account), "hashValue": hash}));
        }
        let Some((market, member)) = state.enter(&its, &secret) else {
            return say(Err(missing()));
        };
        if asked.path == "/trader/v1/accounts/accountNumbers" && asked.method == "GET" {
            return say(good(json!(all)));
        }
        let outcome = act(market, member, asked, &manners);
        member.tell();
        say(outcome)
    };
    let fail = |status| say(Err((status, "it was to fail".into())));
    let mut answer = carry_out(fault, act, fail).await?;
    if manners.clock != 0 {
        let date = render::date(manners.theirs(SystemTime::now()));
        if let Ok(date) = HeaderValue::try_from(date) {
            answer.headers_mut().insert(DATE, date);
        }
    }
    Some(answer)
}

fn say(outcome: Outcome) -> HttpResponse {
    let (status, body, location) = match outcome {
        Ok(outcome) => outcome,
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
    let mut answer = match body {
        Value::Null => http::nothing(status),
        body => http::json(status, &body),
    };
    let headers = answer.headers_mut();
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
    answer
}

fn act(
    market: &mut Market,
    member: &mut Member,
    asked: &HttpRequest,
    manners: &Manners,
) -> Outcome {
    let path: Vec<&str> = asked.path.trim_matches('/').split('/').collect();
    let account = &mut member.account;
    // «live until one of the orders receives a partial or complete execution. When this occurs, a request to cancel the
    // other order is sent» (help of StreetSmart Central, Advanced Order Types)
    account.ends_on_part = true;
    let hash = render::hash(account);
    match (asked.method.as_str(), &path[..]) {
        ("GET", ["marketdata", "v1", "quotes"]) => {
            let symbols: String = asked.query("symbols").map_err(wrong)?.unwrap_or_default();
            let symbols = symbols.split(',').filter(|symbol| !symbol.is_empty());
            good(quotes(market, symbols))
        }
        ("GET", ["marketdata", "v1", symbol, "quotes"]) => {
            good(quotes(market, [*symbol].into_iter()))
        }
        ("GET", ["marketdata", "v1", "markets"]) => {
            let day: Option<String> = asked.query("date").map_err(wrong)?;
            good(
                market
                    .hours
                    .markets(day.as_deref(), SystemTime::now().into()),
            )
        }
        ("GET", ["trader", "v1", "userPreference"]) => {
            let host = asked.header("host").unwrap_or_default();
            good(render::preferences(account, host))
        }
        ("GET", ["trader", "v1", "accounts"]) => {
            good(json!([render::account(account, market, manners)]))
        }
        ("GET", ["trader", "v1", "accounts", named]) if *named == hash => {
            good(render::account(account, market, manners))
        }
        ("GET", ["trader", "v1", "accounts", named, "transactions"]) if *named == hash => {
            let now = SystemTime::now();
            let wanted = transactions::TransactionQuery::read(asked).map_err(wrong)?;
            good(wanted.of(account, &market.charging, manners, now))
        }
        (method, ["trader", "v1", "accounts", named, "orders", rest @ ..]) if *named == hash => {
            orders(method, rest, asked, market, account, manners)
        }
        _ => Err(missing()),
    }
}

fn quotes<'a>(market: &mut Market, symbols: impl Iterator<Item = &'a str>) -> Value {
    let quotes = symbols.map(|symbol| (symbol.to_owned(), render::quote(symbol, market)));
    Value::Object(quotes.collect())
}

fn orders(
    method: &str,
    path: &[&str],
    asked: &HttpRequest,
    market: &mut Market,
    account: &mut Account,
    manners: &Manners,
) -> Outcome {
    let now = SystemTime::now();
    let new = |account: &Account, id: Uuid| {
        let its = account.exits_with(id).map_or(id, |[_, last]| last);
        let number = match manners.names {
            Names::It => Some(render::order_number(account, its)),
            Names::Another => Some(FIRST + 1),
            Names::Nothing => None,
        };
        let place = |number| {
            format!(
                "{ORIGIN}/accounts/{}/orders/{number}",
                render::hash(account)
            )
        };
        Ok((StatusCode::CREATED, Value::Null, number.map(place)))
    };
    match (method, path) {
        ("POST", []) => {
            let wish = asked.json::<parse::Order>().and_then(parse::Order::wish);
            let wish = wish.map_err(wrong)?;
            // What it refuses, it says later.
            let id = match manners.closing_only && !is_closing(account, &wish) {
                true => {
                    let why = "This account may only close positions.".to_owned();
                    account.reject(&wish, why, now)
                }
                false => {
                    let quote = market.quote(&wish.symbol);
                    let placed = account.place(wish.clone(), quote, now);
                    placed.unwrap_or_else(|refusal| {
                        account.reject(&wish, render::refusal(&refusal), now)
                    })
                }
            };
            new(account, id)
        }
        ("GET", []) => {
            let moment = |name| -> Result<SystemTime, String> {
                let text: Option<String> = asked.query(name)?;
                super::moment(&text.ok_or_else(|| format!("{name} is required"))?)
            };
            let from = moment("fromEnteredTime").map_err(wrong)?;
            let to = moment("toEnteredTime").map_err(wrong)?;
            let most = asked.query("maxResults").map_err(wrong)?.unwrap_or(3_000);
            let orders = account.orders().iter().rev();
            let entered = |order: &Order| manners.theirs(order.created);
            let orders = orders.filter(|order| (from..=to).contains(&entered(order)));
            // Exits stand below their entry, or together.
            let is_first = |order: &Order| match account.exits_with(order.id) {
                Some([first, _]) => order.is_of_pair() && order.id == first,
                None => true,
            };
            let orders = orders.filter(|order| is_first(order)).take(most);
            good(
                orders
                    .map(|order| match account.exits_with(order.id) {
                        Some(both) => render::pair(account, both, manners),
                        None => render::order(account, order, manners),
                    })
                    .collect(),
            )
        }
        (_, [number]) => {
            let at = number.parse::<usize>().ok();
            let at = at.and_then(|number| number.checked_sub(FIRST + 1));
            let order = at.and_then(|at| account.orders().get(at));
            let order = order.ok_or_else(missing)?.clone();
            match method {
                // What holds it and another one together has the same number.
                "GET" => good(match account.exits_with(order.id) {
                    Some(both) if both[1] == order.id => render::pair(account, both, manners),
                    _ => render::order(account, &order, manners),
                }),
                "DELETE" => match account.cancel(order.id, now) {
                    Ok(()) => good(Value::Null),
                    Err(refusal) => Err(wrong(render::refusal(&refusal))),
                },
                "PUT" if !matches!(order.part, Part::Alone) => {
                    let wish = asked.json::<parse::Order>().and_then(parse::Order::wish);
                    let wish = wish.map_err(wrong)?;
                    let id = replace(account, &order, wish, market).map_err(wrong)?;
                    new(account, id)
                }
                "PUT" => {
                    let wish = asked.json::<parse::Order>().and_then(parse::Order::change);
                    let change = wish.map_err(wrong)?;
                    let quote = |symbol: &str| market.quote(symbol);
                    let id = account.replace(order.id, change, quote, now);
                    new(
                        account,
                        id.map_err(|refusal: ExchangeRefusal| wrong(render::refusal(&refusal)))?,
                    )
                }
                _ => Err(missing()),
            }
        }
        _ => Err(missing()),
    }
}

/// Puts other orders in the place of one, and of those that belong to it. No document says what becomes of a group of
/// which one order is replaced, so that is not done here.
fn replace(
    account: &mut Account,
    order: &Order,
    wish: Wish,
    market: &mut Market,
) -> Result<Uuid, String> {
    let old = match (order.part, account.exits_with(order.id)) {
        (Part::Entry { profit, loss }, _) if wish.exits.is_some() => vec![order.id, profit, loss],
        (_, Some(both)) if wish.or_stop.is_some() => both.to_vec(),
        _ => return Err("an order of a group is replaced together with the others here".into()),
    };
    let (quote, now) = (market.quote(&wish.symbol), SystemTime::now());
    match account.replace_all(&old, wish.clone(), quote, now) {
        Err(refusal @ (ExchangeRefusal::Money { .. } | ExchangeRefusal::Shares { .. })) => {
            // What it refuses, it says later; the old ones stay.
            Ok(account.reject(&wish, render::refusal(&refusal), now))
        }
        placed => placed.map_err(|refusal| render::refusal(&refusal)),
    }
}

/// Whether an order makes a position smaller.
fn is_closing(account: &Account, wish: &Wish) -> bool {
    let held = account.positions.get(&wish.symbol);
    let held = held.map_or(Decimal::ZERO, |held| held.quantity);
    match wish.side {
        Side::Buy => held < Decimal::ZERO,
        Side::Sell => held > Decimal::ZERO,
    }
}
