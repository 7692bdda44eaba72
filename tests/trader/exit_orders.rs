//! Tests for one-cancels-other exit orders (take-profit and stop-loss) at each broker.

use std::time::{Duration, Instant};

use serde_json::{Value, json};
use tidings_tests::orders::expect_fills;
use tidings_tests::{cases, trader::RunningTrader};

use super::brokers::start_trader_for_broker;

/// Timeout for order updates. IBKR lists orders only every five seconds, and returns an empty list
/// at first.
const ORDER_UPDATE_TIMEOUT: Duration = Duration::from_secs(40);

/// Polls `order` until it satisfies the predicate.
async fn wait_until_order_matches(
    trader: &RunningTrader,
    order: &str,
    predicate: impl Fn(&Value) -> bool,
) {
    let (start, path) = (Instant::now(), format!("orders/{order}"));
    loop {
        let found = trader.api_request("GET", &path, &Value::Null).await;
        let found = found.map(|(_, order)| order).unwrap_or_default();
        if predicate(&found) {
            return;
        }
        assert!(start.elapsed() < ORDER_UPDATE_TIMEOUT, "{order}: {found}");
        tokio::time::sleep(Duration::from_millis(50)).await;
    }
}

async fn wait_for_order_state(trader: &RunningTrader, order: &str, state: &str) {
    wait_until_order_matches(trader, order, |order| order["state"] == state).await;
}

/// Moves a stop to `price` and waits for the broker to confirm.
async fn move_stop_price(trader: &RunningTrader, stop: &str, price: u32) {
    trader.run_cli_expecting_success(&format!("order replace {stop} --stop {price}"));
    let price = json!(f64::from(price));
    wait_until_order_matches(trader, stop, |order| {
        order["stopPrice"] == price && order["replaceWanted"] == false
    })
    .await;
}

/// Attaches exits both to an existing position and to a new order, moves the stops, crashes the
/// trader, and checks that filling one exit cancels the other.
async fn assert_exit_orders_cancel_each_other(broker: &str) {
    let (_node, exchange, mut trader, mut ann) = start_trader_for_broker(broker).await;
    trader.place_order("held", "buy 1 AAPL");
    expect_fills(&mut ann, "held", 1.0).await;
    trader.place_order("pair", "sell 1 AAPL --limit 130 --or-stop 80");
    trader.place_order("both", "buy 1 AAPL --take-profit 140 --stop-loss 70");
    expect_fills(&mut ann, "both", 1.0).await;
    for id in ["pair", "pair.loss", "both.profit", "both.loss"] {
        wait_for_order_state(&trader, id, "working").await;
    }

    move_stop_price(&trader, "pair.loss", 90).await;
    trader.kill_and_restart().await;
    move_stop_price(&trader, "both.loss", 75).await;
    move_stop_price(&trader, "pair.loss", 95).await;
    for id in ["pair", "both.profit"] {
        wait_for_order_state(&trader, id, "working").await;
    }
    exchange.set_aapl_price(94).await;
    expect_fills(&mut ann, "pair.loss", 1.0).await;
    wait_for_order_state(&trader, "pair", "canceled").await;
    exchange.set_aapl_price(141).await;
    expect_fills(&mut ann, "both.profit", 1.0).await;
    wait_for_order_state(&trader, "both.loss", "canceled").await;
    let account = trader.api_get("accounts/ann").await;
    assert_eq!(account["portfolio"]["positions"], json!([]), "{account}");
}

cases! {
    schwab_exits_cancel_each_other: assert_exit_orders_cancel_each_other("schwab"),
    ibkr_exits_cancel_each_other: assert_exit_orders_cancel_each_other("ibkr"),
}
