//! Tests of incomplete and malformed responses.

use fastrand::Rng;

use super::{
    super::{
        orders::{
            OrderList,
            tests::{build_bracket_order, build_oco_order},
        },
        trades::TradeList,
    },
    *,
};

fn labels(reports: &UnreadableRows) -> Vec<String> {
    reports
        .to_vec()
        .into_iter()
        .filter_map(|row| row.label)
        .collect()
}

/// The OpenAPI 2.28 example has `totalCashSize`, and numbers and times as strings.
#[test]
fn orders_are_read_or_reported_row_by_row() {
    let rows = [
        json!({"totalSize": null, "timeInForce": {}, "cashCcy": 1}),
        json!({"status": "Filled", "filledQuantity": "5", "lastExecutionTime_r": "1000"}),
        json!({"totalSize": 0, "totalCashSize": "300"}),
        json!({"orderId": 1, "avgPrice": null}),
        json!({"orderId": 2, "filledQuantity": "many"}),
        json!({"orderId": 3, "totalSize": null, "remainingQuantity": null}),
        json!({"orderId": 4, "account": "U2", "status": null}),
    ]
    .map(|changes| with(order_row(), changes));
    let reports = UnreadableRows::default();
    let list = OrderList::parse(&order_list(&rows, true).2, "U1", &reports).unwrap();
    let [plain, filled, cash] = list.to_listed_orders().unwrap().try_into().unwrap();
    assert_eq!(plain.quantity, 5.into());
    assert_eq!(filled.report.filled_at, Some(1_000));
    assert_eq!(cash.notional_amount, Some(300.into()));
    assert_eq!(labels(&reports), ["1", "2", "3"]);
}

#[test]
fn unreadable_row_is_not_a_missing_exit() {
    let response = order_list(&[order_row(), json!({"orderId": 8})], true).2;
    let list = OrderList::parse(&response, "U1", &Default::default()).unwrap();
    assert_eq!(
        list.find_exit_leg_reports(&build_bracket_order(), "7", &HashSet::new(), &[], true),
        Ok(None)
    );
}

/// Fields are missing at times, as in Voyz/ibind#6.
#[test]
fn unreadable_position_is_reported_by_symbol_until_readable() {
    let reports = UnreadableRows::default();
    let rows = [
        json!({"description": "F", "position": 1}),
        json!({"contractDesc": "BRK B"}),
    ];
    assert_eq!(portfolio::parse_positions(&rows, &reports).len(), 1);
    assert_eq!(labels(&reports), ["BRK.B"]);
    portfolio::parse_positions(&rows[..1], &reports);
    assert_eq!(reports.to_vec(), []);
}

#[test]
fn placeholders_in_summaries_are_not_values() {
    let summary = json!({"buyingpower": {"amount": 0.0, "isNull": true}});
    assert_eq!(portfolio::parse_buying_power(&summary), None);
    assert!(portfolio::parse_trading_restriction(&json!({"error": "busy"})).is_err());
}

#[test]
fn trades_count_corrections_once_and_reveal_filled_stops() {
    let rows = [
        json!({"execution_id": "aa.bb.01.02", "price": 12}),
        json!({}),
        json!({"execution_id": "stop", "order_id": 9, "order_ref": "one.loss"}),
        json!({"execution_id": "odd", "order_id": 3, "order_ref": "other", "price": ""}),
    ]
    .map(|changes| with(trade_row(), changes));
    let reports = UnreadableRows::default();
    let trades = TradeList::parse(&json!(rows), "U1", &reports).unwrap();
    let report = |order| trades.build_order_report(&order).unwrap().unwrap();
    assert_eq!(report(build_market_order("two", 5)).filled_cost, 60.into());
    assert_eq!(report(build_oco_order()).exit_legs[0].id, "9");
    assert_eq!(labels(&reports), ["odd"]);
}

#[test]
fn token_service_outage_does_not_blame_key() {
    for (status, is_refusal) in [(400, true), (401, true), (200, false), (503, false)] {
        let result = auth::parse_token_response(status.try_into().unwrap(), &Value::Null);
        assert_eq!(
            matches!(result, Err(BrokerError::Unauthorized(_))),
            is_refusal,
            "{status}"
        );
    }
}

fn mutate(value: &mut Value, rng: &mut Rng) {
    match value {
        _ if rng.u8(..8) == 0 => {
            let odd = json!([
                null,
                "",
                "é",
                -1,
                0,
                1e13,
                -1e13,
                1e300,
                1e-28,
                u64::MAX,
                true,
                [],
                [[]],
                {}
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
    let samples = [
        order_list(&[order_row(), order_row()], true).2,
        json!([trade_row(), with(trade_row(), json!({"order_ref": "one"}))]),
        json!([{"order_id": "7", "local_order_id": "one"}, {"order_id": "-1", "text": "no"}]),
        json!([{"id": "q", "message": ["Sure?"], "messageIds": ["o354"]}]),
        json!({"description": "F", "position": 1, "marketPrice": 2, "31": "C2"}),
        json!({"BASE": {"cashbalance": 1, "netliquidationvalue": 2}, "U1.Core": {"dpl": 1}}),
        json!({"AAPL": [{"contracts": [{"conid": 7, "isUS": true}]}]}),
        json!([{"schedules": [{"tradingScheduleDate": 20_000_103,
                               "sessions": {"openingTime": "0930", "closingTime": "1600"}}]}]),
    ];
    let (orders, reports) = (
        [build_bracket_order(), build_oco_order()],
        UnreadableRows::default(),
    );
    let mut rng = Rng::with_seed(1);
    for mut response in samples.into_iter().cycle().take(1_600) {
        mutate(&mut response, &mut rng);
        let order = rng.choice(&orders).unwrap();
        if let Ok(list) = OrderList::parse(&response, "U1", &reports) {
            let _ = list.find_report(order);
            let _ = list.find_exit_leg_reports(order, "1", &HashSet::new(), &[], true);
        }
        if let Ok(trades) = TradeList::parse(&response, "U1", &reports) {
            let _ = trades.build_order_report(order);
            fees::extract_charges(&trades, 0);
        }
        let _ = parse_order_response(&response, order);
        let _ = responses::parse_modify_response(&response);
        let _ = contracts::find_us_contract_id("AAPL", &response);
        let _ = portfolio::parse_ledger_balances(&response);
        portfolio::parse_daily_pnl("U1", &response);
        portfolio::parse_positions(fields::one_or_many(&response), &reports);
        market::parse_last_price(&response);
        market::parse_trading_sessions(&response, time::OffsetDateTime::UNIX_EPOCH.date());
    }
}

/// The TWS API documents `auxPrice` as the trailing amount of a `TRAIL` order.
#[test]
fn trailing_distance_is_not_a_stop_price() {
    let row = json!({"orderId": 1, "status": "PreSubmitted", "ticker": "AAPL", "totalSize": 1,
                     "filledQuantity": 0, "orderType": "TRAIL", "auxPrice": "3"});
    let row: crate::broker::ibkr::order_row::OrderRow = serde_json::from_value(row).unwrap();
    assert_eq!(
        row.to_report().unwrap().current_terms.unwrap().stop_price,
        None
    );
}
