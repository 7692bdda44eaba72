//! Tests of the parsers with incomplete and mutated responses.

use super::{
    super::{
        orders::SchwabOrder,
        parse::{parse_error, parse_or_blank},
        search::matches_sent_order,
        transactions::Transaction,
    },
    *,
};
use crate::client::ClientResponse;

/// Has the shapes of `Account_real.json` in z-Wind/schwab_api and `account.json` in schwab_rb.
fn account() -> Value {
    json!({"securitiesAccount": {
        "accountNumber": "1", "isClosingOnlyRestricted": true, "currentBalances": {"liquidationValue": 900},
        "positions": [
            {"longQuantity": 0, "shortQuantity": 2, "marketValue": -90,
             "instrument": {"assetType": "OPTION", "symbol": "AAPL  300118P00100000"}},
            {"shortQuantity": 0, "instrument": {"symbol": "BRK/B"}},
        ],
    }})
}

fn filled_order() -> Value {
    let mut order = order_row(7, 0);
    order["filledQuantity"] = json!(2);
    order["orderActivityCollection"] = json!([{"executionLegs": [{"quantity": 2, "price": 1}]}]);
    order
}

#[test]
fn missing_amounts_of_an_account_are_not_zero() {
    let (response, reports) = (
        ClientResponse::new(200, &[], &account().to_string()),
        UnreadableRows::default(),
    );
    let read = parse_account(&response, &reports).unwrap();
    assert_eq!(
        (read.total_value, read.cash, read.daily_pnl),
        (Some(900.into()), None, None)
    );
    let prices: Vec<_> = read.positions.iter().map(|it| it.price).collect();
    assert_eq!(prices, [Some(Decimal::new(45, 2))]);
    assert_eq!(reports.to_vec()[0].label.as_deref(), Some("BRK.B"));
    assert!(
        parse_trading_restriction(&response.body)
            .unwrap()
            .unwrap()
            .contains("close")
    );
    assert_eq!(
        parse_trading_restriction(br#"{"securitiesAccount": {}}"#),
        Ok(None)
    );
    assert!(parse_trading_restriction(b"{}").is_err());
}

#[test]
fn fill_without_a_price_is_not_free() {
    let report = |order| parse_or_blank::<SchwabOrder>(order).to_report();
    assert_eq!(report(filled_order()).unwrap().filled_cost, Decimal::TWO);
    for path in [
        "",
        "/0/executionLegs/0/price",
        "/0/executionLegs/0/quantity",
    ] {
        let mut order = filled_order();
        order["orderActivityCollection"]
            .pointer_mut(path)
            .unwrap()
            .take();
        assert!(report(order).is_err(), "{path}");
    }
}

fn mutate(value: &mut Value, rng: &mut fastrand::Rng) {
    match value {
        _ if rng.u8(..12) == 0 => {
            let odd = json!([
                null,
                [],
                {},
                [[]],
                "",
                "+0é0",
                "OCO",
                0,
                -1e13,
                1e13,
                1e-28,
                1e300
            ]);
            *value = rng.choice(odd.as_array().unwrap()).unwrap().clone();
        }
        Value::Array(items) => items.iter_mut().for_each(|it| mutate(it, rng)),
        Value::Object(fields) => fields.values_mut().for_each(|it| mutate(it, rng)),
        _ => {}
    }
}

#[test]
fn mutated_responses_never_panic() {
    let pair = json!({"orderStrategyType": "OCO", "childOrderStrategies": [filled_order(), filled_order()]});
    let trade = json!({"activityId": 1, "time": "2025-02-03T15:00:00+0000", "netAmount": -3, "transferItems": [
        {"feeType": "COMMISSION", "cost": -1}, {"instrument": {"symbol": "A"}, "amount": 1, "cost": -2, "price": 2}]});
    let samples = [account(), pair, trade, json!({"errors": [{"title": "no"}]})];
    let mut rng = fastrand::Rng::with_seed(1);
    for mut value in samples.into_iter().cycle().take(1_000) {
        mutate(&mut value, &mut rng);
        let response = ClientResponse::new(400, &[], &value.to_string());
        let _ = (
            parse_error(&response),
            parse_account(&response, &UnreadableRows::default()),
        );
        let order: SchwabOrder = parse_or_blank(value.clone());
        let _ = (
            order.to_report(),
            order.to_listed_group(),
            matches_sent_order(&order, &our_order(0)),
        );
        let trade: Transaction = parse_or_blank(value);
        let _ = (trade.to_fills(), trade.to_charge(), trade.to_cash_change());
    }
}
