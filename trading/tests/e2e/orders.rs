//! Tests for the trader: placing orders at a broker and notifying users of the outcome.

use std::time::Duration;

use serde_json::{Value, json};
use tidings_harness::{
    NodeBuilder, RunningNode, SioClient, eventually,
    orders::{
        expect_fills, expect_trade_event, start_trading_stack_with_cash, wait_for_order_state,
    },
    port,
    trader::{HOOK_SECRET, MockExchange, RunningTrader},
};

/// Starts a node, a mock exchange and a trader. Also returns a client of the account's user, ann,
/// subscribed to her trades.
async fn start_node_exchange_and_trader() -> (RunningNode, MockExchange, RunningTrader, SioClient) {
    start_trading_stack_with_cash("100000").await
}

#[tokio::test]
async fn order_is_filled_and_user_is_notified() {
    let (node, _exchange, trader, mut ann) = start_node_exchange_and_trader().await;
    // A second client, because the trader's initial portfolio can arrive before the fills.
    let mut viewer = node.connect_with_new_session("ann").await;
    viewer.subscribe("portfolio", Value::Null).await;
    let output = trader.place_order("one", "buy 2 AAPL");
    assert!(output.starts_with("one  buy 2 AAPL market: "), "{output}");
    expect_fills(&mut ann, "one", 2.0).await;
    loop {
        let portfolio = viewer.expect_event("portfolio:updated").await.args[0].clone();
        if portfolio["positions"][0]["quantity"] == 2.0 {
            break;
        }
    }
    // Order ids are idempotent: repeating one does not place a second order.
    trader.place_order("one", "buy 2 AAPL");
    let order =
        json!({"id": "one", "symbol": "AAPL", "side": "sell", "type": "market", "quantity": 2});
    let (status, response) = trader
        .api_request("POST", "accounts/ann/orders", &order)
        .await
        .unwrap();
    assert_eq!(
        (status, &response["error"]["code"]),
        (409, &json!("id_taken"))
    );

    let history = trader.run_cli_expecting_success("why one");
    assert!(history.contains("filled, 2 filled"), "{history}");
    for event in ["wanted", "sending", "seen", "told"] {
        assert!(
            history.contains(&format!("  {event} ")),
            "{event}: {history}"
        );
    }
    trader.run_cli_expecting_success("check");
}

#[tokio::test]
async fn orders_can_be_canceled_rejected_and_halted() {
    let (_node, exchange, mut trader, mut ann) = start_node_exchange_and_trader().await;
    trader.place_order("limit", "buy 1 AAPL --limit 90");
    wait_for_order_state(&trader, "limit", "working").await;
    trader.run_cli_expecting_success("order cancel limit");
    wait_for_order_state(&trader, "limit", "canceled").await;

    trader.place_order("dear", "buy 1 AAPL --limit 200000");
    let failed = expect_trade_event(&mut ann, "trade:failed").await;
    assert_eq!(failed["orderId"], "dear");
    assert_eq!(failed["reason"], "insufficient buying power");

    trader.place_order("now-or-never", "buy 1 AAPL --limit 90 --time ioc");
    let failed = expect_trade_event(&mut ann, "trade:failed").await;
    assert_eq!(failed["reason"], "the broker says: canceled");

    // A halt survives a restart, and open orders can still be canceled during it.
    trader.place_order("open", "buy 1 AAPL --limit 90");
    wait_for_order_state(&trader, "open", "working").await;
    trader.run_cli_expecting_success("halt");
    trader.kill_and_restart().await;
    trader.place_order("halted", "buy 1 AAPL");
    trader.run_cli_expecting_success("order cancel open");
    wait_for_order_state(&trader, "open", "canceled").await;
    wait_for_order_state(&trader, "halted", "queued").await;
    let history = trader.run_cli_expecting_success("why halted");
    assert!(history.contains("queued, 0 filled (halted)"), "{history}");
    let sent = exchange.api_get("/v2/orders?status=all").await;
    assert_eq!(sent.as_array().map(Vec::len), Some(3));
    trader.run_cli_expecting_success("resume");
    expect_fills(&mut ann, "halted", 1.0).await;
}

#[tokio::test]
async fn bracket_closes_position_at_take_profit_or_stop_loss() {
    let (_node, exchange, mut trader, mut ann) = start_node_exchange_and_trader().await;
    for (id, end, price, other) in [
        ("up", "up.profit", 121, "up.loss"),
        ("down", "down.loss", 79, "down.profit"),
    ] {
        exchange.set_aapl_price(100).await;
        trader.place_order(id, "buy 2 AAPL --take-profit 120 --stop-loss 80");
        expect_fills(&mut ann, id, 2.0).await;
        trader.kill_and_restart().await;
        exchange.set_aapl_price(price).await;
        expect_fills(&mut ann, end, 2.0).await;
        wait_for_order_state(&trader, other, "canceled").await;
    }
    ann.assert_no_event_for(Duration::from_millis(300)).await;
}

#[tokio::test]
async fn order_can_be_replaced() {
    let (_node, exchange, trader, mut ann) = start_node_exchange_and_trader().await;
    trader.place_order("one", "buy 3 AAPL --limit 90");
    wait_for_order_state(&trader, "one", "working").await;
    let (accepted, output) = trader.run_cli("order replace one --stop 80");
    assert!(
        !accepted && output.contains("a limit order has no stopPrice"),
        "{output}"
    );
    let change = "order replace one --quantity 5 --limit 101";
    trader.run_cli_expecting_success(change);
    expect_fills(&mut ann, "one", 5.0).await;
    let (accepted, output) = trader.run_cli(change);
    assert!(
        !accepted && output.contains("the order has ended"),
        "{output}"
    );
    // Retrying the original request still matches the replaced order.
    trader.place_order("one", "buy 3 AAPL --limit 90");
    let sent = exchange
        .api_get("/v2/orders?status=all&direction=asc")
        .await;
    let sent = sent.as_array().expect("JSON array").iter();
    let sent = sent.map(|order| (order["status"].as_str(), order["qty"].as_str()));
    assert!(sent.eq([(Some("canceled"), Some("3")), (Some("filled"), Some("5"))]));
    assert!(
        trader
            .run_cli_expecting_success("why one")
            .contains("  replace ")
    );
}

/// Fetches an order from the exchange by its client order id.
async fn fetch_broker_order(exchange: &MockExchange, name: &str) -> Value {
    let path = format!("/v2/orders:by_client_order_id?client_order_id={name}");
    exchange.api_get(&path).await
}

#[tokio::test]
async fn changes_made_in_broker_app_are_reconciled() {
    let (_node, exchange, trader, mut ann) = start_node_exchange_and_trader().await;
    // External orders are listed but cannot be canceled.
    let order = json!({"symbol": "MSFT", "side": "buy", "type": "limit", "qty": "1", "limit_price": "1",
                       "time_in_force": "day"});
    let other = exchange.api_request("POST", "/v2/orders", order).await;
    eventually("the external order is listed", async || {
        let (_, orders) = trader.run_cli("order list --account ann");
        orders.contains("MSFT limit, at 1: working, placed externally")
    })
    .await;
    let id = other["id"].as_str().expect("order has an id");
    assert!(!trader.run_cli(&format!("order cancel {id}")).0);

    // Replace a partially filled order at the broker. Each share must be reported once.
    exchange
        .inject_fault(json!({"fault": "part_fill", "ms": 600_000}))
        .await;
    trader.place_order("part", "buy 900 AAPL --limit 101");
    let is_partially_filled =
        async || fetch_broker_order(&exchange, "part").await["status"] == "partially_filled";
    wait_for_order_state(&trader, "part", "working").await;
    eventually("the order is partially filled", is_partially_filled).await;
    let found = fetch_broker_order(&exchange, "part").await;
    let path = format!(
        "/v2/orders/{}",
        found["id"].as_str().expect("order has an id")
    );
    let change = json!({"limit_price": "102"});
    exchange.api_request("PATCH", &path, change).await;
    expect_fills(&mut ann, "part", 900.0).await;
    wait_for_order_state(&trader, "part", "filled").await;

    // The user is warned when a position loses its stop.
    trader.place_order("bare", "buy 2 AAPL --take-profit 150 --stop-loss 50");
    expect_fills(&mut ann, "bare", 2.0).await;
    wait_for_order_state(&trader, "bare.loss", "working").await;
    let stop = trader.api_get("orders/bare.loss").await;
    let id = stop["brokerId"].as_str().expect("order has an id");
    let path = format!("/v2/orders/{id}");
    exchange.api_request("DELETE", &path, Value::Null).await;
    let failed = expect_trade_event(&mut ann, "trade:failed").await;
    assert_eq!(
        (&failed["orderId"], &failed["unprotected"]),
        (&json!("bare.loss"), &json!(true))
    );
    assert_eq!(failed["quantity"], 2.0);
}

#[tokio::test]
async fn users_manage_orders_over_socket_io() {
    let (address, exchange) = (
        port::free_loopback_address(),
        MockExchange::start(&["--rate", "0"]).await,
    );
    let hook = format!(
        "[[hooks]]\nurl = 'http://{address}/hook'\nevents = ['order:*']\nsecret = '{HOOK_SECRET}'"
    );
    let node = NodeBuilder::new().toml_tables(&hook).start().await;
    let trader = RunningTrader::start_at_address(address, &node, &exchange, "").await;
    let mut ann = node.connect_with_new_session("ann").await;
    let mut bob = node.connect_with_new_session("bob").await;
    let order = json!({"id": "mine", "symbol": "AAPL", "side": "buy", "type": "limit", "quantity": 1, "limitPrice": 1});
    let placed = ann.emit_and_await_reply("order:place", order.clone()).await;
    assert_eq!(
        (&placed["ok"], &placed["order"]["symbol"]),
        (&json!(true), &json!("AAPL"))
    );
    let listed = ann.emit_and_await_reply("order:list", Value::Null).await;
    assert_eq!(listed["orders"][0]["id"], placed["order"]["id"]);

    let change = json!({"id": placed["order"]["id"], "limitPrice": 2});
    assert_eq!(
        bob.emit_and_await_reply("order:replace", change.clone())
            .await["error"]["code"],
        "not_found"
    );
    let replaced = ann.emit_and_await_reply("order:replace", change).await;
    assert_eq!(replaced["ok"], true, "{replaced}");
    while ann.emit_and_await_reply("order:list", Value::Null).await["orders"][0]["limitPrice"]
        != 2.0
    {
        tokio::time::sleep(Duration::from_millis(20)).await;
    }

    let id = json!({"id": placed["order"]["id"]});
    assert_eq!(
        bob.emit_and_await_reply("order:cancel", id.clone()).await["error"]["code"],
        "not_found"
    );
    assert_eq!(
        bob.emit_and_await_reply("order:place", order).await["error"]["code"],
        "not_found"
    );
    assert_eq!(
        ann.emit_and_await_reply("order:place", json!({})).await["error"]["code"],
        "bad_request"
    );
    assert_eq!(
        ann.emit_and_await_reply("order:cancel", id).await["order"]["cancelWanted"],
        true
    );

    // Flatten cancels all orders and closes all positions.
    let bought =
        json!({"id": "held", "symbol": "AAPL", "side": "buy", "type": "market", "quantity": 3});
    assert_eq!(
        ann.emit_and_await_reply("order:place", bought).await["ok"],
        true
    );
    let resting = json!({"id": "waits", "symbol": "AAPL", "side": "buy", "type": "limit", "quantity": 1, "limitPrice": 1});
    assert_eq!(
        ann.emit_and_await_reply("order:place", resting).await["ok"],
        true
    );
    wait_for_order_state(&trader, "held", "filled").await;
    wait_for_order_state(&trader, "waits", "working").await;
    let refused = bob.emit_and_await_reply("order:flatten", Value::Null).await;
    assert_eq!(refused["error"]["code"], "not_found");
    let params = json!({"account": "ann"});
    let flattened = ann.emit_and_await_reply("order:flatten", params).await;
    assert_eq!(
        (
            &flattened["ok"],
            flattened["accounts"].as_array().map(Vec::len)
        ),
        (&json!(true), Some(1)),
        "{flattened}"
    );
    wait_for_order_state(&trader, "waits", "canceled").await;
    exchange.wait_until_no_positions().await;
}

#[tokio::test]
async fn environment_mismatch_blocks_orders() {
    let (node, exchange, ..) = start_node_exchange_and_trader().await;
    let trader = RunningTrader::start_at_address(
        port::free_loopback_address(),
        &node,
        &exchange,
        "environment = 'live'",
    )
    .await;
    assert!(!trader.run_cli("check").0);
    eventually("orders are refused", async || {
        let (accepted, output) = trader.run_cli("order buy 1 AAPL --account ann");
        !accepted && output.contains("is a paper account, but its environment is \"live\"")
    })
    .await;
    let sent = exchange.api_get("/v2/orders?status=all").await;
    assert_eq!(sent, json!([]));
}

#[tokio::test]
async fn account_limits_reject_orders() {
    let (node, exchange, ..) = start_node_exchange_and_trader().await;
    let limits = "limits = { order_shares = 5, order_value = 450, price_percent = 10 }";
    let trader =
        RunningTrader::start_at_address(port::free_loopback_address(), &node, &exchange, limits)
            .await;
    let buy = |rest: &str| trader.run_cli(&format!("order buy {rest} --account ann"));
    for (order, reason) in [
        (
            "6 AAPL",
            "limits.order_shares is 5, and this order is for 6",
        ),
        (
            "5 AAPL",
            "limits.order_value is 450, and this order is worth 500",
        ),
        (
            "1 AAPL --limit 80",
            "limits.price_percent is 10, and 80 is 20 %",
        ),
    ] {
        let (accepted, output) = buy(order);
        assert!(!accepted && output.contains(reason), "{output}");
    }
    assert!(buy("4 AAPL --limit 95").0);
    eventually("only the allowed order is sent", async || {
        let sent = exchange.api_get("/v2/orders?status=all").await;
        sent.as_array().map(Vec::len) == Some(1)
    })
    .await;
}

#[tokio::test]
async fn close_all_sells_position_once_despite_crashes() {
    let (_node, exchange, mut trader, mut ann) = start_node_exchange_and_trader().await;
    trader.place_order("held", "buy 2 AAPL");
    expect_fills(&mut ann, "held", 2.0).await;
    trader.place_order("open", "buy 2 AAPL --limit 90");
    wait_for_order_state(&trader, "open", "working").await;
    let order = json!({"symbol": "MSFT", "side": "buy", "type": "limit", "qty": "1", "limit_price": "1",
                       "time_in_force": "day"});
    exchange.api_request("POST", "/v2/orders", order).await;

    trader.run_cli_expecting_success("halt --cancel");
    eventually("no order is open", async || {
        exchange.api_get("/v2/orders?status=open").await == json!([])
    })
    .await;
    let has_ended = |exit: &Value| exit["state"] == "ended";
    trader
        .poll_api_until(
            "the cancellation has ended",
            "accounts/ann/flatten",
            has_ended,
        )
        .await;
    let params = json!({"id": "all"});
    let response = trader
        .api_request("POST", "accounts/ann/flatten", &params)
        .await;
    assert_eq!(response.unwrap().0, 202);
    let (accepted, output) = trader.run_cli("order buy 2 AAPL --account ann --id again");
    assert!(
        !accepted && output.contains("positions are being closed"),
        "{output}"
    );
    trader.kill_and_restart().await;
    exchange.wait_until_no_positions().await;
    trader.kill_and_restart().await;
    trader.run_cli_expecting_success("flatten --account ann");
    let sold = exchange.api_get("/v2/orders?status=all").await;
    let sold = sold.as_array().expect("JSON array").iter();
    assert_eq!(sold.filter(|order| order["side"] == "sell").count(), 1);
}

#[tokio::test]
async fn external_trades_are_notified_once_and_recorded() {
    let (_node, exchange, mut trader, mut ann) = start_node_exchange_and_trader().await;
    let is_shown = |account: &Value| account["isShown"] == true;
    trader
        .poll_api_until("the account is loaded", "accounts/ann", is_shown)
        .await;
    trader.place_order("here", "buy 3 AAPL");
    expect_fills(&mut ann, "here", 3.0).await;
    exchange.set_aapl_price(110).await;
    let order = json!({"symbol": "AAPL", "side": "sell", "type": "market", "qty": "1", "time_in_force": "day"});
    exchange.api_request("POST", "/v2/orders", order).await;
    let trade = expect_trade_event(&mut ann, "trade:executed").await;
    assert_eq!(
        (&trade["elsewhere"], &trade["side"]),
        (&json!(true), &json!("sell"))
    );
    trader.kill_and_restart().await;
    ann.assert_no_event_for(Duration::from_secs(2)).await;
    let table = trader.run_cli_expecting_success("trades --account ann --csv");
    assert!(table.contains(",ann,AAPL,sell,1,"), "{table}");
}
