//! PURE: parsing of Schwab's responses.

use std::time::Duration;

use hyper::{StatusCode, header::RETRY_AFTER};
use rust_decimal::Decimal;
use serde_json::Value;

use crate::{
    broker::{
        AccountSnapshot, BrokerError, Position, SIMULATED_EXCHANGE_HEADER, parse_decimal,
        parse_decimal_or_zero, parse_id, parse_price,
    },
    client::ClientResponse,
    instrument::{AssetClass, Instrument},
    order::{BrokerOrderStatus, CurrentOrderTerms, ListedOrder, OrderReport},
    timestamp,
};

/// Pause after a 429 response without `Retry-After`.
const DEFAULT_RETRY_AFTER: Duration = Duration::from_secs(60);
/// Longest `Retry-After` that is honored.
const MAX_RETRY_AFTER: Duration = Duration::from_secs(3_600);

/// Converts Schwab's symbol (`BRK/B`) to ours (`BRK.B`).
pub(super) fn from_schwab_symbol(symbol: &str) -> String {
    match symbol.split_once('/') {
        // A leading slash marks a future.
        Some((name, class)) if !name.is_empty() => format!("{name}.{class}"),
        _ => symbol.to_owned(),
    }
}

/// Maps an unsuccessful response to an error.
pub(super) fn parse_error(response: &ClientResponse) -> BrokerError {
    let body = response.json();
    let error = &body["errors"][0];
    let message = [&body["message"], &error["detail"], &error["title"], error];
    let message = message.into_iter().find_map(Value::as_str);
    let text = message.map_or_else(|| response.status.to_string(), str::to_owned);
    match response.status {
        StatusCode::TOO_MANY_REQUESTS => {
            let delay = response.headers.get(RETRY_AFTER);
            let delay = delay.and_then(|value| value.to_str().ok()?.parse().ok());
            BrokerError::RateLimited(
                delay
                    .map_or(DEFAULT_RETRY_AFTER, Duration::from_secs)
                    .min(MAX_RETRY_AFTER),
            )
        }
        StatusCode::UNAUTHORIZED => BrokerError::Unauthorized(text),
        // Without Schwab's own message, the response may be from a proxy.
        StatusCode::BAD_REQUEST | StatusCode::NOT_FOUND | StatusCode::UNPROCESSABLE_ENTITY
            if message.is_some() =>
        {
            BrokerError::Rejected(text)
        }
        _ => BrokerError::OutcomeUnknown(text),
    }
}

/// Returns an order's broker id.
pub(super) fn parse_order_id(order: &Value) -> Option<String> {
    let order_id = &order["orderId"];
    let number = || Some(order_id.as_u64()?.to_string());
    order_id.as_str().map(str::to_owned).or_else(number)
}

/// Returns whether a node is an OCO container, which has no status of its own.
pub(super) fn is_oco_container(order: &Value) -> bool {
    order["orderStrategyType"] == "OCO"
}

/// Returns the legs of an OCO container, take-profit first.
pub(super) fn oco_legs(pair: &Value) -> Vec<&Value> {
    let oco_legs = pair["childOrderStrategies"].as_array();
    let mut oco_legs: Vec<&Value> = oco_legs.into_iter().flatten().collect();
    oco_legs.sort_by_key(|part| part["orderType"] != "LIMIT");
    oco_legs
}

/// Returns the take-profit leg of an OCO container, or else the order itself.
pub(super) fn take_profit_leg_or_self(order: &Value) -> &Value {
    let first = is_oco_container(order).then(|| oco_legs(order).into_iter().next());
    first.flatten().unwrap_or(order)
}

/// Parses an order report. Requires only the fields that are used, because brokers drop fields.
pub(super) fn parse_order_report(order: &Value) -> Result<OrderReport, BrokerError> {
    if is_oco_container(order) {
        let mut parts = oco_legs(order).into_iter();
        let first = parse_order_report(parts.next().unwrap_or(&Value::Null))?;
        let exit_legs = parts.map(parse_order_report).collect::<Result<_, _>>()?;
        return Ok(OrderReport { exit_legs, ..first });
    }
    let (Some(id), Some(status)) = (parse_order_id(order), order["status"].as_str()) else {
        return Err(BrokerError::OutcomeUnknown(
            "invalid broker response: expected an order".into(),
        ));
    };
    let filled_quantity = parse_decimal_or_zero(&order["filledQuantity"]);
    let reason = order["statusDescription"].as_str();
    let exits = oco_legs(&order["childOrderStrategies"][0]);
    Ok(OrderReport {
        id,
        status: match status {
            "FILLED" if filled_quantity >= parse_decimal_or_zero(&order["quantity"]) => {
                BrokerOrderStatus::Filled
            }
            "CANCELED" => BrokerOrderStatus::Canceled,
            "REPLACED" => BrokerOrderStatus::Replaced,
            "EXPIRED" => BrokerOrderStatus::Expired,
            "REJECTED" => BrokerOrderStatus::Rejected,
            _ => BrokerOrderStatus::Open,
        },
        raw_status: reason
            .map_or_else(|| status.to_owned(), |reason| format!("{status}: {reason}")),
        filled_quantity,
        filled_cost: total_fill_cost(order),
        filled_at: executions_excluding_cancels(order)
            .filter_map(|leg| parse_timestamp_ms(&leg["time"]))
            .max(),
        current_terms: parse_quantity_and_prices(order),
        exit_legs: exits
            .into_iter()
            .map(parse_order_report)
            .collect::<Result<_, _>>()?,
        ..OrderReport::default()
    })
}

/// Parses an order's quantity and prices. Returns `None` if it has no quantity.
fn parse_quantity_and_prices(order: &Value) -> Option<CurrentOrderTerms> {
    let quantity = parse_decimal_or_zero(&order["quantity"]);
    (!quantity.is_zero()).then(|| CurrentOrderTerms {
        quantity,
        limit_price: parse_price(&order["price"]),
        stop_price: parse_price(&order["stopPrice"]),
    })
}

/// Returns an order's executions, skipping cancellations, which Schwab lists as executions too.
fn executions_excluding_cancels(order: &Value) -> impl Iterator<Item = &Value> {
    let activities = order["orderActivityCollection"].as_array();
    let fills = activities.into_iter().flatten();
    let fills = fills.filter(|it| it["executionType"].as_str().is_none_or(|it| it == "FILL"));
    let legs = fills.filter_map(|activity| activity["executionLegs"].as_array());
    legs.flatten()
}

/// Returns the total cost of an order's fills.
fn total_fill_cost(order: &Value) -> Decimal {
    let costs = executions_excluding_cancels(order)
        .map(|leg| parse_decimal_or_zero(&leg["quantity"]) * parse_decimal_or_zero(&leg["price"]));
    costs.fold(Decimal::ZERO, Decimal::saturating_add)
}

/// Returns an order and all its descendants, without OCO containers.
pub(super) fn flatten_without_oco_containers(order: &Value) -> Vec<&Value> {
    let children = order["childOrderStrategies"].as_array();
    let children = children
        .into_iter()
        .flatten()
        .flat_map(flatten_without_oco_containers);
    // Containers have no status.
    let this = order["status"].is_string().then_some(order);
    this.into_iter().chain(children).collect()
}

/// Parses an order and its descendants as listed orders of one group.
pub(super) fn parse_listed_order_group(root: &Value) -> Result<Vec<ListedOrder>, BrokerError> {
    let orders = flatten_without_oco_containers(root);
    let group = orders.first().and_then(|first| parse_order_id(first));
    let in_group = |order| {
        let oco_group_id = group.clone();
        Ok(ListedOrder {
            oco_group_id,
            ..parse_listed_order(order)?
        })
    };
    orders.into_iter().map(in_group).collect()
}

fn parse_listed_order(order: &Value) -> Result<ListedOrder, BrokerError> {
    let text = |value: &Value| value.as_str().unwrap_or_default().to_lowercase();
    let leg = &order["orderLegCollection"][0];
    Ok(ListedOrder {
        symbol: from_schwab_symbol(leg["instrument"]["symbol"].as_str().unwrap_or_default()),
        instrument: parse_instrument(&leg["instrument"]),
        is_multi_instrument: !order["orderLegCollection"][1].is_null(),
        side: text(&leg["instruction"]),
        order_type: text(&order["orderType"]),
        time_in_force: text(&order["duration"]),
        quantity: parse_decimal_or_zero(&order["quantity"]),
        limit_price: parse_price(&order["price"]),
        stop_price: parse_price(&order["stopPrice"]),
        report: parse_order_report(order)?,
        ..ListedOrder::default()
    })
}

/// Parses a Schwab timestamp such as `2024-09-16T15:12:14+0000` into Unix ms.
pub(super) fn parse_timestamp_ms(time: &Value) -> Option<u64> {
    let text = time.as_str()?;
    let text = match text.split_at_checked(text.len().checked_sub(5)?) {
        Some((at, zone)) if zone.starts_with(['+', '-']) => {
            format!("{at}{}:{}", &zone[..3], &zone[3..])
        }
        _ => text.to_owned(),
    };
    timestamp::parse_rfc3339(&text).map(timestamp::to_unix_ms)
}

pub(super) fn parse_account(response: &ClientResponse) -> Result<AccountSnapshot, BrokerError> {
    let found = response.json();
    let account = &found["securitiesAccount"];
    let Some(number) = account["accountNumber"].as_str() else {
        return Err(BrokerError::OutcomeUnknown(
            "invalid broker response: expected an account".into(),
        ));
    };
    let balances = &account["currentBalances"];
    let total_value = parse_decimal_or_zero(&found["aggregatedBalance"]["liquidationValue"]);
    let positions: Vec<Position> = account["positions"]
        .as_array()
        .into_iter()
        .flatten()
        .map(parse_position)
        .collect();
    // Summing the positions' profits would miss those closed today.
    let values = parse_decimal(&balances["liquidationValue"]).zip(parse_decimal(
        &account["initialBalances"]["liquidationValue"],
    ));
    let day_change = values.map(|(now, at_start)| now - at_start);
    Ok(AccountSnapshot {
        account_number: number.to_owned(),
        // Schwab has no paper accounts.
        is_live: !response.headers.contains_key(SIMULATED_EXCHANGE_HEADER),
        is_simulated: response.headers.contains_key(SIMULATED_EXCHANGE_HEADER),
        cash: parse_decimal(&balances["cashBalance"]),
        // Cash accounts report `cashAvailableForTrading` instead.
        buying_power: parse_decimal(&balances["buyingPower"])
            .or_else(|| parse_decimal(&balances["cashAvailableForTrading"])),
        total_value: Some(total_value),
        daily_pnl: day_change,
        positions,
        ..AccountSnapshot::default()
    })
}

/// Returns the account's trading restriction, if any.
pub(super) fn parse_trading_restriction(found: &Value) -> Option<String> {
    let is_closing = found["securitiesAccount"]["isClosingOnlyRestricted"] == true;
    is_closing.then(|| "only orders that close a position are accepted".into())
}

fn parse_position(position: &Value) -> Position {
    let number = |name: &str| parse_decimal_or_zero(&position[name]);
    let (quantity, market_value) = (
        number("longQuantity") - number("shortQuantity"),
        parse_decimal(&position["marketValue"]),
    );
    let symbol = position["instrument"]["symbol"].as_str();
    Position {
        symbol: from_schwab_symbol(symbol.unwrap_or_default()),
        quantity,
        price: market_value.and_then(|it| Some(it.checked_div(quantity)?.round_dp(6))),
        market_value,
        unrealized_pnl: parse_decimal(&position["currentDayProfitLoss"]),
        instrument: parse_instrument(&position["instrument"]),
    }
}

pub(super) fn parse_instrument(instrument: &Value) -> Instrument {
    let asset_class = match instrument["assetType"].as_str() {
        // Exchange-traded funds are collective investments.
        None | Some("EQUITY" | "COLLECTIVE_INVESTMENT") => AssetClass::Stock,
        Some("OPTION") => AssetClass::Option,
        Some(_) => AssetClass::Other,
    };
    Instrument {
        id: parse_id(&instrument["cusip"]),
        asset_class,
        contract_multiplier: parse_price(&instrument["optionMultiplier"])
            .or(parse_price(&instrument["optionPremiumMultiplier"])),
        ..Instrument::default()
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::{super::tickets::to_schwab_symbol, *};

    #[test]
    fn only_explicit_broker_errors_are_rejections() {
        let rejected = ClientResponse::new(400, &[], r#"{"message": "no", "errors": ["no"]}"#);
        assert_eq!(parse_error(&rejected), BrokerError::Rejected("no".into()));
        for (status, body) in [
            (400, "<html>"),
            (500, r#"{"message": "internal"}"#),
            (404, ""),
            (504, ""),
        ] {
            let error = parse_error(&ClientResponse::new(status, &[], body));
            assert!(
                matches!(error, BrokerError::OutcomeUnknown(_)),
                "{status} {body}"
            );
        }
        assert_eq!(
            parse_error(&ClientResponse::new(429, &[], "")),
            BrokerError::RateLimited(DEFAULT_RETRY_AFTER)
        );
    }

    #[test]
    fn share_class_symbols_round_trip() {
        for (symbol, schwab_symbol) in [("BRK.B", "BRK/B"), ("AAPL", "AAPL"), ("BF.B", "BF/B")] {
            assert_eq!(to_schwab_symbol(symbol), schwab_symbol);
            assert_eq!(from_schwab_symbol(schwab_symbol), symbol);
        }
        assert_eq!(from_schwab_symbol("/ES"), "/ES");
        let account = json!({"securitiesAccount": {"isClosingOnlyRestricted": true}});
        assert!(parse_trading_restriction(&account).is_some_and(|reason| reason.contains("close")));
        assert_eq!(parse_trading_restriction(&json!({})), None);
    }

    #[test]
    fn executions_are_summed_and_legs_sorted() {
        let leg = |quantity, price| json!({"quantity": quantity, "price": price});
        let exit = |id, kind| json!({"orderId": id, "status": "WORKING", "orderType": kind});
        let order = json!({
            "orderId": 1_000_000_001, "status": "WORKING", "quantity": 5.0, "filledQuantity": 3.0,
            "orderActivityCollection": [{"executionLegs": [leg(1.0, 10.25)]}, {"executionLegs": [leg(2.0, 10.5)]}],
            "childOrderStrategies": [{"orderStrategyType": "OCO",
                                      "childOrderStrategies": [exit(3, "STOP"), exit(2, "LIMIT")]}],
        });
        let report = parse_order_report(&order).unwrap();
        assert_eq!(report.status, BrokerOrderStatus::Open);
        assert_eq!(report.filled_cost, "31.25".parse().unwrap());
        let ids: Vec<&str> = report.exit_legs.iter().map(|leg| leg.id.as_str()).collect();
        assert_eq!(ids, ["2", "3"]);
        assert_eq!(flatten_without_oco_containers(&order).len(), 3);
        let at = parse_timestamp_ms(&json!("2024-09-16T15:12:14+0000"));
        assert_eq!(at, Some(1_726_499_534_000));
    }
}
