//! Orders that are carried out once, and told once, whatever dies or is away meanwhile.

use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

use serde_json::{Value, json};
use tidings_tests::{
    Script, cases,
    script::RunningScript,
    trader::{Exchange, Trader},
};

use crate::trader_orders::market_with;

const SHARES: f64 = 3.0;

cases! {
    no_order_is_doubled_or_lost_whatever_dies: carry_out(40, 4),
    #[ignore = "long: tests/run --long runs it"]
    a_thousand_orders_outlive_a_thousand_deaths: carry_out(1_000, 1),
}

/// Places orders at an exchange that fails in all its ways, and kills the executor after each `nth`; its user's
/// browser is offline now and then.
async fn carry_out(orders: usize, nth: usize) {
    let (node, exchange, mut trader, _ann) = market_with("1000000").await;
    for fault in [
        json!({"fault": "lose_answer", "method": "POST", "times": orders / 6}),
        json!({"fault": "fail_after", "method": "POST", "times": orders / 6, "status": 502}),
        json!({"fault": "delay", "method": "POST", "times": orders / 10, "ms": 300}),
        json!({"fault": "fail", "times": orders / 10}),
        json!({"fault": "drop_update", "times": orders}),
    ] {
        exchange.fault(fault).await;
    }
    let ann = node.session("ann").await;
    let trades = (orders / 4).to_string();
    let args = [&node.public_url(), &ann.session_id, &ann.user_id, &trades];
    let browser = Script::node("browser/trades.mjs").args(args.map(String::as_str));
    let mut browser = browser.deadline(Duration::from_secs(60)).start();
    browser.says("connected").await;

    let dying = async {
        place(&mut trader, orders, nth).await;
        loop {
            // Long enough to get something done.
            tokio::time::sleep(Duration::from_secs(1)).await;
            trader.dies_and_returns().await;
        }
    };
    tokio::select! {
        () = all_is_told_once(&mut browser, orders) => {}
        () = dying => {}
    }
    browser.close_input();
    let recovered: usize = browser.says("recovered").await.parse().expect("a number");
    assert!(recovered > 0, "it was offline, and missed nothing");
    assert_eq!(filled(&exchange).await, orders);
}

async fn place(trader: &mut Trader, orders: usize, nth: usize) {
    for number in 0..orders {
        let order = json!({"id": number.to_string(), "symbol": "AAPL", "side": "buy", "type": "market",
                           "quantity": SHARES, "validFor": 3600});
        // Who gets no answer asks again.
        loop {
            if let Some((status, order)) = trader.ask("POST", "accounts/ann/orders", &order).await {
                assert_eq!(status, 201, "{order}");
                break;
            }
        }
        if number % nth == 0 {
            // At another step each time.
            let moment = Duration::from_micros(number as u64 * 997 % 20_000);
            tokio::time::sleep(moment).await;
            trader.dies_and_returns().await;
        }
    }
}

/// Each share is told once, and in order.
async fn all_is_told_once(browser: &mut RunningScript, orders: usize) {
    let (mut filled, mut trades) = (BTreeMap::<String, f64>::new(), BTreeSet::new());
    while filled.values().sum::<f64>() < SHARES * orders as f64 {
        let trade: Value = serde_json::from_str(&browser.says("trade").await).expect("it is JSON");
        let id = |name: &str| trade[name].as_str().expect("it has ids").to_owned();
        assert!(trades.insert(id("tradeId")), "told twice: {trade}");
        let sum = filled.entry(id("orderId")).or_default();
        *sum += trade["quantity"].as_f64().expect("it has a quantity");
        assert_eq!(trade["filled"], *sum, "neither a gap nor an overlap");
    }
    assert_eq!(filled.len(), orders);
}

/// How many orders the exchange has; all must be filled.
async fn filled(exchange: &Exchange) -> usize {
    let (mut count, mut until) = (0, String::new());
    loop {
        let path = format!("/v2/orders?status=all&limit=500{until}");
        let orders = exchange.get(&path).await;
        let orders = orders.as_array().expect("a list");
        let Some(last) = orders.last() else {
            return count;
        };
        assert!(orders.iter().all(|order| order["status"] == "filled"));
        count += orders.len();
        until = format!("&until={}", last["created_at"].as_str().expect("a time"));
    }
}
