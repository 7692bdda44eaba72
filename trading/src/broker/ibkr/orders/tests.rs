//! Tests of IBKR list parsing, with responses from the documentation and from paper accounts in
//! 2026.

use rust_decimal::Decimal;
use serde_json::json;
use tidings_trading_common::order_types::{
    BracketExits, OrderType, Side, TimeInForce, limit_order_with_price, stop_order_with_price,
};

use super::{
    super::{order_row::parse_order_report, trades::TradeList},
    *,
};
use crate::order::{OrderEvent, OrderRequest};

/// Builds a market order to buy AAPL.
pub(in super::super) fn build_market_order(id: &str, quantity: u64) -> Order {
    Order::new(
        id,
        OrderRequest::new("AAPL", Side::Buy, OrderType::Market, quantity),
        0,
    )
}

/// Builds a bracket order with a take-profit at 200 and a stop at 157.
pub(in super::super) fn build_bracket_order() -> Order {
    let mut order = build_market_order("one", 5);
    order.request.bracket_exits = Some(BracketExits {
        take_profit: limit_order_with_price(200),
        stop_loss: stop_order_with_price(157),
    });
    order
}

/// Builds an OCO sell order with a take-profit at 200 and a stop at 157.
pub(in super::super) fn build_oco_order() -> Order {
    let mut order = build_market_order("one", 5);
    order.request = OrderRequest {
        side: Side::Sell,
        order_type: limit_order_with_price(200),
        time_in_force: TimeInForce::GoodTillCanceled,
        oco_stop: Some(stop_order_with_price(157)),
        ..order.request
    };
    order
}

pub(in super::super) fn mark_order_open_at_broker(
    mut order: Order,
    id: &str,
    filled: u64,
) -> Order {
    let report = OrderReport {
        filled_quantity: filled.into(),
        ..build_unfilled_report(id.into(), BrokerOrderStatus::Open, "Submitted")
    };
    order.apply_event(&OrderEvent::AboutToSend, 0);
    order.apply_event(&OrderEvent::ReportedByBroker(report), 0);
    order
}

fn build_order_row(id: u64, status: &str, more: &Value) -> Value {
    let mut row = json!({"acct": "U1", "account": "U1", "orderId": id, "ticker": "AAPL", "side": "SELL", "status": status,
                         "totalSize": 5.0, "filledQuantity": 0.0, "price": ""});
    for (name, value) in more.as_object().into_iter().flatten() {
        row[name] = value.clone();
    }
    row
}

fn build_order_report_from_trades(trades: &Value, order: &Order) -> Option<OrderReport> {
    let trades = TradeList::parse(trades, "U1", &Default::default()).unwrap();
    trades.build_order_report(order).unwrap()
}

fn build_order_list(rows: &[Value], is_snapshot: bool) -> OrderList {
    let response = json!({"orders": rows, "snapshot": is_snapshot});
    OrderList::parse(&response, "U1", &Default::default()).unwrap()
}

#[test]
fn order_counts_as_absent_only_if_order_list_is_complete() {
    // Like a session's first response, or any with `force=true`.
    let first = build_order_list(&[], false);
    assert!(!first.is_complete && first.to_listed_orders().is_err());
    assert!(build_order_list(&[], true).is_complete);
    let many: Vec<Value> = (0..1_000)
        .map(|id| build_order_row(id, "Filled", &Value::Null))
        .collect();
    assert!(!build_order_list(&many, true).is_complete);
    assert!(OrderList::parse(&json!({}), "U1", &Default::default()).is_err());
}

#[test]
fn order_is_found_by_client_id_or_broker_id() {
    let named = build_order_row(7, "Submitted", &json!({"order_ref": "one", "side": "BUY"}));
    let other_account = build_order_row(
        8,
        "Submitted",
        &json!({"order_ref": "two", "account": "U2"}),
    );
    let list = build_order_list(&[other_account, named], false);
    assert!(list.find_order_row(&build_market_order("one", 5)).is_some());
    assert!(list.find_order_row(&build_market_order("two", 5)).is_none());
    assert!(
        list.find_order_row(&mark_order_open_at_broker(
            build_market_order("three", 5),
            "7",
            0
        ))
        .is_some()
    );
}

#[test]
fn exits_are_matched_by_parent_id() {
    let entry = build_order_row(1, "Filled", &json!({"order_ref": "one", "side": "BUY"}));
    let exit = |id, kind: &str, parent: &str| {
        build_order_row(
            id,
            "PreSubmitted",
            &json!({"origOrderType": kind, "parentId": parent}),
        )
    };
    let others = [exit(2, "STOP", "9"), exit(3, "LIMIT", "9")];
    let both = [exit(4, "STOP", "1"), exit(5, "LIMIT", "1")];
    let ids = |rows: &[Value], refused: &[String], is_late: bool| {
        let rows = [&[entry.clone()][..], &others[..], rows].concat();
        let found = build_order_list(&rows, true).find_exit_leg_reports(
            &build_bracket_order(),
            "1",
            &HashSet::new(),
            refused,
            is_late,
        );
        found
            .unwrap()
            .map(|exits| exits.into_iter().map(|exit| exit.id).collect::<Vec<_>>())
    };
    let expected = |ids: [&str; 2]| Some(ids.map(str::to_owned).to_vec());
    assert_eq!(ids(&both, &[], false), expected(["5", "4"]));
    // Exits may be listed later than their entry, or never.
    assert_eq!(ids(&both[1..], &[], false), None);
    assert_eq!(ids(&both[1..], &[], true), expected(["5", ""]));
    assert_eq!(
        ids(&both[1..], &["too low".into()], false),
        expected(["5", ""])
    );
    assert_eq!(ids(&[], &["too low".into()], false), None);
}

#[test]
fn exits_without_parent_id_are_matched_by_price() {
    let exit = |id, price: &str| build_order_row(id, "PreSubmitted", &json!({"price": price}));
    let rows = [exit(2, "157.00"), exit(3, "200.0"), exit(4, "157")];
    let taken = HashSet::from(["2".to_owned()]);
    let found = build_order_list(&rows, false).find_exit_leg_reports(
        &build_bracket_order(),
        "1",
        &taken,
        &[],
        false,
    );
    let found = found.unwrap().unwrap();
    assert_eq!((&*found[0].id, &*found[1].id), ("3", "4"));
}

#[test]
fn parses_order_status_and_fills() {
    let documented = |status: &str, reason: Value| {
        json!({"order_id": 1, "order_status": status, "total_size": "5.0", "cum_fill": "3.0",
               "average_price": "10.5", "order_cancellation_by_system_reason": reason})
    };
    let half = parse_order_report(&documented("Filled", Value::Null)).unwrap();
    let cost: Decimal = "31.5".parse().unwrap();
    assert_eq!(
        (half.status, half.filled_cost),
        (BrokerOrderStatus::Open, cost)
    );
    let recorded = json!({"order_id": 473_740_665, "order_status": "Filled", "size": "1.0", "total_size": "1.0",
                          "filled_quantity": "1.0", "avg_fill_price": "647.09"});
    let filled = parse_order_report(&recorded).unwrap();
    assert_eq!(filled.status, BrokerOrderStatus::Filled);
    assert_eq!(filled.filled_quantity, Decimal::ONE);
    let status = |status, reason| {
        parse_order_report(&documented(status, reason))
            .unwrap()
            .status
    };
    assert_eq!(
        status("Cancelled", Value::Null),
        BrokerOrderStatus::Canceled
    );
    assert_eq!(
        status("Cancelled", json!("no money")),
        BrokerOrderStatus::Rejected
    );
    assert_eq!(status("Inactive", Value::Null), BrokerOrderStatus::Rejected);
    assert_eq!(status("PreCancelled", Value::Null), BrokerOrderStatus::Open);
    assert!(parse_order_report(&json!({"error": "Service Unavailable"})).is_err());
}

#[test]
fn rejection_reason_is_taken_from_list() {
    let single = parse_order_report(&build_order_row(1, "Inactive", &Value::Null)).unwrap();
    let reason = json!({"order_cancellation_by_system_reason": "margin"});
    let listed = parse_order_report(&build_order_row(1, "Cancelled", &reason)).unwrap();
    let both = merge_status_and_list_reports(Some(single.clone()), Some(listed)).unwrap();
    assert_eq!(both.status, BrokerOrderStatus::Rejected);
    assert_eq!(&*both.raw_status, "Cancelled: margin");
    // A stale list is ignored.
    let older = parse_order_report(&build_order_row(1, "Submitted", &Value::Null)).unwrap();
    assert_eq!(
        merge_status_and_list_reports(Some(single.clone()), Some(older)),
        Some(single)
    );
    assert_eq!(merge_status_and_list_reports(None, None), None);
}

#[test]
fn previous_day_order_is_rebuilt_from_trades() {
    let order = build_market_order("one", 10);
    let trades = |sizes: &[u64]| {
        let matching = sizes
            .iter()
            .map(|size| json!({"order_ref": "one", "order_id": 7, "size": size, "price": "2.5"}));
        let others = json!({"order_ref": "another", "size": 10, "price": "9"});
        Value::Array(matching.chain([others]).collect())
    };
    assert_eq!(build_order_report_from_trades(&trades(&[]), &order), None);
    // A partial fill stays open; only repeated absence from the order list ends it.
    for (sizes, status, filled) in [
        (&[4, 6][..], BrokerOrderStatus::Filled, 10),
        (&[4], BrokerOrderStatus::Open, 4),
    ] {
        let report = build_order_report_from_trades(&trades(sizes), &order).unwrap();
        let filled = Decimal::from(filled);
        let expected = (status, filled, filled * Decimal::new(25, 1));
        assert_eq!(
            (report.status, report.filled_quantity, report.filled_cost),
            expected
        );
    }
    let known = mark_order_open_at_broker(order, "7", 4);
    assert_eq!(build_order_report_from_trades(&trades(&[4]), &known), None);
    assert_eq!(
        build_order_report_from_trades(&trades(&[4, 1]), &known)
            .unwrap()
            .id,
        "7"
    );
}
