//! Seeded random trading scenarios for each broker. Each mixes the trader's orders with foreign
//! listings, options, crypto, deposits, splits and old external orders, and ends by closing all
//! positions (`flatten`). Results are checked against the mock exchange's records.

use std::{cell::RefCell, collections::BTreeMap, time::Duration};

use fastrand::Rng;
use serde_json::{Value, json};
use tidings_tests::{
    RawHttpClient, RunningNode, SioClient, cases, eventually_within,
    trader::{MockExchange, RunningTrader},
};

use crate::brokers;

mod coverage;
mod protection;

/// Timeout for each wait in a scenario. Interactive Brokers lists orders only every five seconds,
/// and closing all positions waits ten seconds for the position list.
const STEP_TIMEOUT: Duration = Duration::from_secs(120);
const MAX_ORDER_SHARES: f64 = 150.0;
const MAX_ORDER_VALUE: f64 = 8_000.0;
const HALF_BID_ASK_SPREAD: f64 = 0.01;
const STOCK_SYMBOLS: [&str; 3] = ["AAPL", "T", "NVDA"];
const FORBIDDEN_SYMBOL: &str = "GME";

#[derive(Clone, Copy, Debug)]
enum ScenarioStep {
    BuyThroughTrader,
    BuyWithStopThroughTrader,
    SendInvalidOrders,
    BuyStockExternally,
    FillOldExternalOrder,
    /// Buys an instrument other than a US stock and protects it with a stop: crypto at Alpaca, a
    /// foreign listing at IBKR, an option at Schwab.
    BuyOptionCryptoOrForeignStock,
    SellCoveredCall,
    TransferCash,
    SplitStock,
    KillAndRestartTrader,
}

struct Scenario {
    broker_name: &'static str,
    rng: Rng,
    _node: RunningNode,
    exchange: MockExchange,
    trader: RunningTrader,
    user_client: SioClient,
    price_by_symbol: BTreeMap<String, f64>,
}

fn json_to_f64(value: &Value) -> f64 {
    let text = value.as_str().and_then(|text| text.parse().ok());
    text.or(value.as_f64()).unwrap_or_default()
}

fn json_to_str(value: &Value) -> &str {
    value.as_str().unwrap_or_default()
}

impl Scenario {
    async fn start(broker_name: &'static str, seed: u64) -> Self {
        let limits = format!(
            "limits = {{ order_shares = {MAX_ORDER_SHARES}, order_value = {MAX_ORDER_VALUE}, no_symbols = ['{FORBIDDEN_SYMBOL}'] }}"
        );
        let (node, exchange, trader, user_client) =
            brokers::start_trader_with_account_settings(broker_name, &limits).await;
        trader.wait_for_initial_fill_sync().await;
        let mut scenario = Self {
            broker_name,
            rng: Rng::with_seed(seed),
            _node: node,
            exchange,
            trader,
            user_client,
            price_by_symbol: BTreeMap::new(),
        };
        for symbol in STOCK_SYMBOLS.into_iter().chain([FORBIDDEN_SYMBOL]) {
            let price = scenario.rng.u32(40..120);
            scenario.set_price(symbol, price.into()).await;
        }
        scenario
    }

    /// Sends a request directly to the mock exchange, bypassing the trader, and returns the JSON
    /// response. The exchange's Alpaca API exposes the accounts of all brokers.
    async fn request_mock_exchange(&self, method: &str, path: &str, body: Value) -> Value {
        let (key, secret) = match self.broker_name {
            "ibkr" => ("gateway", ""),
            _ => ("ann", "secret"),
        };
        let login = [("APCA-API-KEY-ID", key), ("APCA-API-SECRET-KEY", secret)];
        let body = body.to_string();
        let response = RawHttpClient::request_on_new_connection(
            &self.exchange.address,
            method,
            path,
            &login,
            body.as_bytes(),
        );
        // An external order may be rejected for lack of funds.
        let response = response.await;
        assert!(
            response.status < 300 || path == "/exchange/orders",
            "{path}"
        );
        serde_json::from_str(response.text()).unwrap_or_default()
    }

    async fn fetch_exchange_list(&self, path: &str) -> Vec<Value> {
        let rows = self.request_mock_exchange("GET", path, Value::Null).await;
        rows.as_array().expect("JSON array").clone()
    }

    async fn fetch_exchange_positions(&self) -> BTreeMap<String, f64> {
        let rows = self.fetch_exchange_list("/v2/positions").await;
        let position = |row: &Value| {
            (
                json_to_str(&row["symbol"]).to_owned(),
                json_to_f64(&row["qty"]),
            )
        };
        rows.iter().map(position).collect()
    }

    async fn has_open_stop_order(&self, symbol: &str) -> bool {
        let is_stop = |it: &Value| it["type"] == "stop" && it["side"] == "sell";
        let orders = self.fetch_exchange_list("/v2/orders?limit=500").await;
        let mut stops = orders.iter().filter(|order| is_stop(order));
        stops.any(|order| json_to_str(&order["symbol"]).replace('/', "") == symbol)
    }

    async fn set_price(&mut self, symbol: &str, price: f64) {
        let price = (price * 100.0).round() / 100.0;
        let path = format!("/exchange/prices/{symbol}");
        self.request_mock_exchange("PUT", &path, json!({ "price": price }))
            .await;
        self.price_by_symbol.insert(symbol.to_owned(), price);
        self.wait_for_fills().await;
    }

    /// Waits until no open order can fill at the current prices.
    async fn wait_for_fills(&self) {
        let can_fill = |order: &Value| {
            let sign = if order["side"] == "buy" { 1.0 } else { -1.0 };
            let price =
                self.price_by_symbol[json_to_str(&order["symbol"])] + sign * HALF_BID_ASK_SPREAD;
            match json_to_str(&order["type"]) {
                "limit" => sign * (json_to_f64(&order["limit_price"]) - price) > -1e-9,
                "stop" => sign * (price - json_to_f64(&order["stop_price"])) > -1e-9,
                _ => true,
            }
        };
        eventually_within(STEP_TIMEOUT, "no open order can fill", async || {
            !self
                .fetch_exchange_list("/v2/orders?limit=500")
                .await
                .iter()
                .any(can_fill)
        })
        .await;
    }

    async fn place_external_order(
        &self,
        symbol: &str,
        side: &str,
        quantity: u32,
        mut order: Value,
    ) {
        (order["symbol"], order["side"]) = (json!(symbol), json!(side));
        order["quantity"] = json!(quantity);
        self.request_mock_exchange("POST", "/exchange/orders", order)
            .await;
        self.wait_for_fills().await;
    }

    /// Places an order through the trader, and asserts that no resulting fill exceeds the account's
    /// risk limits at the prices known when the order was sent.
    async fn place_order_through_trader(&self, order: Value) {
        let all = "/v2/orders?status=all&limit=500&direction=asc";
        let before = self.fetch_exchange_list(all).await.len();
        let response = self
            .trader
            .api_request("POST", "accounts/ann/orders", &order)
            .await;
        let (status, placed) = response.expect("receive response");
        assert!([201, 422].contains(&status), "{order}: {placed}");
        if status == 201 {
            let path = format!("orders/{}", json_to_str(&placed["id"]));
            eventually_within(STEP_TIMEOUT, "the order is sent or refused", async || {
                !["queued", "unknown"]
                    .contains(&json_to_str(&self.trader.api_get(&path).await["state"]))
            })
            .await;
        }
        self.wait_for_fills().await;
        for sent in &self.fetch_exchange_list(all).await[before..] {
            let filled = json_to_f64(&sent["filled_qty"]);
            let value = filled * (json_to_f64(&sent["filled_avg_price"]) - HALF_BID_ASK_SPREAD);
            let is_allowed = filled <= MAX_ORDER_SHARES && value <= MAX_ORDER_VALUE + 1e-6;
            assert!(
                is_allowed && sent["symbol"] != FORBIDDEN_SYMBOL,
                "{order}: {sent}"
            );
        }
    }

    /// Sends the trader orders with extreme or mistyped fields, and asserts that each is rejected
    /// instead of causing a panic.
    async fn send_invalid_orders(&mut self) {
        let values = json!([
            1e26,
            -1,
            0,
            1e-20,
            "79228162514264337593543950335",
            "x",
            [],
            {},
            true
        ]);
        let values = values.as_array().expect("JSON array");
        let fields = [
            "quantity",
            "limitPrice",
            "stopPrice",
            "validFor",
            "takeProfit",
            "side",
        ];
        for _ in 0..20 {
            // The symbol is forbidden, so the order is rejected even if the other fields are valid.
            let mut order = json!({"symbol": FORBIDDEN_SYMBOL, "side": "buy", "type": "limit", "quantity": 1, "limitPrice": 1});
            let field = fields[self.rng.usize(..fields.len())];
            order[field] = values[self.rng.usize(..values.len())].clone();
            let response = self
                .trader
                .api_request("POST", "accounts/ann/orders", &order)
                .await;
            let status = response.map(|(status, _)| status);
            assert!(matches!(status, Some(400 | 422)), "{order}: {status:?}");
        }
    }

    async fn run_step(&mut self, step: ScenarioStep) {
        let symbol = STOCK_SYMBOLS[self.rng.usize(..STOCK_SYMBOLS.len())];
        let (price, quantity) = (self.price_by_symbol[symbol], self.rng.u32(1..200));
        let scaled_price = |factor: f64| (price * factor).round();
        match step {
            ScenarioStep::BuyThroughTrader => {
                let mut order = match self.rng.u8(0..4) {
                    0 => json!({"type": "limit", "limitPrice": scaled_price(1.1)}),
                    // This stop is far below the price, so it fills immediately.
                    1 => json!({"type": "stop", "stopPrice": 1}),
                    2 => {
                        json!({"type": "limit", "limitPrice": scaled_price(0.5), "timeInForce": "gtc"})
                    }
                    _ => json!({"type": "market"}),
                };
                (order["symbol"], order["side"]) = (json!(symbol), json!("buy"));
                order["quantity"] = json!(quantity);
                self.place_order_through_trader(order).await;
            }
            ScenarioStep::BuyWithStopThroughTrader => {
                let buy =
                    json!({"symbol": symbol, "side": "buy", "type": "market", "quantity": 10});
                self.place_order_through_trader(buy).await;
                let stop = json!({"symbol": symbol, "side": "sell", "type": "stop", "quantity": 10,
                                  "stopPrice": scaled_price(0.7), "timeInForce": "gtc"});
                self.place_order_through_trader(stop).await;
            }
            ScenarioStep::SendInvalidOrders => self.send_invalid_orders().await,
            ScenarioStep::BuyStockExternally => {
                self.place_external_order(symbol, "buy", quantity, json!({}))
                    .await
            }
            ScenarioStep::FillOldExternalOrder => {
                let old = json!({"limit": scaled_price(0.95), "days_ago": 20});
                self.place_external_order(symbol, "buy", quantity, old)
                    .await;
                self.set_price(symbol, scaled_price(0.95) - 1.0).await;
            }
            ScenarioStep::BuyOptionCryptoOrForeignStock => {
                let symbol = match self.broker_name {
                    "alpaca" => "BTC/USD".to_owned(),
                    "ibkr" => format!("{symbol}:TSE"),
                    _ => format!("{symbol}300118P00050000"),
                };
                self.set_price(&symbol, 20.0).await;
                self.place_external_order(&symbol, "buy", 3, json!({}))
                    .await;
                self.place_external_order(&symbol, "sell", 3, json!({"stop": 10}))
                    .await;
            }
            ScenarioStep::SellCoveredCall => {
                let call = format!("{symbol}300118C00250000");
                self.set_price(&call, 3.0).await;
                self.place_external_order(symbol, "buy", 100, json!({}))
                    .await;
                self.place_external_order(&call, "sell", 1, json!({})).await;
            }
            ScenarioStep::TransferCash => {
                let cash = json!({"cash": self.rng.i32(-5_000..20_000)});
                self.request_mock_exchange("POST", "/exchange/transfers", cash)
                    .await;
            }
            ScenarioStep::SplitStock => {
                let path = format!("/exchange/splits/{symbol}");
                self.request_mock_exchange("POST", &path, json!({"into": 2}))
                    .await;
                self.set_price(symbol, price / 2.0).await;
            }
            ScenarioStep::KillAndRestartTrader => self.trader.kill_and_restart().await,
        }
    }

    /// Asks the trader to close all positions, and asserts that no position grows, reverses or
    /// loses its stop order.
    async fn close_all_positions_and_verify(&self) {
        let (before, mut protected) = (self.fetch_exchange_positions().await, Vec::new());
        for symbol in before.keys() {
            protected.extend(self.has_open_stop_order(symbol).await.then_some(symbol));
        }
        let path = "accounts/ann/flatten";
        self.trader.api_request("POST", path, &Value::Null).await;
        eventually_within(STEP_TIMEOUT, "the flatten has ended", async || {
            self.trader.api_get(path).await["state"] == "ended"
        })
        .await;
        let (after, result) = (
            self.fetch_exchange_positions().await,
            self.trader.api_get(path).await,
        );
        let context = format!("{before:?} became {after:?}: {}", result["reason"]);
        for (symbol, held) in &after {
            let was = before.get(symbol).copied().unwrap_or_default();
            assert!(held * was > 0.0 && held.abs() <= was.abs(), "{context}");
            let lost_stop = protected.contains(&symbol) && !self.has_open_stop_order(symbol).await;
            assert!(!lost_stop, "{symbol} has lost its stop: {context}");
        }
        for (symbol, was) in &before {
            let held = after.get(symbol).copied().unwrap_or_default();
            let calls = before.get(&format!("{symbol}300118C00250000"));
            match (STOCK_SYMBOLS.contains(&&**symbol), calls) {
                (true, None) => assert!(held.abs() < 1e-9, "{context}"),
                (true, Some(calls)) => assert!(held >= was.min(-100.0 * calls), "{context}"),
                (false, _) => assert!((held - was).abs() < 1e-9, "{context}"),
            }
        }
    }

    /// Asserts that the trader reports each of the exchange's fills exactly once, both in its trade
    /// statement and as an event.
    async fn assert_fills_reported_once(&mut self) {
        // Schwab lists a fill only once its fee is known.
        self.request_mock_exchange("POST", "/exchange/fees", Value::Null)
            .await;
        let mut expected = FillTotals::default();
        for order in self
            .fetch_exchange_list("/v2/orders?status=all&limit=500")
            .await
        {
            let symbol =
                Some(json_to_str(&order["symbol"])).filter(|it| STOCK_SYMBOLS.contains(it));
            expected.add_quantity(symbol, &order["side"], &order["filled_qty"]);
        }
        // A restart fetches fills immediately and must not duplicate any.
        self.trader.kill_and_restart().await;
        let booked = async || {
            let (statement, mut totals) = (
                self.trader.api_get("accounts/ann/trades").await,
                FillTotals::default(),
            );
            let trades = statement["trades"].as_array().expect("JSON array");
            trades.iter().for_each(|trade| totals.add_trade(trade));
            totals
        };
        let last_booked = RefCell::new(FillTotals::default());
        eventually_within(STEP_TIMEOUT, "all fills are booked once", async || {
            let booked = booked().await;
            if booked != *last_booked.borrow() {
                eprintln!("at the exchange: {expected:?}\nbooked: {booked:?}");
            }
            last_booked.replace(booked);
            *last_booked.borrow() == expected
        })
        .await;
        let mut notified = FillTotals::default();
        while notified != expected {
            notified.add_trade(&next_fill_event(&mut self.user_client).await);
        }
    }
}

async fn next_fill_event(ann: &mut SioClient) -> Value {
    loop {
        let event = ann.next_event().await;
        if event.name == "trade:executed" {
            return event.args[0].clone();
        }
    }
}

/// Filled quantities by side and US stock. Other instruments share one entry, since brokers name
/// them differently.
#[derive(Debug, Default, PartialEq)]
struct FillTotals(BTreeMap<String, f64>);

impl FillTotals {
    fn add_quantity(&mut self, stock: Option<&str>, side: &Value, quantity: &Value) {
        if json_to_f64(quantity) > 0.0 {
            let key = format!("{} {}", json_to_str(side), stock.unwrap_or("other"));
            *self.0.entry(key).or_default() += json_to_f64(quantity);
        }
    }

    fn add_trade(&mut self, trade: &Value) {
        let stock = trade["instrument"]
            .is_null()
            .then(|| json_to_str(&trade["symbol"]));
        self.add_quantity(stock, &trade["side"], &trade["quantity"]);
    }
}

async fn run_scenario(broker: &'static str, seed: u64) {
    use ScenarioStep::*;
    let mut scenario = Scenario::start(broker, seed).await;
    let mut steps = [
        BuyThroughTrader,
        BuyThroughTrader,
        BuyThroughTrader,
        BuyThroughTrader,
        BuyWithStopThroughTrader,
        SendInvalidOrders,
        BuyStockExternally,
        FillOldExternalOrder,
        BuyOptionCryptoOrForeignStock,
        SellCoveredCall,
        TransferCash,
        SplitStock,
        KillAndRestartTrader,
    ];
    scenario.rng.shuffle(&mut steps);
    eprintln!("{broker}, seed {seed}: {steps:?}");
    for step in steps {
        scenario.run_step(step).await;
    }
    scenario.close_all_positions_and_verify().await;
    scenario.assert_fills_reported_once().await;
    assert!(!scenario.trader.log_output().contains("panicked"));
}

cases! {
    alpaca_scenario_keeps_invariants: run_scenario("alpaca", 1),
    schwab_scenario_keeps_invariants: run_scenario("schwab", 2),
    ibkr_scenario_keeps_invariants: run_scenario("ibkr", 3),
}

#[tokio::test]
#[ignore = "ten minutes; tests/run --long runs it"]
async fn trading_invariants_hold_for_more_random_seeds() {
    for round in 0..4 {
        let brokers = ["alpaca", "schwab", "ibkr"].into_iter().cycle();
        let seeds = (10 + round * 9..).zip(brokers).take(9);
        let runs = seeds.map(|(seed, broker)| run_scenario(broker, seed));
        futures_util::future::join_all(runs).await;
    }
}
