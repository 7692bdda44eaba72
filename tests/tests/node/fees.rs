//! What brokers charge, beside the trades that it is for.

use std::time::Duration;

use serde_json::{Value, json};
use tidings_tests::{cases, eventually, trader::Trader};

use crate::{brokers, trader_orders::executed, trader_orders::market_with};

/// The trades of ann's account.
async fn trades(trader: &Trader) -> Value {
    trader.get("accounts/ann/trades").await
}

/// The same once all fees are known.
async fn settled(trader: &Trader) -> Value {
    eventually("all fees are known", async || {
        trades(trader).await["fee"].is_number()
    })
    .await;
    trades(trader).await
}

fn number(value: &Value) -> f64 {
    value
        .as_f64()
        .unwrap_or_else(|| panic!("no number: {value}"))
}

/// The sum of a field of all trades.
fn sum(found: &Value, name: &str) -> f64 {
    let trades = found["trades"].as_array().expect("a list");
    trades.iter().map(|trade| number(&trade[name])).sum()
}

fn columns(row: &str) -> Vec<&str> {
    row.split(',').collect()
}

/// Buys and sells two shares at a broker that tells the fee of each trade; both cost so much, from and to.
async fn each_trade_has_its_fee(broker: &str, (from, to): (f64, f64)) {
    let (_node, exchange, mut trader, mut ann) = brokers::market(broker).await;
    trader.order("in", "buy 2 AAPL");
    executed(&mut ann, "in", 2.0).await;
    let found = trades(&trader).await;
    assert_eq!(
        (
            &found["trades"][0]["fee"],
            &found["fee"],
            &found["netProfit"]
        ),
        (&Value::Null, &Value::Null, &Value::Null),
        "nobody knows it yet: {found}"
    );
    // By then the broker was asked in vain.
    tokio::time::sleep(Duration::from_secs(6)).await;
    trader.order("out", "sell 2 AAPL");
    executed(&mut ann, "out", 2.0).await;
    exchange.ask("POST", "/exchange/fees", Value::Null).await;
    let found = settled(&trader).await;
    let fee = number(&found["fee"]);
    assert!((from..=to).contains(&fee), "{found}");
    assert!((sum(&found, "fee") - fee).abs() < 1e-6, "{found}");
    let net = number(&found["profit"]) - fee;
    assert!((number(&found["netProfit"]) - net).abs() < 1e-5, "{found}");
    assert_eq!(found["charges"], json!([]));

    // The broker forgets them, and this program does not.
    drop(exchange);
    trader.dies_and_returns().await;
    assert_eq!(trades(&trader).await, found);
    let table = trader.does("trades --account ann --csv");
    let rows: Vec<Vec<&str>> = table.lines().map(columns).collect();
    assert_eq!(rows[0][12..15], ["fee", "net_profit", "charge"], "{table}");
    let fees = rows[1..].iter().map(|row| row[12].parse::<f64>());
    let fees: f64 = fees.map(|fee| fee.expect("a number")).sum();
    assert!((fees - fee).abs() < 1e-6, "{table}");
    let said = trader.does("trades --account ann");
    assert!(said.contains("after fees: "), "{said}");
}

cases! {
    /// A dollar for each order, and what authorities take for the sale.
    interactive_brokers_tell_the_commission_of_each_trade_later:
        each_trade_has_its_fee("ibkr", (1.99, 2.03)),
    /// Only what authorities take for the sale.
    schwab_tells_fees_with_its_transactions: each_trade_has_its_fee("schwab", (0.0, 0.02)),
}

/// It charges a day of trades, after its end.
#[tokio::test]
async fn what_alpaca_books_for_a_day_has_rows_of_its_own() {
    let (_node, exchange, trader, mut ann) = market_with("100000").await;
    trader.order("in", "buy 2 AAPL");
    executed(&mut ann, "in", 2.0).await;
    trader.order("out", "sell 2 AAPL");
    executed(&mut ann, "out", 2.0).await;
    assert_eq!(trades(&trader).await["charges"], json!([]));
    exchange.ask("POST", "/exchange/fees", Value::Null).await;
    eventually("the charges are known", async || {
        trades(&trader).await["charges"] != json!([])
    })
    .await;
    let found = trades(&trader).await;
    let charges = found["charges"].as_array().expect("a list");
    let mut kinds: Vec<(&str, f64)> = charges
        .iter()
        .map(|charge| {
            (
                charge["kind"].as_str().expect("a text"),
                number(&charge["fee"]),
            )
        })
        .collect();
    kinds.sort_by_key(|(kind, _)| *kind);
    assert_eq!(kinds, [("CAT", 0.01), ("REG", 0.01), ("TAF", 0.01)]);
    assert_eq!(charges[0]["date"], found["trades"][0]["date"]);
    // More may come for this day, and none of it is for one trade.
    for value in [&found["netProfit"], &found["trades"][0]["fee"]] {
        assert_eq!(value, &Value::Null, "{found}");
    }
    let table = trader.does("trades --account ann --csv");
    let last = columns(table.lines().last().expect("a row"));
    assert_eq!(last.len(), 19, "{table}");
    assert_eq!((last[2], last[4], last[12]), ("ann", "", "0.01"), "{table}");
}
