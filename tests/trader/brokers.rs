//! Tests for order handling at Schwab and Interactive Brokers (IBKR), whose APIs report less than
//! Alpaca's or work differently.

use std::time::Duration;

use serde_json::{Value, json};
use tidings_tests::orders::{
    expect_account_notice, expect_fills, expect_trade_event, wait_for_order_state,
};
use tidings_tests::{
    ClientScript, NodeBuilder, RawHttpClient, RunningNode, SioClient, cases, port,
    trader::{MockExchange, RunningTrader},
};

/// Starts a node, a mock exchange and a trader with one account at `broker`. Also returns a client
/// of the account's user, ann, subscribed to her trades.
pub(crate) async fn start_trader_for_broker(
    broker: &str,
) -> (RunningNode, MockExchange, RunningTrader, SioClient) {
    start_trader_with_account_settings(broker, "").await
}

/// Starts a node, a mock exchange, a trader and a subscribed client like `start_trader_for_broker`,
/// adding `extra_settings` to the account's TOML.
pub(crate) async fn start_trader_with_account_settings(
    broker: &str,
    extra_settings: &str,
) -> (RunningNode, MockExchange, RunningTrader, SioClient) {
    let (node, exchange) = tokio::join!(
        NodeBuilder::new().start(),
        MockExchange::start(&["--rate", "0"])
    );
    exchange.set_aapl_price(100).await;
    let account = match broker {
        "alpaca" => format!(
            "broker = 'alpaca'\nurl = '{}'\nkey = 'ann'\nsecret = 'secret'",
            exchange.url()
        ),
        "schwab" => schwab_account_toml(&exchange),
        other => format!("broker = '{other}'\nurl = '{}/v1/api'", exchange.url()),
    };
    let account = format!("{account}\n{extra_settings}");
    let trader =
        RunningTrader::start_with_account_settings(port::free_loopback_address(), &node, &account)
            .await;
    let mut ann = node.connect_with_new_session("ann").await;
    ann.subscribe("trades", Value::Null).await;
    if broker == "schwab" {
        let (status, refused) = trader.log_in_to_broker(&exchange, "deny").await;
        assert_eq!(
            (status, &refused["error"]["code"]),
            (403, &json!("refused"))
        );
        let (status, account) = trader.log_in_to_broker(&exchange, "allow").await;
        assert!(
            status == 200 && account["loginEnds"].is_string(),
            "{account}"
        );
    }
    (node, exchange, trader, ann)
}

/// Returns the settings of a Schwab account, which requires an interactive login.
fn schwab_account_toml(exchange: &MockExchange) -> String {
    let url = exchange.url();
    format!("broker = 'schwab'\nurl = '{url}'\nkey = 'program'\nsecret = 'known'")
}

/// Places, replaces, cancels and fills every order type, with trader crashes in between.
async fn assert_order_lifecycle(broker: &str) {
    let (_node, exchange, mut trader, mut ann) = start_trader_for_broker(broker).await;
    trader.place_order("market", "buy 2 AAPL");
    expect_fills(&mut ann, "market", 2.0).await;
    trader.place_order("limit", "buy 2 AAPL --limit 90.5");
    trader.place_order("stop", "buy 2 AAPL --stop 110");
    trader.place_order("both", "buy 2 AAPL --stop 110 --limit 120");
    for id in ["limit", "stop", "both"] {
        wait_for_order_state(&trader, id, "working").await;
    }
    trader.kill_and_restart().await;
    trader.run_cli_expecting_success("order cancel both");
    wait_for_order_state(&trader, "both", "canceled").await;
    trader.run_cli_expecting_success("order replace limit --limit 101 --quantity 3");
    expect_fills(&mut ann, "limit", 3.0).await;
    exchange.set_aapl_price(111).await;
    expect_fills(&mut ann, "stop", 2.0).await;

    // Use one share: the exchange splits larger orders at random, and a partial fill of one exit
    // may cancel the other.
    trader.place_order("guarded", "buy 1 AAPL --take-profit 130 --stop-loss 90");
    expect_fills(&mut ann, "guarded", 1.0).await;
    trader.kill_and_restart().await;
    exchange.set_aapl_price(131).await;
    expect_fills(&mut ann, "guarded.profit", 1.0).await;
    wait_for_order_state(&trader, "guarded.loss", "canceled").await;

    trader.place_order("dear", "buy 2 AAPL --limit 200000");
    let failed = expect_trade_event(&mut ann, "trade:failed").await;
    assert_eq!(failed["orderId"], "dear");
    let reason = failed["reason"].as_str().unwrap_or_default();
    assert!(
        reason.contains("available") || reason.contains("buying power"),
        "{failed}"
    );
    trader.run_cli_expecting_success("check");
}

cases! {
    schwab_order_lifecycle: assert_order_lifecycle("schwab"),
    ibkr_order_lifecycle: assert_order_lifecycle("ibkr"),
}

/// Checks that the user is warned of the unprotected shares when Schwab cancels a stop, which it
/// does as soon as the paired take-profit is partially filled (StreetSmart Central help, "Advanced
/// Order Types").
#[tokio::test]
async fn user_is_notified_when_partial_take_profit_cancels_stop() {
    let (_node, exchange, trader, mut ann) = start_trader_for_broker("schwab").await;
    trader.place_order("one", "buy 4 AAPL --take-profit 130 --stop-loss 90");
    expect_fills(&mut ann, "one", 4.0).await;
    exchange
        .inject_fault(json!({"fault": "part_fill", "ms": 600_000}))
        .await;
    exchange.set_aapl_price(131).await;
    expect_fills(&mut ann, "one.profit", 2.0).await;
    let failed = expect_trade_event(&mut ann, "trade:failed").await;
    assert_eq!(failed["orderId"], "one.loss", "{failed}");
    assert_eq!(failed["unprotected"], true, "{failed}");
    assert_eq!(failed["quantity"], 2.0, "{failed}");
}

#[tokio::test]
async fn user_logs_in_to_broker_in_browser() {
    let (node, exchange) = tokio::join!(
        NodeBuilder::new().start(),
        MockExchange::start(&["--rate", "0"])
    );
    let address = port::free_loopback_address();
    let account = format!(
        "{}\nredirect = 'http://{address}/login'",
        schwab_account_toml(&exchange)
    );
    let trader = RunningTrader::start_with_account_settings(address, &node, &account).await;
    let mut urls = vec![];
    for _ in 0..2 {
        let login = trader
            .api_request("POST", "accounts/ann/login", &Value::Null)
            .await;
        let login = login.expect("receive response").1;
        urls.push(login["url"].as_str().expect("an address").to_owned());
    }
    let screenshots = concat!(env!("CARGO_MANIFEST_DIR"), "/../target/screenshots");
    let browser = ClientScript::javascript("browser/login.mjs").arg(screenshots);
    browser.args(urls.iter().map(String::as_str)).run().await;
    let account = trader.api_get("accounts/ann").await;
    assert!(account["loginEnds"].is_string(), "{account}");
}

/// Waits until the `reason` that the trader gives for its first account's state contains `text`.
async fn wait_for_account_state_reason(trader: &RunningTrader, text: &str) {
    let has_reason = |accounts: &Value| accounts[0]["reason"].to_string().contains(text);
    trader.poll_api_until(text, "accounts", has_reason).await;
}

/// Injects a fault at the mock exchange for the IBKR gateway's account.
async fn inject_ibkr_fault(exchange: &MockExchange, fault: Value) {
    let gateway = [("APCA-API-KEY-ID", "gateway"), ("APCA-API-SECRET-KEY", "")];
    let (path, fault) = ("/exchange/faults", fault.to_string());
    let response = RawHttpClient::request_on_new_connection(
        &exchange.address,
        "POST",
        path,
        &gateway,
        fault.as_bytes(),
    )
    .await;
    assert!(response.status < 300, "{}", response.text());
}

/// Checks that open orders are still tracked after IBKR's nightly restart. IBKR then no longer
/// finds orders by id, and its order lists are empty at first.
#[tokio::test]
async fn orders_survive_ibkr_session_reset() {
    let (_node, exchange, trader, mut ann) = start_trader_for_broker("ibkr").await;
    trader.place_order("old", "buy 1 AAPL --limit 90");
    wait_for_order_state(&trader, "old", "working").await;
    for fault in ["new_session", "blank_list"] {
        inject_ibkr_fault(&exchange, json!({ "fault": fault })).await;
    }
    trader.place_order("new", "buy 1 AAPL --limit 91");
    wait_for_order_state(&trader, "new", "working").await;
    exchange.set_aapl_price(80).await;
    let mut filled = vec![];
    for _ in 0..2 {
        let event = expect_trade_event(&mut ann, "trade:executed").await;
        filled.push(event["orderId"].as_str().map(str::to_owned));
    }
    filled.sort();
    assert_eq!(filled, ["new", "old"].map(|id| Some(id.to_owned())));
}

/// Checks that the user is warned when IBKR accepts an order but rejects its take-profit and
/// stop-loss.
#[tokio::test]
async fn user_is_notified_when_rejected_exits_leave_position_unprotected() {
    let (_node, exchange, trader, mut ann) = start_trader_for_broker("ibkr").await;
    inject_ibkr_fault(&exchange, json!({"fault": "refuse_exits"})).await;
    trader.place_order("one", "buy 2 AAPL --take-profit 130 --stop-loss 90");
    let mut is_unprotected = false;
    while !is_unprotected {
        let event = ann.next_event().await;
        is_unprotected = event.name == "trade:failed" && event.args[0]["unprotected"] == true;
    }
}

/// Checks that the user is notified when IBKR rejects an order after first accepting it.
#[tokio::test]
async fn user_is_notified_of_late_rejection() {
    let (_node, exchange, trader, mut ann) = start_trader_for_broker("ibkr").await;
    inject_ibkr_fault(&exchange, json!({"fault": "refuse_later"})).await;
    trader.place_order("one", "buy 2 AAPL");
    let failed = expect_trade_event(&mut ann, "trade:failed").await;
    assert_eq!(failed["orderId"], "one", "{failed}");
    wait_for_order_state(&trader, "one", "rejected").await;
}

/// Checks that the trader does not take back an IBKR session that the user has taken over, for
/// example from a phone. IBKR allows one session per user.
#[tokio::test]
async fn trader_does_not_evict_competing_ibkr_session() {
    let (_node, exchange, trader, mut ann) = start_trader_for_broker("ibkr").await;
    inject_ibkr_fault(
        &exchange,
        json!({"fault": "logged_in_elsewhere", "times": 1_000_000}),
    )
    .await;
    trader.place_order("one", "buy 1 AAPL --valid-for 2");
    let failed = expect_trade_event(&mut ann, "trade:failed").await;
    assert_eq!(failed["orderId"], "one", "{failed}");
    wait_for_account_state_reason(&trader, "logged in elsewhere").await;
}

/// Checks that a queued order expires on time while IBKR blocks the trader, which it does for 15
/// minutes after too many requests.
#[tokio::test]
async fn order_expires_on_time_while_rate_limited() {
    let (_node, exchange, trader, _ann) = start_trader_for_broker("ibkr").await;
    // An open order keeps the trader polling, so that it runs into the rate limit.
    trader.place_order("one", "buy 1 AAPL --limit 90");
    wait_for_order_state(&trader, "one", "working").await;
    inject_ibkr_fault(
        &exchange,
        json!({"fault": "fail", "status": 429, "method": "GET"}),
    )
    .await;
    wait_for_account_state_reason(&trader, "takes no more requests").await;
    trader.place_order("two", "buy 1 AAPL --valid-for 2");
    wait_for_order_state(&trader, "two", "refused").await;
}

/// Checks that the user is asked to log in again after Schwab revokes the login, as it does when
/// another program logs in as the same user.
#[tokio::test]
async fn revoked_login_prompts_user_to_log_in_again() {
    let (node, exchange, trader, mut ann) = start_trader_for_broker("schwab").await;
    trader.place_order("1", "buy 1 AAPL");
    expect_fills(&mut ann, "1", 1.0).await;
    let other = RunningTrader::start_with_account_settings(
        port::free_loopback_address(),
        &node,
        &schwab_account_toml(&exchange),
    )
    .await;
    assert_eq!(other.log_in_to_broker(&exchange, "allow").await.0, 200);
    trader.place_order("2", "buy 1 AAPL");
    wait_for_account_state_reason(&trader, "tidings-trader login ann").await;
    let notice = expect_account_notice(&mut ann, "login").await;
    assert_eq!(notice["text"], "your broker login has ended: log in again");
    assert_eq!(trader.log_in_to_broker(&exchange, "allow").await.0, 200);
    expect_fills(&mut ann, "2", 1.0).await;
}

/// Schwab has no client order ids, so an order whose response was lost is reconciled by its
/// attributes and never resent. If several orders match, an operator must pick one, and similar
/// orders wait until then.
#[tokio::test]
async fn order_without_client_id_is_reconciled_not_resent() {
    let (_node, exchange, trader, _ann) = start_trader_for_broker("schwab").await;
    let place = async |id: &str| {
        let order = json!({"id": id, "symbol": "AAPL", "side": "buy", "type": "limit", "quantity": 1,
                           "limitPrice": 90});
        let placed = trader
            .api_request("POST", "accounts/ann/orders", &order)
            .await;
        assert_eq!(placed.expect("receive response").0, 201);
    };
    let lose = json!({"fault": "lose_answer", "method": "POST"});
    exchange.inject_fault(lose.clone()).await;
    place("one").await;
    wait_for_order_state(&trader, "one", "working").await;

    // An identical order was placed manually just before.
    let by_hand = json!({"symbol": "AAPL", "side": "buy", "type": "limit", "qty": "1", "limit_price": "90",
                         "time_in_force": "day"});
    exchange.api_request("POST", "/v2/orders", by_hand).await;
    exchange.inject_fault(lose).await;
    place("two").await;
    wait_for_order_state(&trader, "two", "ask_person").await;
    place("three").await;
    tokio::time::sleep(Duration::from_millis(300)).await;
    wait_for_order_state(&trader, "three", "queued").await;
    let two = trader.api_get("orders/two").await;
    let reason = two["reason"].as_str().expect("error message");
    let id = reason.rsplit([' ', ',']).next().expect("a number");
    trader.run_cli_expecting_success(&format!("order settle two --broker-id {id}"));
    wait_for_order_state(&trader, "two", "working").await;
    wait_for_order_state(&trader, "three", "working").await;
    let orders = exchange.api_get("/v2/orders").await;
    assert_eq!(orders.as_array().map(Vec::len), Some(4));
}

/// Checks that orders wait until the user picks one of several broker accounts. The first one
/// listed may be one that must not be traded, such as a pension.
#[tokio::test]
async fn orders_wait_until_user_selects_an_account() {
    let (node, exchange) = tokio::join!(
        NodeBuilder::new().start(),
        MockExchange::start(&["--rate", "0"])
    );
    exchange.set_aapl_price(100).await;
    let several = json!({"more_accounts": 1});
    exchange
        .api_request("PUT", "/exchange/schwab", several)
        .await;
    let trader = RunningTrader::start_with_account_settings(
        port::free_loopback_address(),
        &node,
        &schwab_account_toml(&exchange),
    )
    .await;
    let (status, account) = trader.log_in_to_broker(&exchange, "allow").await;
    let choices = account["choices"].as_array().expect("account choices");
    assert_eq!((status, choices.len()), (200, 2), "{account}");
    trader.place_order("1", "buy 1 AAPL");
    let awaits_choice = |order: &Value| order["reason"].to_string().contains("several accounts");
    trader
        .poll_api_until(
            "the order is waiting for an account choice",
            "orders/1",
            awaits_choice,
        )
        .await;
    let (succeeded, output) = trader.run_cli("check");
    let is_named = |number: &Value| output.contains(number.as_str().expect("a number"));
    assert!(!succeeded && choices.iter().all(is_named), "{output}");

    // Ann's trading account is the last one.
    let number = choices[1].as_str();
    let (status, account) = trader
        .log_in_and_choose_account(&exchange, "allow", number)
        .await;
    assert_eq!((status, &account["choices"]), (200, &Value::Null));
    wait_for_order_state(&trader, "1", "filled").await;
    let account = trader.api_get("accounts/ann").await;
    assert_eq!(account["number"].as_str(), number);
    let positions = exchange.api_get("/v2/positions").await;
    assert_eq!(positions[0]["symbol"], "AAPL");
}

/// Checks that the trader finds its order at Schwab although Schwab's clock is skewed and the
/// response carries no id, or the id of another order that triggered at the same moment.
#[tokio::test]
async fn order_is_identified_despite_wrong_id_and_clock_skew() {
    let (_node, exchange, trader, _ann) = start_trader_for_broker("schwab").await;
    let place = async |id: &str, side: &str, kind: &str, price: &str| {
        let mut order = json!({"id": id, "symbol": "BRK.B", "side": side, "type": kind, "quantity": 1,
                               "timeInForce": "gtc"});
        order[price] = json!(1);
        let placed = trader
            .api_request("POST", "accounts/ann/orders", &order)
            .await;
        assert_eq!(placed.expect("receive response").0, 201);
        wait_for_order_state(&trader, id, "working").await;
    };
    place("first", "buy", "limit", "limitPrice").await;
    for (number, quirks) in [
        json!({"names": "another"}),
        json!({"names": "nothing", "clock": 30}),
        json!({"names": "another", "clock": -30}),
    ]
    .into_iter()
    .enumerate()
    {
        exchange
            .api_request("PUT", "/exchange/schwab", quirks)
            .await;
        let lose = json!({"fault": "lose_answer", "method": "POST"});
        if number > 0 {
            exchange.inject_fault(lose).await;
        }
        let id = format!("order-{number}");
        place(&id, "buy", "limit", "limitPrice").await;
        trader.run_cli_expecting_success(&format!("order cancel {id}"));
        wait_for_order_state(&trader, &id, "canceled").await;
        wait_for_order_state(&trader, "first", "working").await;
    }
}

#[tokio::test]
async fn reload_adds_accounts_and_api_keys() {
    let (node, exchange) = tokio::join!(
        NodeBuilder::new().start(),
        MockExchange::start(&["--rate", "0"])
    );
    exchange.set_aapl_price(100).await;
    let trader = RunningTrader::start(&node, &exchange).await;
    trader.add_settings("[accounts.bob]\nbroker = 'none'");
    let (succeeded, output) = trader.run_cli("reload");
    assert!(!succeeded && output.contains("unknown variant"), "{output}");
    let accounts = trader.api_get("accounts").await;
    assert_eq!(accounts.as_array().map(Vec::len), Some(1));

    let second = RunningTrader::start(&node, &exchange).await;
    let url = exchange.url();
    second.add_settings(&format!(
        "[accounts.bob]\nbroker = 'alpaca'\nurl = '{url}'\nkey = 'bob'\nsecret = 'secret'\n\
         [api_keys.screen]\nkey = 'a key of somebody who only looks on'\nscopes = ['read']"
    ));
    let output = second.run_cli_expecting_success("reload");
    assert!(output.contains("accounts.bob"), "{output}");
    second.run_cli_expecting_success("order buy 1 AAPL --account bob --id 1");
    wait_for_order_state(&second, "1", "filled").await;
    let key = "Bearer a key of somebody who only looks on";
    let status_of = async |method: &str, path: &str| {
        let headers = [("Authorization", key)];
        RawHttpClient::request_on_new_connection(&second.address, method, path, &headers, b"")
            .await
            .status
    };
    assert_eq!(status_of("GET", "/api/v1/orders/1").await, 200);
    assert_eq!(status_of("DELETE", "/api/v1/orders/1").await, 403);
    assert_eq!(status_of("POST", "/api/v1/halt").await, 403);
}

/// Checks that a user with open orders is notified when the broker is unreachable. The notice is
/// delayed by a minute, so that brief outages do not alert the user.
#[tokio::test]
async fn user_with_open_orders_is_notified_of_broker_outage() {
    let (_node, exchange, trader, mut ann) = start_trader_for_broker("schwab").await;
    trader.place_order("one", "buy 1 AAPL --limit 1");
    wait_for_order_state(&trader, "one", "working").await;
    drop(exchange);
    // The delay starts when the trader first sees the error.
    wait_for_account_state_reason(&trader, "Connection refused").await;
    tokio::time::sleep(Duration::from_secs(60)).await;
    let text = expect_account_notice(&mut ann, "trouble").await["text"].to_string();
    assert!(text.contains("your broker account is unreachable"));
}
