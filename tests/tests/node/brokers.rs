//! Orders at brokers that know less than Alpaca, or want to be asked otherwise.

use std::time::Duration;

use serde_json::{Value, json};
use tidings_tests::{
    Node, RawHttp, RunningNode, Script, SioClient, cases, port,
    trader::{Exchange, Trader},
};

use crate::trader_orders::{becomes, executed, noticed, told};

/// A node, an exchange, the executor with an account for ann, and ann, who listens.
pub(crate) async fn market(broker: &str) -> (RunningNode, Exchange, Trader, SioClient) {
    market_with(broker, "").await
}

/// The same, with more settings of the account.
pub(crate) async fn market_with(
    broker: &str,
    more: &str,
) -> (RunningNode, Exchange, Trader, SioClient) {
    let (node, exchange) = tokio::join!(Node::new().start(), Exchange::start(&["--rate", "0"]));
    exchange.price(100).await;
    let account = match broker {
        "alpaca" => format!(
            "broker = 'alpaca'\nurl = '{}'\nkey = 'ann'\nsecret = 'secret'",
            exchange.url()
        ),
        "schwab" => schwab(&exchange),
        other => format!("broker = '{other}'\nurl = '{}/v1/api'", exchange.url()),
    };
    let account = format!("{account}\n{more}");
    let trader = Trader::with_account(port::address(), &node, &account).await;
    let mut ann = node.client_of("ann").await;
    ann.subscribe("trades", Value::Null).await;
    if broker == "schwab" {
        let (status, refused) = trader.log_in(&exchange, "deny").await;
        assert_eq!(
            (status, &refused["error"]["code"]),
            (403, &json!("refused"))
        );
        let (status, account) = trader.log_in(&exchange, "allow").await;
        assert!(
            status == 200 && account["loginEnds"].is_string(),
            "{account}"
        );
    }
    (node, exchange, trader, ann)
}

/// The settings of an account whose user logs in.
fn schwab(exchange: &Exchange) -> String {
    let url = exchange.url();
    format!("broker = 'schwab'\nurl = '{url}'\nkey = 'program'\nsecret = 'known'")
}

/// All kinds of orders are placed, replaced, canceled and filled; the program dies in between.
async fn trades(broker: &str) {
    let (_node, exchange, mut trader, mut ann) = market(broker).await;
    trader.order("market", "buy 2 AAPL");
    executed(&mut ann, "market", 2.0).await;
    trader.order("limit", "buy 2 AAPL --limit 90.5");
    trader.order("stop", "buy 2 AAPL --stop 110");
    trader.order("both", "buy 2 AAPL --stop 110 --limit 120");
    for id in ["limit", "stop", "both"] {
        becomes(&trader, id, "working").await;
    }
    trader.dies_and_returns().await;
    trader.does("order cancel both");
    becomes(&trader, "both", "canceled").await;
    trader.does("order replace limit --limit 101 --quantity 3");
    executed(&mut ann, "limit", 3.0).await;
    exchange.price(111).await;
    executed(&mut ann, "stop", 2.0).await;

    // One share: the exchange splits other orders by chance, and a part of an exit may end the other one.
    trader.order("guarded", "buy 1 AAPL --take-profit 130 --stop-loss 90");
    executed(&mut ann, "guarded", 1.0).await;
    trader.dies_and_returns().await;
    exchange.price(131).await;
    executed(&mut ann, "guarded.profit", 1.0).await;
    becomes(&trader, "guarded.loss", "canceled").await;

    trader.order("dear", "buy 2 AAPL --limit 200000");
    let failed = told(&mut ann, "trade:failed").await;
    assert_eq!(failed["orderId"], "dear");
    let why = failed["reason"].as_str().unwrap_or_default();
    assert!(
        why.contains("available") || why.contains("buying power"),
        "{failed}"
    );
    trader.does("check");
}

cases! {
    schwab_carries_out_orders: trades("schwab"),
    interactive_brokers_carry_out_orders: trades("ibkr"),
}

/// Schwab ends the stop as soon as a part of the profit is taken (help of StreetSmart Central, Advanced Order Types).
#[tokio::test]
async fn a_user_hears_that_a_part_of_the_profit_has_ended_the_stop() {
    let (_node, exchange, trader, mut ann) = market("schwab").await;
    trader.order("one", "buy 4 AAPL --take-profit 130 --stop-loss 90");
    executed(&mut ann, "one", 4.0).await;
    exchange
        .fault(json!({"fault": "part_fill", "ms": 600_000}))
        .await;
    exchange.price(131).await;
    executed(&mut ann, "one.profit", 2.0).await;
    let failed = told(&mut ann, "trade:failed").await;
    assert_eq!(failed["orderId"], "one.loss", "{failed}");
    assert_eq!(failed["unprotected"], true, "{failed}");
    assert_eq!(failed["quantity"], 2.0, "{failed}");
}

#[tokio::test]
async fn a_user_connects_a_broker_in_the_browser() {
    let (node, exchange) = tokio::join!(Node::new().start(), Exchange::start(&["--rate", "0"]));
    let address = port::address();
    let account = format!("{}\nredirect = 'http://{address}/login'", schwab(&exchange));
    let trader = Trader::with_account(address, &node, &account).await;
    let mut urls = vec![];
    for _ in 0..2 {
        let begun = trader.ask("POST", "accounts/ann/login", &Value::Null).await;
        let begun = begun.expect("it answers").1;
        urls.push(begun["url"].as_str().expect("an address").to_owned());
    }
    let screenshots = concat!(env!("CARGO_MANIFEST_DIR"), "/../target/screenshots");
    let browser = Script::node("browser/login.mjs").arg(screenshots);
    browser.args(urls.iter().map(String::as_str)).run().await;
    let account = trader.get("accounts/ann").await;
    assert!(account["loginEnds"].is_string(), "{account}");
}

/// Waits until the state of ann's account is explained with these words.
async fn explains(trader: &Trader, words: &str) {
    let is_so = |accounts: &Value| accounts[0]["reason"].to_string().contains(words);
    trader.comes_to(words, "accounts", is_so).await;
}

/// Has something go wrong at the exchange for the account of Interactive Brokers' gateway.
async fn wrong(exchange: &Exchange, fault: Value) {
    let gateway = [("APCA-API-KEY-ID", "gateway"), ("APCA-API-SECRET-KEY", "")];
    let (path, fault) = ("/exchange/faults", fault.to_string());
    let asked = RawHttp::once(&exchange.address, "POST", path, &gateway, fault.as_bytes()).await;
    assert!(asked.status < 300, "{}", asked.text());
}

/// After the nightly restart, Interactive Brokers knows no order by its number, and its lists are empty at first.
#[tokio::test]
async fn orders_outlive_the_session_in_which_they_were_placed() {
    let (_node, exchange, trader, mut ann) = market("ibkr").await;
    trader.order("old", "buy 1 AAPL --limit 90");
    becomes(&trader, "old", "working").await;
    for fault in ["new_session", "blank_list"] {
        wrong(&exchange, json!({ "fault": fault })).await;
    }
    trader.order("new", "buy 1 AAPL --limit 91");
    becomes(&trader, "new", "working").await;
    exchange.price(80).await;
    let mut filled = vec![];
    for _ in 0..2 {
        let event = told(&mut ann, "trade:executed").await;
        filled.push(event["orderId"].as_str().map(str::to_owned));
    }
    filled.sort();
    assert_eq!(filled, ["new", "old"].map(|id| Some(id.to_owned())));
}

/// Interactive Brokers takes orders whose exits it refuses.
#[tokio::test]
async fn a_user_hears_that_exits_are_refused_and_shares_have_no_stop() {
    let (_node, exchange, trader, mut ann) = market("ibkr").await;
    wrong(&exchange, json!({"fault": "refuse_exits"})).await;
    trader.order("one", "buy 2 AAPL --take-profit 130 --stop-loss 90");
    let mut is_unprotected = false;
    while !is_unprotected {
        let event = ann.next_event().await;
        is_unprotected = event.name == "trade:failed" && event.args[0]["unprotected"] == true;
    }
}

/// Interactive Brokers refuses some orders after it has taken them.
#[tokio::test]
async fn a_user_hears_that_an_order_is_refused_later() {
    let (_node, exchange, trader, mut ann) = market("ibkr").await;
    wrong(&exchange, json!({"fault": "refuse_later"})).await;
    trader.order("one", "buy 2 AAPL");
    let failed = told(&mut ann, "trade:failed").await;
    assert_eq!(failed["orderId"], "one", "{failed}");
    becomes(&trader, "one", "rejected").await;
}

/// A user has one session at Interactive Brokers, and opens it on the phone.
#[tokio::test]
async fn a_session_that_the_user_has_taken_is_not_taken_back() {
    let (_node, exchange, trader, mut ann) = market("ibkr").await;
    wrong(
        &exchange,
        json!({"fault": "logged_in_elsewhere", "times": 1_000_000}),
    )
    .await;
    trader.order("one", "buy 1 AAPL --valid-for 2");
    let failed = told(&mut ann, "trade:failed").await;
    assert_eq!(failed["orderId"], "one", "{failed}");
    explains(&trader, "logged in elsewhere").await;
}

/// Who asks Interactive Brokers too often is shut out for a quarter of an hour. Orders end in time all the same.
#[tokio::test]
async fn an_order_ends_in_time_while_the_broker_takes_nothing() {
    let (_node, exchange, trader, _ann) = market("ibkr").await;
    // It is looked at now and then.
    trader.order("one", "buy 1 AAPL --limit 90");
    becomes(&trader, "one", "working").await;
    wrong(
        &exchange,
        json!({"fault": "fail", "status": 429, "method": "GET"}),
    )
    .await;
    explains(&trader, "takes no more requests").await;
    trader.order("two", "buy 1 AAPL --valid-for 2");
    becomes(&trader, "two", "refused").await;
}

/// Also when another program has logged in for the same user.
#[tokio::test]
async fn a_login_that_the_broker_has_ended_is_asked_for_again() {
    let (node, exchange, trader, mut ann) = market("schwab").await;
    trader.order("1", "buy 1 AAPL");
    executed(&mut ann, "1", 1.0).await;
    let other = Trader::with_account(port::address(), &node, &schwab(&exchange)).await;
    assert_eq!(other.log_in(&exchange, "allow").await.0, 200);
    trader.order("2", "buy 1 AAPL");
    explains(&trader, "tidings-trader login ann").await;
    let notice = noticed(&mut ann, "login").await;
    assert_eq!(
        notice["text"],
        "your login at the broker has ended: log in again"
    );
    assert_eq!(trader.log_in(&exchange, "allow").await.0, 200);
    executed(&mut ann, "2", 1.0).await;
}

/// Where the broker knows no names, an order whose answer was lost is found by what it looks like. It is never
/// sent again; if there are several, a person tells which it is, and others like it wait.
#[tokio::test]
async fn an_order_without_a_name_is_sent_once() {
    let (_node, exchange, trader, _ann) = market("schwab").await;
    let place = async |id: &str| {
        let order = json!({"id": id, "symbol": "AAPL", "side": "buy", "type": "limit", "quantity": 1,
                           "limitPrice": 90});
        let placed = trader.ask("POST", "accounts/ann/orders", &order).await;
        assert_eq!(placed.expect("it answers").0, 201);
    };
    let lose = json!({"fault": "lose_answer", "method": "POST"});
    exchange.fault(lose.clone()).await;
    place("one").await;
    becomes(&trader, "one", "working").await;

    // Somebody has placed the same order by hand a moment before.
    let by_hand = json!({"symbol": "AAPL", "side": "buy", "type": "limit", "qty": "1", "limit_price": "90",
                         "time_in_force": "day"});
    exchange.ask("POST", "/v2/orders", by_hand).await;
    exchange.fault(lose).await;
    place("two").await;
    becomes(&trader, "two", "ask_person").await;
    place("three").await;
    tokio::time::sleep(Duration::from_millis(300)).await;
    becomes(&trader, "three", "queued").await;
    let two = trader.get("orders/two").await;
    let why = two["reason"].as_str().expect("it says why");
    let id = why.rsplit([' ', ',']).next().expect("a number");
    trader.does(&format!("order settle two --broker-id {id}"));
    becomes(&trader, "two", "working").await;
    becomes(&trader, "three", "working").await;
    let orders = exchange.get("/v2/orders").await;
    assert_eq!(orders.as_array().map(Vec::len), Some(4));
}

/// The pension may be listed first.
#[tokio::test]
async fn of_several_accounts_none_is_traded_before_its_user_has_chosen() {
    let (node, exchange) = tokio::join!(Node::new().start(), Exchange::start(&["--rate", "0"]));
    exchange.price(100).await;
    let several = json!({"more_accounts": 1});
    exchange.ask("PUT", "/exchange/schwab", several).await;
    let trader = Trader::with_account(port::address(), &node, &schwab(&exchange)).await;
    let (status, account) = trader.log_in(&exchange, "allow").await;
    let choices = account["choices"].as_array().expect("there are several");
    assert_eq!((status, choices.len()), (200, 2), "{account}");
    trader.order("1", "buy 1 AAPL");
    let waits = |order: &Value| order["reason"].to_string().contains("several accounts");
    trader
        .comes_to("it is said what the order waits for", "orders/1", waits)
        .await;
    let (is_good, said) = trader.command("check");
    let is_named = |number: &Value| said.contains(number.as_str().expect("a number"));
    assert!(!is_good && choices.iter().all(is_named), "{said}");

    // Her own is the last one.
    let number = choices[1].as_str();
    let (status, account) = trader.log_in_and_choose(&exchange, "allow", number).await;
    assert_eq!((status, &account["choices"]), (200, &Value::Null));
    becomes(&trader, "1", "filled").await;
    let account = trader.get("accounts/ann").await;
    assert_eq!(account["number"].as_str(), number);
    let held = exchange.get("/v2/positions").await;
    assert_eq!(held[0]["symbol"], "AAPL");
}

/// Its clock may be off, and its answer to a new order names another one that was triggered just then, or none.
#[tokio::test]
async fn an_order_is_known_for_what_it_is() {
    let (_node, exchange, trader, _ann) = market("schwab").await;
    let place = async |id: &str, side: &str, kind: &str, price: &str| {
        let mut order = json!({"id": id, "symbol": "BRK.B", "side": side, "type": kind, "quantity": 1,
                               "timeInForce": "gtc"});
        order[price] = json!(1);
        let placed = trader.ask("POST", "accounts/ann/orders", &order).await;
        assert_eq!(placed.expect("it answers").0, 201);
        becomes(&trader, id, "working").await;
    };
    place("first", "buy", "limit", "limitPrice").await;
    for (number, manners) in [
        json!({"names": "another"}),
        json!({"names": "nothing", "clock": 30}),
        json!({"names": "another", "clock": -30}),
    ]
    .into_iter()
    .enumerate()
    {
        exchange.ask("PUT", "/exchange/schwab", manners).await;
        let lose = json!({"fault": "lose_answer", "method": "POST"});
        if number > 0 {
            exchange.fault(lose).await;
        }
        let id = format!("order-{number}");
        place(&id, "buy", "limit", "limitPrice").await;
        trader.does(&format!("order cancel {id}"));
        becomes(&trader, &id, "canceled").await;
        becomes(&trader, "first", "working").await;
    }
}

#[tokio::test]
async fn accounts_and_keys_come_without_a_restart() {
    let (node, exchange) = tokio::join!(Node::new().start(), Exchange::start(&["--rate", "0"]));
    exchange.price(100).await;
    let trader = Trader::start(&node, &exchange).await;
    trader.add_settings("[accounts.bob]\nbroker = 'none'");
    let (is_done, said) = trader.command("reload");
    assert!(!is_done && said.contains("unknown variant"), "{said}");
    let accounts = trader.get("accounts").await;
    assert_eq!(accounts.as_array().map(Vec::len), Some(1));

    let second = Trader::start(&node, &exchange).await;
    let url = exchange.url();
    second.add_settings(&format!(
        "[accounts.bob]\nbroker = 'alpaca'\nurl = '{url}'\nkey = 'bob'\nsecret = 'secret'\n\
         [api_keys.screen]\nkey = 'a key of somebody who only looks on'\nscopes = ['read']"
    ));
    let said = second.does("reload");
    assert!(said.contains("accounts.bob"), "{said}");
    second.does("order buy 1 AAPL --account bob --id 1");
    becomes(&second, "1", "filled").await;
    let key = "Bearer a key of somebody who only looks on";
    let asks = async |method: &str, path: &str| {
        let headers = [("Authorization", key)];
        RawHttp::once(&second.address, method, path, &headers, b"")
            .await
            .status
    };
    assert_eq!(asks("GET", "/api/v1/orders/1").await, 200);
    assert_eq!(asks("DELETE", "/api/v1/orders/1").await, 403);
    assert_eq!(asks("POST", "/api/v1/halt").await, 403);
}

/// It may come back within a moment, which is not worth a word.
#[tokio::test]
async fn a_user_with_open_orders_hears_that_the_broker_is_out_of_reach() {
    let (_node, exchange, trader, mut ann) = market("schwab").await;
    trader.order("one", "buy 1 AAPL --limit 1");
    becomes(&trader, "one", "working").await;
    drop(exchange);
    // The minute begins when the executor has noticed it.
    explains(&trader, "Connection refused").await;
    tokio::time::sleep(Duration::from_secs(60)).await;
    let text = noticed(&mut ann, "trouble").await["text"].to_string();
    assert!(text.contains("your account at the broker is out of reach"));
}
