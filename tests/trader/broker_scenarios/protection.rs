//! Seeded scenarios with rejected replacements, sales elsewhere and lagging positions. They check
//! that the trader never takes the stop from shares that are held, and that an exit whose shares are
//! sold is reduced or canceled, with one notice.

use super::*;

const SHARES: u32 = 20;

impl Scenario {
    pub(super) async fn open_exit_quantities(&self, symbol: &str) -> Vec<f64> {
        let orders = self
            .fetch_exchange_list("/v2/orders?status=all&limit=500")
            .await;
        let is_open = |it: &&Value| ["new", "held"].contains(&json_to_str(&it["status"]));
        let exits = orders
            .iter()
            .filter(is_open)
            .filter(|it| it["symbol"] == symbol);
        exits.map(|it| json_to_f64(&it["qty"])).collect()
    }

    /// Waits until `count` notices about an order are delivered, and returns the last one's kind.
    async fn expect_notice(&mut self, id: &str, count: u32) -> Value {
        let (path, notice_id) = (format!("orders/{id}/story"), format!("{id}:notice:{count}"));
        eventually_within(STEP_TIMEOUT, &notice_id, async || {
            self.trader
                .api_get(&path)
                .await
                .to_string()
                .contains(&notice_id)
        })
        .await;
        loop {
            let event = self.user_client.next_event().await;
            assert_ne!(event.name, "trade:failed", "{:?}", event.args);
            if event.args[0]["noticeId"] == notice_id {
                return event.args[0]["kind"].clone();
            }
        }
    }

    /// Buys shares with a plain stop or a bracket. Returns the stop's id.
    pub(super) async fn buy_protected(&self, symbol: &str, is_bracket: bool) -> &'static str {
        let mut buy = json!({"id": "buy", "symbol": symbol, "side": "buy", "type": "market", "quantity": SHARES});
        if is_bracket {
            (buy["takeProfit"], buy["stopLoss"]) =
                (json!({"limitPrice": 300}), json!({"stopPrice": 20}));
        }
        self.place_order_through_trader(buy).await;
        eventually_within(STEP_TIMEOUT, "the purchase is filled", async || {
            self.trader.api_get("orders/buy").await["state"] == "filled"
        })
        .await;
        if is_bracket {
            return "buy.loss";
        }
        let stop = json!({"id": "stop", "symbol": symbol, "side": "sell", "type": "stop", "quantity": SHARES, "stopPrice": 20});
        self.place_order_through_trader(stop).await;
        "stop"
    }
}

async fn run_protection_scenario(broker: &'static str, seed: u64) {
    let mut scenario = Scenario::start(broker, seed).await;
    let symbol = STOCK_SYMBOLS[scenario.rng.usize(..STOCK_SYMBOLS.len())];
    let is_bracket = seed.is_multiple_of(2);
    let exit_count = if is_bracket { 2 } else { 1 };
    let stop = scenario.buy_protected(symbol, is_bracket).await;

    scenario
        .request_mock_exchange("PUT", "/exchange/margin", Value::Null)
        .await;
    // Only the simulated Alpaca rejects a stop above the market.
    let stop_price = if broker == "alpaca" {
        200
    } else {
        let method = if broker == "schwab" { "PUT" } else { "POST" };
        let fault = json!({"fault": "fail", "status": 400, "method": method, "times": 100});
        scenario
            .request_mock_exchange("POST", "/exchange/faults", fault)
            .await;
        21
    };
    let change = json!({"stopPrice": stop_price, "validFor": 5});
    scenario
        .trader
        .api_request("PATCH", &format!("orders/{stop}"), &change)
        .await;
    assert_eq!(scenario.expect_notice(stop, 1).await, "unchanged");
    scenario
        .request_mock_exchange("DELETE", "/exchange/faults", Value::Null)
        .await;
    assert_eq!(
        scenario.open_exit_quantities(symbol).await,
        vec![f64::from(SHARES); exit_count]
    );

    let left = scenario.rng.u32(1..SHARES);
    for (count, sold, exits) in [
        (2, SHARES - left, vec![f64::from(left); exit_count]),
        (3, left, vec![]),
    ] {
        let lag = json!({"fault": "late_positions", "ms": scenario.rng.u32(1_000..6_000)});
        scenario
            .request_mock_exchange("POST", "/exchange/faults", lag)
            .await;
        scenario
            .place_external_order(symbol, "sell", sold, json!({}))
            .await;
        if scenario.rng.bool() {
            scenario.trader.kill_and_restart().await;
        }
        assert_eq!(scenario.expect_notice(stop, count).await, "exit");
        eventually_within(STEP_TIMEOUT, "the exits match the position", async || {
            scenario.open_exit_quantities(symbol).await == exits
        })
        .await;
    }
}

cases! {
    alpaca_stop_follows_its_shares: run_protection_scenario("alpaca", 1),
    alpaca_bracket_follows_its_shares: run_protection_scenario("alpaca", 2),
    schwab_stop_follows_its_shares: run_protection_scenario("schwab", 3),
    schwab_bracket_follows_its_shares: run_protection_scenario("schwab", 4),
    ibkr_stop_follows_its_shares: run_protection_scenario("ibkr", 5),
    ibkr_bracket_follows_its_shares: run_protection_scenario("ibkr", 6),
}
