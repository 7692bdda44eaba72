//! Tests for how broker fees are reported with trades.

use std::time::Duration;

use serde_json::{Value, json};
use tidings_tests::{cases, eventually, trader::Trader};

use crate::{brokers, trader_orders::expect_fills, trader_orders::setup_with_cash};

/// Returns the trade statement of ann's account.
async fn trades(trader: &Trader) -> Value {
    trader.get("accounts/ann/trades").await
}

/// Waits until all fees are known, then returns the trade statement.
async fn trades_with_fees(trader: &Trader) -> Value {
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

/// Sums the field `name` over all trades.
fn sum(statement: &Value, name: &str) -> f64 {
    let trades = statement["trades"].as_array().expect("JSON array");
    trades.iter().map(|trade| number(&trade[name])).sum()
}

fn columns(row: &str) -> Vec<&str> {
    row.split(',').collect()
}

/// Buys and sells two shares at a broker that reports per-trade fees, and checks that the total fee
/// is in the given range.
async fn assert_per_trade_fees(broker: &str, (min_fee, max_fee): (f64, f64)) {
    let (_node, exchange, mut trader, mut ann) = brokers::setup_broker(broker).await;
    trader.order("in", "buy 2 AAPL");
    expect_fills(&mut ann, "in", 2.0).await;
    let statement = trades(&trader).await;
    assert_eq!(
        (
            &statement["trades"][0]["fee"],
            &statement["fee"],
            &statement["netProfit"]
        ),
        (&Value::Null, &Value::Null, &Value::Null),
        "fees should still be unknown: {statement}"
    );
    // Wait until the trader has polled for fees once without a result.
    tokio::time::sleep(Duration::from_secs(6)).await;
    trader.order("out", "sell 2 AAPL");
    expect_fills(&mut ann, "out", 2.0).await;
    exchange
        .request("POST", "/exchange/fees", Value::Null)
        .await;
    let statement = trades_with_fees(&trader).await;
    let fee = number(&statement["fee"]);
    assert!((min_fee..=max_fee).contains(&fee), "{statement}");
    assert!((sum(&statement, "fee") - fee).abs() < 1e-6, "{statement}");
    let net = number(&statement["profit"]) - fee;
    assert!(
        (number(&statement["netProfit"]) - net).abs() < 1e-5,
        "{statement}"
    );
    assert_eq!(statement["charges"], json!([]));

    // Fees are persisted, so they survive a restart with the broker gone.
    drop(exchange);
    trader.kill_and_restart().await;
    assert_eq!(trades(&trader).await, statement);
    let table = trader.run_ok("trades --account ann --csv");
    let rows: Vec<Vec<&str>> = table.lines().map(columns).collect();
    assert_eq!(rows[0][12..15], ["fee", "net_profit", "charge"], "{table}");
    let fees = rows[1..].iter().map(|row| row[12].parse::<f64>());
    let fees: f64 = fees.map(|fee| fee.expect("a number")).sum();
    assert!((fees - fee).abs() < 1e-6, "{table}");
    let output = trader.run_ok("trades --account ann");
    assert!(output.contains("after fees: "), "{output}");
}

cases! {
    /// One dollar per order, plus regulatory fees on the sale.
    ibkr_reports_commissions_after_the_trade:
        assert_per_trade_fees("ibkr", (1.99, 2.03)),
    /// Only regulatory fees on the sale.
    schwab_reports_fees_with_transactions: assert_per_trade_fees("schwab", (0.0, 0.02)),
}

/// Alpaca charges fees once per trading day, after the day has ended.
#[tokio::test]
async fn alpaca_daily_fees_get_separate_rows() {
    let (_node, exchange, trader, mut ann) = setup_with_cash("100000").await;
    trader.order("in", "buy 2 AAPL");
    expect_fills(&mut ann, "in", 2.0).await;
    trader.order("out", "sell 2 AAPL");
    expect_fills(&mut ann, "out", 2.0).await;
    assert_eq!(trades(&trader).await["charges"], json!([]));
    exchange
        .request("POST", "/exchange/fees", Value::Null)
        .await;
    eventually("the charges are known", async || {
        trades(&trader).await["charges"] != json!([])
    })
    .await;
    let statement = trades(&trader).await;
    let charges = statement["charges"].as_array().expect("JSON array");
    let mut kinds: Vec<(&str, f64)> = charges
        .iter()
        .map(|charge| {
            (
                charge["kind"].as_str().expect("string value"),
                number(&charge["fee"]),
            )
        })
        .collect();
    kinds.sort_by_key(|(kind, _)| *kind);
    assert_eq!(kinds, [("CAT", 0.01), ("REG", 0.01), ("TAF", 0.01)]);
    assert_eq!(charges[0]["date"], statement["trades"][0]["date"]);
    // More charges may follow for this day, and none belongs to a single trade.
    for value in [&statement["netProfit"], &statement["trades"][0]["fee"]] {
        assert_eq!(value, &Value::Null, "{statement}");
    }
    let table = trader.run_ok("trades --account ann --csv");
    let last = columns(table.lines().last().expect("a row"));
    assert_eq!(last.len(), 19, "{table}");
    assert_eq!((last[2], last[4], last[12]), ("ann", "", "0.01"), "{table}");
}
