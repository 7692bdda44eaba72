//! Orders that go to a broker, and users that are told what becomes of them.

use std::time::Duration;

use serde_json::{Value, json};
use tidings_tests::{
    Node, RunningNode, SioClient, eventually, port,
    trader::{Exchange, HOOK_SECRET, Trader},
};

/// A node, an exchange, the executor between them, and ann, who listens.
async fn market() -> (RunningNode, Exchange, Trader, SioClient) {
    market_with("100000").await
}

/// The same, and so much money.
pub(crate) async fn market_with(cash: &str) -> (RunningNode, Exchange, Trader, SioClient) {
    let args = ["--rate", "0", "--cash", cash];
    let (node, exchange) = tokio::join!(Node::new().start(), Exchange::start(&args));
    exchange.price(100).await;
    let trader = Trader::start(&node, &exchange).await;
    let mut ann = node.client_of("ann").await;
    ann.subscribe("trades", Value::Null).await;
    (node, exchange, trader, ann)
}

/// What is told of a trade next. That an order waits may be said at any time.
pub(crate) async fn told(ann: &mut SioClient, event: &str) -> Value {
    loop {
        let next = ann.next_event().await;
        if next.name != "account:notice" {
            assert_eq!(next.name, event, "{next:?}");
            return next.args[0].clone();
        }
    }
}

/// The next notice of this kind, whatever else is told before.
pub(crate) async fn noticed(ann: &mut SioClient, kind: &str) -> Value {
    loop {
        let next = ann.next_event().await;
        if next.name == "account:notice" && next.args[0]["kind"] == kind {
            return next.args[0].clone();
        }
    }
}

/// The next shares that were traded, all of an order.
pub(crate) async fn executed(ann: &mut SioClient, order: &str, quantity: f64) {
    let mut sum = 0.0;
    while sum < quantity {
        let trade = told(ann, "trade:executed").await;
        assert_eq!(trade["orderId"], order, "{trade}");
        sum += trade["quantity"].as_f64().expect("it has a quantity");
        assert_eq!(trade["filled"], sum, "neither a gap nor an overlap");
    }
}

/// Waits until an order is in this state.
pub(crate) async fn becomes(trader: &Trader, order: &str, state: &str) {
    let (what, path) = (format!("{order} is {state}"), format!("orders/{order}"));
    let is_so = |order: &Value| order["state"] == state;
    trader.comes_to(&what, &path, is_so).await;
}

#[tokio::test]
async fn an_order_is_carried_out_and_its_user_told() {
    let (_node, _exchange, trader, mut ann) = market().await;
    ann.subscribe("portfolio", Value::Null).await;
    let said = trader.order("one", "buy 2 AAPL");
    assert!(said.starts_with("one  buy 2 AAPL market: "), "{said}");
    executed(&mut ann, "one", 2.0).await;
    loop {
        let portfolio = ann.expect("portfolio:updated").await.args[0].clone();
        if portfolio["positions"][0]["quantity"] == 2.0 {
            break;
        }
    }
    // The same name is the same order.
    trader.order("one", "buy 2 AAPL");
    let order =
        json!({"id": "one", "symbol": "AAPL", "side": "sell", "type": "market", "quantity": 2});
    let (status, answer) = trader
        .ask("POST", "accounts/ann/orders", &order)
        .await
        .unwrap();
    assert_eq!(
        (status, &answer["error"]["code"]),
        (409, &json!("id_taken"))
    );

    let story = trader.does("why one");
    assert!(story.contains("filled, 2 filled"), "{story}");
    for event in ["wanted", "sending", "seen", "told"] {
        assert!(story.contains(&format!("  {event} ")), "{event}: {story}");
    }
    trader.does("check");
}

#[tokio::test]
async fn orders_wait_end_and_fail_as_they_should() {
    let (_node, exchange, mut trader, mut ann) = market().await;
    trader.order("limit", "buy 1 AAPL --limit 90");
    becomes(&trader, "limit", "working").await;
    trader.does("order cancel limit");
    becomes(&trader, "limit", "canceled").await;

    trader.order("dear", "buy 1 AAPL --limit 200000");
    let failed = told(&mut ann, "trade:failed").await;
    assert_eq!(failed["orderId"], "dear");
    assert_eq!(failed["reason"], "insufficient buying power");

    trader.order("now-or-never", "buy 1 AAPL --limit 90 --time ioc");
    let failed = told(&mut ann, "trade:failed").await;
    assert_eq!(failed["reason"], "the broker says: canceled");

    // A halt outlasts a restart. What has an order is still canceled.
    trader.order("open", "buy 1 AAPL --limit 90");
    becomes(&trader, "open", "working").await;
    trader.does("halt");
    trader.dies_and_returns().await;
    trader.order("halted", "buy 1 AAPL");
    trader.does("order cancel open");
    becomes(&trader, "open", "canceled").await;
    becomes(&trader, "halted", "queued").await;
    let why = trader.does("why halted");
    assert!(why.contains("queued, 0 filled (halted)"), "{why}");
    let sent = exchange.get("/v2/orders?status=all").await;
    assert_eq!(sent.as_array().map(Vec::len), Some(3));
    trader.does("resume");
    executed(&mut ann, "halted", 1.0).await;
}

#[tokio::test]
async fn a_position_is_closed_at_its_profit_or_its_loss() {
    let (_node, exchange, mut trader, mut ann) = market().await;
    for (id, end, price, other) in [
        ("up", "up.profit", 121, "up.loss"),
        ("down", "down.loss", 79, "down.profit"),
    ] {
        exchange.price(100).await;
        trader.order(id, "buy 2 AAPL --take-profit 120 --stop-loss 80");
        executed(&mut ann, id, 2.0).await;
        trader.dies_and_returns().await;
        exchange.price(price).await;
        executed(&mut ann, end, 2.0).await;
        becomes(&trader, other, "canceled").await;
    }
    ann.silent_for(Duration::from_millis(300)).await;
}

#[tokio::test]
async fn another_order_takes_the_place_of_one() {
    let (_node, exchange, trader, mut ann) = market().await;
    trader.order("one", "buy 3 AAPL --limit 90");
    becomes(&trader, "one", "working").await;
    let (is_taken, said) = trader.command("order replace one --stop 80");
    assert!(
        !is_taken && said.contains("a limit order has no stopPrice"),
        "{said}"
    );
    let change = "order replace one --quantity 5 --limit 101";
    trader.does(change);
    executed(&mut ann, "one", 5.0).await;
    let (is_taken, said) = trader.command(change);
    assert!(!is_taken && said.contains("it has ended"), "{said}");
    // What was asked for at first is still the same order.
    trader.order("one", "buy 3 AAPL --limit 90");
    let sent = exchange.get("/v2/orders?status=all&direction=asc").await;
    let sent = sent.as_array().expect("a list").iter();
    let sent = sent.map(|order| (order["status"].as_str(), order["qty"].as_str()));
    assert!(sent.eq([(Some("canceled"), Some("3")), (Some("filled"), Some("5"))]));
    assert!(trader.does("why one").contains("  replace "));
}

/// An order at the exchange, by ann's name for it.
async fn at_the_broker(exchange: &Exchange, name: &str) -> Value {
    let path = format!("/v2/orders:by_client_order_id?client_order_id={name}");
    exchange.get(&path).await
}

#[tokio::test]
async fn what_the_user_does_in_the_brokers_own_app_is_seen() {
    let (_node, exchange, trader, mut ann) = market().await;
    // Orders that were made there are shown, and left alone.
    let order = json!({"symbol": "MSFT", "side": "buy", "type": "limit", "qty": "1", "limit_price": "1",
                       "time_in_force": "day"});
    let other = exchange.ask("POST", "/v2/orders", order).await;
    eventually("it is listed", async || {
        let (_, orders) = trader.command("order list --account ann");
        orders.contains("MSFT limit, at 1: working, made elsewhere")
    })
    .await;
    let id = other["id"].as_str().expect("it has an id");
    assert!(!trader.command(&format!("order cancel {id}")).0);

    // An order of which a part is filled is replaced there: each share is told once.
    exchange
        .fault(json!({"fault": "part_fill", "ms": 600_000}))
        .await;
    trader.order("part", "buy 900 AAPL --limit 101");
    let is_split = async || at_the_broker(&exchange, "part").await["status"] == "partially_filled";
    becomes(&trader, "part", "working").await;
    eventually("it is filled in part", is_split).await;
    let found = at_the_broker(&exchange, "part").await;
    let path = format!("/v2/orders/{}", found["id"].as_str().expect("it has an id"));
    let change = json!({"limit_price": "102"});
    exchange.ask("PATCH", &path, change).await;
    executed(&mut ann, "part", 900.0).await;
    becomes(&trader, "part", "filled").await;

    // Without its stop, a position needs somebody's eyes.
    trader.order("bare", "buy 2 AAPL --take-profit 150 --stop-loss 50");
    executed(&mut ann, "bare", 2.0).await;
    becomes(&trader, "bare.loss", "working").await;
    let stop = trader.get("orders/bare.loss").await;
    let id = stop["brokerId"].as_str().expect("it has an id");
    let path = format!("/v2/orders/{id}");
    exchange.ask("DELETE", &path, Value::Null).await;
    let failed = told(&mut ann, "trade:failed").await;
    assert_eq!(
        (&failed["orderId"], &failed["unprotected"]),
        (&json!("bare.loss"), &json!(true))
    );
    assert_eq!(failed["quantity"], 2.0);
}

#[tokio::test]
async fn users_place_orders_from_their_own_clients() {
    let (address, exchange) = (port::address(), Exchange::start(&["--rate", "0"]).await);
    let hook = format!(
        "[[hooks]]\nurl = 'http://{address}/hook'\nevents = ['order:*']\nsecret = '{HOOK_SECRET}'"
    );
    let node = Node::new().tables(&hook).start().await;
    let trader = Trader::start_at(address, &node, &exchange, "").await;
    let mut ann = node.client_of("ann").await;
    let mut bob = node.client_of("bob").await;
    let order = json!({"id": "mine", "symbol": "AAPL", "side": "buy", "type": "limit", "quantity": 1, "limitPrice": 1});
    let placed = ann.ask("order:place", order.clone()).await;
    assert_eq!(
        (&placed["ok"], &placed["order"]["symbol"]),
        (&json!(true), &json!("AAPL"))
    );
    let listed = ann.ask("order:list", Value::Null).await;
    assert_eq!(listed["orders"][0]["id"], placed["order"]["id"]);

    let change = json!({"id": placed["order"]["id"], "limitPrice": 2});
    assert_eq!(
        bob.ask("order:replace", change.clone()).await["error"]["code"],
        "not_found"
    );
    let replaced = ann.ask("order:replace", change).await;
    assert_eq!(replaced["ok"], true, "{replaced}");
    while ann.ask("order:list", Value::Null).await["orders"][0]["limitPrice"] != 2.0 {
        tokio::time::sleep(Duration::from_millis(20)).await;
    }

    let id = json!({"id": placed["order"]["id"]});
    assert_eq!(
        bob.ask("order:cancel", id.clone()).await["error"]["code"],
        "not_found"
    );
    assert_eq!(
        bob.ask("order:place", order).await["error"]["code"],
        "not_found"
    );
    assert_eq!(
        ann.ask("order:place", json!({})).await["error"]["code"],
        "bad_request"
    );
    assert_eq!(
        ann.ask("order:cancel", id).await["order"]["cancelWanted"],
        true
    );

    // All of it at once.
    let bought =
        json!({"id": "held", "symbol": "AAPL", "side": "buy", "type": "market", "quantity": 3});
    assert_eq!(ann.ask("order:place", bought).await["ok"], true);
    let waits = json!({"id": "waits", "symbol": "AAPL", "side": "buy", "type": "limit", "quantity": 1, "limitPrice": 1});
    assert_eq!(ann.ask("order:place", waits).await["ok"], true);
    becomes(&trader, "held", "filled").await;
    becomes(&trader, "waits", "working").await;
    let refused = bob.ask("order:flatten", Value::Null).await;
    assert_eq!(refused["error"]["code"], "not_found");
    let wanted = json!({"account": "ann"});
    let left = ann.ask("order:flatten", wanted).await;
    assert_eq!(
        (&left["ok"], left["accounts"].as_array().map(Vec::len)),
        (&json!(true), Some(1)),
        "{left}"
    );
    becomes(&trader, "waits", "canceled").await;
    exchange.holds_nothing().await;
}

#[tokio::test]
async fn nothing_is_sent_for_an_account_that_is_not_the_one_that_was_meant() {
    let (node, exchange, ..) = market().await;
    let trader = Trader::start_at(port::address(), &node, &exchange, "environment = 'live'").await;
    assert!(!trader.command("check").0);
    eventually("orders are refused", async || {
        let (is_taken, said) = trader.command("order buy 1 AAPL --account ann");
        !is_taken && said.contains("is on paper, and its environment is \"live\"")
    })
    .await;
    let sent = exchange.get("/v2/orders?status=all").await;
    assert_eq!(sent, json!([]));
}

#[tokio::test]
async fn an_accounts_own_limits_hold_for_whoever_places_orders() {
    let (node, exchange, ..) = market().await;
    let limits = "limits = { order_shares = 5, order_value = 450, price_percent = 10 }";
    let trader = Trader::start_at(port::address(), &node, &exchange, limits).await;
    let buy = |rest: &str| trader.command(&format!("order buy {rest} --account ann"));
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
        let (is_taken, said) = buy(order);
        assert!(!is_taken && said.contains(reason), "{said}");
    }
    assert!(buy("4 AAPL --limit 95").0);
    eventually("the one that is allowed is sent", async || {
        let sent = exchange.get("/v2/orders?status=all").await;
        sent.as_array().map(Vec::len) == Some(1)
    })
    .await;
}

#[tokio::test]
async fn everything_is_canceled_and_closed_once_whatever_dies() {
    let (_node, exchange, mut trader, mut ann) = market().await;
    trader.order("held", "buy 2 AAPL");
    executed(&mut ann, "held", 2.0).await;
    trader.order("open", "buy 2 AAPL --limit 90");
    becomes(&trader, "open", "working").await;
    let order = json!({"symbol": "MSFT", "side": "buy", "type": "limit", "qty": "1", "limit_price": "1",
                       "time_in_force": "day"});
    exchange.ask("POST", "/v2/orders", order).await;

    trader.does("halt --cancel");
    eventually("no order is open", async || {
        exchange.get("/v2/orders?status=open").await == json!([])
    })
    .await;
    let is_over = |exit: &Value| exit["state"] == "ended";
    trader
        .comes_to("that is over", "accounts/ann/flatten", is_over)
        .await;
    let wanted = json!({"id": "all"});
    let asked = trader.ask("POST", "accounts/ann/flatten", &wanted).await;
    assert_eq!(asked.unwrap().0, 202);
    let (is_taken, said) = trader.command("order buy 2 AAPL --account ann --id again");
    assert!(
        !is_taken && said.contains("positions are being closed"),
        "{said}"
    );
    trader.dies_and_returns().await;
    exchange.holds_nothing().await;
    trader.dies_and_returns().await;
    trader.does("flatten --account ann");
    let sold = exchange.get("/v2/orders?status=all").await;
    let sold = sold.as_array().expect("a list").iter();
    assert_eq!(sold.filter(|order| order["side"] == "sell").count(), 1);
}

#[tokio::test]
async fn trades_from_elsewhere_are_told_once_and_stand_in_the_books() {
    let (_node, exchange, mut trader, mut ann) = market().await;
    let is_shown = |account: &Value| account["isShown"] == true;
    trader
        .comes_to("the account is known", "accounts/ann", is_shown)
        .await;
    trader.order("here", "buy 3 AAPL");
    executed(&mut ann, "here", 3.0).await;
    exchange.price(110).await;
    let order = json!({"symbol": "AAPL", "side": "sell", "type": "market", "qty": "1", "time_in_force": "day"});
    exchange.ask("POST", "/v2/orders", order).await;
    let trade = told(&mut ann, "trade:executed").await;
    assert_eq!(
        (&trade["elsewhere"], &trade["side"]),
        (&json!(true), &json!("sell"))
    );
    trader.dies_and_returns().await;
    ann.silent_for(Duration::from_secs(2)).await;
    let table = trader.does("trades --account ann --csv");
    assert!(table.contains(",ann,AAPL,sell,1,"), "{table}");
}
