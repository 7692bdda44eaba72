//! Tests of the validation of request bodies.

use serde_json::{Value, from_value, json};
use tidings_trading_common::order_types::{TrailingStopOffset, stop_order_with_price};

use super::*;

/// Parses a market order for one share, with `fields` overridden.
fn parse_order(fields: &Value) -> Result<OrderRequest, String> {
    let mut order = json!({"symbol": "AAPL", "side": "buy", "type": "market", "quantity": 1});
    for (name, value) in fields.as_object().unwrap() {
        order[name] = value.clone();
    }
    let body: NewOrderBody = from_value(order).map_err(|error| error.to_string())?;
    body.to_order_request().map_err(|error| error.to_string())
}

/// Guards against buying at any price because of a wrong order type, as a program once did
/// (alpacahq/Alpaca-API#80).
#[test]
fn error_for_unused_price_names_the_field() {
    for (kind, limit, stop, name) in [
        ("market", Some(100), None, "limitPrice"),
        ("market", None, Some(100), "stopPrice"),
        ("stop", Some(99), Some(100), "limitPrice"),
        ("limit", Some(95), Some(90), "stopPrice"),
    ] {
        let fields = json!({"type": kind, "limitPrice": limit, "stopPrice": stop});
        let reason = format!("a {kind} order has no {name}");
        assert_eq!(parse_order(&fields), Err(reason));
    }
    for (fields, reason) in [
        (
            json!({"takeProfit": {"limitPrice": 170, "stopPrice": 165}, "stopLoss": {"stopPrice": 140}}),
            "takeProfit has no stopPrice",
        ),
        (json!({"price": 100}), "unknown field `price`"),
        (
            json!({"takeProfit": {"price": 170}, "stopLoss": {"stopPrice": 140}}),
            "unknown field `price`",
        ),
    ] {
        let error = parse_order(&fields).unwrap_err();
        assert!(error.contains(reason), "{fields}: {error}");
    }
    // `null` counts as omitted.
    assert!(parse_order(&json!({"limitPrice": null, "stopPrice": null})).is_ok());
}

#[test]
fn parses_trailing_stop_and_oco_orders() {
    let trail = parse_order(&json!({"type": "trailing_stop", "side": "sell", "trailPercent": 2.5}));
    let percent = TrailingStopOffset::Percent(Decimal::new(25, 1));
    assert_eq!(trail.unwrap().order_type, OrderType::TrailingStop(percent));
    let pair = |side, limit: i32, stop: i32| {
        parse_order(
            &json!({"type": "limit", "side": side, "limitPrice": limit, "orStop": {"stopPrice": stop}}),
        )
    };
    assert_eq!(
        pair("sell", 170, 140).unwrap().oco_stop,
        Some(stop_order_with_price(140))
    );
    assert!(pair("buy", 130, 140).is_ok());
    let close_only = json!({"side": "sell", "closeOnly": true});
    assert_eq!(parse_order(&close_only).unwrap().close_only, Some(true));
    for (fields, kind, name) in [
        (json!({"orStop": {"stopPrice": 1}}), "market", "orStop"),
        (json!({"trailAmount": 1}), "market", "trailAmount"),
        (
            json!({"type": "trailing_stop", "trailAmount": 1, "stopPrice": 5}),
            "trailing_stop",
            "stopPrice",
        ),
    ] {
        let error = parse_order(&fields).unwrap_err();
        let reason = format!("a {kind} order has no {name}");
        assert!(error.starts_with(&reason), "{error}");
    }
    let of_kind = |kind: &str| parse_order(&json!({ "type": kind }));
    for (result, reason) in [
        (pair("sell", 140, 170), "the wrong way round"),
        (of_kind("trailing_stop"), "trailPercent is required"),
        (of_kind("no"), "stop, stop_limit or trailing_stop"),
    ] {
        let error = result.unwrap_err();
        assert!(error.contains(reason), "{error}");
    }
}

#[test]
fn excessive_value_is_rejected_in_every_price_field() {
    for fields in [
        json!({"type": "limit", "limitPrice": 1e26}),
        json!({"type": "stop", "stopPrice": 10_000_001}),
        json!({"type": "trailing_stop", "trailAmount": "1e20"}),
        json!({"takeProfit": {"limitPrice": 1e26}, "stopLoss": {"stopPrice": 1}}),
    ] {
        assert!(
            parse_order(&fields)
                .unwrap_err()
                .ends_with("may be at most 10000000"),
            "{fields}"
        );
    }
}

#[test]
fn bracket_exits_must_straddle_entry_price() {
    let bracket = |side, profit: i32, stop: i32, stop_limit: Option<i32>| {
        parse_order(&json!({
            "side": side, "type": "limit", "limitPrice": 150, "takeProfit": {"limitPrice": profit},
            "stopLoss": {"stopPrice": stop, "limitPrice": stop_limit},
        }))
    };
    let (buy, sell) = ("buy", "sell");
    assert!(bracket(buy, 160, 140, None).is_ok());
    assert!(bracket(buy, 160, 140, Some(140)).is_ok());
    assert!(bracket(sell, 140, 160, Some(161)).is_ok());
    for (side, profit, stop, stop_limit, reason) in [
        (buy, 149, 140, None, "takeProfit.limitPrice must be above"),
        (buy, 160, 150, None, "stopLoss.stopPrice must be below"),
        (sell, 151, 160, None, "takeProfit.limitPrice must be below"),
        (sell, 140, 145, None, "stopLoss.stopPrice must be above"),
        (buy, 160, 140, Some(141), "must not be above its stopPrice"),
        (sell, 140, 160, Some(159), "must not be below its stopPrice"),
    ] {
        let error = bracket(side, profit, stop, stop_limit).unwrap_err();
        assert!(error.contains(reason), "{error}");
    }
}
