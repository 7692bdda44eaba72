//! Steps that tests of the trader's orders share.

use serde_json::Value;

use crate::{
    NodeBuilder, RunningNode, SioClient,
    trader::{MockExchange, RunningTrader},
};

/// Starts a node, a mock exchange and a trader whose account has `cash`. Also returns a client of
/// the account's user, ann, subscribed to her trades.
pub async fn start_trading_stack_with_cash(
    cash: &str,
) -> (RunningNode, MockExchange, RunningTrader, SioClient) {
    let args = ["--rate", "0", "--cash", cash];
    let (node, exchange) = tokio::join!(NodeBuilder::new().start(), MockExchange::start(&args));
    exchange.set_aapl_price(100).await;
    let trader = RunningTrader::start(&node, &exchange).await;
    let mut ann = node.connect_with_new_session("ann").await;
    ann.subscribe("trades", Value::Null).await;
    (node, exchange, trader, ann)
}

/// Asserts that the next event is `event` and returns its payload. Skips `account:notice` events,
/// which can arrive at any time.
pub async fn expect_trade_event(ann: &mut SioClient, event: &str) -> Value {
    loop {
        let next = ann.next_event().await;
        if next.name != "account:notice" {
            assert_eq!(next.name, event, "{next:?}");
            return next.args[0].clone();
        }
    }
}

/// Returns the next `account:notice` of the given kind, skipping all other events.
pub async fn expect_account_notice(ann: &mut SioClient, kind: &str) -> Value {
    loop {
        let next = ann.next_event().await;
        if next.name == "account:notice" && next.args[0]["kind"] == kind {
            return next.args[0].clone();
        }
    }
}

/// Asserts that the next fills belong to `order` and add up to `quantity`.
pub async fn expect_fills(ann: &mut SioClient, order: &str, quantity: f64) {
    let mut sum = 0.0;
    while sum < quantity {
        let trade = expect_trade_event(ann, "trade:executed").await;
        assert_eq!(trade["orderId"], order, "{trade}");
        sum += trade["quantity"].as_f64().expect("trade has a quantity");
        assert_eq!(trade["filled"], sum, "fills must have no gap or overlap");
    }
}

/// Waits until `order` is in `state`.
pub async fn wait_for_order_state(trader: &RunningTrader, order: &str, state: &str) {
    let (description, path) = (format!("{order} is {state}"), format!("orders/{order}"));
    let has_state = |order: &Value| order["state"] == state;
    trader.poll_api_until(&description, &path, has_state).await;
}
