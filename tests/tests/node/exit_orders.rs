//! Orders that close a position, of which one ends the other, at each broker in its way.

use std::time::{Duration, Instant};

use serde_json::{Value, json};
use tidings_tests::{cases, trader::Trader};

use super::{brokers::market, trader_orders::executed};

/// Interactive Brokers lists its orders once in five seconds, and says nothing at first.
const PATIENCE: Duration = Duration::from_secs(40);

/// Waits until an order is so.
async fn is_so(trader: &Trader, order: &str, is_so: impl Fn(&Value) -> bool) {
    let (begun, path) = (Instant::now(), format!("orders/{order}"));
    loop {
        let found = trader.ask("GET", &path, &Value::Null).await;
        let found = found.map(|(_, order)| order).unwrap_or_default();
        if is_so(&found) {
            return;
        }
        assert!(begun.elapsed() < PATIENCE, "{order}: {found}");
        tokio::time::sleep(Duration::from_millis(50)).await;
    }
}

async fn becomes(trader: &Trader, order: &str, state: &str) {
    is_so(trader, order, |order| order["state"] == state).await;
}

/// Moves a stop, and waits until the broker has it so.
async fn moves(trader: &Trader, stop: &str, price: u32) {
    trader.does(&format!("order replace {stop} --stop {price}"));
    let price = json!(f64::from(price));
    is_so(trader, stop, |order| {
        order["stopPrice"] == price && order["replaceWanted"] == false
    })
    .await;
}

/// Held shares get a profit and a stop, and so does what is bought with both. Stops are moved, the program dies, and one
/// exit ends the other.
async fn one_exit_ends_the_other(broker: &str) {
    let (_node, exchange, mut trader, mut ann) = market(broker).await;
    trader.order("held", "buy 1 AAPL");
    executed(&mut ann, "held", 1.0).await;
    trader.order("pair", "sell 1 AAPL --limit 130 --or-stop 80");
    trader.order("both", "buy 1 AAPL --take-profit 140 --stop-loss 70");
    executed(&mut ann, "both", 1.0).await;
    for id in ["pair", "pair.loss", "both.profit", "both.loss"] {
        becomes(&trader, id, "working").await;
    }

    moves(&trader, "pair.loss", 90).await;
    trader.dies_and_returns().await;
    moves(&trader, "both.loss", 75).await;
    moves(&trader, "pair.loss", 95).await;
    for id in ["pair", "both.profit"] {
        becomes(&trader, id, "working").await;
    }
    exchange.price(94).await;
    executed(&mut ann, "pair.loss", 1.0).await;
    becomes(&trader, "pair", "canceled").await;
    exchange.price(141).await;
    executed(&mut ann, "both.profit", 1.0).await;
    becomes(&trader, "both.loss", "canceled").await;
    let account = trader.get("accounts/ann").await;
    assert_eq!(account["portfolio"]["positions"], json!([]), "{account}");
}

cases! {
    exits_end_one_another_at_schwab: one_exit_ends_the_other("schwab"),
    exits_end_one_another_at_interactive_brokers: one_exit_ends_the_other("ibkr"),
}
