//! Seeded scenarios for each broker. Each mixes the trader's orders with foreign listings, options,
//! crypto, deposits, splits and old external orders, and ends with a `flatten`. The mock exchange's
//! books are the oracle.

use std::{cell::RefCell, collections::BTreeMap, time::Duration};

use fastrand::Rng;
use serde_json::{Value, json};
use tidings_tests::{
    RawHttp, RunningNode, SioClient, cases, eventually_within,
    trader::{Exchange, Trader},
};

use crate::brokers;

/// Timeout for each wait. IBKR lists orders only every five seconds, and `flatten` waits ten
/// seconds for positions.
const STEP_TIMEOUT: Duration = Duration::from_secs(120);
const MAX_SHARES: f64 = 150.0;
const MAX_VALUE: f64 = 8_000.0;
const HALF_SPREAD: f64 = 0.01;
const STOCKS: [&str; 3] = ["AAPL", "T", "NVDA"];
const FORBIDDEN_SYMBOL: &str = "GME";

#[derive(Clone, Copy, Debug)]
enum Step {
    OwnOrder,
    OwnStop,
    InvalidRequests,
    ExternalStock,
    OldOrderFills,
    /// Buys an instrument other than a US stock and protects it with a stop: crypto at Alpaca, a
    /// foreign listing at IBKR, an option at Schwab.
    OtherInstrument,
    CoveredCall,
    Deposit,
    Split,
    Restart,
}

struct Scenario {
    broker: &'static str,
    rng: Rng,
    _node: RunningNode,
    exchange: Exchange,
    trader: Trader,
    ann: SioClient,
    prices: BTreeMap<String, f64>,
}

fn number(value: &Value) -> f64 {
    let text = value.as_str().and_then(|text| text.parse().ok());
    text.or(value.as_f64()).unwrap_or_default()
}

fn text(value: &Value) -> &str {
    value.as_str().unwrap_or_default()
}

impl Scenario {
    async fn start(broker: &'static str, seed: u64) -> Self {
        let limits = format!(
            "limits = {{ order_shares = {MAX_SHARES}, order_value = {MAX_VALUE}, no_symbols = ['{FORBIDDEN_SYMBOL}'] }}"
        );
        let (node, exchange, trader, ann) = brokers::setup_broker_with(broker, &limits).await;
        trader.wait_for_fill_baseline().await;
        let mut scenario = Self {
            broker,
            rng: Rng::with_seed(seed),
            _node: node,
            exchange,
            trader,
            ann,
            prices: BTreeMap::new(),
        };
        for symbol in STOCKS.into_iter().chain([FORBIDDEN_SYMBOL]) {
            let price = scenario.rng.u32(40..120);
            scenario.set_price(symbol, price.into()).await;
        }
        scenario
    }

    /// Queries the mock exchange directly. Its Alpaca API exposes the accounts of all brokers.
    async fn oracle(&self, method: &str, path: &str, body: Value) -> Value {
        let (key, secret) = match self.broker {
            "ibkr" => ("gateway", ""),
            _ => ("ann", "secret"),
        };
        let login = [("APCA-API-KEY-ID", key), ("APCA-API-SECRET-KEY", secret)];
        let body = body.to_string();
        let response = RawHttp::once(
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

    async fn rows(&self, path: &str) -> Vec<Value> {
        let rows = self.oracle("GET", path, Value::Null).await;
        rows.as_array().expect("JSON array").clone()
    }

    async fn positions(&self) -> BTreeMap<String, f64> {
        let rows = self.rows("/v2/positions").await;
        let position = |row: &Value| (text(&row["symbol"]).to_owned(), number(&row["qty"]));
        rows.iter().map(position).collect()
    }

    async fn has_stop(&self, symbol: &str) -> bool {
        let is_stop = |it: &Value| it["type"] == "stop" && it["side"] == "sell";
        let orders = self.rows("/v2/orders?limit=500").await;
        let mut stops = orders.iter().filter(|order| is_stop(order));
        stops.any(|order| text(&order["symbol"]).replace('/', "") == symbol)
    }

    async fn set_price(&mut self, symbol: &str, price: f64) {
        let price = (price * 100.0).round() / 100.0;
        let path = format!("/exchange/prices/{symbol}");
        self.oracle("PUT", &path, json!({ "price": price })).await;
        self.prices.insert(symbol.to_owned(), price);
        self.wait_for_fills().await;
    }

    /// Waits until no open order can fill at the current prices.
    async fn wait_for_fills(&self) {
        let can_fill = |order: &Value| {
            let sign = if order["side"] == "buy" { 1.0 } else { -1.0 };
            let price = self.prices[text(&order["symbol"])] + sign * HALF_SPREAD;
            match text(&order["type"]) {
                "limit" => sign * (number(&order["limit_price"]) - price) > -1e-9,
                "stop" => sign * (price - number(&order["stop_price"])) > -1e-9,
                _ => true,
            }
        };
        eventually_within(STEP_TIMEOUT, "no open order can fill", async || {
            !self.rows("/v2/orders?limit=500").await.iter().any(can_fill)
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
        self.oracle("POST", "/exchange/orders", order).await;
        self.wait_for_fills().await;
    }

    /// Places an order through the trader. Invariant: no fill exceeds a limit at the prices known
    /// when the order was sent.
    async fn place(&self, order: Value) {
        let all = "/v2/orders?status=all&limit=500&direction=asc";
        let before = self.rows(all).await.len();
        let response = self
            .trader
            .request("POST", "accounts/ann/orders", &order)
            .await;
        let (status, placed) = response.expect("receive response");
        assert!([201, 422].contains(&status), "{order}: {placed}");
        if status == 201 {
            let path = format!("orders/{}", text(&placed["id"]));
            eventually_within(STEP_TIMEOUT, "the order is sent or refused", async || {
                !["queued", "unknown"].contains(&text(&self.trader.get(&path).await["state"]))
            })
            .await;
        }
        self.wait_for_fills().await;
        for sent in &self.rows(all).await[before..] {
            let filled = number(&sent["filled_qty"]);
            let value = filled * (number(&sent["filled_avg_price"]) - HALF_SPREAD);
            let is_allowed = filled <= MAX_SHARES && value <= MAX_VALUE + 1e-6;
            assert!(
                is_allowed && sent["symbol"] != FORBIDDEN_SYMBOL,
                "{order}: {sent}"
            );
        }
    }

    /// Sends orders with extreme or mistyped fields. Invariant: no request causes a panic.
    async fn send_invalid_requests(&mut self) {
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
                .request("POST", "accounts/ann/orders", &order)
                .await;
            let status = response.map(|(status, _)| status);
            assert!(matches!(status, Some(400 | 422)), "{order}: {status:?}");
        }
    }

    async fn run(&mut self, step: Step) {
        let symbol = STOCKS[self.rng.usize(..STOCKS.len())];
        let (price, quantity) = (self.prices[symbol], self.rng.u32(1..200));
        let scaled_price = |factor: f64| (price * factor).round();
        match step {
            Step::OwnOrder => {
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
                self.place(order).await;
            }
            Step::OwnStop => {
                let buy =
                    json!({"symbol": symbol, "side": "buy", "type": "market", "quantity": 10});
                self.place(buy).await;
                let stop = json!({"symbol": symbol, "side": "sell", "type": "stop", "quantity": 10,
                                  "stopPrice": scaled_price(0.7), "timeInForce": "gtc"});
                self.place(stop).await;
            }
            Step::InvalidRequests => self.send_invalid_requests().await,
            Step::ExternalStock => {
                self.place_external_order(symbol, "buy", quantity, json!({}))
                    .await
            }
            Step::OldOrderFills => {
                let old = json!({"limit": scaled_price(0.95), "days_ago": 20});
                self.place_external_order(symbol, "buy", quantity, old)
                    .await;
                self.set_price(symbol, scaled_price(0.95) - 1.0).await;
            }
            Step::OtherInstrument => {
                let symbol = match self.broker {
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
            Step::CoveredCall => {
                let call = format!("{symbol}300118C00250000");
                self.set_price(&call, 3.0).await;
                self.place_external_order(symbol, "buy", 100, json!({}))
                    .await;
                self.place_external_order(&call, "sell", 1, json!({})).await;
            }
            Step::Deposit => {
                let cash = json!({"cash": self.rng.i32(-5_000..20_000)});
                self.oracle("POST", "/exchange/transfers", cash).await;
            }
            Step::Split => {
                let path = format!("/exchange/splits/{symbol}");
                self.oracle("POST", &path, json!({"into": 2})).await;
                self.set_price(symbol, price / 2.0).await;
            }
            Step::Restart => self.trader.kill_and_restart().await,
        }
    }

    /// Flattens the account. Invariant: no position grows, reverses or loses its stop.
    async fn flatten(&self) {
        let (before, mut protected) = (self.positions().await, Vec::new());
        for symbol in before.keys() {
            protected.extend(self.has_stop(symbol).await.then_some(symbol));
        }
        let path = "accounts/ann/flatten";
        self.trader.request("POST", path, &Value::Null).await;
        eventually_within(STEP_TIMEOUT, "the flatten has ended", async || {
            self.trader.get(path).await["state"] == "ended"
        })
        .await;
        let (after, result) = (self.positions().await, self.trader.get(path).await);
        let context = format!("{before:?} became {after:?}: {}", result["reason"]);
        for (symbol, held) in &after {
            let was = before.get(symbol).copied().unwrap_or_default();
            assert!(held * was > 0.0 && held.abs() <= was.abs(), "{context}");
            let lost_stop = protected.contains(&symbol) && !self.has_stop(symbol).await;
            assert!(!lost_stop, "{symbol} has lost its stop: {context}");
        }
        for (symbol, was) in &before {
            let held = after.get(symbol).copied().unwrap_or_default();
            let calls = before.get(&format!("{symbol}300118C00250000"));
            match (STOCKS.contains(&&**symbol), calls) {
                (true, None) => assert!(held.abs() < 1e-9, "{context}"),
                (true, Some(calls)) => assert!(held >= was.min(-100.0 * calls), "{context}"),
                (false, _) => assert!((held - was).abs() < 1e-9, "{context}"),
            }
        }
    }

    /// Compares the trader's books with the exchange. Invariant: every fill is reported exactly
    /// once, in the statement and as an event.
    async fn audit(&mut self) {
        // Schwab lists a fill only once its fee is known.
        self.oracle("POST", "/exchange/fees", Value::Null).await;
        let mut expected = Totals::default();
        for order in self.rows("/v2/orders?status=all&limit=500").await {
            let symbol = Some(text(&order["symbol"])).filter(|it| STOCKS.contains(it));
            expected.add(symbol, &order["side"], &order["filled_qty"]);
        }
        // A restart fetches fills immediately and must not duplicate any.
        self.trader.kill_and_restart().await;
        let booked = async || {
            let (statement, mut totals) = (
                self.trader.get("accounts/ann/trades").await,
                Totals::default(),
            );
            let trades = statement["trades"].as_array().expect("JSON array");
            trades.iter().for_each(|trade| totals.add_trade(trade));
            totals
        };
        let last_booked = RefCell::new(Totals::default());
        eventually_within(STEP_TIMEOUT, "all fills are booked once", async || {
            let booked = booked().await;
            if booked != *last_booked.borrow() {
                eprintln!("at the exchange: {expected:?}\nbooked: {booked:?}");
            }
            last_booked.replace(booked);
            *last_booked.borrow() == expected
        })
        .await;
        let mut notified = Totals::default();
        while notified != expected {
            notified.add_trade(&next_fill_event(&mut self.ann).await);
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
struct Totals(BTreeMap<String, f64>);

impl Totals {
    fn add(&mut self, stock: Option<&str>, side: &Value, quantity: &Value) {
        if number(quantity) > 0.0 {
            let key = format!("{} {}", text(side), stock.unwrap_or("other"));
            *self.0.entry(key).or_default() += number(quantity);
        }
    }

    fn add_trade(&mut self, trade: &Value) {
        let stock = trade["instrument"]
            .is_null()
            .then(|| text(&trade["symbol"]));
        self.add(stock, &trade["side"], &trade["quantity"]);
    }
}

async fn run_scenario(broker: &'static str, seed: u64) {
    use Step::*;
    let mut scenario = Scenario::start(broker, seed).await;
    let mut steps = [
        OwnOrder,
        OwnOrder,
        OwnOrder,
        OwnOrder,
        OwnStop,
        InvalidRequests,
        ExternalStock,
        OldOrderFills,
        OtherInstrument,
        CoveredCall,
        Deposit,
        Split,
        Restart,
    ];
    scenario.rng.shuffle(&mut steps);
    eprintln!("{broker}, seed {seed}: {steps:?}");
    for step in steps {
        scenario.run(step).await;
    }
    scenario.flatten().await;
    scenario.audit().await;
    assert!(!scenario.trader.log().contains("panicked"));
}

cases! {
    alpaca_scenario_keeps_invariants: run_scenario("alpaca", 1),
    schwab_scenario_keeps_invariants: run_scenario("schwab", 2),
    ibkr_scenario_keeps_invariants: run_scenario("ibkr", 3),
}

#[tokio::test]
#[ignore = "ten minutes; tests/run --long runs it"]
async fn invariants_hold_for_more_seeds() {
    for round in 0..4 {
        let brokers = ["alpaca", "schwab", "ibkr"].into_iter().cycle();
        let seeds = (10 + round * 9..).zip(brokers).take(9);
        let runs = seeds.map(|(seed, broker)| run_scenario(broker, seed));
        futures_util::future::join_all(runs).await;
    }
}
