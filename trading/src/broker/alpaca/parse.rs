//! PURE: parsing of Alpaca's responses.

use std::time::Duration;

use hyper::StatusCode;
use rust_decimal::Decimal;
use serde_json::{Value, json};

use crate::{
    broker::{BrokerError, Position, parse_decimal, parse_decimal_or_zero, parse_id, parse_price},
    client::ClientResponse,
    clock::parse_date_header_ms,
    instrument::{AssetClass, Instrument, SHARES_PER_US_OPTION_CONTRACT},
    order::{
        BrokerOrderStatus, CurrentOrderTerms, FillTotals, ListedOrder, Order, OrderReport,
        ReplacementChainTotals,
    },
    timestamp::{self, now_ms},
};

/// Text that identifies Alpaca's error for a duplicate client id. The error code alone is shared
/// with other errors.
const DUPLICATE_CLIENT_ID_ERROR_TEXT: &str = "must be unique";
/// Text that identifies Alpaca's error for shares that are, or just were, reserved for other
/// orders.
const SHARES_RESERVED_ERROR_TEXT: &str = "insufficient qty available";
const DAY: Duration = Duration::from_secs(24 * 3_600);
/// Alpaca's error code for a missing resource.
const NOT_FOUND_ERROR_CODE: u64 = 40_410_000;

/// Maps a response to its JSON body or an error. Returns `Null` for a missing resource.
pub(super) fn parse_response(response: &ClientResponse) -> Result<Value, BrokerError> {
    let body = serde_json::from_slice::<Value>(&response.body);
    let message = |body: &Value| body["message"].as_str().map(str::to_owned);
    match (response.status, body) {
        (StatusCode::NO_CONTENT, _) => Ok(Value::Null),
        (StatusCode::NOT_FOUND, Ok(body)) if body["code"] == json!(NOT_FOUND_ERROR_CODE) => {
            Ok(Value::Null)
        }
        (StatusCode::TOO_MANY_REQUESTS, _) => Err(BrokerError::RateLimited(
            time_until_rate_limit_reset(response),
        )),
        (status, Ok(body)) if status.is_success() => Ok(body),
        (status, Ok(body)) => {
            let text = message(&body).unwrap_or_else(|| status.to_string());
            match status.as_u16() {
                401 => Err(BrokerError::Unauthorized(text)),
                403 | 422 if text.contains(SHARES_RESERVED_ERROR_TEXT) => {
                    Err(BrokerError::SharesHeldForOtherOrders(text))
                }
                400 | 403 | 422 if !text.contains(DUPLICATE_CLIENT_ID_ERROR_TEXT) => {
                    Err(BrokerError::Rejected(text))
                }
                _ => Err(BrokerError::OutcomeUnknown(text)),
            }
        }
        (status, Err(_)) => Err(BrokerError::OutcomeUnknown(format!(
            "the broker responded with {status}"
        ))),
    }
}

/// Returns the time until the rate limit resets.
pub(super) fn time_until_rate_limit_reset(response: &ClientResponse) -> Duration {
    let reset = response.headers.get("x-ratelimit-reset");
    let reset = reset.and_then(|value| value.to_str().ok()?.parse().ok());
    // Compare two of the broker's times, since the local clock may be wrong.
    let now = parse_date_header_ms(&response.headers).and_then(|now| u64::try_from(now).ok());
    let now = Duration::from_millis(now.unwrap_or_else(now_ms));
    let wait = reset.map(|reset| Duration::from_secs(reset).saturating_sub(now));
    wait.unwrap_or(Duration::from_secs(10))
        .clamp(Duration::from_secs(1), Duration::from_secs(60))
}

/// Parses an order report. Requires only the fields that are used, because brokers drop fields.
pub(super) fn parse_order_report(order: &Value) -> Result<OrderReport, BrokerError> {
    let (Some(id), Some(status)) = (order["id"].as_str(), order["status"].as_str()) else {
        return Err(BrokerError::OutcomeUnknown(
            "invalid broker response: expected an order".into(),
        ));
    };
    let filled_quantity = parse_decimal_or_zero(&order["filled_qty"]);
    Ok(OrderReport {
        id: id.to_owned(),
        status: match status {
            "filled" if filled_quantity >= parse_decimal_or_zero(&order["qty"]) => {
                BrokerOrderStatus::Filled
            }
            "canceled" => BrokerOrderStatus::Canceled,
            // Replaced without a successor means that the order has ended.
            "replaced" if order["replaced_by"].is_null() => BrokerOrderStatus::Canceled,
            "expired" => BrokerOrderStatus::Expired,
            "rejected" => BrokerOrderStatus::Rejected,
            _ => BrokerOrderStatus::Open,
        },
        raw_status: status.to_owned(),
        filled_quantity,
        filled_cost: filled_quantity * parse_decimal_or_zero(&order["filled_avg_price"]),
        filled_at: parse_fill_time(order),
        is_cost_from_average: true,
        current_terms: parse_quantity_and_prices(order),
        ..OrderReport::default()
    })
}

fn parse_fill_time(order: &Value) -> Option<u64> {
    let is_partial = order["status"] == "partially_filled";
    let updated_at = order["updated_at"].as_str().filter(|_| is_partial);
    timestamp::parse_rfc3339(order["filled_at"].as_str().or(updated_at)?).map(timestamp::to_unix_ms)
}

/// Parses an order's quantity and prices. Returns `None` for a notional order.
fn parse_quantity_and_prices(order: &Value) -> Option<CurrentOrderTerms> {
    let quantity = parse_decimal_or_zero(&order["qty"]);
    (!quantity.is_zero()).then(|| CurrentOrderTerms {
        quantity,
        limit_price: parse_price(&order["limit_price"]),
        stop_price: parse_price(&order["stop_price"]),
    })
}

/// Sums an order's executions beyond the first `filled` shares.
pub(super) fn sum_fills_after_first_shares(
    trades: &Value,
    id: &str,
    filled: Decimal,
) -> FillTotals {
    let matching = trades.as_array().into_iter().flatten();
    let matching = matching.filter(|trade| {
        trade["order_id"] == json!(id) && parse_decimal_or_zero(&trade["cum_qty"]) > filled
    });
    matching.fold(FillTotals::default(), |sum, trade| {
        let quantity = parse_decimal_or_zero(&trade["qty"]);
        let cost = quantity * parse_decimal_or_zero(&trade["price"]);
        sum + FillTotals { quantity, cost }
    })
}

/// Builds the totals of a chain of replacements from its last order and the fills of the `earlier`
/// orders.
pub(super) fn build_replacement_chain_totals(
    order: &Value,
    earlier: FillTotals,
) -> ReplacementChainTotals {
    ReplacementChainTotals {
        predecessor_filled_quantity: earlier.quantity,
        predecessor_fill_cost: earlier.cost,
        total_quantity: earlier.quantity + parse_decimal_or_zero(&order["qty"]),
        limit_price: parse_price(&order["limit_price"]),
        stop_price: parse_price(&order["stop_price"]),
    }
}

/// Returns an order's active exits, take-profit first.
pub(super) fn active_exit_legs(order: &Value) -> Vec<&Value> {
    let mut legs: Vec<&Value> = order["legs"].as_array().into_iter().flatten().collect();
    // Replaced legs are listed next to their replacements.
    legs.sort_by_key(|leg| (leg["type"] != "limit", leg["status"] == "replaced"));
    legs.dedup_by_key(|leg| leg["type"] == "limit");
    legs
}

/// Returns whether a broker order is the one that was sent, rather than another with the same
/// client id.
pub(super) fn matches_sent_order(found: &Value, order: &Order) -> bool {
    let created = found["created_at"]
        .as_str()
        .and_then(timestamp::parse_rfc3339);
    // Alpaca keeps client ids forever, so an old order may match. The day allows for clock skew.
    let is_old =
        created.is_some_and(|created| created + DAY < timestamp::from_unix_ms(order.created_at));
    !is_old
        && found["symbol"] == json!(order.request.symbol)
        && found["side"] == json!(order.request.side.name())
        && parse_decimal_or_zero(&found["qty"]) == order.quantity()
}

/// Parses an order in a list, where most fields are optional.
pub(super) fn parse_listed_order(order: &Value) -> Result<ListedOrder, BrokerError> {
    let text = |name: &str| order[name].as_str().unwrap_or_default().to_owned();
    Ok(ListedOrder {
        client_id: text("client_order_id"),
        replaced_order_id: order["replaces"].as_str().map(str::to_owned),
        symbol: text("symbol"),
        instrument: parse_instrument(order),
        oco_group_id: order_leg_grouping_key(order),
        is_multi_instrument: order["order_class"] == "mleg" && text("side").is_empty(),
        side: text("side"),
        order_type: text("type"),
        time_in_force: text("time_in_force"),
        quantity: parse_decimal_or_zero(&order["qty"]),
        notional_amount: parse_price(&order["notional"]),
        limit_price: parse_price(&order["limit_price"]),
        stop_price: parse_price(&order["stop_price"]),
        report: parse_order_report(order)?,
    })
}

pub(super) fn parse_position(position: &Value) -> Position {
    Position {
        symbol: position["symbol"].as_str().unwrap_or_default().to_owned(),
        quantity: parse_decimal_or_zero(&position["qty"]),
        price: parse_decimal(&position["current_price"]),
        market_value: parse_decimal(&position["market_value"]),
        unrealized_pnl: parse_decimal(&position["unrealized_intraday_pl"]),
        instrument: parse_instrument(position),
    }
}

/// Returns a key shared by the legs of one order. Lists do not link legs, but they have the same
/// creation time and quantity.
fn order_leg_grouping_key(order: &Value) -> Option<String> {
    let class = order["order_class"].as_str();
    class.filter(|class| ["bracket", "oco"].contains(class))?;
    let second = order["created_at"].as_str()?.get(..19)?;
    Some(format!("{second} {}", order["qty"]))
}

/// Parses the instrument of an order or position. A multi-leg order has an empty asset class.
fn parse_instrument(row: &Value) -> Instrument {
    let asset_class = match row["asset_class"].as_str() {
        None | Some("us_equity") => AssetClass::Stock,
        Some("us_option") => AssetClass::Option,
        Some("crypto") => AssetClass::Crypto,
        Some(_) => AssetClass::Other,
    };
    Instrument {
        id: parse_id(&row["asset_id"]),
        asset_class,
        contract_multiplier: (asset_class == AssetClass::Option)
            .then(|| SHARES_PER_US_OPTION_CONTRACT.into()),
        ..Instrument::default()
    }
}

/// Returns why an account may not trade: a block by Alpaca, a suspension by the owner, or an
/// inactive status.
pub(super) fn parse_trading_restriction(account: &Value) -> Option<String> {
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
    on.map(|(_, reason)| reason.to_owned()).or_else(status)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parse_status_and_body(status: u16, body: &str) -> Result<Value, BrokerError> {
        parse_response(&ClientResponse::new(status, &[], body))
    }

    #[test]
    fn only_explicit_broker_errors_are_rejections() {
        for (status, reason) in [
            (403, "insufficient buying power"),
            (422, "not allowed for account"),
        ] {
            let text = json!({"code": 40_010_001, "message": reason}).to_string();
            assert_eq!(
                parse_status_and_body(status, &text),
                Err(BrokerError::Rejected(reason.into()))
            );
        }
        let login = parse_status_and_body(401, r#"{"message": "no"}"#);
        assert!(matches!(login, Err(BrokerError::Unauthorized(_))));
        assert!(matches!(
            parse_status_and_body(429, ""),
            Err(BrokerError::RateLimited(_))
        ));
        for (status, body) in [
            // The broker already has the order, so it must be polled.
            (422, r#"{"message": "client_order_id must be unique"}"#),
            (500, r#"{"message": "internal"}"#),
            (504, "<html>"),
            (403, "<html>a proxy</html>"),
            (404, r#"{"message": "no such page"}"#),
        ] {
            assert!(
                matches!(
                    parse_status_and_body(status, body),
                    Err(BrokerError::OutcomeUnknown(_))
                ),
                "{status} {body}"
            );
        }
        let missing = r#"{"code": 40410000, "message": "order not found for 1"}"#;
        assert_eq!(parse_status_and_body(404, missing), Ok(Value::Null));
    }

    #[test]
    fn retry_after_uses_broker_clock() {
        let headers = [
            ("date", "Mon, 21 Dec 2026 10:28:39 GMT"),
            ("x-ratelimit-reset", "1797848949"),
        ];
        let response = ClientResponse::new(429, &headers, "");
        assert_eq!(
            time_until_rate_limit_reset(&response),
            Duration::from_secs(30)
        );
    }

    #[test]
    fn restricted_account_reports_reason() {
        let good = json!({"status": "ACTIVE", "trading_blocked": false, "account_blocked": false});
        assert_eq!(parse_trading_restriction(&good), None);
        assert_eq!(parse_trading_restriction(&json!({})), None);
        for (name, value, text) in [
            ("trading_blocked", json!(true), "trading is blocked"),
            ("account_blocked", json!(true), "account is blocked"),
            ("trade_suspended_by_user", json!(true), "owner"),
            ("status", json!("ACCOUNT_CLOSED"), "ACCOUNT_CLOSED"),
        ] {
            let mut account = good.clone();
            account[name] = value;
            assert!(parse_trading_restriction(&account).unwrap().contains(text));
        }
    }

    #[test]
    fn filled_status_requires_full_quantity() {
        for (filled, status) in [
            ("3", BrokerOrderStatus::Open),
            ("5", BrokerOrderStatus::Filled),
        ] {
            let order = json!({"id": "1", "status": "filled", "qty": "5", "filled_qty": filled});
            assert_eq!(parse_order_report(&order).unwrap().status, status);
        }
    }

    #[test]
    fn exit_legs_list_take_profit_first_and_omit_replaced_legs() {
        let leg = |id, kind, status| json!({"id": id, "type": kind, "status": status});
        let legs = json!([
            leg("1", "stop", "replaced"),
            leg("2", "stop", "held"),
            leg("3", "limit", "new")
        ]);
        let order = json!({"id": "0", "status": "filled", "legs": legs});
        let ids: Vec<&Value> = active_exit_legs(&order)
            .into_iter()
            .map(|leg| &leg["id"])
            .collect();
        assert_eq!(ids, ["3", "2"]);
    }

    /// The numbers are from a recording (alpacahq/Alpaca-API#170).
    #[test]
    fn partial_fill_cost_is_sum_of_executions() {
        let trade = |order, quantity, cum| json!({"activity_type": "FILL", "order_id": order, "price": "31.6", "qty": quantity, "cum_qty": cum});
        let trades = json!([
            trade("a", "30", "1000"),
            trade("b", "7", "1000"),
            trade("a", "51", "970"),
            trade("a", "100", "869"),
        ]);
        let part = sum_fills_after_first_shares(&trades, "a", 869.into());
        assert_eq!(part.quantity, 81.into());
        assert_eq!(part.cost, "2559.6".parse().unwrap());
    }

    #[test]
    fn order_parses_with_minimal_fields() {
        let order = json!({"id": "1", "status": "partially_filled", "filled_qty": "2", "filled_avg_price": 1.5});
        let report = parse_order_report(&order).unwrap();
        assert_eq!(report.status, BrokerOrderStatus::Open);
        assert_eq!(report.filled_cost, Decimal::from(3));
    }
}
