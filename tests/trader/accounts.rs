//! Tests for adding, re-keying, disconnecting and removing accounts while the trader runs.

use std::fs;

use serde_json::{Value, json};
use tidings_tests::orders::{
    expect_account_notice, expect_fills, start_trading_stack_with_cash, wait_for_order_state,
};
use tidings_tests::{
    NodeBuilder, RawHttpClient, RunningNode, eventually,
    trader::{MockExchange, RunningTrader},
};

/// Starts a node, a mock exchange and a trader that has no accounts.
async fn start_trader_without_accounts() -> (RunningNode, MockExchange, RunningTrader) {
    let (node, exchange) = tokio::join!(
        NodeBuilder::new().start(),
        MockExchange::start(&["--rate", "0"])
    );
    exchange.set_aapl_price(100).await;
    let trader = RunningTrader::start_without_accounts(&node).await;
    (node, exchange, trader)
}

/// Builds the `POST accounts` body that adds the test user ann's mock exchange account as `name`.
/// Fields in `overrides` replace the defaults.
fn build_add_account_body(exchange: &MockExchange, name: &str, overrides: Value) -> Value {
    let mut account = json!({
        "name": name, "user": "ann", "broker": "alpaca", "url": exchange.url(), "key": "ann",
        "secret": "secret", "requestsPerMinute": 100_000,
    });
    for (field, value) in overrides.as_object().into_iter().flatten() {
        account[field] = value.clone();
    }
    account
}

/// Sends the trader the API request in `line` (method and path, such as `POST halt`), asserts that
/// the response has `status` and returns its body.
async fn request_expecting_status(
    trader: &RunningTrader,
    line: &str,
    body: Value,
    status: u16,
) -> Value {
    let (method, path) = line.split_once(' ').expect("a method and a path");
    let response = trader
        .api_request(method, path, &body)
        .await
        .expect("receive response");
    assert_eq!(response.0, status, "{line} {body}: {}", response.1);
    response.1
}

/// Waits until the trader's account `name` has a state and reason that, joined as `state: reason`,
/// contain `text`.
async fn wait_for_account_state(trader: &RunningTrader, name: &str, text: &str) {
    let has_state = |all: &Value| {
        let mut accounts = all.as_array().into_iter().flatten();
        let account = accounts.find(|it| it["name"] == name);
        account.is_some_and(|it| {
            let [state, reason] = ["state", "reason"].map(|field| it[field].as_str());
            format!("{}: {}", state.unwrap_or(""), reason.unwrap_or("")).contains(text)
        })
    };
    let description = format!("account {name} reports {text:?}");
    trader
        .poll_api_until(&description, "accounts", has_state)
        .await;
}

async fn fetch_http_status(trader: &RunningTrader, path: &str) -> u16 {
    let response =
        RawHttpClient::request_on_new_connection(&trader.address, "GET", path, &[], b"").await;
    response.status
}

fn build_buy_order_body(id: &str) -> Value {
    json!({"id": id, "symbol": "AAPL", "side": "buy", "type": "market", "quantity": 1, "validFor": 600})
}

#[tokio::test]
async fn account_can_be_added_rekeyed_disconnected_and_removed() {
    let (node, exchange, mut trader) = start_trader_without_accounts().await;
    let mut ann = node.connect_with_new_session("ann").await;
    ann.subscribe("trades", Value::Null).await;
    // The exchange remembers the first secret used with a key, so register the correct one.
    exchange.api_get("/v2/account").await;
    let limits = json!({"secret": "mistyped-secret", "limits": {"orderShares": 5}});
    let new = build_add_account_body(&exchange, "ann", limits);
    request_expecting_status(&trader, "POST accounts", new.clone(), 201).await;
    request_expecting_status(&trader, "POST accounts", new, 200).await;
    request_expecting_status(
        &trader,
        "POST accounts",
        build_add_account_body(&exchange, "ann", json!({})),
        409,
    )
    .await;
    wait_for_account_state(&trader, "ann", "refuses the key").await;
    assert_eq!(fetch_http_status(&trader, "/health/live").await, 200);
    assert_eq!(fetch_http_status(&trader, "/health").await, 503);
    let stored =
        fs::read_to_string(trader.data_dir().join("accounts/ann")).expect("read stored account");
    assert!(!stored.contains("mistyped") && !stored.contains("alpaca"));

    // An order queued while the key was invalid is sent after re-keying.
    request_expecting_status(
        &trader,
        "POST accounts/ann/orders",
        build_buy_order_body("first"),
        201,
    )
    .await;
    request_expecting_status(
        &trader,
        "PATCH accounts/ann",
        json!({"secret": "secret\n"}),
        200,
    )
    .await;
    expect_fills(&mut ann, "first", 1.0).await;
    trader.kill_and_restart().await;
    let (succeeded, output) = trader.run_cli("order buy 6 AAPL --account ann");
    assert!(
        !succeeded && output.contains("order_shares is 5"),
        "{output}"
    );
    trader.place_order("resting", "buy 2 AAPL --limit 90");
    wait_for_order_state(&trader, "resting", "working").await;

    let response =
        request_expecting_status(&trader, "POST accounts/ann/disconnect", Value::Null, 200).await;
    assert_eq!(response["openOrders"][0]["id"], "resting", "{response}");
    trader.kill_and_restart().await;
    wait_for_account_state(&trader, "ann", "disconnected").await;
    assert_eq!(fetch_http_status(&trader, "/health").await, 200);
    request_expecting_status(
        &trader,
        "POST accounts/ann/orders",
        build_buy_order_body("never"),
        409,
    )
    .await;
    request_expecting_status(&trader, "POST accounts/ann/flatten", Value::Null, 409).await;
    assert_eq!(
        trader.api_get("accounts/ann/trades").await["trades"][0]["orderId"],
        "first"
    );
    exchange.set_aapl_price(80).await;
    request_expecting_status(&trader, "PATCH accounts/ann", json!({"key": "ann"}), 400).await;
    let key = json!({"key": "ann", "secret": "secret"});
    request_expecting_status(&trader, "PATCH accounts/ann", key, 200).await;
    expect_fills(&mut ann, "resting", 2.0).await;

    request_expecting_status(&trader, "DELETE accounts/ann", Value::Null, 200).await;
    request_expecting_status(
        &trader,
        "POST accounts/ann/orders",
        build_buy_order_body("never"),
        404,
    )
    .await;
    trader.kill_and_restart().await;
    assert_eq!(trader.api_get("accounts").await, json!([]));
    let for_bob = build_add_account_body(&exchange, "ann", json!({"user": "bob"}));
    let refused = request_expecting_status(&trader, "POST accounts", for_bob, 409).await;
    assert_eq!(refused["error"]["code"], "name_taken");
    request_expecting_status(
        &trader,
        "POST accounts",
        build_add_account_body(&exchange, "ann", json!({})),
        201,
    )
    .await;
    assert_eq!(trader.api_get("orders/resting").await["state"], "filled");
}

#[tokio::test]
async fn queued_orders_of_removed_account_are_not_sent_after_readding() {
    let (_node, exchange, trader) = start_trader_without_accounts().await;
    let new = build_add_account_body(&exchange, "ann", json!({}));
    // A global halt also applies to accounts added later.
    trader.run_cli_expecting_success("halt");
    request_expecting_status(&trader, "POST accounts", new.clone(), 201).await;
    wait_for_account_state(&trader, "ann", "halted").await;
    request_expecting_status(
        &trader,
        "POST accounts/ann/orders",
        build_buy_order_body("unsent"),
        201,
    )
    .await;
    let removed = request_expecting_status(&trader, "DELETE accounts/ann", Value::Null, 200).await;
    assert_eq!(removed["openOrders"], json!([]));
    assert_eq!(removed["canceledOrders"], json!(["unsent"]));
    trader.run_cli_expecting_success("resume");
    request_expecting_status(&trader, "POST accounts", new, 201).await;
    trader.place_order("later", "buy 1 AAPL --wait 10");
    assert_eq!(trader.api_get("orders/unsent").await["state"], "canceled");
    let orders = exchange.api_get("/v2/orders?status=all").await;
    assert_eq!(orders.as_array().map(Vec::len), Some(1), "{orders}");

    // Removal is rejected during a flatten, which may already have canceled the account's stops.
    request_expecting_status(&trader, "POST accounts/ann/flatten", Value::Null, 202).await;
    let refused = request_expecting_status(&trader, "DELETE accounts/ann", Value::Null, 409).await;
    assert_eq!(refused["error"]["code"], "flattening");
}

#[tokio::test]
async fn invalid_account_requests_are_rejected() {
    let (_node, exchange, trader) = start_trader_without_accounts().await;
    for invalid in [
        json!({"name": "../ann"}),
        json!({"name": ""}),
        json!({"name": "a".repeat(65)}),
        json!({"user": ""}),
        json!({"secret": " "}),
        json!({"secret": null}),
        json!({"secret": {"env": "PATH"}}),
        json!({"secret": null, "secret_file": "/etc/hostname"}),
        json!({"limit": {"orderValue": 1}}),
        json!({"limits": {"orderValu": 1}}),
        json!({"limits": {"noSymbols": ["GME, AMC"]}}),
        json!({"broker": "ibkr", "oauth": true}),
        json!({"url": "file:///"}),
    ] {
        request_expecting_status(
            &trader,
            "POST accounts",
            build_add_account_body(&exchange, "ann", invalid),
            400,
        )
        .await;
    }
    assert_eq!(trader.api_get("accounts").await, json!([]));
    request_expecting_status(
        &trader,
        "POST accounts",
        build_add_account_body(&exchange, "ann", json!({})),
        201,
    )
    .await;
    for invalid in [
        json!({"url": "http://127.0.0.1:1"}),
        json!({"user": "bob"}),
        json!({"limits": null}),
        json!({"limits": {"dayLoss": -1}}),
    ] {
        request_expecting_status(&trader, "PATCH accounts/ann", invalid, 400).await;
    }
    request_expecting_status(
        &trader,
        "POST accounts/ann/disconnect",
        json!({"cancel": true}),
        400,
    )
    .await;
    request_expecting_status(&trader, "DELETE accounts/bob", Value::Null, 404).await;
    trader.add_settings("[accounts.ann]\nbroker = 'ibkr'");
    let (succeeded, output) = trader.run_cli("reload");
    assert!(
        !succeeded && output.contains("also added through the API"),
        "{output}"
    );
}

#[tokio::test]
async fn cli_adds_rekeys_and_removes_accounts() {
    let (_node, exchange, trader) = start_trader_without_accounts().await;
    exchange.api_get("/v2/account").await;
    let secret = trader.data_dir().join("secret.txt");
    let key = format!("--key ann --secret-file {}", secret.display());
    fs::write(&secret, "wrong\n").expect("write file");
    let url = exchange.url();
    trader.run_cli_expecting_success(&format!(
        "account add ann --broker alpaca --url {url} {key}"
    ));
    wait_for_account_state(&trader, "ann", "refuses the key").await;
    // One account with a bad key does not fail the whole check.
    assert!(
        trader
            .run_cli_expecting_success("check")
            .contains("account ann: NOT GOOD")
    );
    fs::write(&secret, "secret\n").expect("write file");
    trader.run_cli_expecting_success(&format!("account rekey ann {key}"));
    trader.place_order("resting", "buy 2 AAPL --limit 90");
    wait_for_order_state(&trader, "resting", "working").await;
    let account = exchange.api_get("/v2/account").await;
    let number = account["account_number"].as_str().expect("a number");
    assert_eq!(
        trader.run_cli_expecting_success("account list"),
        format!("ann  user ann, alpaca, paper, number {number}: ok\n")
    );
    trader.run_cli_expecting_success("account disconnect ann");
    let output = trader.run_cli_expecting_success("account remove ann");
    assert!(
        output.contains("still open at the broker: resting"),
        "{output}"
    );
}

#[tokio::test]
async fn reload_applies_new_keys_and_removed_accounts() {
    let (_node, exchange, trader, mut ann) = start_trading_stack_with_cash("100000").await;
    trader.place_order("resting", "buy 2 AAPL --limit 90");
    wait_for_order_state(&trader, "resting", "working").await;
    let refused = request_expecting_status(&trader, "DELETE accounts/ann", Value::Null, 409).await;
    assert_eq!(refused["error"]["code"], "in_settings");
    trader.edit_settings(|text| text.replace("secret = 'secret'", "secret = 'wrong'"));
    assert_eq!(
        trader.run_cli_expecting_success("reload"),
        "applied: accounts.ann\n"
    );
    wait_for_account_state(&trader, "ann", "refuses the key").await;
    exchange.set_aapl_price(80).await;
    trader.edit_settings(|text| text.replace("secret = 'wrong'", "secret = 'secret'"));
    trader.run_cli_expecting_success("reload");
    expect_fills(&mut ann, "resting", 2.0).await;
    trader.edit_settings(|text| text[..text.find("[accounts.ann]").expect("ann")].to_owned());
    assert_eq!(
        trader.run_cli_expecting_success("reload"),
        "applied: accounts.ann\n"
    );
    request_expecting_status(
        &trader,
        "POST accounts/ann/orders",
        build_buy_order_body("never"),
        404,
    )
    .await;
    assert_eq!(
        fs::read(trader.data_dir().join("user-ann")).ok(),
        Some(b"ann".to_vec())
    );
}

/// Checks logging in to Alpaca with OAuth, and logging in again after the token is revoked. The
/// OAuth parameters, token request and stream message follow
/// docs.alpaca.markets/docs/using-oauth2-and-trading-api.
#[tokio::test]
async fn alpaca_oauth_login_works_until_revoked() {
    let (node, exchange, mut trader) = start_trader_without_accounts().await;
    let mut ann = node.connect_with_new_session("ann").await;
    ann.subscribe("trades", Value::Null).await;
    let application = json!({"oauth": true, "key": "client", "secret": "known"});
    request_expecting_status(
        &trader,
        "POST accounts",
        build_add_account_body(&exchange, "ann", application),
        201,
    )
    .await;
    wait_for_account_state(&trader, "ann", "nobody has logged in").await;
    let login =
        request_expecting_status(&trader, "POST accounts/ann/login", Value::Null, 200).await;
    let url = login["url"].as_str().expect("an address");
    for part in [
        "/oauth/authorize?client_id=client&",
        "response_type=code",
        "env=paper",
        "scope=trading%20data",
    ] {
        assert!(url.contains(part), "{url}");
    }
    assert_eq!(trader.log_in_to_broker(&exchange, "deny").await.0, 403);
    let (status, response) = trader.log_in_to_broker(&exchange, "allow").await;
    assert!(
        status == 200 && response["loginEnds"].is_null(),
        "{response}"
    );
    trader.kill_and_restart().await;
    trader.place_order("first", "buy 2 AAPL");
    expect_fills(&mut ann, "first", 2.0).await;

    exchange
        .api_request("DELETE", "/exchange/tokens", Value::Null)
        .await;
    trader.place_order("second", "buy 1 AAPL");
    wait_for_account_state(&trader, "ann", "log in again").await;
    expect_account_notice(&mut ann, "login").await;
    assert_eq!(trader.log_in_to_broker(&exchange, "allow").await.0, 200);
    expect_fills(&mut ann, "second", 1.0).await;

    request_expecting_status(&trader, "POST accounts/ann/disconnect", Value::Null, 200).await;
    trader.kill_and_restart().await;
    wait_for_account_state(&trader, "ann", "disconnected").await;
    assert_eq!(
        fs::read(trader.data_dir().join("login-ann")).ok(),
        Some(vec![])
    );
    assert_eq!(fetch_http_status(&trader, "/health").await, 200);
    // Rejected, because the flatten would otherwise run at some unknown later login.
    request_expecting_status(&trader, "POST accounts/ann/flatten", Value::Null, 409).await;
    assert_eq!(trader.log_in_to_broker(&exchange, "allow").await.0, 200);
    trader.place_order("third", "buy 3 AAPL");
    expect_fills(&mut ann, "third", 3.0).await;
}

#[tokio::test]
async fn key_of_wrong_account_cancels_no_orders() {
    let (_node, exchange, trader) = start_trader_without_accounts().await;
    let other = build_add_account_body(&exchange, "bob", json!({"key": "bob"}));
    request_expecting_status(&trader, "POST accounts", other, 201).await;
    wait_for_account_state(&trader, "bob", "ok").await;
    let stop = json!({"symbol": "AAPL", "qty": "1", "side": "buy", "type": "limit", "limit_price": "90", "time_in_force": "gtc"});
    exchange.api_request("POST", "/v2/orders", stop).await;
    let anns_key = json!({"key": "ann", "secret": "secret"});
    request_expecting_status(&trader, "PATCH accounts/bob", anns_key, 200).await;
    wait_for_account_state(&trader, "bob", "wrong").await;
    let refused =
        request_expecting_status(&trader, "POST accounts/bob/flatten", Value::Null, 409).await;
    assert_eq!(refused["error"]["code"], "wrong_account");
    request_expecting_status(&trader, "POST halt", json!({"cancel": true}), 200).await;
    request_expecting_status(&trader, "GET accounts/bob/flatten", Value::Null, 404).await;
    assert_eq!(exchange.api_get("/v2/orders").await[0]["status"], "new");

    let numbered = build_add_account_body(&exchange, "ann", json!({"number": "PA999"}));
    request_expecting_status(&trader, "POST accounts", numbered, 201).await;
    wait_for_account_state(&trader, "ann", "wrong: its configured number is PA999").await;
}

#[tokio::test]
async fn trader_raises_open_file_limit() {
    let (_node, _exchange, mut trader) = start_trader_without_accounts().await;
    trader.kill();
    trader
        .restart_with_wrapper_command(&["prlimit", "--nofile=100:1000"])
        .await;
    eventually(
        "the soft open file limit equals the hard limit",
        async || {
            let limits = fs::read_to_string(format!("/proc/{}/limits", trader.pid()))
                .expect("process is running");
            let line = limits.lines().find(|line| line.contains("open files"));
            line.is_some_and(|line| line.matches(" 1000 ").count() == 2)
        },
    )
    .await;
}

#[tokio::test]
async fn integer_id_is_accepted_and_large_body_gets_413() {
    let (_node, _exchange, trader, _ann) = start_trading_stack_with_cash("100000").await;
    let mut order = build_buy_order_body("");
    order["id"] = json!(42);
    assert_eq!(
        request_expecting_status(&trader, "POST accounts/ann/orders", order, 201).await["id"],
        "42"
    );
    let body = json!({"name": "a".repeat(2 << 20)});
    let refused = request_expecting_status(&trader, "POST accounts", body, 413).await;
    assert_eq!(refused["error"]["code"], "too_large");
}
