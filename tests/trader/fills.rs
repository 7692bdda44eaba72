//! Tests that every fill is fetched from the broker with its timestamp, and that profit is null
//! without a cost basis.

use serde_json::{Value, json};
use tidings_tests::orders::{expect_fills, expect_trade_event, start_trading_stack_with_cash};
use tidings_tests::{eventually, trader::RunningTrader};

async fn fetch_trades(trader: &RunningTrader) -> Vec<Value> {
    let statement = trader.api_get("accounts/ann/trades").await;
    statement["trades"].as_array().expect("JSON array").clone()
}

/// Checks that fills that happen while the trader is down are reported once each, oldest first. The
/// orders are too old for the broker's recent-orders list, and their fills span two pages.
#[tokio::test]
async fn fills_missed_during_outage_arrive_once_oldest_first() {
    const ORDER_COUNT: usize = 120;
    let (_node, exchange, mut trader, mut ann) = start_trading_stack_with_cash("100000").await;
    trader.wait_for_initial_fill_sync().await;
    trader.kill();
    for round in 0..2 {
        for _ in 0..ORDER_COUNT / 2 {
            let side = ["buy", "sell"][round];
            let order = json!({"symbol": "AAPL", "side": side, "quantity": 1, "days_ago": 3});
            exchange
                .api_request("POST", "/exchange/orders", order)
                .await;
        }
        eventually("the orders are filled", async || {
            exchange.api_get("/v2/orders").await == json!([])
        })
        .await;
        exchange.set_aapl_price(110).await;
    }
    let first = exchange
        .api_get("/v2/account/activities/FILL?direction=asc")
        .await[0]
        .clone();
    trader.restart_with_wrapper_command(&[]).await;
    let mut events = Vec::new();
    for _ in 0..ORDER_COUNT {
        events.push(expect_trade_event(&mut ann, "trade:executed").await);
    }
    assert!(events.is_sorted_by_key(|event| event["time"].as_str()));
    let second = |time: &Value| time.as_str().expect("a time")[..19].to_owned();
    assert_eq!(
        second(&events[0]["time"]),
        second(&first["transaction_time"])
    );

    trader.kill_and_restart().await;
    trader.place_order("after", "buy 1 AAPL");
    expect_fills(&mut ann, "after", 1.0).await;
    let statement = trader.api_get("accounts/ann/trades").await;
    assert_eq!(
        statement["trades"].as_array().map(Vec::len),
        Some(ORDER_COUNT + 1)
    );
    // Each of 60 shares was bought at 100.01 and sold at 109.99.
    assert_eq!(statement["profit"], 598.8);
}

#[tokio::test]
async fn profit_is_unknown_after_split_or_transfer() {
    let (_node, exchange, trader, _ann) = start_trading_stack_with_cash("100000").await;
    trader.place_order("in", "buy 10 AAPL --wait 10");
    exchange
        .api_request("POST", "/exchange/splits/AAPL", json!({"into": 10}))
        .await;
    let transfer = json!({"symbol": "MSFT", "quantity": 3});
    exchange
        .api_request("POST", "/exchange/transfers", transfer)
        .await;
    trader.place_order("split", "sell 5 AAPL --wait 10");
    trader.place_order("moved", "sell 1 MSFT --wait 10");
    for trade in fetch_trades(&trader)
        .await
        .iter()
        .filter(|it| it["side"] == "sell")
    {
        let note = trade["note"].as_str().unwrap_or_default();
        assert!(
            trade["profit"].is_null() && note.contains("split or a transfer"),
            "{trade}"
        );
    }
    let table = trader.run_cli_expecting_success("trades --account ann --csv");
    assert!(table.ends_with("(a split or a transfer)\"\r\n"), "{table}");
    let output = trader.run_cli_expecting_success("trades --account ann");
    assert!(output.contains("unknown profit"), "{output}");
}
