//! Halts of one account and of all, and requests whose fields would be ignored.

use serde_json::{Value, json};
use tidings_tests::trader::Trader;

use crate::trader_orders::{becomes, market_with};

async fn states(trader: &Trader) -> Vec<Value> {
    let accounts = trader.get("accounts").await;
    let accounts = accounts.as_array().expect("a list").iter();
    accounts.map(|account| account["state"].clone()).collect()
}

#[tokio::test]
async fn one_account_is_halted_and_resumed_by_itself() {
    let (_node, exchange, mut trader, _ann) = market_with("100000").await;
    let url = exchange.url();
    trader.add_settings(&format!(
        "[accounts.bob]\nbroker = 'alpaca'\nurl = '{url}'\nkey = 'bob'\nsecret = 'secret'"
    ));
    trader.does("reload");
    for name in ["ann", "bob"] {
        trader.does(&format!(
            "order buy 1 AAPL --limit 50 --account {name} --id {name}"
        ));
        becomes(&trader, name, "working").await;
    }
    trader.does("halt --account ann --cancel");
    becomes(&trader, "ann", "canceled").await;
    trader.dies_and_returns().await;
    let are_confirmed = |all: &Value| all[0]["state"] != "asked" && all[1]["state"] != "asked";
    trader
        .comes_to("both are confirmed", "accounts", are_confirmed)
        .await;
    assert_eq!(states(&trader).await, ["halted", "ok"]);
    assert_eq!(trader.get("orders/bob").await["state"], "working");

    trader.does("halt");
    let (is_done, said) = trader.command("resume --account ann");
    assert!(
        !is_done && said.contains("all accounts are halted"),
        "{said}"
    );
    assert!(trader.does("resume").contains("ann stays halted"));
    assert_eq!(states(&trader).await, ["halted", "ok"]);
    trader.does("resume --account ann");
    assert_eq!(states(&trader).await, ["ok", "ok"]);
}

#[tokio::test]
async fn input_that_would_be_ignored_is_refused_and_changes_nothing() {
    let (_node, _exchange, trader, _ann) = market_with("100000").await;
    trader.order("open", "buy 2 AAPL --limit 50");
    becomes(&trader, "open", "working").await;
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
        let response = trader.ask(method, path, &body).await.expect("it responds");
        assert_eq!(response.0, status, "{path} {body}: {}", response.1);
    }
    let account = &trader.get("accounts").await[0];
    assert_eq!(
        (&account["state"], &account["flattening"]),
        (&json!("ok"), &json!(false))
    );
    assert_eq!(trader.get("orders/open").await["state"], "working");
}
