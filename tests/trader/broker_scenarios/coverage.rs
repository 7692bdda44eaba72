//! Seeded scenarios in which a bracket's entry stays half filled through a halt, an outage, a split
//! and a restart. The warning must match the shares that the exchange leaves without a stop.

use super::*;

#[derive(Clone, Copy, Debug)]
enum Disruption {
    Halt,
    Outage,
    Split,
    Restart,
}

impl Scenario {
    async fn disrupt(&mut self, disruption: Disruption, symbol: &str) {
        match disruption {
            Disruption::Halt => drop(self.trader.run_cli_expecting_success("halt")),
            Disruption::Outage => {
                let fault = json!({"fault": "fail", "method": "GET", "times": self.rng.u8(1..4)});
                self.request_mock_exchange("POST", "/exchange/faults", fault)
                    .await;
            }
            Disruption::Split => {
                let path = format!("/exchange/splits/{symbol}");
                self.request_mock_exchange("POST", &path, json!({"into": 2}))
                    .await;
            }
            Disruption::Restart => self.trader.kill_and_restart().await,
        }
    }

    /// Changes an order's quantity, and waits until its `leg_count` legs have it at the exchange.
    async fn resize(&self, id: &str, symbol: &str, quantity: u32, leg_count: usize) {
        let path = format!("orders/{id}");
        self.trader
            .api_request("PATCH", &path, &json!({ "quantity": quantity }))
            .await;
        eventually_within(STEP_TIMEOUT, "the order is resized", async || {
            self.open_exit_quantities(symbol).await == vec![f64::from(quantity); leg_count]
                && self.trader.api_get(&path).await["replaceWanted"] != true
        })
        .await;
    }
}

async fn run_partial_entry_scenario(broker: &'static str, seed: u64) {
    use Disruption::*;
    let mut scenario = Scenario::start(broker, seed).await;
    let symbol = STOCK_SYMBOLS[scenario.rng.usize(..STOCK_SYMBOLS.len())];
    let fault = json!({"fault": "part_fill", "ms": 600_000});
    scenario
        .request_mock_exchange("POST", "/exchange/faults", fault)
        .await;
    let quantity = scenario.rng.u32(4..40);
    let order = format!("buy {quantity} {symbol} --take-profit 300 --stop-loss 10");
    scenario.trader.place_order("buy", &order);
    eventually_within(STEP_TIMEOUT, "the entry is partly filled", async || {
        json_to_f64(&scenario.trader.api_get("orders/buy").await["filled"]) > 0.0
    })
    .await;
    let mut disruptions = [Halt, Outage, Split, Restart];
    scenario.rng.shuffle(&mut disruptions);
    for disruption in disruptions {
        scenario.disrupt(disruption, symbol).await;
    }

    let warning = loop {
        let event = scenario.user_client.next_event_or_disconnect();
        let event = tokio::time::timeout(STEP_TIMEOUT, event).await;
        let event = event.expect("a warning arrives").expect("connected");
        if event.name == "trade:failed" {
            break event.args[0].clone();
        }
    };
    let held = scenario.fetch_exchange_positions().await[symbol];
    assert_eq!(
        json_to_f64(&warning["quantity"]),
        held,
        "{disruptions:?}: {warning}"
    );
    assert_eq!(warning["unprotected"], true);
    assert_eq!(warning["state"], "working");
    for id in ["buy", "buy.loss"] {
        let order = scenario.trader.api_get(&format!("orders/{id}")).await;
        assert_eq!(order["state"], "working", "{order}");
    }
}

/// Interactive Brokers lets price and quantity change in place (API Users' Guide, "API Order IDs").
async fn run_resize_scenario(broker: &'static str) {
    let scenario = Scenario::start(broker, 1).await;
    let stop = scenario.buy_protected("AAPL", false).await;
    for quantity in [12, 15] {
        scenario.resize(stop, "AAPL", quantity, 1).await;
    }
    let shares = json!({"symbol": "T", "quantity": 20});
    scenario
        .request_mock_exchange("POST", "/exchange/transfers", shares)
        .await;
    let pair = json!({"id": "pair", "symbol": "T", "side": "sell", "type": "limit", "quantity": 20,
                      "limitPrice": 300, "orStop": {"stopPrice": 20}});
    scenario.place_order_through_trader(pair).await;
    scenario.resize("pair", "T", 12, 2).await;
    let orders = scenario.fetch_exchange_list("/v2/orders?status=all").await;
    assert!(
        orders.iter().all(|it| it["status"] != "canceled"),
        "{orders:?}"
    );
}

cases! {
    alpaca_partial_entry_is_reported: run_partial_entry_scenario("alpaca", 1),
    schwab_partial_entry_is_reported: run_partial_entry_scenario("schwab", 2),
    ibkr_partial_entry_is_reported: run_partial_entry_scenario("ibkr", 3),
    alpaca_stop_is_resized_in_place: run_resize_scenario("alpaca"),
    schwab_stop_is_resized_in_place: run_resize_scenario("schwab"),
    ibkr_stop_is_resized_in_place: run_resize_scenario("ibkr"),
}
