//! Tests for how broker fees are reported with trades.

use std::time::Duration;

use serde_json::{Value, json};
use tidings_tests::orders::{expect_fills, start_trading_stack_with_cash};
use tidings_tests::{cases, eventually, trader::RunningTrader};

use crate::brokers;

/// Fetches the trade statement of the test account `ann` from the trader.
async fn fetch_trade_statement(trader: &RunningTrader) -> Value {
    trader.api_get("accounts/ann/trades").await
}

/// Waits until all fees are known, then returns the trade statement.
async fn wait_for_statement_with_fees(trader: &RunningTrader) -> Value {
    eventually("all fees are known", async || {
        fetch_trade_statement(trader).await["fee"].is_number()
    })
    .await;
    fetch_trade_statement(trader).await
}

fn json_to_f64(value: &Value) -> f64 {
    value
        .as_f64()
        .unwrap_or_else(|| panic!("no number: {value}"))
}

/// Sums the field `name` over all trades.
fn sum_trade_field(statement: &Value, name: &str) -> f64 {
    let trades = statement["trades"].as_array().expect("JSON array");
    trades.iter().map(|trade| json_to_f64(&trade[name])).sum()
}

fn split_csv_row(row: &str) -> Vec<&str> {
    row.split(',').collect()
}

/// Buys and sells two shares at a broker that reports per-trade fees, and checks that the total fee
/// is in the given range.
async fn assert_per_trade_fees(broker: &str, (min_fee, max_fee): (f64, f64)) {
    let (_node, exchange, mut trader, mut ann) = brokers::start_trader_for_broker(broker).await;
    trader.place_order("in", "buy 2 AAPL");
    expect_fills(&mut ann, "in", 2.0).await;
    let statement = fetch_trade_statement(&trader).await;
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
    trader.place_order("out", "sell 2 AAPL");
    expect_fills(&mut ann, "out", 2.0).await;
    exchange
        .api_request("POST", "/exchange/fees", Value::Null)
        .await;
    let statement = wait_for_statement_with_fees(&trader).await;
    let fee = json_to_f64(&statement["fee"]);
    assert!((min_fee..=max_fee).contains(&fee), "{statement}");
    assert!(
        (sum_trade_field(&statement, "fee") - fee).abs() < 1e-6,
        "{statement}"
    );
    let net = json_to_f64(&statement["profit"]) - fee;
    assert!(
        (json_to_f64(&statement["netProfit"]) - net).abs() < 1e-5,
        "{statement}"
    );
    assert_eq!(statement["charges"], json!([]));

    // Fees are persisted, so they survive a restart with the broker gone.
    drop(exchange);
    trader.kill_and_restart().await;
    assert_eq!(fetch_trade_statement(&trader).await, statement);
    let table = trader.run_cli_expecting_success("trades --account ann --csv");
    let rows: Vec<Vec<&str>> = table.lines().map(split_csv_row).collect();
    assert_eq!(rows[0][12..15], ["fee", "net_profit", "charge"], "{table}");
    let fees = rows[1..].iter().map(|row| row[12].parse::<f64>());
    let fees: f64 = fees.map(|fee| fee.expect("a number")).sum();
    assert!((fees - fee).abs() < 1e-6, "{table}");
    let output = trader.run_cli_expecting_success("trades --account ann");
    assert!(output.contains("after fees: "), "{output}");
}

cases! {
    /// One dollar per order, plus regulatory fees on the sale.
    ibkr_reports_commissions_after_the_trade:
        assert_per_trade_fees("ibkr", (1.99, 2.03)),
    /// Only regulatory fees on the sale.
    schwab_reports_fees_with_transactions: assert_per_trade_fees("schwab", (0.0, 0.02)),
}

/// Checks that Alpaca's fees are reported as rows of their own, not per trade. Alpaca charges fees
/// once per trading day, after the day has ended.
#[tokio::test]
async fn alpaca_daily_fees_get_separate_rows() {
    let (_node, exchange, trader, mut ann) = start_trading_stack_with_cash("100000").await;
    trader.place_order("in", "buy 2 AAPL");
    expect_fills(&mut ann, "in", 2.0).await;
    trader.place_order("out", "sell 2 AAPL");
    expect_fills(&mut ann, "out", 2.0).await;
    assert_eq!(fetch_trade_statement(&trader).await["charges"], json!([]));
    exchange
        .api_request("POST", "/exchange/fees", Value::Null)
        .await;
    eventually("the charges are known", async || {
        fetch_trade_statement(&trader).await["charges"] != json!([])
    })
    .await;
    let statement = fetch_trade_statement(&trader).await;
    let charges = statement["charges"].as_array().expect("JSON array");
    let mut kinds: Vec<(&str, f64)> = charges
        .iter()
        .map(|charge| {
            (
                charge["kind"].as_str().expect("string value"),
                json_to_f64(&charge["fee"]),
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
    let table = trader.run_cli_expecting_success("trades --account ann --csv");
    let last = split_csv_row(table.lines().last().expect("a row"));
    assert_eq!(last.len(), 19, "{table}");
    assert_eq!((last[2], last[4], last[12]), ("ann", "", "0.01"), "{table}");
}
