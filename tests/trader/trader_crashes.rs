//! Tests that each order is executed and reported exactly once despite trader crashes, broker
//! faults and offline clients.

use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

use serde_json::{Value, json};
use tidings_tests::orders::start_trading_stack_with_cash;
use tidings_tests::{
    ClientScript, cases,
    script::RunningScript,
    trader::{MockExchange, RunningTrader},
};

const SHARES_PER_ORDER: f64 = 3.0;

cases! {
    crashes_neither_duplicate_nor_lose_orders: assert_orders_survive_crashes(40, 4),
    #[ignore = "long: tests/run --long runs it"]
    thousand_orders_survive_thousand_crashes: assert_orders_survive_crashes(1_000, 1),
}

/// Places orders at an exchange with all faults enabled, killing the trader after every
/// `crash_every` orders. The user's browser goes offline intermittently.
async fn assert_orders_survive_crashes(orders: usize, crash_every: usize) {
    let (node, exchange, mut trader, _ann) = start_trading_stack_with_cash("1000000").await;
    for fault in [
        json!({"fault": "lose_answer", "method": "POST", "times": orders / 6}),
        json!({"fault": "fail_after", "method": "POST", "times": orders / 6, "status": 502}),
        json!({"fault": "delay", "method": "POST", "times": orders / 10, "ms": 300}),
        json!({"fault": "fail", "times": orders / 10}),
        json!({"fault": "drop_update", "times": orders}),
    ] {
        exchange.inject_fault(fault).await;
    }
    let ann = node.create_session("ann").await;
    let trades = (orders / 4).to_string();
    let args = [&node.public_url(), &ann.session_id, &ann.user_id, &trades];
    let browser = ClientScript::javascript("browser/trades.mjs").args(args.map(String::as_str));
    let mut browser = browser.run_timeout(Duration::from_secs(60)).start();
    browser.wait_for_line("connected").await;

    // No fill is due yet: a trader that lives for milliseconds may never get to send an order.
    place_orders_with_crashes(&mut trader, orders, crash_every).await;
    let crash_loop = async {
        loop {
            // Let the trader make progress between crashes.
            tokio::time::sleep(Duration::from_secs(1)).await;
            trader.kill_and_restart().await;
        }
    };
    tokio::select! {
        () = expect_each_fill_once(&mut browser, orders) => {}
        () = crash_loop => {}
    }
    browser.close_stdin();
    let recovered: usize = browser
        .wait_for_line("recovered")
        .await
        .parse()
        .expect("a number");
    assert!(recovered > 0, "the browser never recovered a connection");
    assert_eq!(count_filled_orders(&exchange).await, orders);
}

async fn place_orders_with_crashes(trader: &mut RunningTrader, orders: usize, crash_every: usize) {
    for number in 0..orders {
        let order = json!({"id": number.to_string(), "symbol": "AAPL", "side": "buy", "type": "market",
                           "quantity": SHARES_PER_ORDER, "validFor": 3600});
        // Retry until the trader responds.
        loop {
            if let Some((status, order)) = trader
                .api_request("POST", "accounts/ann/orders", &order)
                .await
            {
                assert_eq!(status, 201, "{order}");
                break;
            }
        }
        if number % crash_every == 0 {
            // Vary the delay, so that each crash hits a different step.
            let delay = Duration::from_micros(number as u64 * 997 % 20_000);
            tokio::time::sleep(delay).await;
            trader.kill_and_restart().await;
        }
    }
}

/// Asserts that the browser receives every fill exactly once and in order.
async fn expect_each_fill_once(browser: &mut RunningScript, orders: usize) {
    let (mut filled, mut trades) = (BTreeMap::<String, f64>::new(), BTreeSet::new());
    while filled.values().sum::<f64>() < SHARES_PER_ORDER * orders as f64 {
        let trade: Value =
            serde_json::from_str(&browser.wait_for_line("trade").await).expect("valid JSON");
        let id = |name: &str| trade[name].as_str().expect("trade has ids").to_owned();
        assert!(trades.insert(id("tradeId")), "duplicate trade: {trade}");
        let sum = filled.entry(id("orderId")).or_default();
        *sum += trade["quantity"].as_f64().expect("trade has a quantity");
        assert_eq!(trade["filled"], *sum, "fills must have no gap or overlap");
    }
    assert_eq!(filled.len(), orders);
}

/// Returns the number of orders at the exchange, asserting that all are filled.
async fn count_filled_orders(exchange: &MockExchange) -> usize {
    let (mut count, mut until) = (0, String::new());
    loop {
        let path = format!("/v2/orders?status=all&limit=500{until}");
        let orders = exchange.api_get(&path).await;
        let orders = orders.as_array().expect("JSON array");
        let Some(last) = orders.last() else {
            return count;
        };
        assert!(orders.iter().all(|order| order["status"] == "filled"));
        count += orders.len();
        until = format!("&until={}", last["created_at"].as_str().expect("a time"));
    }
}
