//! PURE: reading Schwab's answers.

use std::time::Duration;

use hyper::{StatusCode, header::RETRY_AFTER};
use rust_decimal::Decimal;
use serde_json::Value;

use crate::{
    broker::{Failure, Funds, PLAY, Position, decimal, id_text, perhaps, price},
    client::ClientResponse,
    instrument::{AssetClass, Instrument},
    order::{Listed, Now, Standing, View},
    timestamp,
};

/// How long the broker is left alone if it does not say it.
const BUSY: Duration = Duration::from_secs(60);
/// The longest `Retry-After` that is honored.
const MAX_PAUSE: Duration = Duration::from_secs(3_600);

/// Our name for a share of the broker's.
pub(super) fn ours(symbol: &str) -> String {
    match symbol.split_once('/') {
        // What begins so is a future.
        Some((name, class)) if !name.is_empty() => format!("{name}.{class}"),
        _ => symbol.to_owned(),
    }
}

/// Why an answer is none that was wanted.
pub(super) fn failure(answer: &ClientResponse) -> Failure {
    let body = answer.json();
    let error = &body["errors"][0];
    let said = [&body["message"], &error["detail"], &error["title"], error];
    let said = said.into_iter().find_map(Value::as_str);
    let text = said.map_or_else(|| answer.status.to_string(), str::to_owned);
    match answer.status {
        StatusCode::TOO_MANY_REQUESTS => {
            let pause = answer.headers.get(RETRY_AFTER);
            let pause = pause.and_then(|value| value.to_str().ok()?.parse().ok());
            Failure::Busy(pause.map_or(BUSY, Duration::from_secs).min(MAX_PAUSE))
        }
        StatusCode::UNAUTHORIZED => Failure::Login(text),
        // Without its own words, something in between may have answered.
        StatusCode::BAD_REQUEST | StatusCode::NOT_FOUND | StatusCode::UNPROCESSABLE_ENTITY
            if said.is_some() =>
        {
            Failure::Rejected(text)
        }
        _ => Failure::Unclear(text),
    }
}

/// The number of an order.
pub(super) fn id(order: &Value) -> Option<String> {
    let id = &order["orderId"];
    let number = || Some(id.as_u64()?.to_string());
    id.as_str().map(str::to_owned).or_else(number)
}

/// Whether it only holds two orders together, of which one ends the other. It has no status of its own.
pub(super) fn is_pair(order: &Value) -> bool {
    order["orderStrategyType"] == "OCO"
}

/// The orders that a pair holds together, the one that takes the profit first.
pub(super) fn parts(pair: &Value) -> Vec<&Value> {
    let parts = pair["childOrderStrategies"].as_array();
    let mut parts: Vec<&Value> = parts.into_iter().flatten().collect();
    parts.sort_by_key(|part| part["orderType"] != "LIMIT");
    parts
}

/// The order that stands for others: of a pair, the one that takes the profit.
pub(super) fn front(order: &Value) -> &Value {
    let first = is_pair(order).then(|| parts(order).into_iter().next());
    first.flatten().unwrap_or(order)
}

/// Requires only what is used: brokers drop fields.
pub(super) fn view(order: &Value) -> Result<View, Failure> {
    if is_pair(order) {
        let mut parts = parts(order).into_iter();
        let first = view(parts.next().unwrap_or(&Value::Null))?;
        let legs = parts.map(view).collect::<Result<_, _>>()?;
        return Ok(View { legs, ..first });
    }
    let (Some(id), Some(status)) = (id(order), order["status"].as_str()) else {
        return Err(Failure::Unclear("the broker's answer is no order".into()));
    };
    let filled = decimal(&order["filledQuantity"]);
    let why = order["statusDescription"].as_str();
    let exits = parts(&order["childOrderStrategies"][0]);
    Ok(View {
        id,
        standing: match status {
            "FILLED" if filled >= decimal(&order["quantity"]) => Standing::Filled,
            "CANCELED" => Standing::Canceled,
            "REPLACED" => Standing::Replaced,
            "EXPIRED" => Standing::Expired,
            "REJECTED" => Standing::Rejected,
            _ => Standing::Open,
        },
        status: why.map_or_else(|| status.to_owned(), |why| format!("{status}: {why}")),
        filled,
        cost: cost(order),
        filled_at: executions(order)
            .filter_map(|leg| moment(&leg["time"]))
            .max(),
        now: now(order),
        legs: exits.into_iter().map(view).collect::<Result<_, _>>()?,
        ..View::default()
    })
}

/// What an order is for; none, if it does not say how many shares.
fn now(order: &Value) -> Option<Now> {
    let quantity = decimal(&order["quantity"]);
    (!quantity.is_zero()).then(|| Now {
        quantity,
        limit: price(&order["price"]),
        stop: price(&order["stopPrice"]),
    })
}

/// The executions of an order. A cancellation is listed as one too.
fn executions(order: &Value) -> impl Iterator<Item = &Value> {
    let activities = order["orderActivityCollection"].as_array();
    let fills = activities.into_iter().flatten();
    let fills = fills.filter(|it| it["executionType"].as_str().is_none_or(|it| it == "FILL"));
    let legs = fills.filter_map(|activity| activity["executionLegs"].as_array());
    legs.flatten()
}

/// The cost of the filled part.
fn cost(order: &Value) -> Decimal {
    let costs = executions(order).map(|leg| decimal(&leg["quantity"]) * decimal(&leg["price"]));
    costs.fold(Decimal::ZERO, Decimal::saturating_add)
}

/// An order, and those below it.
pub(super) fn all(order: &Value) -> Vec<&Value> {
    let children = order["childOrderStrategies"].as_array();
    let children = children.into_iter().flatten().flat_map(all);
    // What only holds others together has no status.
    let this = order["status"].is_string().then_some(order);
    this.into_iter().chain(children).collect()
}

/// An order and those below it, as a group.
pub(super) fn listed_group(root: &Value) -> Result<Vec<Listed>, Failure> {
    let orders = all(root);
    let group = orders.first().and_then(|first| id(first));
    let in_group = |order| {
        let group = group.clone();
        Ok(Listed {
            group,
            ..listed(order)?
        })
    };
    orders.into_iter().map(in_group).collect()
}

fn listed(order: &Value) -> Result<Listed, Failure> {
    let text = |value: &Value| value.as_str().unwrap_or_default().to_lowercase();
    let leg = &order["orderLegCollection"][0];
    Ok(Listed {
        symbol: ours(leg["instrument"]["symbol"].as_str().unwrap_or_default()),
        instrument: instrument(&leg["instrument"]),
        is_spread: !order["orderLegCollection"][1].is_null(),
        side: text(&leg["instruction"]),
        kind: text(&order["orderType"]),
        holds: text(&order["duration"]),
        quantity: decimal(&order["quantity"]),
        limit: price(&order["price"]),
        stop: price(&order["stopPrice"]),
        view: view(order)?,
        ..Listed::default()
    })
}

/// A time in ms since 1970, as the broker writes it: `2024-09-16T15:12:14+0000`.
pub(super) fn moment(time: &Value) -> Option<u64> {
    let text = time.as_str()?;
    let text = match text.split_at_checked(text.len().checked_sub(5)?) {
        Some((at, zone)) if zone.starts_with(['+', '-']) => {
            format!("{at}{}:{}", &zone[..3], &zone[3..])
        }
        _ => text.to_owned(),
    };
    timestamp::read(&text).map(timestamp::ms)
}

pub(super) fn funds(answer: &ClientResponse) -> Result<Funds, Failure> {
    let found = answer.json();
    let account = &found["securitiesAccount"];
    let Some(number) = account["accountNumber"].as_str() else {
        return Err(Failure::Unclear("the broker's answer is no account".into()));
    };
    let balances = &account["currentBalances"];
    let total = decimal(&found["aggregatedBalance"]["liquidationValue"]);
    let positions: Vec<Position> = account["positions"]
        .as_array()
        .into_iter()
        .flatten()
        .map(position)
        .collect();
    // The profits of the positions would lack those that were closed today.
    let values = perhaps(&balances["liquidationValue"])
        .zip(perhaps(&account["initialBalances"]["liquidationValue"]));
    let day_change = values.map(|(now, at_start)| now - at_start);
    Ok(Funds {
        number: number.to_owned(),
        // It has no accounts on paper.
        is_live: !answer.headers.contains_key(PLAY),
        is_play: answer.headers.contains_key(PLAY),
        cash: decimal(&balances["cashBalance"]),
        // Accounts without credit have the other one.
        power: perhaps(&balances["buyingPower"])
            .or_else(|| perhaps(&balances["cashAvailableForTrading"])),
        total,
        day_change: day_change.unwrap_or_default(),
        lacks_day_change: day_change.is_none(),
        positions,
        ..Funds::default()
    })
}

/// Why an account may not trade as it likes.
pub(super) fn restriction(found: &Value) -> Option<String> {
    let is_closing = found["securitiesAccount"]["isClosingOnlyRestricted"] == true;
    is_closing.then(|| "only orders that close a position are taken".into())
}

fn position(position: &Value) -> Position {
    let number = |name: &str| decimal(&position[name]);
    let (quantity, value) = (
        number("longQuantity") - number("shortQuantity"),
        number("marketValue"),
    );
    let symbol = position["instrument"]["symbol"].as_str();
    Position {
        symbol: ours(symbol.unwrap_or_default()),
        quantity,
        price: value.checked_div(quantity).unwrap_or_default().round_dp(6),
        value,
        change: number("currentDayProfitLoss"),
        instrument: instrument(&position["instrument"]),
        lacks_price: perhaps(&position["marketValue"]).is_none(),
    }
}

pub(super) fn instrument(instrument: &Value) -> Instrument {
    let class = match instrument["assetType"].as_str() {
        // Exchange-traded funds are collective investments.
        None | Some("EQUITY" | "COLLECTIVE_INVESTMENT") => AssetClass::Stock,
        Some("OPTION") => AssetClass::Option,
        Some(_) => AssetClass::Other,
    };
    Instrument {
        id: id_text(&instrument["cusip"]),
        class,
        multiplier: price(&instrument["optionMultiplier"])
            .or(price(&instrument["optionPremiumMultiplier"])),
        ..Instrument::default()
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::{super::tickets::theirs, *};

    #[test]
    fn only_the_brokers_word_is_a_rejection() {
        let rejected = ClientResponse::new(400, &[], r#"{"message": "no", "errors": ["no"]}"#);
        assert_eq!(failure(&rejected), Failure::Rejected("no".into()));
        for (status, body) in [
            (400, "<html>"),
            (500, r#"{"message": "internal"}"#),
            (404, ""),
            (504, ""),
        ] {
            let failure = failure(&ClientResponse::new(status, &[], body));
            assert!(matches!(failure, Failure::Unclear(_)), "{status} {body}");
        }
        assert_eq!(
            failure(&ClientResponse::new(429, &[], "")),
            Failure::Busy(BUSY)
        );
    }

    #[test]
    fn class_shares_have_a_name_of_ours_and_one_of_the_brokers() {
        for (ours_, theirs_) in [("BRK.B", "BRK/B"), ("AAPL", "AAPL"), ("BF.B", "BF/B")] {
            assert_eq!(theirs(ours_), theirs_);
            assert_eq!(ours(theirs_), ours_);
        }
        assert_eq!(ours("/ES"), "/ES");
        let account = json!({"securitiesAccount": {"isClosingOnlyRestricted": true}});
        assert!(restriction(&account).is_some_and(|why| why.contains("close")));
        assert_eq!(restriction(&json!({})), None);
    }

    #[test]
    fn executions_are_added_up_and_exits_told_apart() {
        let leg = |quantity, price| json!({"quantity": quantity, "price": price});
        let exit = |id, kind| json!({"orderId": id, "status": "WORKING", "orderType": kind});
        let order = json!({
            "orderId": 1_000_000_001, "status": "WORKING", "quantity": 5.0, "filledQuantity": 3.0,
            "orderActivityCollection": [{"executionLegs": [leg(1.0, 10.25)]}, {"executionLegs": [leg(2.0, 10.5)]}],
            "childOrderStrategies": [{"orderStrategyType": "OCO",
                                      "childOrderStrategies": [exit(3, "STOP"), exit(2, "LIMIT")]}],
        });
        let seen = view(&order).unwrap();
        assert_eq!(seen.standing, Standing::Open);
        assert_eq!(seen.cost, "31.25".parse().unwrap());
        let ids: Vec<&str> = seen.legs.iter().map(|leg| leg.id.as_str()).collect();
        assert_eq!(ids, ["2", "3"]);
        assert_eq!(all(&order).len(), 3);
        let at = moment(&json!("2024-09-16T15:12:14+0000"));
        assert_eq!(at, Some(1_726_499_534_000));
    }
}
