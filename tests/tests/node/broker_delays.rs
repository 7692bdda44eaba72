//! Orders at a broker that ends, fills, frees and shows things later than it says.

use serde_json::{Value, json};
use tidings_tests::{SioClient, eventually, trader::Trader};

use super::trader_orders::{becomes, executed, market_with, told};

/// Has something come late at the exchange, in ms.
async fn late(exchange: &tidings_tests::trader::Exchange, fault: &str, ms: u64) {
    exchange.fault(json!({"fault": fault, "ms": ms})).await;
}

async fn place(trader: &Trader, order: Value) {
    let placed = trader.ask("POST", "accounts/ann/orders", &order).await;
    assert_eq!(placed.map(|(status, _)| status), Some(201));
}

/// Buys ten shares.
async fn buys(trader: &Trader, ann: &mut SioClient) {
    let order =
        json!({"id": "ten", "symbol": "AAPL", "side": "buy", "type": "market", "quantity": 10});
    place(trader, order).await;
    executed(ann, "ten", 10.0).await;
}

#[tokio::test]
async fn a_stop_is_replaced_also_while_the_market_is_closed() {
    let (_node, exchange, mut trader, mut ann) = market_with("100000").await;
    buys(&trader, &mut ann).await;
    let stop = json!({"id": "stop", "symbol": "AAPL", "side": "sell", "type": "stop", "quantity": 10,
                      "stopPrice": 80, "timeInForce": "gtc"});
    place(&trader, stop).await;
    becomes(&trader, "stop", "working").await;
    // Another price takes its place without a gap.
    trader.does("order replace stop --stop 85");
    let sent = async || {
        let open = exchange.get("/v2/orders").await;
        let open = open.as_array().expect("a list").iter();
        let all = open.map(|order| json!([order["qty"], order["stop_price"], order["status"]]));
        all.collect::<Vec<Value>>()
    };
    eventually("it has another price", async || {
        sent().await == [json!(["10", "85", "new"])]
    })
    .await;

    // For fewer shares there has to be another order. Its old one ends late, and the program dies meanwhile.
    late(&exchange, "late_cancel", 4_000).await;
    late(&exchange, "late_shares", 6_000).await;
    let change = json!({"quantity": 9, "validFor": 1});
    let changed = trader.ask("PATCH", "orders/stop", &change).await;
    assert_eq!(changed.map(|(status, _)| status), Some(202));
    eventually("the broker is asked to end it", async || {
        sent().await == [json!(["10", "85", "pending_cancel"])]
    })
    .await;
    trader.dies_and_returns().await;
    eventually("the new one is there", async || {
        sent().await == [json!(["9", "85", "new"])]
    })
    .await;
}

#[tokio::test]
async fn the_stop_of_a_position_is_moved_and_its_profit_stays() {
    let (_node, exchange, trader, mut ann) = market_with("100000").await;
    let buy = json!({"id": "both", "symbol": "AAPL", "side": "buy", "type": "market", "quantity": 2,
                     "takeProfit": {"limitPrice": 120}, "stopLoss": {"stopPrice": 80}});
    place(&trader, buy).await;
    executed(&mut ann, "both", 2.0).await;
    becomes(&trader, "both.loss", "working").await;
    trader.does("order replace both.loss --stop 90");
    let is_moved = |order: &Value| order["stopPrice"] == 90.0 && order["replaceWanted"] == false;
    trader
        .comes_to("it is moved", "orders/both.loss", is_moved)
        .await;
    becomes(&trader, "both.profit", "working").await;
    exchange.price(89).await;
    executed(&mut ann, "both.loss", 2.0).await;
    becomes(&trader, "both.profit", "canceled").await;
}

#[tokio::test]
async fn what_is_filled_after_it_was_canceled_is_told() {
    let (_node, exchange, trader, mut ann) = market_with("100000").await;
    let order = json!({"id": "late", "symbol": "AAPL", "side": "buy", "type": "limit", "quantity": 2, "limitPrice": 90});
    place(&trader, order).await;
    becomes(&trader, "late", "working").await;
    late(&exchange, "late_fill", 2_000).await;
    trader.does("order cancel late");
    becomes(&trader, "late", "canceled").await;
    executed(&mut ann, "late", 2.0).await;
    becomes(&trader, "late", "filled").await;
}

#[tokio::test]
async fn nobody_is_short_by_mistake() {
    let (_node, exchange, trader, mut ann) = market_with("100000").await;
    buys(&trader, &mut ann).await;
    trader.order("once", "sell 10 AAPL");
    executed(&mut ann, "once", 10.0).await;
    trader.order("twice", "sell 10 AAPL");
    let failed = told(&mut ann, "trade:failed").await;
    let why = failed["reason"].as_str().unwrap_or_default();
    assert!(why.contains("0 AAPL are held"), "{failed}");
    let held = exchange.get("/v2/positions").await;
    assert_eq!(held, json!([]));
}

#[tokio::test]
async fn positions_are_shown_late_until_the_fault_is_taken_back() {
    let (_node, exchange, trader, mut ann) = market_with("100000").await;
    late(&exchange, "late_positions", 600_000).await;
    buys(&trader, &mut ann).await;
    let shown = async || exchange.get("/v2/positions").await;
    assert_eq!(shown().await, json!([]));
    exchange
        .ask("DELETE", "/exchange/faults", Value::Null)
        .await;
    assert_eq!(shown().await[0]["qty"], "10");
}
