//! Tests for per-account and global trading halts, and for rejecting request fields that would be
//! ignored.

use serde_json::{Value, json};
use tidings_tests::orders::{start_trading_stack_with_cash, wait_for_order_state};
use tidings_tests::trader::RunningTrader;

async fn fetch_account_states(trader: &RunningTrader) -> Vec<Value> {
    let accounts = trader.api_get("accounts").await;
    let accounts = accounts.as_array().expect("JSON array").iter();
    accounts.map(|account| account["state"].clone()).collect()
}

#[tokio::test]
async fn single_account_can_be_halted_and_resumed() {
    let (_node, exchange, mut trader, _ann) = start_trading_stack_with_cash("100000").await;
    let url = exchange.url();
    trader.add_settings(&format!(
        "[accounts.bob]\nbroker = 'alpaca'\nurl = '{url}'\nkey = 'bob'\nsecret = 'secret'"
    ));
    trader.run_cli_expecting_success("reload");
    for name in ["ann", "bob"] {
        trader.run_cli_expecting_success(&format!(
            "order buy 1 AAPL --limit 50 --account {name} --id {name}"
        ));
        wait_for_order_state(&trader, name, "working").await;
    }
    trader.run_cli_expecting_success("halt --account ann --cancel");
    wait_for_order_state(&trader, "ann", "canceled").await;
    trader.kill_and_restart().await;
    let are_confirmed = |all: &Value| all[0]["state"] != "asked" && all[1]["state"] != "asked";
    trader
        .poll_api_until("both are confirmed", "accounts", are_confirmed)
        .await;
    assert_eq!(fetch_account_states(&trader).await, ["halted", "ok"]);
    assert_eq!(trader.api_get("orders/bob").await["state"], "working");

    trader.run_cli_expecting_success("halt");
    let (succeeded, output) = trader.run_cli("resume --account ann");
    assert!(
        !succeeded && output.contains("all accounts are halted"),
        "{output}"
    );
    assert!(
        trader
            .run_cli_expecting_success("resume")
            .contains("ann stays halted")
    );
    assert_eq!(fetch_account_states(&trader).await, ["halted", "ok"]);
    trader.run_cli_expecting_success("resume --account ann");
    assert_eq!(fetch_account_states(&trader).await, ["ok", "ok"]);
}

#[tokio::test]
async fn request_with_unknown_input_is_rejected_without_effect() {
    let (_node, _exchange, trader, _ann) = start_trading_stack_with_cash("100000").await;
    trader.place_order("open", "buy 2 AAPL --limit 50");
    wait_for_order_state(&trader, "open", "working").await;
    for (method, path, body, status) in [
        (
            "POST",
            "halt",
            json!({"acount": "ann", "cancel": true}),
            400,
        ),
        (
            "POST",
            "halt",
            json!({"account": null, "cancel": true}),
            400,
        ),
        ("POST", "halt", json!({"cancel": "true"}), 400),
        ("POST", "halt", json!({"account": "nobody"}), 404),
        ("POST", "halt?account=ann", Value::Null, 400),
        ("POST", "resume", json!({"cancel": true}), 400),
        (
            "POST",
            "accounts/ann/flatten?cancelOnly=true",
            Value::Null,
            400,
        ),
        ("POST", "accounts/ann/flatten", json!(["ann"]), 400),
        ("DELETE", "orders/open", json!({"quantity": 1}), 400),
    ] {
        let response = trader
            .api_request(method, path, &body)
            .await
            .expect("receive response");
        assert_eq!(response.0, status, "{path} {body}: {}", response.1);
    }
    let account = &trader.api_get("accounts").await[0];
    assert_eq!(
        (&account["state"], &account["flattening"]),
        (&json!("ok"), &json!(false))
    );
    assert_eq!(trader.api_get("orders/open").await["state"], "working");
}
