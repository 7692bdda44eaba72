//! PURE: reading Alpaca's answers.

use std::time::Duration;

use hyper::StatusCode;
use rust_decimal::Decimal;
use serde_json::{Value, json};

use crate::{
    broker::{Failure, Position, decimal, id_text, price},
    client::ClientResponse,
    clock::date,
    instrument::{AssetClass, Instrument, US_OPTION_MULTIPLIER},
    order::{Fills, Listed, Now, Order, Replaced, Standing, View},
    timestamp::{self, now_ms},
};

/// How the broker says that it has this id already; the code for that stands for other mistakes, too.
const TWICE: &str = "must be unique";
/// How it says that shares are promised to other orders, or have just been.
const PROMISED: &str = "insufficient qty available";
const DAY: Duration = Duration::from_secs(24 * 3_600);
/// Its code for what it does not have.
const MISSING: u64 = 40_410_000;

/// What an answer means; `Null` for what is not there.
pub(super) fn understood(answer: &ClientResponse) -> Result<Value, Failure> {
    let body = serde_json::from_slice::<Value>(&answer.body);
    let message = |body: &Value| body["message"].as_str().map(str::to_owned);
    match (answer.status, body) {
        (StatusCode::NO_CONTENT, _) => Ok(Value::Null),
        (StatusCode::NOT_FOUND, Ok(body)) if body["code"] == json!(MISSING) => Ok(Value::Null),
        (StatusCode::TOO_MANY_REQUESTS, _) => Err(Failure::Busy(more_in(answer))),
        (status, Ok(body)) if status.is_success() => Ok(body),
        (status, Ok(body)) => {
            let said = message(&body).unwrap_or_else(|| status.to_string());
            match status.as_u16() {
                401 => Err(Failure::Login(said)),
                403 | 422 if said.contains(PROMISED) => Err(Failure::NotFree(said)),
                400 | 403 | 422 if !said.contains(TWICE) => Err(Failure::Rejected(said)),
                _ => Err(Failure::Unclear(said)),
            }
        }
        (status, Err(_)) => Err(Failure::Unclear(format!("the broker answers {status}"))),
    }
}

/// When an account may ask again.
pub(super) fn more_in(answer: &ClientResponse) -> Duration {
    let reset = answer.headers.get("x-ratelimit-reset");
    let reset = reset.and_then(|value| value.to_str().ok()?.parse().ok());
    // Both times are the broker's: our clock may be wrong.
    let now = date(&answer.headers).and_then(|now| u64::try_from(now).ok());
    let now = Duration::from_millis(now.unwrap_or_else(now_ms));
    let wait = reset.map(|reset| Duration::from_secs(reset).saturating_sub(now));
    wait.unwrap_or(Duration::from_secs(10))
        .clamp(Duration::from_secs(1), Duration::from_secs(60))
}

/// Requires only what is used: brokers drop fields.
pub(super) fn view(order: &Value) -> Result<View, Failure> {
    let (Some(id), Some(status)) = (order["id"].as_str(), order["status"].as_str()) else {
        return Err(Failure::Unclear("the broker's answer is no order".into()));
    };
    let filled = decimal(&order["filled_qty"]);
    Ok(View {
        id: id.to_owned(),
        standing: match status {
            "filled" if filled >= decimal(&order["qty"]) => Standing::Filled,
            "canceled" => Standing::Canceled,
            // Another one is in its place, or else it has ended.
            "replaced" if order["replaced_by"].is_null() => Standing::Canceled,
            "expired" => Standing::Expired,
            "rejected" => Standing::Rejected,
            _ => Standing::Open,
        },
        status: status.to_owned(),
        filled,
        cost: filled * decimal(&order["filled_avg_price"]),
        filled_at: filled_at(order),
        is_average: true,
        now: now(order),
        ..View::default()
    })
}

fn filled_at(order: &Value) -> Option<u64> {
    let is_partial = order["status"] == "partially_filled";
    let updated_at = order["updated_at"].as_str().filter(|_| is_partial);
    timestamp::read(order["filled_at"].as_str().or(updated_at)?).map(timestamp::ms)
}

/// What an order is for; none, if that is a sum of money.
fn now(order: &Value) -> Option<Now> {
    let quantity = decimal(&order["qty"]);
    (!quantity.is_zero()).then(|| Now {
        quantity,
        limit: price(&order["limit_price"]),
        stop: price(&order["stop_price"]),
    })
}

/// What an order has traded after so much of it was filled.
pub(super) fn traded(trades: &Value, id: &str, filled: Decimal) -> Fills {
    let its = trades.as_array().into_iter().flatten();
    let its =
        its.filter(|trade| trade["order_id"] == json!(id) && decimal(&trade["cum_qty"]) > filled);
    its.fold(Fills::default(), |sum, trade| {
        let quantity = decimal(&trade["qty"]);
        let cost = quantity * decimal(&trade["price"]);
        sum + Fills { quantity, cost }
    })
}

/// What an order is that has replaced others, which have filled so much.
pub(super) fn replaced(order: &Value, earlier: Fills) -> Replaced {
    Replaced {
        filled: earlier.quantity,
        cost: earlier.cost,
        quantity: earlier.quantity + decimal(&order["qty"]),
        limit: price(&order["limit_price"]),
        stop: price(&order["stop_price"]),
    }
}

/// The exits of an order that are in force, the one that takes the profit first.
pub(super) fn live(order: &Value) -> Vec<&Value> {
    let mut legs: Vec<&Value> = order["legs"].as_array().into_iter().flatten().collect();
    // Those that were replaced stand beside what replaces them.
    legs.sort_by_key(|leg| (leg["type"] != "limit", leg["status"] == "replaced"));
    legs.dedup_by_key(|leg| leg["type"] == "limit");
    legs
}

/// Whether an order is what was wished for, and no other with the same id.
pub(super) fn is_meant(found: &Value, order: &Order) -> bool {
    let created = found["created_at"].as_str().and_then(timestamp::read);
    // Clocks differ. The broker keeps ids for good.
    let is_old = created.is_some_and(|created| created + DAY < timestamp::at(order.created));
    !is_old
        && found["symbol"] == json!(order.wish.symbol)
        && found["side"] == json!(order.wish.side.name())
        && decimal(&found["qty"]) == order.quantity()
}

/// An order in a list, where nothing but its id is certain to be there.
pub(super) fn listed(order: &Value) -> Result<Listed, Failure> {
    let text = |name: &str| order[name].as_str().unwrap_or_default().to_owned();
    Ok(Listed {
        name: text("client_order_id"),
        replaces: order["replaces"].as_str().map(str::to_owned),
        symbol: text("symbol"),
        instrument: instrument(order),
        group: group(order),
        is_spread: order["order_class"] == "mleg" && text("side").is_empty(),
        side: text("side"),
        kind: text("type"),
        holds: text("time_in_force"),
        quantity: decimal(&order["qty"]),
        money: price(&order["notional"]),
        limit: price(&order["limit_price"]),
        stop: price(&order["stop_price"]),
        view: view(order)?,
    })
}

pub(super) fn position(position: &Value) -> Position {
    Position {
        symbol: position["symbol"].as_str().unwrap_or_default().to_owned(),
        quantity: decimal(&position["qty"]),
        price: decimal(&position["current_price"]),
        value: decimal(&position["market_value"]),
        change: decimal(&position["unrealized_intraday_pl"]),
        lacks_price: position["market_value"].is_null(),
        instrument: instrument(position),
    }
}

/// A list does not link the legs of an order, but they are created together and for the same quantity.
fn group(order: &Value) -> Option<String> {
    let class = order["order_class"].as_str();
    class.filter(|class| ["bracket", "oco"].contains(class))?;
    let second = order["created_at"].as_str()?.get(..19)?;
    Some(format!("{second} {}", order["qty"]))
}

/// The instrument of an order or a position. An order with several legs has an empty class.
fn instrument(row: &Value) -> Instrument {
    let class = match row["asset_class"].as_str() {
        None | Some("us_equity") => AssetClass::Stock,
        Some("us_option") => AssetClass::Option,
        Some("crypto") => AssetClass::Crypto,
        Some(_) => AssetClass::Other,
    };
    Instrument {
        id: id_text(&row["asset_id"]),
        class,
        multiplier: (class == AssetClass::Option).then(|| US_OPTION_MULTIPLIER.into()),
        ..Instrument::default()
    }
}

/// Why an account may not trade, as the broker says: its own switches, the owner's, and the account's status.
pub(super) fn restriction(account: &Value) -> Option<String> {
    let switches = [
        ("account_blocked", "the account is blocked"),
        ("trading_blocked", "trading is blocked"),
        ("trade_suspended_by_user", "its owner has suspended trading"),
    ];
    let on = switches
        .into_iter()
        .find(|(name, _)| account[*name] == true);
    let status = account["status"].as_str().filter(|it| *it != "ACTIVE");
    let status = || status.map(|status| format!("its status is {status}"));
    on.map(|(_, why)| why.to_owned()).or_else(status)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn answer(status: u16, body: &str) -> Result<Value, Failure> {
        understood(&ClientResponse::new(status, &[], body))
    }

    #[test]
    fn only_the_brokers_word_is_a_rejection() {
        for (status, why) in [
            (403, "insufficient buying power"),
            (422, "not allowed for account"),
        ] {
            let said = json!({"code": 40_010_001, "message": why}).to_string();
            assert_eq!(answer(status, &said), Err(Failure::Rejected(why.into())));
        }
        let login = answer(401, r#"{"message": "no"}"#);
        assert!(matches!(login, Err(Failure::Login(_))));
        assert!(matches!(answer(429, ""), Err(Failure::Busy(_))));
        for (status, body) in [
            // It has the order already: what became of it is to be looked at.
            (422, r#"{"message": "client_order_id must be unique"}"#),
            (500, r#"{"message": "internal"}"#),
            (504, "<html>"),
            (403, "<html>a proxy</html>"),
            (404, r#"{"message": "no such page"}"#),
        ] {
            assert!(
                matches!(answer(status, body), Err(Failure::Unclear(_))),
                "{status} {body}"
            );
        }
        let missing = r#"{"code": 40410000, "message": "order not found for 1"}"#;
        assert_eq!(answer(404, missing), Ok(Value::Null));
    }

    #[test]
    fn the_brokers_clock_says_when_there_is_more() {
        let headers = [
            ("date", "Mon, 21 Dec 2026 10:28:39 GMT"),
            ("x-ratelimit-reset", "1797848949"),
        ];
        let answer = ClientResponse::new(429, &headers, "");
        assert_eq!(more_in(&answer), Duration::from_secs(30));
    }

    #[test]
    fn an_account_that_may_not_trade_says_why() {
        let good = json!({"status": "ACTIVE", "trading_blocked": false, "account_blocked": false});
        assert_eq!(restriction(&good), None);
        assert_eq!(restriction(&json!({})), None);
        for (name, value, said) in [
            ("trading_blocked", json!(true), "trading is blocked"),
            ("account_blocked", json!(true), "account is blocked"),
            ("trade_suspended_by_user", json!(true), "owner"),
            ("status", json!("ACCOUNT_CLOSED"), "ACCOUNT_CLOSED"),
        ] {
            let mut account = good.clone();
            account[name] = value;
            assert!(restriction(&account).unwrap().contains(said));
        }
    }

    #[test]
    fn a_status_without_its_quantity_is_no_end() {
        for (filled, standing) in [("3", Standing::Open), ("5", Standing::Filled)] {
            let order = json!({"id": "1", "status": "filled", "qty": "5", "filled_qty": filled});
            assert_eq!(view(&order).unwrap().standing, standing);
        }
    }

    #[test]
    fn exits_are_told_apart_by_their_kind_and_replaced_ones_left_out() {
        let leg = |id, kind, status| json!({"id": id, "type": kind, "status": status});
        let legs = json!([
            leg("1", "stop", "replaced"),
            leg("2", "stop", "held"),
            leg("3", "limit", "new")
        ]);
        let order = json!({"id": "0", "status": "filled", "legs": legs});
        let ids: Vec<&Value> = live(&order).into_iter().map(|leg| &leg["id"]).collect();
        assert_eq!(ids, ["3", "2"]);
    }

    /// The numbers are those of a recording (alpacahq/Alpaca-API#170).
    #[test]
    fn what_a_part_has_cost_is_the_sum_of_its_trades() {
        let trade = |order, quantity, cum| json!({"activity_type": "FILL", "order_id": order, "price": "31.6", "qty": quantity, "cum_qty": cum});
        let trades = json!([
            trade("a", "30", "1000"),
            trade("b", "7", "1000"),
            trade("a", "51", "970"),
            trade("a", "100", "869"),
        ]);
        let part = traded(&trades, "a", 869.into());
        assert_eq!(part.quantity, 81.into());
        assert_eq!(part.cost, "2559.6".parse().unwrap());
    }

    #[test]
    fn an_order_needs_no_more_than_what_is_used() {
        let order = json!({"id": "1", "status": "partially_filled", "filled_qty": "2", "filled_avg_price": 1.5});
        let view = view(&order).unwrap();
        assert_eq!(view.standing, Standing::Open);
        assert_eq!(view.cost, Decimal::from(3));
    }
}
