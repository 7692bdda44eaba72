//! Tests against a broker whose cancels, fills, released shares and positions lag behind its
//! responses.

use serde_json::{Value, json};
use tidings_tests::orders::{
    expect_fills, expect_trade_event, start_trading_stack_with_cash, wait_for_order_state,
};
use tidings_tests::{SioClient, eventually, trader::RunningTrader};

/// Injects a fault that delays an action at the exchange by `ms` milliseconds.
async fn inject_exchange_delay(
    exchange: &tidings_tests::trader::MockExchange,
    fault: &str,
    ms: u64,
) {
    exchange
        .inject_fault(json!({"fault": fault, "ms": ms}))
        .await;
}

async fn place_order(trader: &RunningTrader, order: Value) {
    let placed = trader
        .api_request("POST", "accounts/ann/orders", &order)
        .await;
    assert_eq!(placed.map(|(status, _)| status), Some(201));
}

async fn buy_ten_shares(trader: &RunningTrader, ann: &mut SioClient) {
    let order =
        json!({"id": "ten", "symbol": "AAPL", "side": "buy", "type": "market", "quantity": 10});
    place_order(trader, order).await;
    expect_fills(ann, "ten", 10.0).await;
}

#[tokio::test]
async fn stop_is_replaced_despite_late_cancel_and_crash() {
    let (_node, exchange, mut trader, mut ann) = start_trading_stack_with_cash("100000").await;
    buy_ten_shares(&trader, &mut ann).await;
    let stop = json!({"id": "stop", "symbol": "AAPL", "side": "sell", "type": "stop", "quantity": 10,
                      "stopPrice": 80});
    place_order(&trader, stop).await;
    wait_for_order_state(&trader, "stop", "working").await;
    // A price change is applied in place, with no gap in protection.
    trader.run_cli_expecting_success("order replace stop --stop 85");
    let open_orders = async || {
        let open = exchange.api_get("/v2/orders").await;
        let open = open.as_array().expect("JSON array").iter();
        let all = open.map(|order| json!([order["qty"], order["stop_price"], order["status"]]));
        all.collect::<Vec<Value>>()
    };
    eventually("the stop has the new price", async || {
        open_orders().await == [json!(["10", "85", "new"])]
    })
    .await;

    // A fractional quantity needs a new order. The old one is canceled late, and the trader crashes
    // in between.
    inject_exchange_delay(&exchange, "late_cancel", 4_000).await;
    inject_exchange_delay(&exchange, "late_shares", 6_000).await;
    let change = json!({"quantity": 9.5, "validFor": 1});
    let changed = trader.api_request("PATCH", "orders/stop", &change).await;
    assert_eq!(changed.map(|(status, _)| status), Some(202));
    eventually("the cancel is pending at the broker", async || {
        open_orders().await == [json!(["10", "85", "pending_cancel"])]
    })
    .await;
    trader.kill_and_restart().await;
    eventually("the replacement order is open", async || {
        open_orders().await == [json!(["9.5", "85", "new"])]
    })
    .await;
}

#[tokio::test]
async fn moving_stop_loss_keeps_take_profit() {
    let (_node, exchange, trader, mut ann) = start_trading_stack_with_cash("100000").await;
    let buy = json!({"id": "both", "symbol": "AAPL", "side": "buy", "type": "market", "quantity": 2,
                     "takeProfit": {"limitPrice": 120}, "stopLoss": {"stopPrice": 80}});
    place_order(&trader, buy).await;
    expect_fills(&mut ann, "both", 2.0).await;
    wait_for_order_state(&trader, "both.loss", "working").await;
    trader.run_cli_expecting_success("order replace both.loss --stop 90");
    let is_moved = |order: &Value| order["stopPrice"] == 90.0 && order["replaceWanted"] == false;
    trader
        .poll_api_until("the stop is moved", "orders/both.loss", is_moved)
        .await;
    wait_for_order_state(&trader, "both.profit", "working").await;
    exchange.set_aapl_price(89).await;
    expect_fills(&mut ann, "both.loss", 2.0).await;
    wait_for_order_state(&trader, "both.profit", "canceled").await;
}

#[tokio::test]
async fn user_is_notified_of_fill_after_cancel() {
    let (_node, exchange, trader, mut ann) = start_trading_stack_with_cash("100000").await;
    let order = json!({"id": "late", "symbol": "AAPL", "side": "buy", "type": "limit", "quantity": 2, "limitPrice": 90});
    place_order(&trader, order).await;
    wait_for_order_state(&trader, "late", "working").await;
    inject_exchange_delay(&exchange, "late_fill", 5_000).await;
    trader.run_cli_expecting_success("order cancel late");
    wait_for_order_state(&trader, "late", "canceled").await;
    expect_fills(&mut ann, "late", 2.0).await;
    wait_for_order_state(&trader, "late", "filled").await;
}

#[tokio::test]
async fn second_sell_does_not_open_short_position() {
    let (_node, exchange, trader, mut ann) = start_trading_stack_with_cash("100000").await;
    buy_ten_shares(&trader, &mut ann).await;
    trader.place_order("once", "sell 10 AAPL");
    expect_fills(&mut ann, "once", 10.0).await;
    trader.place_order("twice", "sell 10 AAPL");
    let failed = expect_trade_event(&mut ann, "trade:failed").await;
    let reason = failed["reason"].as_str().unwrap_or_default();
    assert!(reason.contains("0 AAPL are held"), "{failed}");
    let positions = exchange.api_get("/v2/positions").await;
    assert_eq!(positions, json!([]));
}

#[tokio::test]
async fn positions_are_stale_until_fault_is_cleared() {
    let (_node, exchange, trader, mut ann) = start_trading_stack_with_cash("100000").await;
    inject_exchange_delay(&exchange, "late_positions", 600_000).await;
    buy_ten_shares(&trader, &mut ann).await;
    let positions = async || exchange.api_get("/v2/positions").await;
    assert_eq!(positions().await, json!([]));
    exchange
        .api_request("DELETE", "/exchange/faults", Value::Null)
        .await;
    assert_eq!(positions().await[0]["qty"], "10");
}
